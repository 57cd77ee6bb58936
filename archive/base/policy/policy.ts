/**
 * Defines `Policy`, the settings that control the agent's work, and decides which rules apply to a
 * file. config.ts builds the policy from the configuration file.
 */

import type { Flaw } from "./flaws.ts";

export interface RuleInput {
  /** The path relative to the volume's root, without a leading slash. */
  readonly path: string;
  readonly size: number;
  readonly uid: number;
  readonly project: bigint;
}

export interface Rule {
  matches(file: RuleInput): boolean;
  /**
   * Returns the flaw, if the file may belong to a user of this rule who cannot be looked up, and
   * meets the other conditions. Only a rule with such a user has this function.
   */
  readonly doubtAbout?: (file: RuleInput) => Flaw | undefined;
  /** The conditions that `matches` tests, as a text that changes whenever they change. */
  readonly conditions: string;
  readonly usesPath: boolean;
  /** The mount point, if a glob names it. What that glob matches then depends on the mount point. */
  readonly namedMount?: string | undefined;
  /** Whether the rule has a condition on the user or the project. */
  readonly usesOwner?: boolean;
  /**
   * Whether the rule is sure to match the same files below both directories. If this function is
   * absent, that is unknown.
   */
  readonly isAlikeBelow?: (a: string, b: string) => boolean;
  /** The names of the targets that get a copy, in the order in which they are tried for reading. */
  readonly copies: readonly string[];
  /** If false, the files stay online even when the data device is above its watermark. */
  readonly release: boolean;
  /**
   * What happens when a program reads offline data: `whole` stages the whole file, and `explicit`
   * fails the read. If absent, the agent stages the chunks that the program reads, or the whole
   * file if it cannot be staged in parts.
   */
  readonly stage?: "whole" | "explicit" | undefined;
  /** This many bytes at the beginning of a file stay online, unless its release is forced. */
  readonly keepOnline?: number | undefined;
  /** The most bytes of this rule's files that are staged for one user in a day. */
  readonly stagePerDay?: number | undefined;
}

export interface Policy {
  /**
   * The text of the configuration, in the form that is stored on the targets. Null if the policy
   * was not built from a configuration file.
   */
  readonly text: string | null;
  readonly settleMs: number;
  /** A file that keeps changing for this long is copied anyway. */
  readonly copyWithinMs: number;
  /** The watermarks for releasing, as the fraction of the data device that is in use (0 to 1). */
  readonly release: { readonly above: number; readonly downTo: number };
  /**
   * How long stage requests keep their files online, and what shares of the data device those files
   * may occupy.
   */
  readonly requests: {
    readonly keepMs: number;
    readonly mostKeepMs: number;
    readonly perUser: number;
    readonly total: number;
  };
  readonly catalog: {
    readonly targets: readonly string[];
    readonly everyMs: number;
    readonly keepMs: number;
  };
  readonly reclaim: {
    /** Null if the agent never reclaims by itself, so only `archive reclaim` does. */
    readonly everyMs: number | null;
    /** The delay between finding that a pack is unneeded and removing it. */
    readonly graceMs: number;
    /**
     * Packs are repacked while more than this share of the archived data is unused. A pack that is
     * mostly unused can be repacked even below this share.
     */
    readonly waste: number;
    /**
     * For each target, the minimum storage time for which the provider bills a pack, even if the
     * pack is removed sooner.
     */
    readonly paidMs: ReadonlyMap<string, number>;
  };
  /** The background verification of copies. If `bytesPerSecond` is 0, it is switched off. */
  readonly verify: {
    readonly everyMs: number;
    readonly bytesPerSecond: number;
    /** The targets that are read beside the others, at a rate that follows their size. */
    readonly selfPaced?: ReadonlySet<string>;
  };
  /** Audits are the background passes that check all files or packs. */
  readonly audit: {
    readonly everyMs: number;
    /** The share of the keeper's time that an audit may use: above 0, and at most 1. */
    readonly share: number;
    /**
     * An archive with at most this many inodes can be checked completely in about a second.
     * Reclaiming then runs its whole pass without first estimating whether the pass is needed.
     */
    readonly cheapInodes: number;
  };
  /** A pack is closed at about this size, or earlier, for example on a cold target. */
  readonly packBytes: number;
  /**
   * From format 2 on, a file larger than this is split into chunks of this size. A chunk is the
   * unit that is checked, staged, and shared with earlier versions of the file.
   */
  readonly chunkBytes: number;
  /** The hosts whose agents may be the keeper, or null for all hosts. */
  readonly keepers: readonly string[] | null;
  /** If an agent gives no sign of life for this long, the other agents take over its work. */
  readonly takeoverMs: number;
  /** The most bytes per second that one process reads for copying. */
  readonly copyRate: number;
  /**
   * After a change of the rules, the agent downloads at most `bytes` on its own from the `billed`
   * targets, which charge for downloads.
   */
  readonly unaskedDownload: { readonly billed: ReadonlySet<string>; readonly bytes: number };
  /** Waiting writers get ENOSPC after this long without progress. If 0, they never wait. */
  readonly writeWaitMs: number;
  /** Whether the keeper stages the files that Versity's S3 gateway flags for staging. */
  readonly samFlags: boolean;
  /**
   * Whether only root may release and stage files through the filesystem's ioctls. If absent, a new
   * archive gets true, and an existing archive keeps its setting.
   */
  readonly rootOnly?: boolean | undefined;
  /**
   * Each path of a file follows the first rule that matches (see `effectiveRule`). A file that
   * matches none gets no copies.
   */
  readonly rules: readonly Rule[];
  readonly flaws?: readonly Flaw[];
  /** The paths of the files that the agent needs in order to stage. They are never released. */
  readonly agentFiles?: readonly string[];
}

