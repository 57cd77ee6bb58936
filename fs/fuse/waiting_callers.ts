/**
 * Ends the waits of callers that are being killed or asked to end, and of no others.
 *
 * The kernel tells us of the first signal for a request, not which it is, and cannot restart a call
 * that we fail. Of later signals it tells nothing, nor of a process that exits with asynchronous I/O
 * under way. So every thread that waits for offline data, or was interrupted, is looked at now and
 * then:
 *
 * - If it is dying, all its waits end; an operation that applies is not disturbed.
 * - If a handler for Ctrl-C or the like is due, a wait for offline data ends with EINTR. Not that of a
 *   page fault, whose failure would end the program.
 * - Stopping, continuing and all other signals take effect when the data has come.
 */

import type { DataWaiters } from "../engine/data_waiters.ts";
import type { CallerThreads } from "../io/caller_threads.ts";
import type { TimerId, Timers } from "../io/env.ts";
import type { PageFills } from "./page_fills.ts";
import type { FuseRequest } from "./request.ts";

/** Most requests that are interrupted while they wait for a device are answered by then. */
const FIRST_LOOK_MS = 5;
const LOOK_MS = 200;
/** Added for each thread: the looks take a bounded share of the processor, however many wait. */
const LOOK_MS_EACH = 5;

interface Watched {
  readonly process: number;
  /** By unique number: was it interrupted? */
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
  /** By thread. */
  readonly #watched = new Map<number, Watched>();

  constructor(private readonly parts: WaitingCallersParts) {}

  /** A parked request waits for offline data, or the kernel says that its caller has a signal. */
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
    // Set first: this look may itself wait for the requests (sys/caller_threads.ts).
    const ms = LOOK_MS + LOOK_MS_EACH * this.#watched.size;
    watched.timer = clock.setTimer(ms, () => void this.#look(thread));
    // A thread outside our pid namespace has no number: any signal may be the one that kills it.
    const fate = thread === 0 ? null : await threads.fateOf(thread, watched.process);
    if (fate === "lives") return;
    for (const [unique, interrupted] of requests) {
      const ends = fate === "dying" || (interrupted && (fate === null || !fills.has(unique)));
      if (ends) waiters.interrupt(unique);
      if (fate === "dying") parked(unique)?.cancel.cancel();
    }
  }
}
