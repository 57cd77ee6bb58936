/**
 * Decides how fast the keeper verifies copies, and whether it keeps up. scrub.ts reads at these
 * rates, and `status` reports the round.
 *
 * Reading a directory is free, so by default its rate follows the archive's size. Buckets bill each
 * byte and tapes wear, so they keep a fixed rate. The two kinds are read side by side, in two
 * *lanes*, since a large bucket would otherwise hold up the directories for years.
 *
 * Invariant: a configured `verify.rate` limits all targets together, in the lane `limited`.
 */

import { DAY_MS } from "../../base/policy/units.ts";
import { isAtHand } from "../../base/target.ts";
import type { Archive } from "../state/home.ts";
import { type Medium, sumOf } from "./media.ts";

const LANES = ["limited", "self-paced"] as const;
export type Lane = typeof LANES[number];

/** The share of `verify.every` in which a self-paced round pauses. The rest is for the reading. */
const PAUSED_SHARE = 1 / 2;

/** One round of the agent's background verification, which reads every copy that is not cold. */
export interface VerifyRound {
  readonly bytes: number;
  /** The round's shortest duration. Null if `verify.rate` is 0, which disables verifying. */
  readonly ms: number | null;
  /** The setting `verify.rate`, or the rate that its default gives for this archive. */
  readonly bytesPerSecond: number;
  /** The setting `verify.every`. */
  readonly everyMs: number;
  /** True if a round takes longer than `verify.every`. */
  readonly isTooSlow: boolean;
  /** The directories and buckets on which a copy is a whole `verify.every` overdue. */
  readonly overdue: readonly string[];
}

/** Returns the media of a lane, the bytes that a round reads from them, and the rate of reading. */
export function laneOf({ targets, policy }: Archive, lane: Lane, all: readonly Medium[]) {
  const { bytesPerSecond: least, everyMs, selfPaced } = policy.verify;
  const isSelfPaced = lane === "self-paced";
  const media = all.filter(({ target }) => (selfPaced?.has(target) ?? false) === isSelfPaced);
  const read = media.filter(({ target }) => !targets.get(target)!.isCold);
  const bytes = sumOf(read.flatMap(({ groups }) => groups), "bytes");
  const needed = isSelfPaced ? Math.ceil(1000 * bytes / (PAUSED_SHARE * everyMs)) : 0;
  return { media, bytes, bytesPerSecond: Math.max(least, needed) };
}

export function verifyRoundOf(archive: Archive, media: readonly Medium[]): VerifyRound {
  const { targets, clock, policy: { verify: { bytesPerSecond: rate, everyMs } } } = archive;
  const lanes = LANES.map((lane) => laneOf(archive, lane, media)).filter(({ bytes }) => bytes > 0);
  const bytes = lanes.reduce((sum, lane) => sum + lane.bytes, 0);
  if (rate === 0) {
    return { bytes, ms: null, bytesPerSecond: 0, everyMs, isTooSlow: false, overdue: [] };
  }
  const seconds = Math.max(0, ...lanes.map((lane) => lane.bytes / lane.bytesPerSecond));
  const ms = Math.ceil(1000 * seconds),
    bytesPerSecond = ms > 0 ? Math.round(bytes / seconds) : rate;
  // Copies that were stored together fall due together, and reading them may take a whole round. A
  // cartridge can lie in a vault for years, so tapes count only by the rate.
  const limit = clock.now() - 2 * everyMs - DAY_MS;
  const overdue = media.filter(({ target, groups }) =>
    isAtHand(targets.get(target)!) &&
    groups.some(({ state, oldest }) => state === "verified" && oldest < limit)
  ).map(({ target }) => target);
  return { bytes, ms, bytesPerSecond, everyMs, isTooSlow: ms > everyMs, overdue };
}
