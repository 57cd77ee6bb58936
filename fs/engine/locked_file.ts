/**
 * The locks of one file on this mount, and its claims: the bytes that it may lock without asking
 * (cluster §32). Every call takes time in proportion to the file's locks, as in the kernel.
 *
 * Invariants: the locks of one owner do not overlap, and those of one mode do not touch; no two
 * locks conflict; what is claimed exclusively is also claimed shared.
 */

import { EXCLUSIVE, SHARED, type Span, UNLOCKED } from "../../format/file_lock_wire.ts";

export interface FileLock extends Span {
  /** The kernel's name for a process, or for an open file description. */
  readonly owner: bigint;
  readonly pid: number;
  /** The open file by which it was taken, or last extended. */
  readonly handle: number;
  /** It is a process's, and the kernel will not tell when that closes the file. */
  readonly unflushed: boolean;
}

/** With more, those of the past are given up. */
const MAX_CLAIMS = 128;

export const overlap = (a: Span, b: Span): boolean => a.start <= b.end && b.start <= a.end;

const clash = (a: Span, b: Span): boolean =>
  (a.mode === EXCLUSIVE || b.mode === EXCLUSIVE) && overlap(a, b);

const covers = (a: Span, b: Span): boolean =>
  a.mode >= b.mode && a.start <= b.start && a.end >= b.end;

/** `a`, widened to include `b`. */
export const hull = <T extends Span>(a: T, b: Span): T => ({
  ...a,
  start: a.start < b.start ? a.start : b.start,
  end: a.end > b.end ? a.end : b.end,
});

/** `spans` without the bytes of `range` in those that are `meant`. */
function cut<T extends Span>(spans: readonly T[], range: Span, meant: (s: T) => boolean): T[] {
  const left: T[] = [];
  for (const s of spans) {
    if (!meant(s) || !overlap(s, range)) left.push(s);
    else {
      if (s.start < range.start) left.push({ ...s, end: range.start - 1n });
      if (s.end > range.end) left.push({ ...s, start: range.end + 1n });
    }
  }
  return left;
}

/** `spans` and `added`, which swallows those that it touches and that are `alike`. */
function join<T extends Span>(spans: readonly T[], added: T, alike: (s: T) => boolean): T[] {
  const before = added.start - 1n, after = added.end + 1n, all: T[] = [];
  for (const s of spans) {
    if (alike(s) && s.start <= after && s.end >= before) added = hull(added, s);
    else all.push(s);
  }
  all.push(added);
  return all;
}

export class LockedFile {
  locks: FileLock[] = [];
  #claims: readonly Span[] = [];
  /** No other mount is a party to the file: all of it is claimed. */
  alone = false;

  /** The strongest mode of locks and claims. */
  get mode(): number {
    if (this.alone) return EXCLUSIVE;
    const stronger = (mode: number, s: Span) => Math.max(mode, s.mode);
    return this.locks.reduce(stronger, this.#claims.reduce(stronger, UNLOCKED));
  }

  /** The locks in the way of `want`; an owner of null is on another mount. */
  blockers(want: Span, owner: bigint | null): FileLock[] {
    return this.locks.filter((lock) => clash(lock, want) && lock.owner !== owner);
  }

  /** Of these, the lowest of the first owner: the one that Linux reports. */
  blocker(want: Span, owner: bigint | null): FileLock | null {
    let found: FileLock | null = null;
    for (const lock of this.locks) {
      if (!clash(lock, want) || lock.owner === owner) continue;
      if (found === null || (lock.owner === found.owner && lock.start < found.start)) found = lock;
    }
    return found;
  }

  /** Takes, converts or (UNLOCKED) frees bytes for an owner; true if others may now get more. */
  set(lock: FileLock): boolean {
    const { locks } = this, before = lock.start - 1n, after = lock.end + 1n, near: FileLock[] = [];
    let kept = 0;
    for (const l of locks) {
      if (l.end >= before && l.start <= after && l.owner === lock.owner) near.push(l);
      else locks[kept++] = l;
    }
    locks.length = kept;
    const left = cut(near, lock, () => true);
    locks.push(...lock.mode === UNLOCKED ? left : join(left, lock, (l) => l.mode === lock.mode));
    return near.some((l) => l.mode > lock.mode && overlap(l, lock));
  }

  /** Whether no other mount can have a lock in the way of `want`. */
  allows(want: Span): boolean {
    const enough = (s: Span) => covers(s, want);
    return this.alone || this.#claims.some(enough) || this.locks.some(enough);
  }

  claim({ start, end, mode }: Span): void {
    if (this.#claims.some((c) => covers(c, { start, end, mode }))) return;
    if (this.#claims.length >= MAX_CLAIMS) this.#claims = [];
    for (let m = SHARED; m <= mode; m++) {
      this.#claims = join(this.#claims, { start, end, mode: m }, (c) => c.mode === m);
    }
  }

  /** Gives up the claims in the way of another mount. */
  giveWay(want: Span): void {
    this.alone = false;
    this.#claims = cut(this.#claims, want, (c) => clash(c, want));
  }

  dropClaims(): void {
    this.alone = false;
    this.#claims = [];
  }
}
