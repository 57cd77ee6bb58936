/**
 * Tracks whether the data device is short of space, or is about to be. In both cases, the keeper
 * copies files without waiting for them to settle. Once space is short, it also shortens the pauses
 * between passes of copying.
 */

import { restAfter, SHARE } from "../../base/pauses.ts";
import type { Agent } from "../../agent.ts";
import { releasableBytes } from "./supply.ts";

/**
 * Past writes fade exponentially from the expected growth. This is the lower limit of the time
 * constant, which is normally `settle`.
 */
const LEAST_MEMORY_MS = 10_000,
  /** The upper limit of the same time constant. */
  MOST_MEMORY_MS = 600_000;
/** Growth below this fraction of the device is ignored, since the watermarks can react in time. */
const LEAST_GROWTH = 0.01;
/**
 * Releasing counts as stuck when it has freed nothing for this long. The time is longer than
 * `GRACE_MS`, during which newly staged files are not released.
 */
const STUCK_MS = 90_000;
/**
 * The device counts as calm when its usage has not grown for this long. The time is longer than the
 * interval between a writing node's commits.
 */
const CALM_MS = 15_000;
/**
 * The time after which `keptUpAt` is reset to null. It must outlast the short time for which a
 * mount still reports waiting writers after a release has freed space.
 */
const KEPT_UP_MS = 5000;

export class Pressure {
  /** Whether some mount is holding its writers back for lack of space. */
  hasWriters = false;
  /** Whether some agent lacks space for staging, and copying can free that space. */
  lacksStagingRoom = false;
  /**
   * The total bytes that `releasePass` has freed for writers. Releases that only refill the staging
   * reserve do not count. Neither do releases of freshly staged files, because readers take that
   * space again.
   */
  freedBytes = 0;
  /** The bytes that were available to writers after the last release that `freedBytes` counts. */
  roomAfterRelease = 0;
  /**
   * When a release last reached the lower watermark. Null if the last release did not, or was long
   * ago.
   */
  keptUpAt: number | null = null;
  /** When the device's usage last grew, or writers were held back. */
  busyAt = 0;
  /** The total written since this object was created, in multiples of the device's size. */
  written = 0;
  #isFilling = false;
  #growth = 0;
  #last: { at: number; taken: number } | null = null;
  #counted = { at: 0, restMs: 0 };
  /**
   * Null unless `isShort`. `since` is when the shortage began or releasing last freed something,
   * and `releasedBytes` is the total released by then.
   */
  #short: { since: number; releasedBytes: number } | null = null;

  constructor(private readonly stuckMs = STUCK_MS) {}

  /**
   * Records whether a pass of releasing has left the device above the upper watermark. Call it
   * after each pass.
   */
  noteRelease({ clock, progress: { releasedBytes } }: Agent, isShort: boolean): void {
    if (!isShort) this.#short = null;
    else if (this.#short?.releasedBytes !== releasedBytes) {
      this.#short = { since: clock.monotonic(), releasedBytes };
    }
  }

  /** Whether the last pass of releasing left the device above the upper watermark. */
  get isShort(): boolean {
    return this.#short !== null;
  }

  /**
   * Whether the device is above the upper watermark, and releasing has freed nothing for a while.
   */
  isStuckAt(now: number): boolean {
    return this.#short !== null && now - this.#short.since >= this.stuckMs;
  }

  /**
   * Whether space needs no close watching. This requires that the pressure is low, that the usage
   * has not grown for `CALM_MS`, and that `write_wait` makes writers wait for the keeper if space
   * runs out.
   */
  isCalm({ clock, policy }: Agent): boolean {
    return !this.isHigh && policy.writeWaitMs > 0 && clock.monotonic() - this.busyAt > CALM_MS;
  }

  get isHigh(): boolean {
    return this.isShort || this.hasWriters || this.lacksStagingRoom || this.#isFilling;
  }

  /**
   * Whether copying should hurry. Writers are slowed for a moment before each release, but while
   * releases keep up, faster copying does not help them.
   */
  get isUrgent(): boolean {
    return this.isShort || this.lacksStagingRoom || (this.hasWriters && this.keptUpAt === null);
  }

  /**
   * Updates the estimate of whether the device is about to fill. It assumes that the amount written
   * recently will be written again before the newest files have settled. The pressure is high if
   * releasing could not free enough space for that amount.
   */
  async look(agent: Agent): Promise<void> {
    const { volume, clock, progress, policy: { settleMs, release } } = agent;
    const { total, free } = await volume.dataSpace(), at = clock.monotonic(), used = total - free;
    const taken = used + progress.releasedBytes, last = this.#last ?? { at, taken };
    const memoryMs = Math.min(Math.max(settleMs, LEAST_MEMORY_MS), MOST_MEMORY_MS);
    const remembered = this.#growth * Math.exp(-(at - last.at) / memoryMs);
    this.#growth = Math.min(Math.max(0, remembered + taken - last.taken), total);
    this.#last = { at, taken };
    this.written += Math.max(0, taken - last.taken) / total;
    if (taken > last.taken || this.hasWriters) this.busyAt = at;
    if (at - (this.keptUpAt ?? at) > KEPT_UP_MS) this.keptUpAt = null;
    const excess = used + this.#growth - release.above * total;
    const mayOverflow = excess > 0 && this.#growth > LEAST_GROWTH * total && release.above < 1;
    if (!mayOverflow || this.isShort || this.hasWriters || excess > used) {
      this.#isFilling = mayOverflow;
    } else if (at - this.#counted.at >= this.#counted.restMs) {
      this.#isFilling = await releasableBytes(agent, excess) < excess;
      // Pause before the next count, since counting reads the queue and forces a commit.
      this.#counted = { at, restMs: restAfter(clock.monotonic() - at, SHARE.estimate) };
    }
  }
}
