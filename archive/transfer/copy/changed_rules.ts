/**
 * After the rules or targets have changed, scans the files that the copy cursor has already passed
 * and applies the new rules to them. The scan works in steps and stores its position, so that a new
 * keeper can continue it. state/rules.ts explains the *marks* that also trigger a scan.
 *
 * Invariant: the scan causes no unexpected costs. Files that would need a cartridge, a thaw, or
 * more than `unasked_download` from buckets are only counted, and left to `rescan`.
 */

import type { Position } from "../../../fs/live/volume.ts";
import { isOutdated } from "../../base/env.ts";
import { type JobResult, NOTHING_DONE, problem } from "../../base/job_result.ts";
import { isAtHand } from "../../base/target.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { survey } from "../../stored/copies/survey.ts";
import type { Archive } from "../../stored/state/home.ts";
import type { RulesScan } from "../../stored/state/home_values.ts";
import { changeOne } from "../../stored/state/inodes.ts";
import { START } from "../../stored/state/queues.ts";
import { firstMarked, isOfRules, readMarks, rulesId } from "../../stored/state/rules.ts";
import { rulesAppliedUpTo } from "../../stored/state/copy_cursor.ts";
import { requeue, type RequeueOptions } from "./requeue.ts";

const FILES_PER_STEP = 20_000;
/**
 * The most unreadable inodes that a scan remembers, since their numbers must fit into one
 * attribute. If there are more, the scan fails until they are repaired.
 */
const MOST_UNREAD = 2000;

export interface RulesStatus {
  /** Whether the current rules have been applied to all files. */
  readonly areApplied: boolean;
  readonly held: RulesScan["held"];
}

const NONE_HELD = { files: 0, bytes: 0 };

/**
 * Reports whether the current rules have been applied to all files. They count as applied if no
 * keeper has recorded any rules yet.
 */
export async function rulesStatus(archive: Archive): Promise<RulesStatus> {
  const scan = await archive.home.get("copy.rules");
  if (scan === null || !isOfRules(scan, await rulesId(archive))) {
    return { areApplied: scan === null, held: NONE_HELD };
  }
  const hasEnded = scan.next === null && !scan.unread?.length;
  return { areApplied: hasEnded && (await readMarks(archive)).length === 0, held: scan.held };
}

/**
 * Records in the volume that this process's rules are in force, and starts a scan of all files.
 * From then on, a process with other rules marks the files that must be scanned again
 * (state/rules.ts).
 */
export async function beginFullScan(archive: Archive, downloaded = 0): Promise<RulesScan> {
  const marks = await readMarks(archive);
  const scan = { ...await rulesId(archive), marks, next: START, downloaded, held: NONE_HELD };
  await archive.home.set("copy.rules", scan);
  return scan;
}

/** Records the end of the scan, unless another process has meanwhile recorded other rules. */
export async function endScan({ volume, home }: Archive, scan: RulesScan): Promise<void> {
  if (!isOfRules((await home.get("copy.rules"))!, scan)) return;
  await home.set("copy.rules", { ...scan, marks: [], next: null });
  if (scan.marks?.length) await changeOne(volume, { ino: home.stateIno, remove: scan.marks });
}

/**
 * Returns the scan in progress. Otherwise starts a new scan if other rules may have been applied to
 * some files, or else returns the last scan.
 */
async function currentScan(archive: Archive): Promise<RulesScan> {
  const last = await archive.home.get("copy.rules");
  if (last === null || !isOfRules(last, await rulesId(archive))) {
    return await beginFullScan(archive);
  }
  // Scan all files if an older version of the agent started the last scan. Such versions do not
  // record which files they have handled under other rules.
  if (last.keptOnline === undefined) return await beginFullScan(archive, last.downloaded);
  // Read the marks that request another scan only after the running scan has ended. Otherwise a
  // host with other rules would keep restarting the scan.
  const marks = last.next === null ? await readMarks(archive) : [];
  if (marks.length === 0) return last;
  // Start a full scan with new counts. Otherwise the files that were left to `rescan` would be
  // counted twice in `held`.
  if (last.held.files > 0) return await beginFullScan(archive, last.downloaded);
  const scan = { ...last, marks, next: { seq: firstMarked(marks), ino: 0 } };
  await archive.home.set("copy.rules", scan);
  return scan;
}

