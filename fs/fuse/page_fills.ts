/**
 * Manages the READs that fill the kernel's pages and wait for offline data, or for space.
 *
 * A page fault in offline data has to wait, as read(2) does. Read-ahead must not wait: nobody wants
 * that data yet, and its pages would stay locked until somebody stages it. The kernel sends the
 * same request for both, so we check a little later what the requesting thread is doing. A thread
 * that wants the data sleeps until this request is answered. A thread that only read ahead keeps
 * running, or waits for a page, which it requests itself once the read-ahead has failed.
 *
 * A page fault whose READ fails tries once more before it gives up. The archive has already
 * reported that it cannot stage the data, so the second wait ends at once with the error of the
 * first.
 */

import { EINTR } from "../../format/errno.ts";
import { type DataWaiters, type RequestId, WAIT_SPACE } from "../engine/data_waiters.ts";
import type { CallerThreads } from "../io/caller_threads.ts";
import type { TimerId, Timers } from "../io/env.ts";
import { errnoOf } from "../io/errors.ts";

/**
 * The delay before the first check of a thread. It doubles after each check, up to LAST_LOOK_MS.
 */
const FIRST_LOOK_MS = 5;
const LAST_LOOK_MS = 10_000;
/** For this long after a failure, the same READ of the same thread counts as the second try. */
const RETRY_MS = 5_000;

/** Who asks for which pages. */
export interface PageRead {
  readonly thread: number;
  readonly ino: number;
  readonly offset: number;
  readonly length: number;
}

interface Fill extends PageRead {
  /**
   * The timer of the next check. It is null until the READ waits for offline data. It stays null if
   * the READ is failed at once, as a page fault's second try is.
   */
  timer: TimerId | null;
}

const keyOf = (read: PageRead): string => `${read.thread} ${read.ino} ${read.offset}`;

export class PageFills {
  readonly #fills = new Map<RequestId, Fill>();
  /** Each thread's latest READ, which is the only one that the thread can be waiting for. */
  readonly #latest = new Map<number, Fill>();
  /** The errors of recently failed READs, kept for their second tries. `keyOf` computes the key. */
  readonly #failed = new Map<string, { errno: number; timer: TimerId }>();
  /**
   * Returns true if caller_copies.ts will wait for this data instead. The READ then fails at once.
   */
  takeOver: (read: PageRead) => boolean = () => false;

  constructor(
    private readonly waiters: DataWaiters,
    private readonly clock: Timers,
    private readonly threads: Pick<CallerThreads, "activityOf">,
    private readonly pageBytes: number,
  ) {}

  has(id: RequestId): boolean {
    return this.#fills.has(id);
  }

  /** Tracks a READ that could not be answered at once, until `done` settles. */
  async watch(id: RequestId, read: PageRead, done: Promise<unknown>): Promise<void> {
    const fill: Fill = { ...read, timer: null };
    this.#fills.set(id, fill);
    this.#latest.set(fill.thread, fill);
    try {
      await done;
    } catch (e) {
      if (fill.timer !== null) this.#keepFailure(keyOf(fill), errnoOf(e));
      throw e;
    } finally {
      if (fill.timer !== null) this.clock.clearTimer(fill.timer);
      this.#fills.delete(id);
      if (this.#latest.get(fill.thread) === fill) this.#latest.delete(fill.thread);
    }
  }

  /** Called when a request of any kind has begun to wait for offline data or for space. */
  waits(id: RequestId): void {
    const fill = this.#fills.get(id);
    if (fill === undefined || fill.timer !== null) return;
    const isOffline = this.waiters.get(id)?.op !== WAIT_SPACE;
    const errno = isOffline && this.takeOver(fill) ? EINTR : this.#takeFailure(keyOf(fill));
    if (errno === undefined) this.#lookAfter(FIRST_LOOK_MS, id, fill);
    else this.waiters.interrupt(id, errno);
  }

  #keepFailure(key: string, errno: number): void {
    // Read-ahead is ended with EINTR. If its thread asks again, it wants the data and must wait.
    if (errno === EINTR) return;
    const timer = this.clock.setTimer(RETRY_MS, () => this.#failed.delete(key));
    this.#failed.set(key, { errno, timer });
  }

  #takeFailure(key: string): number | undefined {
    const failure = this.#failed.get(key);
    if (failure !== undefined) this.clock.clearTimer(failure.timer);
    this.#failed.delete(key);
    return failure?.errno;
  }

  #lookAfter(ms: number, id: RequestId, fill: Fill): void {
    fill.timer = this.clock.setTimer(ms, async () => {
      if (await this.#isReadAhead(fill) && this.waiters.interrupt(id)) return;
      if (this.#fills.has(id)) this.#lookAfter(Math.min(2 * ms, LAST_LOOK_MS), id, fill);
    });
  }

  /**
   * True if the READ is only read-ahead, and so may be failed. Returns false when in doubt, because
   * failing a page fault kills its program.
   */
  async #isReadAhead(fill: Fill): Promise<boolean> {
    if (fill.thread !== 0 && this.#latest.get(fill.thread) !== fill) return true;
    const activity = await this.threads.activityOf(fill.thread);
    // A thread that is not asleep yet may still be in a page fault, if the host is busy. So count
    // its READ as read-ahead only if it asks for several pages, which a fault never does.
    return activity === "other" || (activity !== "awaits reply" && fill.length > this.pageBytes);
  }
}