export interface EffectiveRule extends Pick<Rule, "copies" | "release" | "stage" | "keepOnline"> {
  /** The numbers of the rules that apply to the file, counted from 1. */
  readonly rules: readonly number[];
  /**
   * The lowest `stagePerDay` of these rules. `conditions` identifies the rule that sets it, because
   * a rule's number changes when rules are added or reordered.
   */
  readonly stagePerDay?: { readonly conditions: string; readonly bytes: number };
  /** Set if the file's rule depends on a user who cannot be looked up. */
  readonly doubt?: Flaw;
}

/**
 * Combines the rules of all the `paths` of one file. The file gets every copy that any of these
 * rules requires, so that adding a hard link never costs the file a copy.
 */
export function effectiveRule(
  policy: Policy,
  { size, uid, project }: Omit<RuleInput, "path">,
  paths: readonly string[],
): EffectiveRule {
  const numberOf = (path: string) =>
    policy.rules.findIndex((rule) => rule.matches({ path, size, uid, project })) + 1;
  const numbers = paths.map(numberOf);
  const rule = paths.length === 1 ? singleRule(policy, numbers[0]) : combined(policy, numbers);
  if (!policy.flaws?.length) return rule;
  // Only the rules up to the one that matches can change the outcome.
  const doubts = paths.flatMap((path, i) =>
    policy.rules.slice(0, numbers[i] || undefined)
      .flatMap((one) => one.doubtAbout?.({ path, size, uid, project }) ?? [])
  );
  const doubt = doubts.find(({ kind }) => kind === "unknown user") ?? doubts.at(0);
  return doubt === undefined ? rule : { ...rule, doubt };
}

function singleRule(policy: Policy, nr: number): EffectiveRule {
  const known = singleRules.get(policy) ?? [];
  if (known.length === 0) singleRules.set(policy, known);
  return known[nr] ??= combined(policy, [nr]);
}

/**
 * The effective rules of files with one path, by the rule's number. Such files share these objects,
 * which would otherwise take as much memory as the files' inodes.
 */
const singleRules = new WeakMap<Policy, EffectiveRule[]>();

/** Combines the rules with these numbers. The number 0 stands for a path that matches no rule. */
function combined(policy: Policy, numbers: readonly number[]): EffectiveRule {
  const rules = [...new Set(numbers)].filter((nr) => nr > 0);
  const matched = rules.map((nr) => policy.rules[nr - 1]);
  const copies = [...new Set(matched.flatMap((rule) => rule.copies))];
  const release = matched.every((rule) => rule.release);
  return { rules, copies, release, ...stagingBy(policy, rules) };
}

/**
 * Combines the staging settings of `rules`. The strictest setting wins, so that a hard link cannot
 * be used to evade a limit. For `keepOnline`, the largest value wins.
 */
function stagingBy(policy: Policy, rules: readonly number[]) {
  const found: { -readonly [K in keyof EffectiveRule]?: EffectiveRule[K] } = {};
  for (const rule of rules) {
    const { stage, conditions, keepOnline = 0, stagePerDay: bytes = Infinity } =
      policy.rules[rule - 1];
    if (stage !== undefined && found.stage !== "explicit") found.stage = stage;
    if (keepOnline > (found.keepOnline ?? 0)) found.keepOnline = keepOnline;
    if (bytes < (found.stagePerDay?.bytes ?? Infinity)) found.stagePerDay = { conditions, bytes };
  }
  return found;
}

export const limitsStaging = ({ rules }: Policy): boolean =>
  rules.some(({ stagePerDay }) => stagePerDay !== undefined);

/** Whether every file is sure to keep its rule when its directory moves from path `a` to `b`. */
export const areRulesAlikeBelow = ({ rules }: Policy, a: string, b: string): boolean =>
  rules.every((rule) => !rule.usesPath || rule.isAlikeBelow?.(a, b) === true);
