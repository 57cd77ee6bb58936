/**
 * Tracks which rules have been applied to the files. The volume names one set of rules
 * (`copy.rules`), which the keeper applies to all files. A process can run with other rules,
 * because it has just reloaded, has yet to reload, or was given another configuration. That process
 * leaves a *mark*, an attribute with a data_seq. The keeper evaluates all files from that data_seq
 * on again.
 *
 * Invariants:
 * - A decision based on other rules than the volume's is never stored without a mark. So even a
 *   change of rules that is undone before the keeper notices it is corrected.
 * - Each mark has a new name. A mark is removed only when a mark with the same or a lower data_seq
 *   replaces it, or after a scan that began later than the mark.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { bytesOfText } from "../../../format/text.ts";
import { newId } from "../../base/env.ts";
import { sha256Of } from "../pack/manifest.ts";
import type { Archive } from "./home.ts";
import type { RulesScan } from "./home_values.ts";
import { changeOne, describeOne } from "./inodes.ts";

const MARK = `${LOCAL_PREFIX}rejudge.`;

export type RulesId = Pick<RulesScan, "key" | "keptOnline" | "namedMounts">;

/**
 * Returns a hash of the settings that decide which copies a file needs and whether it may be
 * released. Targets enter the hash by their ids, so renaming a target does not change it.
 */
async function rulesKey({ policy, home, targets }: Archive): Promise<string> {
  const ids = await home.targetIds(targets.keys());
  const rules = policy.rules.map((
    { conditions, copies, release },
  ) => [conditions, copies.map((name) => ids.get(name) ?? name).sort(), release]);
  return sha256Of(bytesOfText(JSON.stringify([rules, policy.samFlags]))).slice(0, 16);
}

export const rulesId = async (archive: Archive): Promise<RulesId> => ({
  key: await rulesKey(archive),
  keptOnline: archive.policy.rules.map(({ keepOnline }) => keepOnline ?? 0).join(),
  namedMounts: archive.policy.rules.map(({ namedMount }) => namedMount ?? "").join(),
});

/**
 * Whether the scan applies these rules. `keptOnline` and `namedMounts` are ignored if an older
 * version began the scan and did not store them.
 */
export const isOfRules = (scan: RulesScan, { key, keptOnline, namedMounts }: RulesId): boolean =>
  scan.key === key && (scan.keptOnline ?? keptOnline) === keptOnline &&
  (scan.namedMounts ?? namedMounts) === namedMounts;

/** Returns the names of the attributes that ask for files to be evaluated again. */
export async function readMarks({ volume, home }: Archive): Promise<string[]> {
  const { xattrs } = await describeOne(volume, home.stateIno);
  return [...xattrs.keys()].filter((name) => name.startsWith(MARK));
}

export const firstMarked = (marks: readonly string[]): number =>
  Math.min(...marks.map((name) => parseInt(name.slice(MARK.length))));

/** Pass this to `noteRulesUsed` when it is not known which files a decision affects. */
export const ALL_FILES = [{ dataSeq: 0 }];

/**
 * Asks the keeper to evaluate `files` again, if this process's rules differ from the volume's. Call
 * it after evaluating the rules for the files, and before storing any result.
 */
export async function noteRulesUsed(archive: Archive, files: readonly { dataSeq: number }[]) {
  const { volume, home, random } = archive;
  const scan = files.length === 0 ? null : await home.get("copy.rules");
  // No mark is needed before the volume's first scan, which covers all files anyway.
  if (scan === null || isOfRules(scan, await rulesId(archive))) return;
  const waiting = (await readMarks(archive)).filter((name) => !scan.marks?.includes(name));
  const seq = files.reduce((first, { dataSeq }) => Math.min(first, dataSeq), firstMarked(waiting));
  const name = `${MARK}${seq}.${newId(random)}`;
  await changeOne(volume, { ino: home.stateIno, set: [[name, ""]], remove: waiting });
}
