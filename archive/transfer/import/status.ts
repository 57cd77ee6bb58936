/**
 * Decides for each import whether its source is still needed.
 *
 * Invariant: the answer "the source can go" is a `SourceCanGo`, which only `SourceCanGo.from`
 * creates. It is not enough that the last run recorded no problem. That run must also have counted
 * as many files in the volume as in the source.
 */

import type { NotChecked } from "../../base/import_source.ts";
import type { Amount } from "../../base/monitor.ts";
import { isWithin } from "../history/paths.ts";
import { restorable } from "../../stored/points/restorable.ts";
import type { Archive } from "../../stored/state/home.ts";
import { type ImportBalance, type ImportRecord, Imports } from "../../stored/state/imports.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { tapesOf } from "../../base/media.ts";
import type { Target } from "../../base/target.ts";
import { keyHashOf, labelHashOf } from "./labels.ts";

export interface ImportStatus {
  readonly source: string;
  /** The import's destination, relative to the volume's root. */
  readonly path: string;
  readonly uncopied: Amount;
  /** The number of the import's files that no rule copies. */
  readonly withoutRule: number;
  /** The proof that the source can be removed. Null if the source is still needed. */
  readonly proof: SourceCanGo | null;
  /** The reason why the source is still needed. Null if there is a `proof`. */
  readonly neededFor: Need | null;
  /** The number of problems in the import's last run. */
  readonly problems: number;
  /**
   * When the last run began, if that run changed nothing or read tar or zip files. Otherwise null.
   */
  readonly checked: number | null;
}

export type Need =
  | "unfinished"
  | "uncopied"
  | "too_few_copies"
  | "holds_target"
  | "restore_point"
  | "tape_save"
  | "problems"
  | "repeat"
  | "other_import"
  | "uncompared"
  | "removed"
  | "overwritten"
  | "no_rule"
  | "empty";

/** The facts about the whole archive that matter to every import's status. */
export interface ArchiveSafety {
  /** True if no pack lacks a copy that the present rules ask for, and no target is failing. */
  readonly hasAllCopies: boolean;
  /**
   * True if some pack is lost. An imported file that was copied and then removed from the volume
   * may have been in that pack.
   */
  readonly hasLostPack: boolean;
  /** True if the targets were asked for only a sample of their packs (copies/presence.ts). */
  readonly isSample?: boolean | undefined;
  readonly newestPoint: number | null;
  /** Null if the targets could not be asked. */
  readonly targets: readonly TargetTraits[] | null;
}

/** The marks by which a target is recognized inside a source. */
export interface TargetTraits {
  /** The result of `Target.locations`. */
  readonly locations: readonly string[];
  /** The results of `labelHashOf` and `keyHashOf`. Empty if they were not needed. */
  readonly hashes: readonly (string | null)[];
}

/** The volume's current records and totals for one import. */
interface ImportEvidence {
  readonly record: ImportRecord;
  readonly uncopied: Amount;
  /** The number of files that the import created and that nobody has removed. */
  readonly made: number;
  readonly withoutRule: number;
  readonly overwritten: number;
  /** The time of the newest restore point that can be restored from the targets alone. */
  readonly restorableAt: number | null;
}

/**
 * Returns the file counts of the import's last run, or null if they are unknown. Version 0.3 stored
 * no counts. They are derived from its sample of files if the source was a directory, a plain tar
 * file or a pipe. Other sources give null, because that version could miss a zip file's members and
 * an S3 object's contents.
 */
function accountOf({ account, holds, address, scope }: ImportRecord): ImportBalance | null {
  if (account !== undefined) return account;
  const seen = holds?.sample.filter(([, traits]) => traits !== "" || scope === "-").length;
  if (!seen || "s3" in address) return null;
  return { inSource: seen, inVolume: seen, uncompared: 0, made: 0, notChecked: ["older_version"] };
}

const contains = (dir: string, path: string): boolean => dir === "/" || isWithin(path, dir);
const overlap = (a: string, b: string): boolean => contains(a, b) || contains(b, a);

const holds = ({ name, labels = [] }: ImportRecord, { locations, hashes }: TargetTraits): boolean =>
  locations.some((one) => contains(name, one)) || labels.some((one) => hashes.includes(one));

/**
 * Gathers the targets' traits. Returns null if a target cannot give its label. Labels are read only
 * if some source holds one, and never from tapes, which cannot lie in a source.
 */
