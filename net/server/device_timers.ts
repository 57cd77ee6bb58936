/**
 * Timers for a server's wait for missing mounts (term.ts). They do not run while the metadata
 * device is away, because a mount must read the server's address there before it can connect. A
 * pause of the array would otherwise use up the time of a healthy mount, and the server would fence
 * it.
 *
 * Invariant: a timer fires only after a successful read. It still fires on a device that is slow.
 */

import { FormatError } from "../../format/bytes.ts";
import { sleep, type TimerId, type Timers } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";

/** A timer reads the device this often. */
const STEP_MS = 1_000;
/** At most this much of a read's duration counts towards a timer. */
const READ_MS = 500;

export class DeviceTimers {
  readonly #running = new Set<TimerId>();
  #lastId = 0;
  #reading: Promise<boolean> | null = null;

  constructor(
    private readonly timers: Timers,
    private readonly readDevice: () => Promise<unknown>,
  ) {}

  setTimer(ms: number, fire: () => void): TimerId {
    const id = ++this.#lastId;
    this.#running.add(id);
    void this.#run(id, ms, fire);
    return id;
  }

  clearTimer(id: TimerId): void {
    this.#running.delete(id);
  }

  async #run(id: TimerId, ms: number, fire: () => void): Promise<void> {
    for (let left = ms; left > 0;) {
      const step = Math.min(left, STEP_MS);
      await sleep(this.timers, step);
      if (!this.#running.has(id)) return;
      const begun = this.timers.now();
      if (await this.#read()) left -= step + Math.min(this.timers.now() - begun, READ_MS);
    }
    if (this.#running.delete(id)) fire();
  }

  /** Returns whether the device has answered. Timers share a read that is under way. */
  #read(): Promise<boolean> {
    return this.#reading ??= this.readDevice().then(() => true, (e: unknown) => {
      if (e instanceof FsError || e instanceof FormatError) return false;
      throw e;
    }).finally(() => this.#reading = null);
  }
}
