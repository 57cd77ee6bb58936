/**
 * READs that fill the kernel's pages and wait for offline data.
 *
 * A page fault in offline data has to wait, as read(2) does. Read-ahead must not: nobody wants that
 * data yet, and the pages would stay locked until somebody brings it. The kernel sends the same
 * request for both. What tells them apart is the thread that it comes from: one that wants the data
 * sleeps until this request is answered, one that read ahead goes on, or waits for a page, which it
 * asks for by itself once the read-ahead has failed. So we look what the thread does a little later.
 *
 * A fault whose READ fails asks once more before it gives up. The archive has said once that it
 * cannot bring the data, and need not say it again: the second wait ends with the error of the first.
 */

import { EINTR } from "../../format/errno.ts";
import type { DataWaiters, RequestId } from "../engine/data_waiters.ts";
import type { CallerThreads } from "../io/caller_threads.ts";
import type { TimerId, Timers } from "../io/env.ts";
import { errnoOf } from "../io/errors.ts";

/** Until the first look; the pauses between the others double, up to the last. */
const FIRST_LOOK_MS = 5;
const LAST_LOOK_MS = 10_000;
/** So long after a failure the same READ of the same thread counts as the second try. */
const RETRY_MS = 5_000;

/** Who asks for which pages. */
export interface PageRead {
  readonly thread: number;
  readonly ino: number;
  readonly offset: number;
  readonly length: number;
}

interface Fill extends PageRead {
  /** Set once it waits for offline data, unless it is a second try. */
  timer: TimerId | null;
}

const keyOf = (read: PageRead): string => `${read.thread} ${read.ino} ${read.offset}`;

export class PageFills {
  readonly #fills = new Map<RequestId, Fill>();
  /** The latest of each thread, the only one that it can be waiting for. */
  readonly #latest = new Map<number, Fill>();
  /** First tries that failed. */
  readonly #failed = new Map<string, { errno: number; timer: TimerId }>();
  /** True: somebody else waits for this data, and the READ is to fail at once. */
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

  /** Looks after a READ that could not be answered at once; ends as `done` does. */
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

  /** A request, of whatever kind, has begun to wait for offline data. */
  waits(id: RequestId): void {
    const fill = this.#fills.get(id);
    if (fill === undefined || fill.timer !== null) return;
    const errno = this.takeOver(fill) ? EINTR : this.#takeFailure(keyOf(fill));
    if (errno === undefined) this.#lookAfter(FIRST_LOOK_MS, id, fill);
    else this.waiters.interrupt(id, errno);
  }

  #keepFailure(key: string, errno: number): void {
    // EINTR is what ends read-ahead: its thread comes back because it wants the data.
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

  /** In doubt no: a page fault that fails ends its program. */
  async #isReadAhead(fill: Fill): Promise<boolean> {
    if (fill.thread !== 0 && this.#latest.get(fill.thread) !== fill) return true;
    const activity = await this.threads.activityOf(fill.thread);
    // On a busy host a thread may take long to fall asleep. But a fault asks for a single page.
    return activity === "other" || (activity !== "awaits reply" && fill.length > this.pageBytes);
  }
}
