/** Keeps copying to `copy_rate`. It goes by the process's count of bytes, so all pacers share the rate. */

import { type ArchiveEnv, policyInForce } from "../../base/env.ts";

/** A shorter debt is not worth a timer; a longer rest earns nothing. */
const LEAST_SLEEP_MS = 20, MAX_CREDIT_MS = 1000;

export class Pacer {
  #debtMs = 0;
  #bytes: number;
  #at: number;
  #sleeping: Promise<void> | undefined;

  constructor(private readonly env: ArchiveEnv) {
    this.#bytes = env.progress.readBytes;
    this.#at = env.clock.now();
  }

  /** Counts the bytes. Nothing to wait for without a limit. */
  count(bytes: number): Promise<void> | undefined {
    // Callers that slept side by side would each get the whole rate.
    if (this.#sleeping) return this.#sleeping.then(() => this.count(bytes));
    // A new rate holds at once, also within a file of terabytes.
    const { monitor, progress, clock } = this.env, { copyRate } = policyInForce(this.env);
    monitor.done.copied.bytes += bytes;
    const total = progress.readBytes += bytes;
    if (copyRate === Infinity) return void (this.#bytes = total);
    const now = clock.now(), passed = Math.max(0, now - this.#at);
    const owed = 1000 * (total - this.#bytes) / copyRate;
    const debt = Math.max(this.#debtMs + owed - passed, -MAX_CREDIT_MS);
    const sleepMs = debt < LEAST_SLEEP_MS ? 0 : Math.floor(debt);
    // The sleep pays, whatever the clock says of it.
    [this.#bytes, this.#at, this.#debtMs] = [total, now + sleepMs, debt - sleepMs];
    if (sleepMs > 0) {
      this.#sleeping = clock.sleep(sleepMs).finally(() => this.#sleeping = undefined);
    }
    return this.#sleeping;
  }
}
