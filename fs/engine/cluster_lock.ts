/** One cluster lock as this mount has it, and sets of locks with the modes they are wanted in. */

import { Key } from "../../format/key.ts";
import type { LockRange } from "../../format/lock_ranges.ts";
import { LOCK_NULL, LOCK_READ, LOCK_WRITE, LOCK_WRITE_ONLY } from "../../format/wire.ts";
import { assert, type FsError } from "../io/errors.ts";
import type { Page, PageOwner } from "./item_page.ts";
import { Tenure } from "./lock_tenure.ts";

/** Does a granted mode satisfy a wanted one (cluster §20.1)? */
export function satisfies(granted: number, wanted: number): boolean {
  return granted === wanted || (granted === LOCK_WRITE && wanted === LOCK_READ);
}

export const readable = (mode: number): boolean => mode === LOCK_READ || mode === LOCK_WRITE;
export const writable = (mode: number): boolean => mode === LOCK_WRITE || mode === LOCK_WRITE_ONLY;

// Kinds of locks in the order in which they are taken (items-and-operations §1.4).
export const RANK_RENAME = 0;
export const RANK_INODE = 1;
export const RANK_QUOTA = 2;
export const RANK_ORPHAN = 3;
export const RANK_TOTL = 4;
export const RANK_INDX = 5;
export const RANK_INDEX = 6;
export const RANK_SIZE = 7;

export interface Waiter {
  readonly mode: number;
  readonly writeOut: boolean;
  readonly resolve: () => void;
  readonly reject: (e: FsError) => void;
}

export interface Invalidation {
  readonly prev: number;
  readonly next: number;
  readonly payload: Uint8Array;
  readonly respond: (payload: Uint8Array) => void;
}

/** One cluster lock. Everybody may read it; only the lock client and the item cache change it. */
export class ClusterLock implements PageOwner {
  /** What local users may have. */
  mode = LOCK_NULL;
  /** What operations that do not hold the lock may still get: less than `mode` while closed. */
  openMode = LOCK_NULL;
  /** The mode before the invalidation that is in progress, else LOCK_NULL. */
  invalidatingMode = LOCK_NULL;
  /** Version floor of items written under it (cluster §20.4). */
  writeSeq = 0;
  /** Grows whenever the lock becomes readable after it was not. */
  refreshGen = 0;
  /** When it last became readable, in ticks of `LockClient.tick`: older roots do not serve it. */
  readableSince = 0;
  /** The transaction in which an item under this lock was changed last. */
  dirtySeq = 0;
  /** The log tree (nr) whose bloom filter has this lock's bits. */
  bloomNr = 0;
  /** Item cache: pages in key order. */
  pages: Page[] = [];

  /** @internal */
  requestPending = false;
  /** @internal Pins by mode. */
  readonly users: number[] = [0, 0, 0, 0];
  /** @internal Somebody had it in WRITE since it was granted. */
  wrote = false;
  /** @internal Operations whose lock set contains it but that have not pinned it yet. */
  awaited = 0;
  /** @internal */
  readonly waiters: Waiter[] = [];
  /** @internal */
  readonly invalidations: Invalidation[] = [];
  /** @internal */
  readonly tenure = new Tenure();
  /** @internal The first invalidation is put off: the lock stays open. */
  deferring = false;
  /** @internal An invalidation is being worked on. */
  working = false;
  /** @internal That work begins again: the lock was given out once more meanwhile. */
  reopened = false;
  /** @internal Wakes that work when users have left. */
  onUnpinned: (() => void) | null = null;
  /** @internal Recently used, for choosing idle locks to give up. */
  recent = true;
  /** @internal Place in the ring of all locks; −1: does not exist any more. */
  ringIndex = -1;

  readonly start: Key;
  readonly end: Key;

  constructor(
    readonly rank: number,
    range: LockRange,
    /** Inode group locks: the first of its 1024 inode numbers; else −1. */
    readonly firstIno: number,
  ) {
    this.start = range.start;
    this.end = range.end;
  }

  /** Negative if this lock is to be taken before `other`. */
  compare(other: ClusterLock): number {
    return this.rank - other.rank || this.start.compare(other.start);
  }

  covers(key: Key): boolean {
    return this.start.compare(key) <= 0 && key.compare(this.end) <= 0;
  }

  get pinned(): boolean {
    const { users } = this;
    return users[LOCK_READ] > 0 || users[LOCK_WRITE] > 0 || users[LOCK_WRITE_ONLY] > 0;
  }

  /** Something here wants another mode than it has. */
  get insufficient(): boolean {
    return this.requestPending || this.waiters.length > 0;
  }

  get idle(): boolean {
    return !this.insufficient && this.awaited === 0 && this.invalidations.length === 0 &&
      !this.pinned;
  }

  toString(): string {
    return `lock ${this.start}`;
  }
}

/** Wanted locks with their modes; the pins of an operation. A few entries, so plain scans. */
export class LockSet {
  /** The first `size` entries count; arrays that shrink would be allocated anew each time. */
  readonly locks: ClusterLock[] = [];
  readonly modes: number[] = [];
  size = 0;

  add(lock: ClusterLock, mode: number): void {
    this.locks[this.size] = lock;
    this.modes[this.size++] = mode;
  }

  /** Is `lock` in the set in a mode that allows `mode`? */
  has(lock: ClusterLock, mode: number): boolean {
    for (let i = 0; i < this.size; i++) {
      if (this.locks[i] === lock && satisfies(this.modes[i]!, mode)) return true;
    }
    return false;
  }

  /** Adds `lock`, or raises READ to WRITE. */
  merge(lock: ClusterLock, mode: number): void {
    let at = 0;
    while (at < this.size && this.locks[at] !== lock) at++;
    if (at === this.size) return this.add(lock, mode);
    const old = this.modes[at]!;
    if (satisfies(old, mode)) return;
    assert(mode === LOCK_WRITE, `${lock} wanted in modes ${old} and ${mode} by one operation`);
    this.modes[at] = mode;
  }

  clear(): void {
    this.size = 0;
  }
}

/** Whoever pins locks: an operation. */
export interface Pinner {
  /** May use what a lock that is being revoked still allows. */
  readonly writeOut: boolean;
  readonly pins: LockSet;
  readonly held: LockSet;
}
