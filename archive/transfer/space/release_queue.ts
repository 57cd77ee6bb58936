/**
 * The queue for releasing (`RELEASABLE`), which orders the copied online files by their last use.
 * Copying and staging ask here for a file's place in the queue. The keeper (release_pass.ts) and
 * staging (room.ts) call `releaseOldest`, which releases files from the start of the queue.
 *
 * Invariants:
 * - The queue only chooses the order. obstacle.ts decides whether a file may be released.
 * - Files that wait for a failing target are looked at last, but are never left out.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Position } from "../../../fs/live/volume.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { noteRulesUsedFor, type SurveyedFile, surveyFiles } from "../../stored/copies/survey.ts";
import { changeAll, describeReadable, millisecondsOf } from "../../stored/state/inodes.ts";
import { originNames } from "../../stored/state/origin.ts";
import { heldEntries } from "../../stored/state/pins.ts";
import { FOREVER, HELD, RELEASABLE, START, TO_COPY } from "../../stored/state/queues.ts";
import { isForReleasing, ReleaseCheck } from "./obstacle.ts";
import { unreadShared } from "./proofs.ts";
import { releaseForSpace } from "./release.ts";

/**
 * The number of queued files whose inodes are read in one call. Reading continues until the files
 * have enough online bytes.
 */
const DESCRIBED_AT_ONCE = 128;
/**
 * How long a newly staged file is normally exempt from automatic release, so that its reader gets
 * to read it.
 */
export const GRACE_MS = 60_000;

/**
 * Returns the time with which a copied file should enter the queue for releasing. Returns null if
 * the file does not belong in the queue, or is already in it.
 */
export function placeForReleasing(file: SurveyedFile, now: number): number | null {
  if (!isForReleasing(file) || RELEASABLE.has(file.info) || HELD.has(file.info)) return null;
  return Math.min(millisecondsOf(file.info.atime), now);
}

/**
 * Works like `placeForReleasing`, for a file that is being stamped. It also returns a time for a
 * file that is already queued, because a release pass may remove that entry while the stamp is
 * missing.
 */
export function placeAfterCopy(file: SurveyedFile, now: number): number | null {
  if (!isForReleasing(file) || !RELEASABLE.has(file.info)) return placeForReleasing(file, now);
  // Replace a time far in the future with the present. Such a time is the end of a stage request's
  // hold on the file, and a write to the file has ended that hold.
  const place = RELEASABLE.timeOf(file.info);
  return place > now + GRACE_MS ? now : place;
}

/**
 * Takes entries from the start of `queued` until their files have `bytes` online. Returns these
 * entries and their surveyed files.
 */
async function runOf(agent: Agent, queued: readonly Position[], bytes: number) {
  const infos: InodeInfo[] = [], entries: Position[] = [];
  for (const batch of batchesOf(queued, DESCRIBED_AT_ONCE)) {
    agent.signal.throwIfAborted();
    const found = await describeReadable(agent.volume, batch.map(({ ino }) => ino));
    entries.push(...batch);
    infos.push(...found);
    for (const { onlineBlocks } of found) bytes -= onlineBlocks * SM_SIZE;
    if (bytes <= 0) break;
  }
  const { files } = await surveyFiles(agent, infos);
  return { entries, surveyed: new Map(files.map((file) => [file.info.ino, file])) };
}

/**
 * Tidies the start of the queue for releasing. Removes the files that do not belong there, and
 * gives a later time to the files that were read since they were queued. Returns the files to
 * release, which were all used before any of the requeued files, and the position at which to
 * continue.
 */
async function tidy(agent: Agent, queued: readonly Position[], bytes: number) {
  const began = agent.clock.now(), { entries, surveyed } = await runOf(agent, queued, bytes);
  const check = new ReleaseCheck(agent, [...surveyed.values()], "automatic");
  const copies = await check.copies(), changes: InodeChange[] = [], files = new Set<SurveyedFile>();
  // If the file's records cannot be read, leave it to the release to report that.
  const needsPacking = async (file: SurveyedFile) =>
    await copies.needsPacking(file).catch(rethrowIfFatal) === true;
  let horizon = FOREVER, next = entries[0];
  for (const { seq, ino } of entries) {
    if (seq >= horizon) break;
    next = { seq, ino: ino + 1 };
    const file = surveyed.get(ino);
    if (file === undefined) continue;
    const readAt = millisecondsOf(file.info.atime), remove = [RELEASABLE.entry(seq)[0]];
    // Keep the entry of an imported file that has no copy yet. The copier may have surveyed the
    // file while it was still offline. In that case the copier does not queue the file when it
    // stamps it, so this entry is the only one.
    if (originNames([...file.info.xattrs.keys()]).length > 0) continue;
    const obstacle = await check.obstacleTo(file, "inode");
    // This obstacle holds up every file, so fail the whole pass, which then reports the cause.
    if (obstacle?.kind === "agent files unknown") throw obstacle.error;
    if (obstacle?.kind === "pins unreadable") continue;
    if (!isForReleasing(file) || file.stamp === null) changes.push({ ino, remove });
    // Pinned files leave the queue. Otherwise each pass would read all of them again.
    else if (obstacle?.kind === "pinned") {
      changes.push({ ino, set: HELD.has(file.info) ? [] : heldEntries([]), remove });
    } else if (obstacle?.kind === "held") {
      // A stage request keeps the file online for a limited time only, so requeue the file for the
      // time when that hold ends.
      const { until } = obstacle.pin;
      if (seq < until) changes.push({ ino, set: [RELEASABLE.entry(until)], remove });
    } else if (readAt > seq && readAt <= began) {
      changes.push({ ino, set: [RELEASABLE.entry(readAt)], remove });
      horizon = Math.min(horizon, readAt);
    } else if (!await needsPacking(file)) files.add(file);
    else if (!TO_COPY.has(file.info)) changes.push({ ino, set: [TO_COPY.entry(0)] });
  }
  const kept = [...surveyed.values()].filter((file) => !isForReleasing(file));
  // Ignore ENOSPC: a full metadata device must not keep readers from getting space.
  await noteRulesUsedFor(agent, kept).then(() => changeAll(agent.volume, changes)).catch(
    nullFor(ENOSPC),
  );
  return { check, files: [...files], next };
}

