/**
 * Lets an archive agent sleep until this mount has something for it to look at.
 *
 * Invariant: news is counted, and a sleeper names the counts that it has seen. So nothing is lost that
 * happens between two sleeps.
 */

import type { NewsCounts } from "../../format/ioctl_news.ts";
import type { Timers } from "../io/env.ts";
import type { Cancel } from "./op.ts";

/** The counts start over here, so that they stay small integers. */
const COUNT_LIMIT = 2 ** 30;

export class News implements NewsCounts {
  waiters = 0;
  changes = 0;
  readonly #sleepers = new Set<() => void>();
  /** Those of them that a change wakes too. */
  readonly #watchers = new Set<() => void>();

  constructor(private readonly clock: Timers) {}

  get sleepers(): number {
    return this.#sleepers.size;
  }

  /** A program has begun to wait for offline data. It wakes every sleeper. */
  noteWaiter(): void {
    this.waiters = (this.waiters + 1) % COUNT_LIMIT;
    for (const wake of this.#sleepers) wake();
  }

  /** This mount changes or commits something, or another may change inodes that this one has read. */
  noteChange(): void {
    this.changes = (this.changes + 1) % COUNT_LIMIT;
    if (this.#watchers.size === 0) return;
    for (const wake of this.#watchers) wake();
  }

  /** Resolves when a count is not the one `seen`, after `ms`, or on `cancel`. */
  async sleep(seen: NewsCounts, ofChanges: boolean, ms: number, cancel?: Cancel): Promise<void> {
    if (seen.waiters !== this.waiters || (ofChanges && seen.changes !== this.changes)) return;
    const { promise, resolve: wake } = Promise.withResolvers<void>();
    const timer = this.clock.setTimer(ms, wake);
    this.#sleepers.add(wake);
    if (ofChanges) this.#watchers.add(wake);
    cancel?.promise.catch(() => wake());
    await promise;
    this.clock.clearTimer(timer);
    this.#sleepers.delete(wake);
    this.#watchers.delete(wake);
  }
}
