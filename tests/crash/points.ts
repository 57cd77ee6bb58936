/**
 * Crashes of a recorded volume, each after one of its writes or flushes. Of the pages that were not
 * flushed by then it keeps all, none, or any half, so that blocks are torn and writes reordered.
 *
 * SCOUTFS_CRASH_POINTS is how many points of each record are tried, or "all"; then the count is printed.
 */

import type { MemDevice } from "../../fs/io/memory_device.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import type { Timeline } from "../helpers/timeline.ts";

const ASKED = Deno.env.get("SCOUTFS_CRASH_POINTS");

/** What one crash has left. */
export interface Crashed {
  readonly meta: MemDevice;
  readonly data: MemDevice;
  readonly point: number;
  /** For the choices of whoever checks it. */
  readonly random: SeededRandom;
}

export interface Sample {
  /** How many points, unless the environment says so. */
  readonly few: number;
  /** The first point of interest. */
  readonly from?: number;
  readonly seed?: number;
}

/** Runs `check` on what each crash of the sample leaves. */
export async function forCrashPoints(
  volume: Timeline,
  { few, from = 0, seed = 1 }: Sample,
  check: (crashed: Crashed) => Promise<void>,
): Promise<void> {
  const chooser = new SeededRandom(seed);
  const end = volume.length + 1;
  const wanted = Math.min(end - from, ASKED === "all" ? Infinity : Number(ASKED ?? few));
  if (!(wanted >= 1)) throw new Error(`SCOUTFS_CRASH_POINTS is "all" or a count, not "${ASKED}"`);
  for (let point = from, left = wanted; point < end; point++) {
    const random = new SeededRandom(chooser.u32());
    if (chooser.below(end - point) >= left) continue;
    left--;
    const lossy = random.below(3);
    const devices = volume.crash(point, () => lossy === 0 || (lossy === 1 && random.oneIn(2)));
    try {
      await check({ ...devices, point, random });
    } catch (e) {
      throw new Error(`crash after ${point} of ${volume.length}`, { cause: e });
    }
  }
  if (ASKED !== undefined) console.log(`${wanted} of ${end - from} crash points passed`);
}
