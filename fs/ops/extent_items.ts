/**
 * Presents the extent items of one file (items-and-operations §14.1) as an extent map. Gathering
 * loads the extents that an operation needs into a small sorted array. After `apply()`, the
 * algorithms of extents.ts change the array, and each change is passed to the item cache at once.
 * So the apply phase reads nothing.
 *
 * Invariant: the array holds every extent that has a block in [first−1, horizon), and the following
 * extent if there is one. That is enough to merge with neighbours on both sides. The item cache
 * covers all keys from the first one searched for to the end of the last extent.
 */

import {
  DATA_DEV_START_BLKNO,
  SEF_OFFLINE,
  SEF_UNWRITTEN,
  SM_SIZE,
  TYPE_DATA_EXTENT,
} from "../../format/constants.ts";
import { DataExtentVal, extentKey, lastInodeKey } from "../../format/items.ts";
import { assert, CorruptError } from "../io/errors.ts";
import type { Fs } from "../engine/fs.ts";
import type { Item } from "../engine/item.ts";
import { type Device, reaches } from "../io/device.ts";
import type { InodeHandle } from "./inode.ts";
import type { Op } from "../engine/op.ts";
import { type Extent, ExtentMap, MAX_BLOCK } from "./extents.ts";

const KNOWN_FLAGS = SEF_OFFLINE | SEF_UNWRITTEN;
/** A reusable buffer for the value of a new item. The item cache copies it. */
const NEW_VALUE = DataExtentVal.alloc();
const NEW_BYTES = NEW_VALUE.bytes;

/** While gathering, returns the inode's first extent that contains or follows `block`, or null. */
export function nextExtent(op: Op, fs: Fs, h: InodeHandle, block: number): Extent | null {
  fs.deferred.settle(op, h.ino);
  const item = fs.items.next(
    op,
    h.lock,
    extentKey(h.ino, block, 0),
    lastInodeKey(h.ino, TYPE_DATA_EXTENT),
  );
  return item === null ? null : decodeExtent(item, fs.data);
}

/**
 * Decodes an extent item. Throws CorruptError for anything that items-and-operations §14.1 rules
 * out, and for blocks outside the file data area of `dev`, so that a damaged extent cannot read,
 * write or free them.
 */
export function decodeExtent(
  { key, view, off, length }: Pick<Item, "key" | "view" | "off" | "length">,
  dev: Device,
): Extent {
  if (length !== DataExtentVal.SIZE) {
    throw new CorruptError(`data extent ${key}: value of ${length} bytes`);
  }
  const extent = new DataExtentVal(view, off), { flags } = extent;
  if ((key.secondHi | key.thirdHi | extent.v.getUint32(extent.o + 4, true)) >>> 21 === 0) {
    const end = key.second, len = key.third, { blkno } = extent;
    const possible = end <= MAX_BLOCK && len > 0 && len <= end + 1 && key.fourth === 0 &&
      (flags & ~KNOWN_FLAGS) === 0 &&
      (blkno === 0 ? flags === SEF_OFFLINE : flags !== SEF_OFFLINE &&
        blkno >= DATA_DEV_START_BLKNO && reaches(dev, (blkno + len) * SM_SIZE));
    if (possible) return { start: end + 1 - len, len, blkno, flags };
  }
  const blkno = extent.v.getBigUint64(extent.o, true);
  throw new CorruptError(`data extent ${key}: block ${blkno}, flags ${flags}`);
}

export class FileExtents extends ExtentMap {
  readonly #op: Op;
  readonly #fs: Fs;
  readonly #h: InodeHandle;
  readonly #extents: Extent[] = [];
  /**
   * The extents from block `first`−1 up to this block are loaded. Infinity if no further extent
   * follows.
   */
  readonly horizon: number;

