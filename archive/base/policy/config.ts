/**
 * Parses the configuration file into a `Config`. schema.ts validates each key by itself, and this
 * file adds the checks and defaults that involve several keys.
 */

import * as v from "valibot";
import { type KeyPath, suggestion, TomlDocument } from "./document.ts";
import { type Flaw, requireNoFlaw } from "./flaws.ts";
import { GlobError } from "./glob_syntax.ts";
import { globAlikeBelow, globMatcher } from "./globs.ts";
import type { Policy, Rule, RuleInput } from "./policy.ts";
import {
  bucketAddress,
  DIRECTORY,
  type DirectorySettings,
  EXPECTED_BUCKET,
  FILE,
  misplaced,
  paidMsOf,
  type RuleSettings,
  S3,
  type S3Settings,
  tapeSchema,
  type TapeSettings,
} from "./schema.ts";
import { portableText } from "./portable.ts";

export type TargetSettings = DirectorySettings | S3Settings | TapeSettings;

export interface Config {
  readonly mount: string;
  readonly spool: string;
  /** The directory that holds this host's indexes. */
  readonly index: string;
  /** The `ADDR:PORT` at which the agent serves metrics, or null for none. */
  readonly metrics: string | null;
  /** Whether the agent answers ordinary users' questions, such as `find` and `du`. */
  readonly userQuestions: boolean;
  readonly targets: ReadonlyMap<string, TargetSettings>;
  readonly policy: Policy;
}

/** A user whom the name service does not know now. */
export interface MissingUser {
  /** Whether the name service has given no answer at all. */
  readonly isSilent: boolean;
  /** The uid that the name had when this host last looked it up. */
  readonly lastUid: number | null;
}

/** Returns the uid of a user name. Null stands for a missing user of whom nothing is known. */
export type UserLookup = (name: string) => number | MissingUser | null;

const TAPE_KEYS = ["changer", "drives", "barcodes"];
const CHEAP_AUDIT_INODES = 10_000;
const CHUNK_BYTES = 4 << 20;
/** The default for `verify.rate`, in bytes per second. Directories may be read faster. */
const VERIFY_RATE = 10 << 20;
/** The lower limit of the default for `copy_within`. */
const LEAST_COPY_WITHIN_MS = 10_000;
/** By default, `release.down_to` is this much below `release.above`. */
const WATERMARK_GAP = 0.15;
export const IN_THE_VOLUME = "must not be inside the volume that is archived";

const isWithin = (path: string, dir: string): boolean => `${path}/`.startsWith(`${dir}/`);

function refuse(file: TomlDocument, keyPath: KeyPath, why: string): never {
  throw file.mistake(
    keyPath,
    `${keyPath.filter((key) => typeof key === "string").join(".")}: ${why}`,
  );
}

function checked<T>(
  file: TomlDocument,
  keyPath: KeyPath,
  schema: v.GenericSchema<unknown, T>,
  value: unknown,
): T {
  const { success, output, issues } = v.safeParse(schema, value);
  if (success) return output;
  // A misspelt key is reported both as unknown and as missing. Prefer the report of the unknown
  // key, which is more helpful.
  const { path = [], message } = issues.find((issue) => issue.expected === "never") ?? issues[0];
  const keys = path.map(({ key }) => key as string | number);
  refuse(file, [...keyPath, ...keys], message);
}

function tapeOf(file: TomlDocument, name: string, value: unknown): TapeSettings {
  const settings = checked(file, ["target", name], tapeSchema(name), value);
  const { drives, changer } = settings, keyPath = ["target", name, "drives"];
  if (new Set(drives).size < drives.length) refuse(file, keyPath, "a drive is listed twice");
  if (changer === undefined && drives.length > 1) refuse(file, keyPath, "several need a changer");
  if ((settings.write_drives ?? 0) > drives.length) {
    refuse(file, ["target", name, "write_drives"], `\`drives\` lists only ${drives.length}`);
  }
  return settings;
}