/** Returns the start of the queue that waits for targets which are still failing, or null. */
function blockedHead({ staging, destinations }: Agent) {
  const isBlocked = staging.blockedHead?.targets.every((name) => destinations.isFailing(name));
  return staging.blockedHead = isBlocked ? staging.blockedHead : null;
}

/**
 * Notes that nothing more could be released before the time `until`, if that is because these files
 * wait for a failing target. During a long outage, such files pile up at the start of the queue,
 * and each release would otherwise read all of them first.
 */
function noteBlocked(agent: Agent, files: readonly SurveyedFile[], until: number): void {
  const known = blockedHead(agent),
    names = new Set(files.flatMap(({ rule }) => rule?.copies ?? []));
  const failing = [...names].filter((name) => agent.destinations.isFailing(name));
  if (failing.length === 0 || until <= (known?.until ?? 0)) return;
  agent.staging.blockedHead = {
    until,
    targets: [...new Set([...known?.targets ?? [], ...failing])],
  };
}

/** Returns the parts of the queue up to the time `until`, in the order in which to release them. */
function partsOfQueue(agent: Agent, until: number): { from: Position; until: number }[] {
  const blocked = blockedHead(agent), now = Math.min(until, Math.floor(agent.clock.now()));
  if (blocked === null || blocked.until > now) return [{ from: START, until }];
  // Other files can enter the blocked part, and those must go before the freshly staged ones.
  return [
    { from: { seq: blocked.until, ino: 0 }, until: now },
    { from: START, until: blocked.until - 1 },
    ...now < until ? [{ from: { seq: now + 1, ino: 0 }, until }] : [],
  ];
}

/** Returns walks over the queue up to the time `until`, in the order of `releaseOldest`. */
export const queuedForReleasing = (agent: Agent, until: number): AsyncIterable<Position[]>[] =>
  partsOfQueue(agent, until).map((part) => RELEASABLE.walk(agent.volume, part.until, part.from));

/**
 * Releases files that are queued up to the time `until`, until `bytes` are freed or no file is
 * left. Returns the bytes freed. Each batch uses the rules now in force, which may keep more files
 * online or ask for more copies than the caller's rules.
 */
export async function releaseOldest(
  first: Agent,
  bytes: number,
  until: number,
  isOver = () => false,
  isWanted = (_: SurveyedFile) => true,
): Promise<number> {
  let freed = 0;
  for (const part of partsOfQueue(first, until)) {
    for (let from = part.from, wasVain = false; freed < bytes && !isOver();) {
      const entries = await RELEASABLE.head(first.volume, part.until, from);
      if (entries.length === 0) break;
      // If the last batch freed nothing, take all of `entries` at once, since each batch has to
      // query the targets.
      const wanted = wasVain ? Infinity : bytes - freed;
      const { check, files, next } = await tidy(renewedAgent(first), entries, wanted);
      const gained = await releaseForSpace(check, files.filter(isWanted), bytes - freed);
      freed += gained;
      wasVain = gained === 0;
      if (wasVain && next.seq <= first.clock.now()) noteBlocked(check.agent, files, next.seq);
      from = next;
    }
  }
  return freed;
}

/**
 * Like `releaseOldest` on the whole queue, for a program that waits. A changed file comes last if
 * much of it must be read back first (proofs.ts), since that can take hours.
 */
export async function releaseSoon(agent: Agent, bytes: number): Promise<void> {
  let hasSkipped = false;
  const isQuick = (file: SurveyedFile) => {
    const unread = unreadShared(file).reduce((sum, { length }) => sum + length, 0);
    hasSkipped ||= unread > agent.policy.chunkBytes;
    return unread <= agent.policy.chunkBytes;
  };
  const freed = await releaseOldest(agent, bytes, FOREVER, undefined, isQuick);
  if (hasSkipped) await releaseOldest(agent, bytes - freed, FOREVER);
}
