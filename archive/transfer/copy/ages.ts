/**
 * Tracks how long a change has been waiting for a copy. An inode records only its latest change, so
 * a copy pass is normally followed by a *look* at the files that changed since the previous look. A
 * file that still needs a copy enters the queue `CHANGED`, unless its creation time already shows
 * how long it has waited. A rewritten file enters with the time of that previous look. The names of
 * uncopied files are noted too (names.ts), in case another inode replaces them.
 *
 * Invariant: the time reported for a file is not later than its first change that has no copy.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Position } from "../../../fs/live/volume.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { LEAST_PAUSE_MS, uncopiedSince } from "../../stored/copies/retries.ts";
import { survey } from "../../stored/copies/survey.ts";
import { SKEW_MS } from "../../stored/state/clock.ts";
import type { Archive } from "../../stored/state/home.ts";
import type { Moment } from "../../stored/state/home_values.ts";
import { changeAll, millisecondsOf } from "../../stored/state/inodes.ts";
import { REPLACED } from "../../stored/state/name_notes.ts";
import { awaitsItsImport } from "../../stored/state/origin.ts";
import { CHANGED, FOREVER, isBefore, TO_COPY } from "../../stored/state/queues.ts";
import { currentStamp, newestStamp } from "../../stored/state/stamp.ts";
import { copyCursor } from "../../stored/state/copy_cursor.ts";
import { noteNames, replacementsUpTo, reviewNames, type WaitingFile } from "./names.ts";

const KEY = "copy.look";
/**
 * How often an idle agent stores the time of its last check for changed files. The reported age of
 * a change can be too high by this much.
 */
const STORE_MS = 60_000;

export async function lastLook({ home }: Archive): Promise<Moment> {
  return await home.get(KEY) ?? { at: await home.get("era") ?? 0, seq: 0 };
}

const isRewritten = (info: InodeInfo): boolean =>
  currentStamp(info) === null && newestStamp(info.xattrs) !== null;

/**
 * Returns the time since which the file has needed a copy. Call it only for a file that needs one.
 */
export function changedSince(info: InodeInfo, look: Moment): number {
  const known = Math.min(uncopiedSince(info), CHANGED.timeOf(info));
  if (CHANGED.has(info) || !isRewritten(info)) return known;
  return Math.min(known, Math.max(look.at, millisecondsOf(info.crtime)));
}

async function note(archive: Archive, entries: Position[], look: Moment): Promise<void> {
  const copies = await Copies.of(archive), changes: InodeChange[] = [], waiting: WaitingFile[] = [];
  const now = archive.clock.now(), settled = now - archive.policy.settleMs;
  for (const file of (await survey(archive, entries)).files) {
    const { info } = file, known = changedSince(info, look);
    // Replace a time from a clock that was ahead. `copy_within` would otherwise count from then.
    const isAhead = (CHANGED.has(info) ? CHANGED.timeOf(info) : known) > now + SKEW_MS;
    const since = isAhead ? Math.min(known, now) : known;
    // Queue a new file only if it keeps changing. Otherwise its creation time already shows how
    // long it has waited for a copy.
    const isDue = isRewritten(info) || (since < settled && millisecondsOf(info.ctime) > settled);
    if (!await copies.needsPacking(file)) continue;
    if (isAhead || isDue && !CHANGED.has(info)) {
      changes.push({ ino: info.ino, set: [CHANGED.entry(since)], remove: CHANGED.entriesOf(info) });
    }
    // Count the name as waiting since the previous check for changes at the latest, because other
    // files may have had this name since then.
    const isNew = currentStamp(info) === null && !awaitsItsImport(info);
    if (isNew) waiting.push({ file, since: Math.max(0, Math.min(since, look.at)) });
  }
  await changeAll(archive.volume, changes);
  await noteNames(archive, waiting);
}

/**
 * Adds the files that changed while they were copied to the queue `CHANGED`. Call it after
 * stamping. `noteChanges` can miss such a change: while the file has no stamp yet, it looks like a
 * new file, which need not be queued. `changedAt` is the time of the change that was copied. A file
 * is skipped if that change is older than `settleMs`.
 */
export async function noteChangedDuringCopy(
  { volume, clock, policy }: Archive,
  copied: readonly { ino: number; changedAt: number }[],
): Promise<void> {
  const young = copied.filter(({ changedAt }) => changedAt > clock.now() - policy.settleMs);
  if (young.length === 0) return;
  const infos = await volume.describe(young.map(({ ino }) => ino));
  const changes = infos.flatMap((info, i) =>
    info instanceof FsError || !isRewritten(info) || CHANGED.has(info)
      ? []
      : [{ ino: info.ino, set: [CHANGED.entry(young[i].changedAt)] }]
  );
  await changeAll(volume, changes);
}

/**
 * Checks the files that have changed since the last call, and records since when they have needed a
 * copy. Call it after a copy pass has stamped its files. If `isOver` ends the check early, its
 * position is not stored, and the next call starts from the same position.
 */
export async function noteChanges(archive: Archive, isOver: () => boolean): Promise<void> {
  const { volume, clock, home } = archive, look = await lastLook(archive), at = clock.now();
  await volume.sync();
  const seq = await volume.committedSeq(), cursor = await copyCursor(archive);
  const unseen = { seq: look.seq + 1, ino: 0 };
  const walks = [
    volume.walk("committed_data_seq", isBefore(cursor, unseen) ? unseen : cursor, FOREVER),
    // Also look at the files that failed since the last look, because the cursor has passed them.
    TO_COPY.walk(volume, at + LEAST_PAUSE_MS, { seq: look.at, ino: 0 }),
  ];
  let hasSeenFiles = false;
  for (const walk of walks) {
    for await (const entries of walk) {
      if (isOver()) return;
      await note(archive, entries, look);
      hasSeenFiles = true;
    }
  }
  await reviewNames(archive, isOver);
  if (hasSeenFiles || Math.abs(at - look.at) >= STORE_MS) await home.set(KEY, { at, seq });
}

/** Returns the earliest time noted for a changed file or for a replaced name. */
export async function oldestNote(archive: Archive): Promise<number | null> {
  let oldest = await oldestOfFiles(archive);
  for await (const replacements of replacementsUpTo(archive, REPLACED)) {
    for (const { since } of replacements) oldest = Math.min(oldest ?? since, since);
  }
  return oldest;
}

/**
 * Returns the earliest time in `CHANGED` of a file that still needs a copy. On the way, it removes
 * the entries of files that need none.
 */
async function oldestOfFiles(archive: Archive): Promise<number | null> {
  for await (const entries of CHANGED.walk(archive.volume, FOREVER)) {
    const copies = await Copies.of(archive), outdated: InodeChange[] = [];
    let oldest: number | null = null;
    for (const file of (await survey(archive, entries)).files) {
      if (await copies.needsPacking(file)) oldest ??= CHANGED.timeOf(file.info);
      else outdated.push({ ino: file.info.ino, remove: CHANGED.entriesOf(file.info) });
    }
    await changeAll(archive.volume, outdated);
    if (oldest !== null) return oldest;
  }
  return null;
}
