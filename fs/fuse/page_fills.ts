/**
 * READs that fill the kernel's pages and wait for offline data.
 *
 * A page fault in offline data has to wait, as read(2) does. Read-ahead must not: nobody wants that
 * data yet, and the pages would stay locked until somebody brings it. The kernel sends the same
 * request for both. What tells them apart is the thread that it comes from: one that wants the data
 * sleeps until this request is answered, one that read ahead goes on, or waits for a page, which it
 * asks for by itself once the read-ahead has failed. So we look what the thread does a little later.
 *
 * The kernel tells us of one signal for each request, and a fault that fails ends its program: such a
 * wait ends only when the thread is being killed, for which we look now and then.
 *
 * A fault whose READ fails asks once more before it gives up. The archive has said once that it
 * cannot bring the data, and need not say it again: the second wait ends with the error of the first.
 */

import { EINTR } from "../../format/errno.ts";
import type { DataWaiters, RequestId } from "../engine/data_waiters.ts";
import type { TimerId, Timers } from "../io/env.ts";
import { errnoOf } from "../io/errors.ts";

/** Until the first look, and between the others. */
const FIRST_LOOK_MS = 5;
const LOOK_MS = 500;
/** So long after a failure the same READ of the same thread counts as the second try. */
const RETRY_MS = 5_000;

/** What can be learned of a thread. */
export interface ThreadFacts {
  /** Does it sleep until a request is answered? Null: unknown. */
  awaitsFuse(thread: number): boolean | null;
  isBeingKilled(thread: number): boolean;
}

/** Who asks for which pages. */
export interface PageRead {
  readonly thread: number;
  readonly ino: number;
  readonly offset: number;
}

interface Fill {
  readonly thread: number;
  /** Of a second try: what the first failed with. */
  readonly errno: number | undefined;
  timer: TimerId;
}

export class PageFills {
  readonly #fills = new Map<RequestId, Fill>();
  /** First tries that failed, by thread, inode and offset. */
  readonly #failed = new Map<string, { errno: number; timer: TimerId }>();

  constructor(
    private readonly waiters: DataWaiters,
    private readonly clock: Timers,
    private readonly facts: ThreadFacts,
  ) {}

  has(id: RequestId): boolean {
    return this.#fills.has(id);
  }

  /** Looks after a READ that could not be answered at once; ends as `done` does. */
  async watch(id: RequestId, read: PageRead, done: Promise<unknown>): Promise<void> {
    const key = `${read.thread} ${read.ino} ${read.offset}`;
    const timer = this.clock.setTimer(FIRST_LOOK_MS, () => this.#look(id));
    const fill: Fill = { thread: read.thread, errno: this.#takeFailure(key), timer };
    this.#fills.set(id, fill);
    try {
      await done;
    } catch (e) {
      if (fill.errno === undefined) this.#keepFailure(key, errnoOf(e));
      throw e;
    } finally {
      this.clock.clearTimer(fill.timer);
      this.#fills.delete(id);
    }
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

  #look(id: RequestId): void {
    const fill = this.#fills.get(id);
    if (fill === undefined) return;
    fill.timer = this.clock.setTimer(LOOK_MS, () => this.#look(id));
    if (!this.waiters.isWaiting(id)) return;
    if (fill.errno !== undefined) this.waiters.interrupt(id, fill.errno);
    else if (!this.#isWanted(id, fill.thread)) this.waiters.interrupt(id);
  }

  #isWanted(id: RequestId, thread: number): boolean {
    // A thread waits for one request at most: the last one.
    for (const [other, fill] of this.#fills) {
      if (fill.thread === thread && other > id) return false;
    }
    return this.facts.awaitsFuse(thread) !== false && !this.facts.isBeingKilled(thread);
  }
}