/**
 * Returns options for `requeue` that refuse slow or costly reads. They count the allowed downloads
 * and the refused files in `scan`.
 */
function allowance({ targets, policy }: Archive, copies: Copies, scan: RulesScan): RequeueOptions {
  const { billed, bytes: most } = policy.unaskedDownload;
  return {
    allows({ info }, packs, bytes) {
      const sources = packs.map((pack) => copies.verifiedOn(pack))
        .filter((names) => names.length > 0)
        .map((names) => names.filter((name) => isAtHand(targets.get(name)!)));
      const isSlow = sources.some((names) => names.length === 0);
      // Any of the sources may be read, so one billed source makes the read count as billed.
      const cost = sources.flat().some((name) => billed.has(name)) ? bytes : 0;
      const isHeld = isSlow || (cost > 0 && scan.downloaded + cost > most);
      if (isHeld) scan.held = { files: scan.held.files + 1, bytes: scan.held.bytes + info.size };
      else scan.downloaded += cost;
      return !isHeld;
    },
  };
}

async function reapplyRules(
  archive: Archive,
  scan: RulesScan,
  entries: readonly { ino: number }[],
) {
  const found = await survey(archive, entries);
  scan.unread = [...new Set([...scan.unread ?? [], ...found.unreadable.map(({ ino }) => ino)])];
  if (scan.unread.length > MOST_UNREAD) throw found.unreadable[0].error;
  await requeue(archive, found, allowance(archive, await Copies.of(archive), scan));
}

/**
 * Scans up to about `FILES_PER_STEP` files. Returns where the next step begins, or null if the scan
 * is complete.
 */
async function step(archive: Archive, scan: RulesScan, from: Position): Promise<Position | null> {
  let walked = 0;
  // Walk `committed_data_seq`, because `data_seq` leaves out the files that are being changed just
  // now.
  const walk = archive.volume.walk(
    "committed_data_seq",
    from,
    (await rulesAppliedUpTo(archive)).seq,
  );
  for await (const entries of walk) {
    await reapplyRules(archive, scan, entries);
    walked += entries.length;
    const { seq, ino } = entries.at(-1)!;
    if (walked >= FILES_PER_STEP || isOutdated(archive)) return { seq, ino: ino + 1 };
  }
  return null;
}

export async function applyChangedRules(archive: Archive): Promise<JobResult> {
  const { home } = archive, before = await currentScan(archive), { next, unread = [] } = before;
  if (next === null && unread.length === 0) return NOTHING_DONE;
  const scan: RulesScan = { ...before, unread: [] };
  if (unread.length > 0) await reapplyRules(archive, scan, unread.map((ino) => ({ ino })));
  if (next !== null) scan.next = await step(archive, scan, next);
  // Discard this step's position if the stored scan has changed. `rescan` may have finished the
  // scan meanwhile, or another process may have started a scan with other rules.
  if (JSON.stringify(await home.get("copy.rules")) !== JSON.stringify(before)) return NOTHING_DONE;
  await (scan.next === null ? endScan(archive, scan) : home.set("copy.rules", scan));
  const problems = scan.unread!.slice(0, 1).map((ino) =>
    problem("judging files", "file", `cannot apply the rules to inode ${ino}: it cannot be read`)
  );
  return { progress: scan.next === null ? "some" : "more", problems };
}

/**
 * Returns a function that runs one step of the scan. When this process finishes its first scan, the
 * function reports "more" if marks (state/rules.ts) request another scan. Another process may have
 * started the finished scan before those marks were left, and an agent that runs only one pass must
 * still apply them.
 */
export function scanSteps(): (archive: Archive) => Promise<JobResult> {
  let endedScans = 0;
  return async (archive) => {
    const result = await applyChangedRules(archive);
    const hasEndedFirst = result.progress === "some" && ++endedScans === 1;
    const hasMore = hasEndedFirst && (await readMarks(archive)).length > 0;
    return hasMore ? { ...result, progress: "more" } : result;
  };
}
