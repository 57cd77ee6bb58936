/**
 * The keeper's job of releasing: keeps the data device's usage between the two watermarks.
 * space_jobs.ts calls `releasePass`, and release_queue.ts chooses the files.
 *
 * Invariant: a freshly staged file is released only if writers are short of space.
 */

import type { Agent } from "../../agent.ts";
import { isOutdated } from "../../base/env.ts";
import { FOREVER } from "../../stored/state/queues.ts";
import { readSpaceState } from "../../stored/state/space.ts";
import { GRACE_MS, releaseOldest } from "./release_queue.ts";
import { releasableBytes } from "./supply.ts";
import { stagingReserve, writersRoom } from "./watermarks.ts";

/** Replaces `GRACE_MS` while writers wait for space. */
const SHORT_GRACE_MS = 3000;

/**
 * Whether the releasable files occupy more than the staging reserve plus `free` bytes. The caller
 * has just released the older files, so the remaining ones are mostly freshly staged.
 */
async function hasStagedTooMuch(agent: Agent, free: number): Promise<boolean> {
  const most = free + ((await readSpaceState(agent)).forecast?.reserve ?? 0);
  return await releasableBytes(agent, most + 1) > most;
}

/**
 * Releases files if the data device is above the upper watermark, down to the lower one. Returns
 * whether the device is still above the upper watermark.
 */
export async function releasePass(
  agent: Agent,
  pressure = {
    hasWriters: false,
    freedBytes: 0,
    roomAfterRelease: 0,
    keptUpAt: null as number | null,
  },
): Promise<boolean> {
  const { above, downTo } = agent.policy.release, { total, free } = await agent.volume.dataSpace();
  let used = total - free;
  if (used <= above * total) return false;
  // Stop after a reload. The watermarks may have changed, and the next pass uses the new ones.
  const isOver = () => isOutdated(agent);
  const freed = await releaseOldest(agent, used - downTo * total, agent.clock.now(), isOver);
  used -= freed;
  pressure.keptUpAt = used <= downTo * total ? agent.clock.monotonic() : null;
  const room = total - used - stagingReserve(above, total);
  if (freed > 0 && room > 0) {
    pressure.freedBytes += freed;
    pressure.roomAfterRelease = room;
  }
  // If writers are short of space, also release freshly staged files, which are queued with a time
  // in the future. Releasing them without need would only cause them to be fetched again.
  const left = total - used;
  if (pressure.hasWriters) {
    const until = agent.clock.now() + GRACE_MS - SHORT_GRACE_MS;
    used -= await releaseOldest(agent, used - above * total, until, isOver);
  } else if (left < writersRoom(above, total) && await hasStagedTooMuch(agent, left)) {
    used -= await releaseOldest(agent, used - above * total, FOREVER, isOver);
  }
  return used > above * total;
}
