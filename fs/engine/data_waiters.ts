/**
 * Tracks the calls on this mount that wait for offline data (items-and-operations §17.3, §17.4), so
 * that an archive agent can list them. A waiter is listed from the moment its operation meets
 * offline data until that operation ends. While it sleeps, it holds no claim, lock or hold. Writes
 * that wait for free space are tracked here too (`WAIT_SPACE`).
 *
 * A waiter is woken to check again when offline blocks of its inode disappear. When another node
 * stages the file, this mount only sees that it loses the lock, as it does for any write to a
 * neighbouring inode. So all waiters under a lost lock check again, after a pause that grows to a
 * second if the lock is lost repeatedly.
 */

import { INODE_GROUP_SIZE } from "../../format/constants.ts";
import { errnoError, type FsError } from "../io/errors.ts";
import type { Timers } from "../io/env.ts";
import { EINTR } from "../../format/errno.ts";
import { IOC_WAIT_OP_READ as WAIT_READ } from "../../format/ioctl.ts";
import type { News } from "./news.ts";
import { Cancel } from "./op.ts";

/** Operation bits of waiters (interfaces §7.2). */
export {
  IOC_WAIT_OP_CHANGE_SIZE as WAIT_CHANGE_SIZE,
  IOC_WAIT_OP_WRITE as WAIT_WRITE,
} from "../../format/ioctl.ts";
export { WAIT_READ };
/**
 * The operation bit of a write that waits for free space (write_throttle.ts). Archive agents can
 * neither list nor fail such a write.
 */
export const WAIT_SPACE = 8;

/**
 * The FUSE request's unique number. When a signal interrupts a request, its wait is found by this
 * number.
 */
export type RequestId = number | bigint;

/**
 * One entry in the reply of DATA_WAITING. It stands for all waiters of one block, and `op` combines
 * their operation bits.
 */
export interface WaitingEntry {
  ino: number;
  iblock: number;
  op: number;
}

export interface WaiterDetails {
  uid: number;
  /** Whether the call can continue only when the whole file is online. */
  needsAll: boolean;
}

const FIRST_PAUSE_MS = 10;
const LAST_PAUSE_MS = 1_000;

export class Waiter {
  #due = false;
  #error: FsError | null = null;
  /**
   * Is cancelled when the wait ends with an error, which interrupts a running check of the file.
   * Each check gets a new `Cancel`, because a `Cancel` keeps everything that has waited on it in
   * memory.
   */
  ended = new Cancel();
  readonly details: WaiterDetails = { uid: 0, needsAll: false };
  #sleep: PromiseWithResolvers<void> | null = null;

  constructor(
    readonly ino: number,
    public iblock: number,
    readonly op: number,
    readonly id: RequestId,
    readonly since: number,
  ) {}

