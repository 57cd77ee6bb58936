/**
 * The queue for releasing (`RELEASABLE`), which orders the copied online files by their last use.
 * Copying and staging ask here for a file's place in the queue. The keeper (release_pass.ts) and
 * staging (room.ts) call `releaseOldest`, which releases files from the start of the queue.
 *
 * Invariants:
 * - The queue only chooses the order. obstacle.ts decides whether a file may be released.
 * - Small files go before large ones only if they have gone unused for much longer.
 * - Files that wait for a failing target are looked at last, but are never left out.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Position } from "../../../fs/live/volume.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { noteRulesUsedFor, type SurveyedFile, surveyFiles } from "../../stored/copies/survey.ts";
import { changeAll, describeReadable, millisecondsOf } from "../../stored/state/inodes.ts";
import { originNames } from "../../stored/state/origin.ts";
import { heldEntries } from "../../stored/state/pins.ts";
import { FOREVER, HELD, RELEASABLE, TO_COPY } from "../../stored/state/queues.ts";
import { isForReleasing, ReleaseCheck, spaceOf } from "./obstacle.ts";
import { unreadShared } from "./proofs.ts";
import { GROUP_BYTES, releaseForSpace } from "./release.ts";
import { FIRST_LARGE, isAmongSmall, lastUseAt, placeOf, SMALL_BYTES } from "./release_places.ts";
import { writersRoom } from "./watermarks.ts";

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
 * A small file goes before the oldest large one if it has gone unused for twice as long, and for
 * this time more.
 */
const MUCH_OLDER_MS = 30 * DAY_MS;
/**
 * Moving small files out of the range of the large ones frees nothing, and after a recall of a whole
 * tree there can be millions. After so many, they are released instead while writers lack room.
 */
const PATIENT_MOVES = 100_000;
/** `releaseSoon` passes over this many files that are slow to release, and then takes the oldest. */
const MOST_SKIPPED = 128;

const isSmall = (file: SurveyedFile): boolean => spaceOf(file) < SMALL_BYTES;

/**
 * Returns the position at which a copied file should enter the queue for releasing. Returns null if
 * the file does not belong in the queue, or is already in it.
 */
export function placeForReleasing(file: SurveyedFile, now: number): number | null {
  if (!isForReleasing(file) || RELEASABLE.has(file.info) || HELD.has(file.info)) return null;
  return placeOf(Math.min(millisecondsOf(file.info.atime), now), isSmall(file));
}

/**
 * Works like `placeForReleasing`, for a file that is being stamped. It also returns a position for
 * a file that is already queued, because a release pass may remove that entry while the stamp is
 * missing, and because the file may have grown large.
 */
