/**
 * Whether the clock can be believed when it says that something has expired. Home's `clock` follows
 * it in small steps only: a jump leaves the two apart until the clock returns or is trusted.
 */

import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { type Archive, PREFIX } from "./home.ts";
import { changeOne, describeOne } from "./inodes.ts";

/** Clocks of nodes differ by less. */
export const SKEW_MS = DAY_MS;
/** A weekly run stays within it. */
const MAX_STEP_MS = 10 * DAY_MS;

/** Each time is an attribute of its own, so that a keeper that stood still cannot set it back. */
const SEEN = `${PREFIX}clock.`;

async function timesSeen({ volume, home }: Archive): Promise<number[]> {
  const names = [...(await describeOne(volume, home.stateIno)).xattrs.keys()];
  return names.filter((name) => name.startsWith(SEEN)).map((name) => +name.slice(SEEN.length));
}

async function lastSeen({ home }: Archive, times: readonly number[], now: number): Promise<number> {
  return times.length > 0 ? Math.max(...times) : await home.get("catalog.time") ?? now;
}

const isNear = (seen: number, now: number) => now >= seen - SKEW_MS && now <= seen + MAX_STEP_MS;

function replace({ volume, home }: Archive, times: readonly number[], time: number): Promise<void> {
  const remove = times.filter((other) => other !== time).map((other) => SEEN + other);
  return changeOne(volume, { ino: home.stateIno, set: [[SEEN + time, ""]], remove });
}

/** Null while the clock agrees with the time that the archive saw last. */
export async function clockJump(archive: Archive, now: number): Promise<string | null> {
  const seen = await lastSeen(archive, await timesSeen(archive), now);
  if (isNear(seen, now)) return null;
  const days = Math.round(Math.abs(now - seen) / DAY_MS), side = now < seen ? "before" : "after";
  return `the clock is ${days} days ${side} the archive's last activity, so nothing is removed: ` +
    "set the clock, or if it is right run `scoutfs archive reclaim --trust-clock`";
}

/** Before `catalog.time` is set, which stands in where an archive has no `clock` yet. */
export async function followClock(archive: Archive, now: number): Promise<void> {
  const times = await timesSeen(archive), seen = await lastSeen(archive, times, now);
  await replace(archive, times, isNear(seen, now) ? Math.max(seen, now) : seen);
}

export async function trustClock(archive: Archive, now: number): Promise<void> {
  await replace(archive, await timesSeen(archive), now);
}

export async function requireSteadyClock(archive: Archive, now: number): Promise<void> {
  const jump = await clockJump(archive, now);
  if (jump !== null) throw new FsError(EINVAL, jump);
}
