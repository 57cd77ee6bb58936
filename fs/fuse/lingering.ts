/**
 * Staying awake for a caller's next request. A program such as tar asks again within microseconds,
 * and waking a processor that fell asleep meanwhile takes longer than most requests do.
 *
 * Invariant: where it does not pay (slow callers, or callers that need our processor) at most one
 * in MAX_PAUSE requests is followed by LINGER_MS of polling. An idle mount never polls.
 */

import type { Clock } from "../io/env.ts";

export const LINGER_MS = 0.08;
export const MAX_PAUSE = 1024;

export class Lingering {
  /** When the present try ends; 0: there is none. */
  #until = 0;
  /** That try has found nothing at least once, so that it saves a sleep if it succeeds. */
  #waited = false;
  /** Requests without a try: after the next failure, and from now on. */
  #pause = 0;
  #paused = 0;

  constructor(private readonly clock: Pick<Clock, "now">) {}

  /** A request was answered: whether to look for the next one without sleeping. */
  answered(): boolean {
    if (this.#waited) this.#pause >>= 1;
    this.#waited = false;
    if (this.#paused > 0) {
      this.#paused--;
      return false;
    }
    this.#until = this.clock.now() + LINGER_MS;
    return true;
  }

  /** There is no request: whether to look again. */
  foundNone(): boolean {
    if (this.#until === 0) return false;
    this.#waited = this.clock.now() < this.#until;
    if (this.#waited) return true;
    this.#until = 0;
    this.#paused = this.#pause;
    this.#pause = Math.min(MAX_PAUSE, this.#pause * 2 + 1);
    return false;
  }
}