export function placeAfterCopy(file: SurveyedFile, now: number): number | null {
  if (!isForReleasing(file) || !RELEASABLE.has(file.info)) return placeForReleasing(file, now);
  const lastUse = lastUseAt(RELEASABLE.timeOf(file.info));
  // Replace a time far in the future with the present. Such a time is the end of a stage request's
  // hold on the file, and a write to the file has ended that hold.
  if (lastUse > now + GRACE_MS) return placeOf(now, isSmall(file));
  return placeOf(lastUse, isSmall(file) && lastUse <= now);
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
 * gives a later position to the files that were read since they were queued. With `movesSmall`, it
 * moves the small files to their own range. Returns the files to release, which were all used
 * before any of the requeued files, and the position at which to continue.
 */
async function tidy(agent: Agent, queued: readonly Position[], bytes: number, movesSmall: boolean) {
  const began = agent.clock.now(), { entries, surveyed } = await runOf(agent, queued, bytes);
  const check = new ReleaseCheck(agent, [...surveyed.values()], "automatic");
  const copies = await check.copies(), changes: InodeChange[] = [], files = new Set<SurveyedFile>();
  // If the file's records cannot be read, leave it to the release to report that.
  const needsPacking = async (file: SurveyedFile) =>
    await copies.needsPacking(file).catch(rethrowIfFatal) === true;
  let horizon = FOREVER, next = entries[0], moved = 0;
  for (const { seq, ino } of entries) {
    if (seq >= horizon) break;
    next = { seq, ino: ino + 1 };
    const file = surveyed.get(ino);
    if (file === undefined) continue;
    const readAt = millisecondsOf(file.info.atime), remove = [RELEASABLE.entry(seq)[0]];
    const lastUse = Math.max(lastUseAt(seq), readAt <= began ? readAt : 0);
    const place = placeOf(lastUse, isAmongSmall(seq));
    const moveTo = (to: number) => changes.push({ ino, set: [RELEASABLE.entry(to)], remove });
    // Keep the entry of an imported file that has no copy yet. The copier may have surveyed the
    // file while it was still offline. In that case the copier does not queue the file when it
    // stamps it, so this entry is the only one.
    if (originNames([...file.info.xattrs.keys()]).length > 0) continue;
    const obstacle = await check.obstacleTo(file, "inode");
    // This obstacle holds up every file, so fail the whole pass, which then reports the cause.
    if (obstacle?.kind === "agent files unknown") throw obstacle.error;
    if (obstacle?.kind === "pins unreadable" || obstacle?.kind === "rule in doubt") continue;
    if (!isForReleasing(file) || file.stamp === null) changes.push({ ino, remove });
    // Pinned files leave the queue. Otherwise each pass would read all of them again.
    else if (obstacle?.kind === "pinned") {
      changes.push({ ino, set: HELD.has(file.info) ? [] : heldEntries([]), remove });
    } else if (obstacle?.kind === "held") {
      // A stage request keeps the file online for a limited time only, so requeue the file for the
      // time when that hold ends.
      const { until } = obstacle.pin;
      if (seq < until) moveTo(until);
    } else if (movesSmall && isSmall(file)) {
      moveTo(placeOf(lastUse, true));
      moved++;
    } else if (place > seq) {
      moveTo(place);
      horizon = Math.min(horizon, place);
    } else if (!await needsPacking(file)) files.add(file);
    else if (!TO_COPY.has(file.info)) changes.push({ ino, set: [TO_COPY.entry(0)] });
  }
  const kept = [...surveyed.values()].filter((file) => !isForReleasing(file));
  // Ignore ENOSPC: a full metadata device must not keep readers from getting space.
  const isTidy = await noteRulesUsedFor(agent, kept).then(() => changeAll(agent.volume, changes))
    .catch(nullFor(ENOSPC)) !== null;
  return { check, files: [...files], next, moved, isTidy };
}

/** Returns the start of the queue that waits for targets which are still failing, or null. */
function blockedHead({ staging, destinations }: Agent) {
  const isBlocked = staging.blockedHead?.targets.every((name) => destinations.isFailing(name));
  return staging.blockedHead = isBlocked ? staging.blockedHead : null;
}

/**
 * Notes that nothing more could be released before the position `until`, if that is because these
 * files wait for a failing target. During a long outage, such files pile up at the start of a range,
 * and each release would otherwise read all of them first.
 */
function noteBlocked(agent: Agent, files: readonly SurveyedFile[], until: number): void {
  const known = blockedHead(agent) ?? { small: 0, large: FIRST_LARGE, targets: [] };
  const names = new Set(files.flatMap(({ rule }) => rule?.copies ?? []));
  const failing = [...names].filter((name) => agent.destinations.isFailing(name));
  const range = isAmongSmall(until) ? "small" : "large";
  if (failing.length === 0 || until <= known[range]) return;
  const targets = [...new Set([...known.targets, ...failing])];
  agent.staging.blockedHead = { ...known, [range]: until, targets };
}

/** The positions `from` to `until` of the queue. */
interface Part {
  readonly from: number;
  readonly until: number;
  /** Whether the small files' range comes later, so that small files can be moved there. */
  readonly movesSmall?: boolean;
}

/**
 * Returns the parts of the queue up to the time `until`, in the order in which to release them.
 * Small files before the position `oldEnd` go first.
 */
function partsOfQueue(agent: Agent, until: number, oldEnd = 0): Part[] {
  const now = placeOf(Math.min(until, agent.clock.now()), false), blocked = blockedHead(agent);
  const { small = 0, large = FIRST_LARGE } = blocked !== null && blocked.large <= now
    ? blocked
    : {};
  // Other files can enter the blocked parts, and those must go before the freshly staged ones.
  return [
    { from: small, until: oldEnd - 1 },
    { from: large, until: now, movesSmall: true },
    { from: small, until: FIRST_LARGE - 1 },
    { from: FIRST_LARGE, until: large - 1 },
    { from: 0, until: small - 1 },
    { from: now + 1, until },
  ].filter((part) => part.from <= part.until);
}

const startOf = ({ from }: Part): Position => ({ seq: from, ino: 0 });

/** Returns the position before which small files are much older than the next large one to go. */
async function endOfOldSmall(agent: Agent): Promise<number> {
  const now = agent.clock.now(), [large] = partsOfQueue(agent, now);
  const [oldest] = await RELEASABLE.head(agent.volume, large.until, startOf(large));
  return oldest === undefined ? 0 : placeOf(oldest.seq - (now - oldest.seq) - MUCH_OLDER_MS, true);
}

/** Returns walks over the queue up to the time `until`. The files that may be blocked come late. */
export const queuedForReleasing = (agent: Agent, until: number): AsyncIterable<Position[]>[] =>
  partsOfQueue(agent, until).map((part) =>
    RELEASABLE.walk(agent.volume, part.until, startOf(part))
  );

async function hasWritersRoom({ volume, policy }: Agent): Promise<boolean> {
  const { total, free } = await volume.dataSpace();
  return free > writersRoom(policy.release.above, total);
}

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
  isWanted?: (file: SurveyedFile, check: ReleaseCheck) => Promise<boolean>,
): Promise<number> {
  if (bytes <= 0) return 0;
  let freed = 0, moves = 0, canMove = true;
  for (const part of partsOfQueue(first, until, await endOfOldSmall(first))) {
    for (let from = startOf(part), wasVain = false; freed < bytes && !isOver();) {
      const entries = await RELEASABLE.head(first.volume, part.until, from);
      if (entries.length === 0) break;
      // If the last batch freed nothing, take all of `entries` at once, since each batch has to
      // query the targets.
      const wanted = wasVain ? Infinity : bytes - freed;
      const movesSmall = part.movesSmall === true && canMove &&
        (moves < PATIENT_MOVES || await hasWritersRoom(first));
      const tidied = await tidy(renewedAgent(first), entries, wanted, movesSmall);
      const { check, files, next, moved, isTidy } = tidied;
      // On a full metadata device no file can be moved, so release the small ones where they are.
      canMove &&= isTidy;
      moves += moved;
      if (moved > 0 && !isTidy) continue;
      const areWanted = isWanted && await Promise.all(files.map((file) => isWanted(file, check)));
      const chosen = files.filter((_, i) => areWanted?.[i] ?? true);
      const gained = await releaseForSpace(check, chosen, bytes - freed);
      freed += gained;
      wasVain = gained === 0;
      if (wasVain && next.seq <= first.clock.now()) noteBlocked(check.agent, files, next.seq);
      from = next;
    }
  }
  return freed;
}

