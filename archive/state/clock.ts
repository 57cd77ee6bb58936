/**
 * Whether the clock can be believed when it says that something has expired. Home's `clock` follows
 * it in small steps only: a jump leaves the two apart until the clock returns or is trusted.
 */

import { EINVAL } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { DAY_MS } from "../policy/units.ts";
import type { Archive } from "./home.ts";

/** Clocks of nodes differ by less. */
export const SKEW_MS = DAY_MS;
/** A weekly run stays within it. */
const MAX_STEP_MS = 10 * DAY_MS;

/** Null while the clock agrees with the time that the archive saw last. */
export async function clockJump({ home }: Archive, now: number): Promise<string | null> {
  const seen = await home.get<number>("clock") ?? await home.get<number>("catalog.time") ?? now;
  if (now >= seen - SKEW_MS && now <= seen + MAX_STEP_MS) return null;
  const days = Math.round(Math.abs(now - seen) / DAY_MS), side = now < seen ? "before" : "after";
  return `the clock is ${days} days ${side} the archive's last activity, so nothing is removed: ` +
    "set the clock, or if it is right run `scoutfs archive reclaim --trust-clock`";
}

/** Before `catalog.time` is set, which stands in where an archive has no `clock` yet. */
export async function followClock(archive: Archive, now: number): Promise<void> {
  const { home } = archive;
  const seen = await home.get<number>("clock") ?? await home.get<number>("catalog.time") ?? now;
  await home.set("clock", await clockJump(archive, now) === null ? Math.max(seen, now) : seen);
}

export const trustClock = ({ home }: Archive, now: number): Promise<void> => home.set("clock", now);

export async function requireSteadyClock(archive: Archive, now: number): Promise<void> {
  const jump = await clockJump(archive, now);
  if (jump !== null) throw new FsError(EINVAL, jump);
}
