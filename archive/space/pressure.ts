/**
 * Whether the data device is short of space, or is about to be. Files are then copied without waiting
 * for them to settle, and without rests.
 */

import type { Agent } from "../copies/destinations.ts";
import { releasableBytes } from "./release.ts";

/** What was written is remembered for `settle`, within these bounds. */
const LEAST_MEMORY_MS = 10_000, MOST_MEMORY_MS = 600_000;
/** Of the device. A slower filling leaves the watermarks time enough. */
const LEAST_GROWTH = 0.01;

export class Pressure {
  /** Releasing did not get below the watermark. */
  isShort = false;
  /** Some mount holds its writers back. */
  hasWriters = false;
  /** When the device last filled, or writers were held back. */
  busyAt = 0;
  #isFilling = false;
  #growth = 0;
  #last: { at: number; taken: number } | null = null;

  get isHigh(): boolean {
    return this.isShort || this.hasWriters || this.#isFilling;
  }

  /**
   * Supposes that as much will be written, before the newest files have settled, as was written lately.
   * Releasing must be able to make room for that.
   */
  async look(agent: Agent): Promise<void> {
    const { volume, clock, monitor, policy: { settleMs, release } } = agent;
    const { total, free } = await volume.dataSpace(), at = clock.now(), used = total - free;
    const taken = used + monitor.done.released.bytes, last = this.#last ?? { at, taken };
    const memoryMs = Math.min(Math.max(settleMs, LEAST_MEMORY_MS), MOST_MEMORY_MS);
    const remembered = this.#growth * Math.exp(-Math.abs(at - last.at) / memoryMs);
    this.#growth = Math.min(Math.max(0, remembered + taken - last.taken), total);
    this.#last = { at, taken };
    if (taken > last.taken || this.hasWriters) this.busyAt = at;
    const excess = used + this.#growth - release.above * total;
    const mayOverflow = excess > 0 && this.#growth > LEAST_GROWTH * total && release.above < 1;
    // Counting reads the queue and commits, which is spared where the answer changes nothing.
    const isKnown = this.isShort || this.hasWriters || excess > used;
    this.#isFilling = mayOverflow && (isKnown || await releasableBytes(agent, excess) < excess);
  }
}
