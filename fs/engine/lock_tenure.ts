/**
 * How long a busy mount keeps a lock that another one wants. A lock that changes sides after every
 * call costs each call a commit, also where the mounts only work on neighbouring files.
 *
 * The tenure is a multiple of the time for which the mount had to do without the lock. Beside an
 * occasional visitor that is the cost of two handovers; between busy mounts it includes the other's
 * tenure, and so grows to the limit.
 *
 * Invariants:
 * - A tenure ends MAX_TENURE_MS after the grant at the latest, and as soon as the lock lies idle.
 * - Mounts that take turns, each waiting for the other's result, have none.
 */

import { sleep, type Timers } from "../io/env.ts";

export const MAX_TENURE_MS = 200;
/** A lock that nothing used for so long lies idle. */
export const IDLE_MS = 2;
const TENURE_PER_WAIT = 4;

/** Of one lock. Times are those of `Clock.now`. */
export class Tenure {
  /** Counts the lock's pins; only differences matter. */
  uses = 0;
  /** Since when the mount does without; null while it has what it wants. */
  #wantedAt: number | null = null;
  #endsAt = -Infinity;
  /** Work here was interrupted when the lock went last. */
  #interrupted = false;

  asked(now: number): void {
    this.#wantedAt ??= now;
  }

  granted(now: number): void {
    const waited = now - (this.#wantedAt ?? now);
    this.#endsAt = now + Math.min(MAX_TENURE_MS, waited * TENURE_PER_WAIT);
    this.#wantedAt = null;
  }

  /** The lock, closed at `closedAt`, was given up; `interrupted`: operations wait for it already. */
  lost(closedAt: number, interrupted: boolean): void {
    this.#endsAt = -Infinity;
    this.#interrupted = interrupted;
    if (interrupted) this.#wantedAt ??= closedAt;
  }

  /** Another mount wants the lock: resolves when it is to go, null if that is now. */
  keep(clock: Timers, lock: KeptLock): Promise<void> | null {
    const contested = this.#interrupted || lock.pinned;
    return contested && this.#lasts(clock, lock) ? this.#whileBusy(clock, lock) : null;
  }

  #lasts(clock: Timers, lock: KeptLock): boolean {
    return !lock.insufficient && clock.now() + IDLE_MS <= this.#endsAt;
  }

  async #whileBusy(clock: Timers, lock: KeptLock): Promise<void> {
    let seen: number;
    do {
      seen = this.uses;
      await sleep(clock, IDLE_MS);
    } while ((this.uses !== seen || lock.pinned) && this.#lasts(clock, lock));
  }
}

interface KeptLock {
  readonly pinned: boolean;
  /** Another mode is wanted here, which cannot be had before this one went. */
  readonly insufficient: boolean;
}