/**
 * Like `releaseOldest` on the whole queue, for a program that waits. A file comes last if much of
 * it must be read from its copies first (proofs.ts, rereads.ts), since that can take hours.
 */
export async function releaseSoon(agent: Agent, bytes: number): Promise<void> {
  let hasSkipped = false, unread = 0;
  const isQuick = async (file: SurveyedFile, check: ReleaseCheck) => {
    const shared = unreadShared(file).reduce((sum, { length }) => sum + length, 0);
    const isUnread = spaceOf(file) > Math.max(bytes, GROUP_BYTES) &&
      await check.obstacleTo(file, "records") === null &&
      (await (await check.rereads()).unreadPieces(file)).length > 0;
    if (isUnread) unread++;
    // Do not prefer a freshly staged file to an unread one. Two readers would evict each other.
    const isFresh = unread > 0 && RELEASABLE.timeOf(file.info) > agent.clock.now();
    const isSkipped = shared > agent.policy.chunkBytes || isUnread || isFresh;
    hasSkipped ||= isSkipped;
    return !isSkipped;
  };
  const freed = await releaseOldest(agent, bytes, FOREVER, () => unread >= MOST_SKIPPED, isQuick);
  if (hasSkipped) await releaseOldest(agent, bytes - freed, FOREVER);
}