export async function targetTraits(
  { targets }: Archive,
  imports: readonly ImportEvidence[],
): Promise<TargetTraits[] | null> {
  const needsLabels = imports.some(({ record }) => record.labels?.length);
  const traitsOf = async (target: Target) => {
    const isTape = tapesOf(target) !== null || target instanceof ElsewhereTarget;
    const hashes = needsLabels
      ? [isTape ? null : await labelHashOf(target), await keyHashOf(target)]
      : [];
    return { locations: await target.locations?.() ?? [], hashes };
  };
  if (imports.length === 0) return [];
  return await Promise.all(targets.values().map(traitsOf)).catch((e) => rethrowIfFatal(e) && null);
}

/** The proof that the targets alone can restore what a source had. */
export class SourceCanGo {
  /** This private field keeps other objects from passing as this type. */
  declare private readonly isProven: true;

  /** `asOf` is the time when the source was last checked. */
  private constructor(readonly asOf: number, readonly notChecked: readonly NotChecked[]) {}

  /** Returns for each import either the proof, or the first reason why its source is needed. */
  static from(all: readonly ImportEvidence[], safety: ArchiveSafety): (SourceCanGo | Need)[] {
    const own = all.map((evidence) => SourceCanGo.#alone(evidence, safety));
    // Collect the imports that still need their source, since any source that overlaps theirs must
    // be kept too. An empty source, such as an empty mount point, does not count.
    const needed = all.filter((_, i) => !(own[i] instanceof SourceCanGo) && own[i] !== "empty");
    // Collect the imports that have uncopied files. Another import into the same place may have
    // found those files already there, so its source must be kept until they are copied.
    const waiting = all.filter(({ uncopied }) => uncopied.files > 0);
    return all.map(({ record: { nr, scope, to } }, i) => {
      // Imports from standard input all have the scope `-`, but do not share a source.
      const isShared = scope !== "-" &&
        needed.some(({ record }) => record.nr !== nr && overlap(scope, record.scope));
      const waits = waiting.some(({ record }) => overlap(to, record.to));
      const isHeld = own[i] instanceof SourceCanGo || own[i] === "empty"
        ? isShared || waits
        : own[i] === "uncompared" && waits;
      return isHeld ? "other_import" : own[i];
    });
  }

  static #alone(
    { record, uncopied, made, withoutRule, overwritten, restorableAt }: ImportEvidence,
    safety: ArchiveSafety,
  ): SourceCanGo | Need {
    const { ended, checked, problems } = record, account = accountOf(record);
    if (ended === null) return "unfinished";
    if (uncopied.files > 0) return "uncopied";
    if (!safety.hasAllCopies || safety.targets === null) return "too_few_copies";
    if (safety.targets.some((target) => holds(record, target))) return "holds_target";
    if ((safety.newestPoint ?? 0) <= ended) return "restore_point";
    if ((restorableAt ?? 0) <= ended) return "tape_save";
    if (problems > 0) return "problems";
    if (checked === undefined || account === null) return "repeat";
    if (account.inVolume !== account.inSource) return "repeat";
    if (account.inSource === 0) return "empty";
    if (account.uncompared > 0) return "uncompared";
    if (made < account.made) return "removed";
    if (safety.hasLostPack && made < (account.stored ?? 0)) return "removed";
    if (overwritten !== 0 && overwritten !== account.overwritten) return "overwritten";
    if (withoutRule > 0) return "no_rule";
    const sampled: NotChecked[] = safety.isSample ? ["most_packs"] : [];
    return new SourceCanGo(checked, [...account.notChecked, ...sampled]);
  }
}

/**
 * Gathers the evidence of all imports, at a cost that does not grow with their files. Call it
 * before determining the `ArchiveSafety`.
 */
export async function importEvidence(archive: Archive): Promise<ImportEvidence[]> {
  const imports = new Imports(archive), { time: restorableAt } = await restorable(archive);
  return await Array.fromAsync(await imports.all(), async (record) => (
    {
      record,
      restorableAt,
      // Keep this order of reads. A file can move from one of these totals to a later one
      // meanwhile, and must not be missed by both reads.
      uncopied: await imports.uncopied(record.nr),
      withoutRule: await imports.withoutRule(record.nr),
      overwritten: await imports.overwritten(record.nr),
      made: await imports.made(record.nr),
    }
  ));
}

/**
 * Returns the status of each import. Gather `all` before `safety`. Otherwise a file could count as
 * copied although `safety` has not checked its pack.
 */
export function importStatuses(
  all: readonly ImportEvidence[],
  safety: ArchiveSafety,
): ImportStatus[] {
  return SourceCanGo.from(all, safety).map((answer, i) => {
    const { record: { name, to, problems, checked = null }, uncopied, withoutRule } = all[i];
    const [proof, neededFor] = answer instanceof SourceCanGo ? [answer, null] : [null, answer];
    return { source: name, path: to, uncopied, withoutRule, proof, neededFor, problems, checked };
  });
}
