/** Limits copying to `copy_rate`. All pacers of a process share one byte counter and one rate. */

import { type ArchiveEnv, policyInForce } from "../../base/env.ts";

/** The shortest sleep. Shorter delays are added up until they reach this length. */
const LEAST_SLEEP_MS = 20,
  /** The longest idle time that copying may make up for with a burst. */
  MAX_CREDIT_MS = 1000;

export class Pacer {
  #debtMs = 0;
  #bytes: number;
  #at: number;
  #sleeping: Promise<void> | undefined;

  constructor(private readonly env: ArchiveEnv) {
    this.#bytes = env.progress.readBytes;
    this.#at = env.clock.monotonic();
  }

  /** Counts the bytes. Returns a promise if the caller has to wait for the rate limit. */
  count(bytes: number): Promise<void> | undefined {
    // Sleep one caller at a time, or each caller would get the whole rate.
    if (this.#sleeping) return this.#sleeping.then(() => this.count(bytes));
    // Read the rate on each call, so that a new rate applies at once, even within a huge file.
    const { monitor, progress, clock } = this.env, { copyRate } = policyInForce(this.env);
    monitor.done.copied.bytes += bytes;
    const total = progress.readBytes += bytes;
    if (copyRate === Infinity) return void (this.#bytes = total);
    const now = clock.monotonic(), passed = now - this.#at;
    const owed = 1000 * (total - this.#bytes) / copyRate;
    const debt = Math.max(this.#debtMs + owed - passed, -MAX_CREDIT_MS);
    const sleepMs = debt < LEAST_SLEEP_MS ? 0 : Math.floor(debt);
    // Assume that the sleep lasts exactly `sleepMs`, whatever the clock shows afterwards.
    [this.#bytes, this.#at, this.#debtMs] = [total, now + sleepMs, debt - sleepMs];
    if (sleepMs > 0) {
      this.#sleeping = clock.sleep(sleepMs).finally(() => this.#sleeping = undefined);
    }
    return this.#sleeping;
  }
}