  /** Resolves when it is time to check again. Rejects with the error that ended the wait. */
  async next(): Promise<void> {
    if (!this.#due) await (this.#sleep = Promise.withResolvers()).promise;
    this.#due = false;
    if (this.#error !== null) throw this.#error;
    this.ended = new Cancel();
  }

  /**
   * Makes the waiter check the file again, or fail with `error`. If a check is running, the
   * following `next` returns at once, so that the wake-up is not lost.
   */
  wake(error: FsError | null = null): void {
    this.#due = true;
    this.#error ??= error;
    if (error !== null) this.ended.cancel(error.errno);
    this.#sleep?.resolve();
  }
}

/** The waiters under one cluster lock. */
interface Group {
  readonly byIno: Map<number, Set<Waiter>>;
  pauseMs: number;
  /**
   * When the waiters were last woken because the lock was lost. Infinity while such a wake-up is
   * scheduled.
   */
  lookedAt: number;
}

const groupOf = (ino: number): number => Math.floor(ino / INODE_GROUP_SIZE);

export class DataWaiters {
  readonly #groups = new Map<number, Group>();
  readonly #byId = new Map<RequestId, Waiter>();
  /** Called when a request begins or ceases to wait. */
  onChange: (id: RequestId, waits: boolean) => void = () => {};
  onOfflineWait = () => {};
  #changes = 0;
  #closed: FsError | null = null;

  constructor(private readonly clock: Timers, private readonly news?: News) {}

  /**
   * Counts wake-ups. Read it while still holding the lock under which the offline extent was seen,
   * and pass it to `add`, so that a wake-up in between is not lost.
   */
  get changes(): number {
    return this.#changes;
  }

  get size(): number {
    return this.#byId.size;
  }

  get(id: RequestId): Waiter | undefined {
    return this.#byId.get(id);
  }

  /** The waiters for offline data, oldest first. */
  forOfflineData(): Waiter[] {
    return [...this.#byId.values()].filter(({ op }) => op !== WAIT_SPACE);
  }

  isAwaited(ino: number): boolean {
    return this.#groups.get(groupOf(ino))?.byIno.has(ino) ?? false;
  }

  /** Does a write or a change of size wait for `ino`? */
  isChanging(ino: number): boolean {
    for (const w of this.#of(ino)) if (w.op !== WAIT_READ) return true;
    return false;
  }

  #of(ino: number): Iterable<Waiter> {
    return this.#groups.get(groupOf(ino))?.byIno.get(ino) ?? [];
  }

  /** Registers a waiter. It stays listed until `remove` is called or its wait fails. */
  add(ino: number, iblock: number, op: number, id: RequestId, sampledChanges: number): Waiter {
    if (this.#closed !== null) throw this.#closed;
    const waiter = new Waiter(ino, iblock, op, id, this.clock.now());
    const group: Group = this.#groups.get(groupOf(ino)) ??
      { byIno: new Map(), pauseMs: 0, lookedAt: -Infinity };
    this.#groups.set(groupOf(ino), group);
    group.byIno.set(ino, (group.byIno.get(ino) ?? new Set()).add(waiter));
    this.#byId.set(id, waiter);
    if (this.#changes !== sampledChanges) waiter.wake();
    this.onChange(id, true);
    if (op !== WAIT_SPACE) {
      this.onOfflineWait();
      this.news?.noteWaiter();
    }
    return waiter;
  }

  remove(w: Waiter): void {
    const byIno = this.#groups.get(groupOf(w.ino))?.byIno, waiters = byIno?.get(w.ino);
    if (byIno === undefined || !waiters?.delete(w)) return;
    if (waiters.size === 0) byIno.delete(w.ino);
    if (byIno.size === 0) this.#groups.delete(groupOf(w.ino));
    this.#byId.delete(w.id);
    this.onChange(w.id, false);
  }

  /** Wakes the waiters of `ino`, which has fewer offline blocks than before. */
  wake(ino: number): void {
    this.#changes++;
    for (const w of this.#of(ino)) w.wake();
  }

  /**
   * Called when the lock that covers `ino` was lost. Wakes the waiters under that lock after a
   * pause.
   */
  lockLost(ino: number): void {
    this.#changes++;
    const group = this.#groups.get(groupOf(ino));
    if (group === undefined || group.lookedAt === Infinity) return;
    const wasQuiet = this.clock.now() - group.lookedAt > LAST_PAUSE_MS;
    group.pauseMs = wasQuiet ? FIRST_PAUSE_MS : Math.min(2 * group.pauseMs, LAST_PAUSE_MS);
    group.lookedAt = Infinity;
    this.clock.setTimer(group.pauseMs, () => {
      group.lookedAt = this.clock.now();
      for (const waiters of group.byIno.values()) for (const w of waiters) w.wake();
    });
  }

  /** Ends the request's wait with `errno`. Returns whether the request was waiting. */
  interrupt(id: RequestId, errno = EINTR): boolean {
    const waiter = this.#byId.get(id);
    if (waiter !== undefined) this.#end(waiter, errno);
    return waiter !== undefined;
  }

  /**
   * DATA_WAIT_ERR: fails the waiters of blocks `first`…`last` that have one of the `op` bits, and
   * returns their number. With `uid`, it fails only that user's waiters.
   */
  fail(ino: number, first: number, last: number, op: number, errno: number, uid?: number): number {
    let found = 0;
    for (const w of this.#of(ino)) {
      if (w.iblock < first || w.iblock > last || (w.op & op) === 0) continue;
      if (uid !== undefined && w.details.uid !== uid) continue;
      this.#end(w, errno);
      found++;
    }
    return found;
  }

  /** At unmount, fails all current and future waiters with `errno`. */
  close(errno: number): void {
    this.#closed = errnoError(errno);
    for (const w of this.#byId.values()) this.#end(w, errno);
  }

  /**
   * Returns up to `max` entries, one for each awaited block, sorted by inode and block. The list
   * begins after the position (`afterIno`, `afterBlock`).
   */
  list(afterIno: number, afterBlock: number, max: number): WaitingEntry[] {
    const found: WaitingEntry[] = [];
    for (const w of this.#byId.values()) {
      if (w.op === WAIT_SPACE) continue;
      if (w.ino > afterIno || (w.ino === afterIno && w.iblock > afterBlock)) {
        found.push({ ino: w.ino, iblock: w.iblock, op: w.op });
      }
    }
    found.sort((a, b) => a.ino - b.ino || a.iblock - b.iblock);
    const merged: WaitingEntry[] = [];
    for (const e of found) {
      const last = merged.at(-1);
      if (last !== undefined && last.ino === e.ino && last.iblock === e.iblock) last.op |= e.op;
      else if (merged.length === max) break;
      else merged.push(e);
    }
    return merged;
  }

  /**
   * The details of a file's waiters, merged by block as in `list`. The uid is that of the block's
   * first waiter.
   */
  detailsOf(ino: number): Map<number, WaiterDetails> {
    const found = new Map<number, WaiterDetails>();
    for (const { iblock, details, op } of this.#of(ino)) {
      if (op === WAIT_SPACE) continue;
      const first = found.get(iblock) ?? details;
      found.set(iblock, { uid: first.uid, needsAll: first.needsAll || details.needsAll });
    }
    return found;
  }

  #end(w: Waiter, errno: number): void {
    this.remove(w);
    w.wake(errnoError(errno));
  }
}