  /**
   * Loads the extents that overlap the blocks [first−1, end), and the following extent. If there
   * are more than `max`, it stops early and sets `horizon` accordingly. Call it while gathering.
   */
  constructor(op: Op, fs: Fs, h: InodeHandle, first: number, end: number, max = Infinity) {
    super();
    this.#op = op;
    this.#fs = fs;
    this.#h = h;
    let horizon = Infinity;
    const lastKey = lastInodeKey(h.ino, TYPE_DATA_EXTENT);
    // Start at length 0, which no valid extent has, so that every item at that block is seen and
    // checked.
    let key = extentKey(h.ino, Math.max(0, first - 1), 0);
    for (;;) {
      const item = fs.items.next(op, h.lock, key, lastKey);
      if (item === null) break;
      const e = decodeExtent(item, fs.data);
      const before = this.#extents.at(-1);
      if (before !== undefined && before.start + before.len > e.start) {
        throw new CorruptError(`inode ${h.ino}: extents at blocks ${before.start} and ${e.start}`);
      }
      this.#extents.push(e);
      // Continue at the very next key, so that every key at which a changed extent may be stored is
      // cached.
      key = item.key.inc();
      const complete = e.start >= end;
      if (complete || this.#extents.length >= max) {
        horizon = complete ? Math.max(e.start, end) : e.start;
        fs.items.next(op, h.lock, key, extentKey(h.ino, e.start + e.len - 1, MAX_BLOCK));
        break;
      }
    }
    this.horizon = horizon;
  }

  next(block: number): Extent | null {
    assert(block <= this.horizon, "extents are looked up beyond what was gathered");
    let lo = 0;
    let hi = this.#extents.length;
    while (lo < hi) {
      const mid = (lo + hi) >>> 1;
      const e = this.#extents[mid]!;
      if (e.start + e.len > block) hi = mid;
      else lo = mid + 1;
    }
    return this.#extents[lo] ?? null;
  }

  protected drop(e: Extent): void {
    const i = this.#extents.indexOf(e);
    assert(i >= 0, "an extent is dropped that is not there");
    this.#extents.splice(i, 1);
    this.#countReserved(e, -1);
    this.#fs.items.delete(
      this.#op,
      this.#h.lock,
      extentKey(this.#h.ino, e.start + e.len - 1, e.len),
    );
  }

  protected put(start: number, len: number, blkno: number, flags: number): void {
    const e: Extent = { start, len, blkno, flags };
    let i = this.#extents.length;
    while (i > 0 && this.#extents[i - 1]!.start > start) i--;
    this.#extents.splice(i, 0, e);
    this.#countReserved(e, 1);
    NEW_VALUE.blkno = blkno;
    NEW_VALUE.flags = flags;
    const key = extentKey(this.#h.ino, start + len - 1, len);
    this.#fs.items.create(this.#op, this.#h.lock, key, NEW_BYTES);
  }

  #countReserved({ start, len, flags }: Extent, sign: 1 | -1): void {
    const reservation = flags === SEF_UNWRITTEN
      ? this.#fs.reservations.get(this.#h.ino)
      : undefined;
    if (reservation === undefined) return;
    reservation.blocks += sign * reservation.overlap(start, start + len);
  }

  /**
   * Updates the inode's counts of online and offline blocks, and wakes waiters if offline blocks
   * have disappeared. Call it before the inode is written. A count that would become negative is
   * set to 0 and reported as corruption.
   */
  account(): void {
    const { onlineDelta, offlineDelta } = this, { ino, lock } = this.#h;
    const reservation = this.#fs.reservations.get(ino);
    // Drop the record of a fallocate once all its blocks are used. Otherwise blocks that the mount
    // later preallocates in the same ranges would count as reserved by the program.
    if (reservation?.blocks === 0 && reservation.grant === lock.refreshGen) {
      this.#fs.reservations.delete(ino);
    }
    if (onlineDelta === 0 && offlineDelta === 0) return;
    const inode = this.#h.edit();
    inode.onlineBlocks = this.#adjusted(inode.onlineBlocks, onlineDelta, "online");
    inode.offlineBlocks = this.#adjusted(inode.offlineBlocks, offlineDelta, "offline");
    this.onlineDelta = 0;
    this.offlineDelta = 0;
    if (offlineDelta < 0) this.#fs.waiters.wake(this.#h.ino);
  }

  #adjusted(count: number, delta: number, what: string): number {
    if (count + delta >= 0) return count + delta;
    this.#fs.reportCorruption(
      "SC_INODE_BLOCK_COUNTS",
      `inode ${this.#h.ino}: ${what} blocks ${count} ${delta}`,
    );
    return 0;
  }
}