function targetOf(file: TomlDocument, name: string, value: unknown): TargetSettings {
  const keyPath = ["target", name], has = (key: string) => key in Object(value);
  if (typeof value !== "object") {
    refuse(file, keyPath, misplaced(name) ?? 'expected NAME = { directory = "/PATH" }');
  }
  if (!/^[a-z][\w-]{0,31}$/i.test(name)) {
    refuse(file, keyPath, "a name is a letter and up to 31 more of A-Z, a-z, 0-9, _ and -");
  }
  if (TAPE_KEYS.some(has)) return tapeOf(file, name, value);
  if (has("s3") && has("directory")) refuse(file, keyPath, "give either directory or s3");
  const isS3 = !has("directory") && ["s3", "credentials", "credentials_command"].some(has);
  if (!isS3) return checked(file, keyPath, DIRECTORY, value);
  const settings = checked(file, keyPath, S3, value);
  if (bucketAddress(settings).bucket === "") {
    const advice = "if the bucket is part of the host's name, set virtual_hosted = true";
    refuse(file, [...keyPath, "s3"], `${EXPECTED_BUCKET}; ${advice}`);
  }
  if (has("credentials") === has("credentials_command")) {
    refuse(file, keyPath, "give either credentials (a file) or credentials_command");
  }
  if (has("kms_key") && settings.encryption !== "aws:kms") {
    refuse(file, [...keyPath, "kms_key"], 'needs encryption = "aws:kms"');
  }
  for (const key of ["lock_mode", "ignore_writes"]) {
    if (has(key) && !has("lock_for")) refuse(file, [...keyPath, key], "needs lock_for");
  }
  const { from = 0, until = 0 } = settings.ignore_writes ?? {};
  if (from > until) refuse(file, [...keyPath, "ignore_writes"], "from must be before until");
  if (has("ca") && !settings.s3.endpoint.startsWith("https:")) {
    refuse(file, [...keyPath, "ca"], "needs an https address");
  }
  return settings;
}

export const locationOf = (target: TargetSettings): string =>
  "directory" in target
    ? target.directory
    : "drives" in target
    ? target.records
    : bucketAddress(target).url.slice(0, -1);

