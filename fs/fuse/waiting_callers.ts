/**
 * Ends the waits of callers that are being killed or asked to end. Other signals end no wait here,
 * unless the caller is outside our pid namespace. front.ts ends the waits for file locks itself.
 *
 * The kernel reports the first signal for a request without saying which it is, and cannot restart
 * a call that we fail. It reports neither later signals, nor a process that exits with asynchronous
 * I/O under way. So every thread that waits for offline data, or was interrupted, is checked
 * periodically:
 *
 * - If the thread is dying, all its waits end. An operation in its apply phase is not disturbed.
 * - If the thread is about to run a handler for Ctrl-C or a similar signal, a wait for offline data
 *   ends with EINTR. A page fault keeps waiting, since its failure would kill the program.
 * - Stopping, continuing and all other signals take effect when the data has come.
 */

import type { DataWaiters } from "../engine/data_waiters.ts";
import type { CallerThreads } from "../io/caller_threads.ts";
import type { TimerId, Timers } from "../io/env.ts";
import type { PageFills } from "./page_fills.ts";
import type { FuseRequest } from "./request.ts";

/** The delay before the first check. Most requests that wait for a device are answered by then. */
const FIRST_LOOK_MS = 5;
const LOOK_MS = 200;
/**
 * Added to LOOK_MS for each watched thread, so that the checks use a bounded share of a processor.
 */
const LOOK_MS_EACH = 5;

interface Watched {
  readonly process: number;
  /** For each parked request of the thread, by unique number, whether it was interrupted. */
  readonly requests: Map<number, boolean>;
  timer: TimerId;
}

export interface WaitingCallersParts {
  readonly waiters: DataWaiters;
  readonly fills: PageFills;
  readonly clock: Timers;
  readonly threads: CallerThreads;
  /** The request with that unique number, until it is answered. */
  readonly parked: (unique: number) => FuseRequest | undefined;
}

export class WaitingCallers {
  /** The watched threads, by their ids. */
  readonly #watched = new Map<number, Watched>();

  constructor(private readonly parts: WaitingCallersParts) {}

  /**
   * Watches the caller of a parked request that waits for offline data or for space, or that was
   * interrupted.
   */
  watch({ pid: thread, unique }: FuseRequest, interrupted: boolean): void {
    const { clock, threads } = this.parts;
    const lookSoon = () => clock.setTimer(FIRST_LOOK_MS, () => void this.#look(thread));
    let watched = this.#watched.get(thread);
    if (watched === undefined) {
      watched = { process: threads.processOf(thread), requests: new Map(), timer: lookSoon() };
      this.#watched.set(thread, watched);
    } else if (interrupted) {
      clock.clearTimer(watched.timer);
      watched.timer = lookSoon();
    }
    if (interrupted || !watched.requests.has(unique)) watched.requests.set(unique, interrupted);
  }

  async #look(thread: number): Promise<void> {
    const { waiters, fills, clock, threads, parked } = this.parts;
    const watched = this.#watched.get(thread)!, { requests } = watched;
    for (const unique of requests.keys()) if (parked(unique) === undefined) requests.delete(unique);
    if (requests.size === 0) return void this.#watched.delete(thread);
    // Set the next timer first, since this check may itself block until the requests are answered
    // (sys/caller_threads.ts).
    const ms = LOOK_MS + LOOK_MS_EACH * this.#watched.size;
    watched.timer = clock.setTimer(ms, () => void this.#look(thread));
    // We cannot see a thread outside our pid namespace, so we assume that any signal is fatal.
    const fate = thread === 0 ? null : await threads.fateOf(thread, watched.process);
    if (fate === "lives") return;
    for (const [unique, interrupted] of requests) {
      const ends = fate === "dying" || (interrupted && (fate === null || !fills.has(unique)));
      if (ends) waiters.interrupt(unique);
      if (fate === "dying") parked(unique)?.cancel.cancel();
    }
  }
}
