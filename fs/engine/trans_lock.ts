/**
 * The lock of open transactions, by which a walk makes the indexes current (cluster §32). An index
 * ends before the oldest open transaction of any mount, however idle that is. So each mount has this
 * lock in READ while a transaction is open, and commits when it loses it; a walk takes it in WRITE.
 *
 * Invariants:
 * - A transaction is asked for after the lock is held or was asked for. The server grants in order,
 *   so whoever asks for WRITE later ends that transaction.
 * - No transaction waits for the grant: a dead holder stops walks only.
 * - A mount that lost the lock opens no transaction until it has a use for one (trans.ts), so further
 *   walks cost an idle mount nothing.
 */

import { LOCK_READ, LOCK_WRITE } from "../../format/wire.ts";
import { sleep, type Timers } from "../io/env.ts";
import { FsError } from "../io/errors.ts";
import { LockSet, readable } from "./cluster_lock.ts";
import type { LockClient } from "./lock_client.ts";

/** After a round, busy mounts are left alone for so many times as long as it took. */
const REST_PER_ROUND = 4;
const MAX_REST_MS = 1000;

export class TransLock {
  /** The round that has not begun yet: only such a one covers what was done up to now. */
  #next: Promise<void> | null = null;
  #last: Promise<void> = Promise.resolve();
  #restsUntil = 0;

  constructor(private readonly locks: LockClient, private readonly clock: Timers) {}

  /** Right before a transaction is asked for. */
  cover(): void {
    if (readable(this.locks.transactions().openMode)) return;
    this.#take(LOCK_READ).catch((e) => {
      // The mount is ending, which its transaction learns by itself.
      if (!(e instanceof FsError)) throw e;
    });
  }

  /**
   * Resolves when the other mounts that hold this lock have committed all that they had open. The
   * caller has just had a reply from the server: a revocation that was sent before has arrived.
   */
  endOthers(): Promise<void> {
    if (this.#next === null) {
      this.#next = this.#round(this.#last);
      this.#last = this.#next.catch(() => {});
    }
    return this.#next;
  }

  async #round(previous: Promise<void>): Promise<void> {
    const { clock } = this;
    await previous;
    if (clock.now() < this.#restsUntil) await sleep(clock, this.#restsUntil - clock.now());
    this.#next = null;
    const began = clock.now();
    await this.#take(LOCK_WRITE);
    this.#restsUntil = clock.now() + Math.min(MAX_REST_MS, (clock.now() - began) * REST_PER_ROUND);
  }

  async #take(mode: number): Promise<void> {
    const wanted = new LockSet();
    wanted.add(this.locks.transactions(), mode);
    this.locks.unpin(await this.locks.acquireAll(wanted, false));
  }
}