/** An absolute path in a shell command, up to the character at which the shell ends a word. */
const PLAIN_PATH = /(?<![\w./~}-])\/(?!\/)[^\s"'`;|&()<>]+/g;
/** An absolute path in quotes that contains spaces. */
const QUOTED_PATH = /(?<=["'])\/[^"']*\s[^"']*(?=["'])/g;

/** Returns the files that are read to reach a target, including those that its command names. */
function filesOf(target: TargetSettings): string[] {
  if (!("s3" in target)) return [];
  const { credentials, ca, credentials_command: command = "" } = target;
  const named = [PLAIN_PATH, QUOTED_PATH].flatMap((pattern) => command.match(pattern) ?? []);
  return [credentials, ca, ...named].filter((path) => path !== undefined);
}

function checkKeys(file: TomlDocument, name: string, target: TargetSettings, mount: string): void {
  const { encrypt } = target, keyPath = ["target", name];
  for (const key of ["recipients", "writers"] as const) {
    if (encrypt !== undefined || target[key] === undefined) continue;
    refuse(file, [...keyPath, key], "needs encrypt, the file with this host's own key");
  }
  if (encrypt === undefined) return;
  if (isWithin(encrypt, mount)) refuse(file, [...keyPath, "encrypt"], IN_THE_VOLUME);
  if (isWithin(encrypt, locationOf(target))) {
    refuse(file, [...keyPath, "encrypt"], "must not be inside the target that it protects");
  }
}

function targetsOf(file: TomlDocument, table: object, mount: string): Config["targets"] {
  const targets = new Map<string, TargetSettings>();
  for (const [name, value] of Object.entries(table)) {
    const target = targetOf(file, name, value), here = locationOf(target);
    const keyPath = [
      "target",
      name,
      "s3" in target ? "s3" : "drives" in target ? "records" : "directory",
    ];
    if (isWithin(here, mount)) refuse(file, keyPath, IN_THE_VOLUME);
    checkKeys(file, name, target, mount);
    for (const [other, settings] of targets) {
      const there = locationOf(settings);
      if (isWithin(here, there) || isWithin(there, here)) {
        refuse(file, keyPath, `overlaps with target ${other}`);
      }
    }
    targets.set(name, target);
  }
  if (targets.size > 0) return targets;
  refuse(file, ["target"], 'one is required, as in target.nas = { directory = "/srv/archive" }');
}

interface ConfigContext extends Pick<Config, "mount" | "targets"> {
  readonly file: TomlDocument;
  readonly uidOf: UserLookup;
  /** Collects the flaws of the rules. */
  readonly flaws: Flaw[];
}

/** Validates the target names in `given` and returns them. The default is all targets. */
function targetNames(
  { file, targets }: ConfigContext,
  keyPath: KeyPath,
  given?: string[],
): string[] {
  const all = [...targets.keys()];
  given?.forEach((name, i) => {
    if (given.indexOf(name) < i) refuse(file, [...keyPath, i], `'${name}' is listed twice`);
    if (targets.has(name)) return;
    refuse(file, [...keyPath, i], `unknown target '${name}'; ${suggestion(name, all)}`);
  });
  return given ?? all;
}

function matcherOf({ file, mount }: ConfigContext, keyPath: KeyPath, pattern: string) {
  if (pattern.startsWith("!")) refuse(file, keyPath, "'!' does not negate; use an earlier rule");
  try {
    return globMatcher(pattern, mount);
  } catch (e) {
    if (e instanceof GlobError) refuse(file, keyPath, e.message);
    throw e;
  }
}

function userFlawOf(file: TomlDocument, keyPath: KeyPath, name: string, user: MissingUser): Flaw {
  const { isSilent, lastUid } = user;
  const what = isSilent
    ? `cannot look up user '${name}': the name service does not answer`
    : `unknown user '${name}'`;
  const stops = lastUid === null
    ? "no file that this rule might cover is released, and nothing is reclaimed"
    : `this rule's files of uid ${lastUid} are not released`;
  const cure = `if the account is gone, write ${lastUid ?? "its uid"} in place of the name`;
  const { message } = file.mistake(keyPath, `rule.user: ${what}, so ${stops}; ${cure}`);
  return { kind: lastUid === null ? "unknown user" : "former user", name, message };
}

/** One of a rule's users. `uid` is null if the user cannot be looked up, and never could. */
interface RuleUser {
  readonly name: string;
  readonly uid: number | null;
  readonly flaw?: Flaw;
}

function userOf({ file, uidOf, flaws }: ConfigContext, keyPath: KeyPath, name: string): RuleUser {
  const found = /^\d+$/.test(name) ? Number(name) : uidOf(name);
  if (typeof found === "number") return { name, uid: found };
  const missing = found ?? { isSilent: false, lastUid: null };
  const flaw = userFlawOf(file, keyPath, name, missing);
  flaws.push(flaw);
  return { name, uid: missing.lastUid, flaw };
}

function ruleOf(context: ConfigContext, rule: RuleSettings, nr: number): Rule {
  const { mount } = context;
  const globs = rule.path?.map((pattern, i) =>
    matcherOf(context, ["rule", nr, "path", i], pattern)
  );
  const comparisons = rule.path?.map((pattern) => globAlikeBelow(pattern, mount)) ?? [];
  const users = rule.user?.map((name, i) => userOf(context, ["rule", nr, "user", i], name));
  const uids = users?.map(({ uid, name }) => uid ?? name);
  const meetsTheRest = ({ path, size, project }: RuleInput) =>
    (rule.project?.includes(project) ?? true) &&
    (rule.size?.every(({ holds }) => holds(size)) ?? true) &&
    (globs?.some((matches) => matches(path)) ?? true);
  const doubtAbout = (file: RuleInput) => {
    const owner = users!.find(({ uid }) => uid === file.uid) ??
      users!.find(({ uid }) => uid === null);
    return owner?.flaw && meetsTheRest(file) ? owner.flaw : undefined;
  };
  return {
    copies: targetNames(context, ["rule", nr, "copies"], rule.copies),
    release: rule.release,
    stage: rule.stage === "chunks" ? undefined : rule.stage,
    keepOnline: rule.keep_online,
    stagePerDay: rule.stage_per_day,
    conditions: JSON.stringify([
      rule.path,
      rule.size?.map(({ text }) => text),
      uids,
      rule.project?.map(String),
    ]),
    usesPath: globs !== undefined,
    namedMount: rule.path?.some((pattern) => pattern.includes(mount)) ? mount : undefined,
    usesOwner: uids !== undefined || rule.project !== undefined,
    isAlikeBelow: (a, b) => comparisons.every((isAlike) => isAlike(a, b)),
    matches: (file) => (uids?.includes(file.uid) ?? true) && meetsTheRest(file),
    ...users?.some(({ flaw }) => flaw) && { doubtAbout },
  };
}

const hasConditions = ({ path, size, user, project }: RuleSettings): boolean =>
  [path, size, user, project].some((condition) => condition !== undefined);

/** Returns the mistake if the rules leave a file without a rule, or a rule without files. */
function orderMistakeOf({ file, targets }: ConfigContext, rules: readonly RuleSettings[]) {
  const general = rules.findIndex((rule) => !hasConditions(rule)), last = rules.length - 1;
  if (general === last) return undefined;
  if (general >= 0) {
    const why =
      "this rule matches every file, so the rules after it never apply: move it to the end";
    return file.mistake(["rule", general], `rule: ${why}`).message;
  }
  const all = [...targets.keys()].map((name) => `"${name}"`).join(", ");
  const cure =
    `add the two lines \`[[rule]]\` and \`copies = [${all}]\` at the end to copy them, ` +
    "or `[[rule]]` and `copies = []` to leave them without a copy";
  return file.mistake(["rule", last], `rule: files that match no rule get no copy: ${cure}`)
    .message;
}

export function withFlaws(config: Config, more: readonly Flaw[]): Config {
  const { policy } = config, flaws = [...policy.flaws ?? [], ...more];
  return more.length === 0 ? config : { ...config, policy: { ...policy, flaws } };
}

/**
 * Throws EINVAL for the first mistake, usually as `NAME:LINE: KEY: what is wrong`. What can be
 * understood, but not followed, goes into the policy's `flaws` instead.
 */
export function parseConfig(name: string, bytes: Uint8Array, uidOf: UserLookup): Config {
  const file = new TomlDocument(name, bytes), given = checked(file, [], FILE, file.value);
  const { mount, spool, index = spool, catalog } = given;
  if (isWithin(spool, mount)) refuse(file, ["spool"], IN_THE_VOLUME);
  if (isWithin(index, mount)) refuse(file, ["index"], IN_THE_VOLUME);
  if (given.audit.share === 0) refuse(file, ["audit", "share"], "must be more than 0%");
  const { above, down_to: downTo = Math.max(0, above - WATERMARK_GAP) } = given.release;
  if (downTo > above) refuse(file, ["release", "down_to"], "must not be more than release.above");
  const targets = targetsOf(file, given.target, mount), flaws: Flaw[] = [];
  const context = { file, mount, targets, uidOf, flaws };
  const rules = given.rule.length > 0 ? given.rule : [{ release: true }];
  const message = orderMistakeOf(context, rules);
  if (message !== undefined) flaws.push({ kind: "rules", message });
  const policy: Policy = {
    text: portableText(file),
    settleMs: given.settle,
    copyWithinMs: given.copy_within ?? Math.max(3 * given.settle, LEAST_COPY_WITHIN_MS),
    packBytes: given.pack_size,
    chunkBytes: CHUNK_BYTES,
    keepers: given.keeper ?? null,
    takeoverMs: given.takeover,
    copyRate: given.copy_rate ?? Infinity,
    unaskedDownload: {
      billed: new Set(targets.keys().filter((name) => "s3" in targets.get(name)!)),
      bytes: given.unasked_download,
    },
    writeWaitMs: given.write_wait,
    samFlags: given.sam_flags,
    rootOnly: given.root_only,
    release: { above, downTo },
    requests: {
      keepMs: Math.min(given.requests.keep, given.requests.max_keep),
      mostKeepMs: given.requests.max_keep,
      perUser: given.requests.per_user,
      total: given.requests.total,
    },
    catalog: {
      targets: targetNames(context, ["catalog", "targets"], catalog.targets),
      everyMs: catalog.every,
      keepMs: catalog.keep,
    },
    reclaim: {
      everyMs: given.reclaim.every ?? null,
      graceMs: given.reclaim.grace,
      waste: given.reclaim.waste,
      paidMs: new Map([...targets].map(([name, t]) => [name, "s3" in t ? paidMsOf(t) : 0])),
    },
    verify: {
      everyMs: given.verify.every,
      bytesPerSecond: given.verify.rate ?? VERIFY_RATE,
      ...given.verify.rate === undefined &&
        { selfPaced: new Set(targets.keys().filter((name) => "directory" in targets.get(name)!)) },
    },
    audit: {
      everyMs: given.audit.every,
      share: given.audit.share,
      cheapInodes: CHEAP_AUDIT_INODES,
    },
    rules: rules.map((rule, nr) => ruleOf(context, rule, nr)),
    ...flaws.length > 0 && { flaws },
    agentFiles: [name, ...targets.values().flatMap(filesOf)],
  };
  if (policy.rules.every(({ copies }) => copies.length === 0)) {
    requireNoFlaw(policy, "rules");
    refuse(file, ["rule", rules.length - 1], "no file would be copied: name a target in `copies`");
  }
  const { metrics = null, user_questions: userQuestions } = given;
  return { mount, spool, index, metrics, userQuestions, targets, policy };
}
