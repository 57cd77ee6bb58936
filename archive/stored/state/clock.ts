/**
 * Detects jumps of the clock, so that a wrong clock cannot make restore points or pins expire. The
 * volume stores the last time that the archive has seen, and this time follows the clock only in
 * small steps. After a jump the two disagree, until the clock is corrected or an administrator runs
 * `reclaim --trust-clock`.
 */

import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { type Archive, PREFIX } from "./home.ts";
import { changeOne, describeOne } from "./inodes.ts";

/** The most by which the clocks of two nodes are assumed to differ. */
export const SKEW_MS = DAY_MS;
/** The largest step forward that is not a jump. It allows for an archive that runs only weekly. */
const MAX_STEP_MS = 10 * DAY_MS;
/** The smallest step back that counts as one. The synchronized clocks of two nodes differ by less. */
const LEAST_STEP_MS = 60_000;

/**
 * The prefix of the attributes that store the last time that the archive has seen. The time is part
 * of the attribute's name, and readers use the greatest time. So a stalled keeper cannot overwrite
 * a later time.
 */
const SEEN = `${PREFIX}clock.`;
/** The value of that attribute if the time was given to the archive, and no pass has seen it yet. */
const TRUSTED = "trusted";

async function timesSeen({ volume, home }: Archive): Promise<number[]> {
  const names = [...(await describeOne(volume, home.stateIno)).xattrs.keys()];
  return names.filter((name) => name.startsWith(SEEN)).map((name) => +name.slice(SEEN.length));
}

async function lastSeen({ home }: Archive, times: readonly number[], now: number): Promise<number> {
  return times.length > 0 ? Math.max(...times) : await home.get("catalog.time") ?? now;
}

const isNear = (seen: number, now: number) => now >= seen - SKEW_MS && now <= seen + MAX_STEP_MS;

function replace({ volume, home }: Archive, times: readonly number[], time: number, value = "") {
  const remove = times.filter((other) => other !== time).map((other) => SEEN + other);
  return changeOne(volume, { ino: home.stateIno, set: [[SEEN + time, value]], remove });
}

/** Returns a message if the clock has jumped away from the last time seen, and otherwise null. */
export async function clockJump(archive: Archive, now: number): Promise<string | null> {
  const seen = await lastSeen(archive, await timesSeen(archive), now);
  if (isNear(seen, now)) return null;
  const days = Math.round(Math.abs(now - seen) / DAY_MS), side = now < seen ? "before" : "after";
  return `the clock is ${days} days ${side} the archive's last activity, so nothing is removed: ` +
    "set the clock, or if it is right run `scoutfs archive reclaim --trust-clock`";
}

/** Returns the time by which things expire: the present, or after a jump ahead the last time seen. */
export async function expiryTime(archive: Archive): Promise<number> {
  const now = archive.clock.now(), seen = await lastSeen(archive, await timesSeen(archive), now);
  return isNear(seen, now) ? now : Math.min(seen, now);
}

/**
 * Whether a stored time of a past event was read from a clock that was far ahead. Returns false
 * after a jump, when the present clock is more likely to be the wrong one.
 */
export async function isMisdated(archive: Archive, time: number): Promise<boolean> {
  const now = archive.clock.now();
  return time > now + SKEW_MS && await clockJump(archive, now) === null;
}

/**
 * Whether the clock was set back since it showed `last`, or has since caught up after that. The
 * newest restore point may then not be the one with the latest time. Call it before `followClock`.
 */
export async function hasStepped(archive: Archive, last: number, now: number): Promise<boolean> {
  const seen = await lastSeen(archive, await timesSeen(archive), now);
  if (!isNear(seen, now)) return false;
  if (now < last - LEAST_STEP_MS) return true;
  return last < seen && seen <= now &&
    (await describeOne(archive.volume, archive.home.stateIno)).xattrs.get(SEEN + seen) !== TRUSTED;
}

/**
 * Advances the last time seen to `now`, unless the clock has jumped. Call it before setting
 * `catalog.time`, which serves as the last time seen until one has been stored.
 */
export async function followClock(archive: Archive, now: number): Promise<void> {
  const times = await timesSeen(archive), seen = await lastSeen(archive, times, now);
  await replace(archive, times, isNear(seen, now) ? Math.max(seen, now) : seen);
}

export async function trustClock(archive: Archive, now: number): Promise<void> {
  await replace(archive, await timesSeen(archive), now, TRUSTED);
}

export async function requireSteadyClock(archive: Archive, now: number): Promise<void> {
  const jump = await clockJump(archive, now);
  if (jump !== null) throw new FsError(EINVAL, jump);
}
