/**
 * Data blocks inside a transaction (transactions-and-logs §12). Operations allocate and free in
 * memory only, so that an apply cannot fail: before its first change a hold has moved enough
 * extents out of the transaction's `data_avail` tree, and what is freed is listed. The commit puts
 * unused extents back and the freed ones into `data_freed`; neither list crosses a transaction.
 */

import { DATA_DEV_START_BLKNO, SM_SIZE } from "../../format/constants.ts";
import type { Extent } from "../../format/alloc.ts";
import type { LogTrees } from "../../format/log_trees.ts";
import { type Device, reaches } from "../io/device.ts";
import { assert } from "../io/errors.ts";
import { extentFrom, insertExtent, removeExtent, takeFront } from "./extent_alloc.ts";
import type { AllocTree } from "./meta_alloc.ts";

/** Blocks taken at least at a time: 8 MiB. */
const CACHED_BLOCKS = 2048;

/** Extents taken at a time at most, so that files which grow at the same time do not mix. */
const MOST_TAKEN = 6;
/** The same where free space is in small pieces. Each taken extent needs metadata blocks to be put back. */
const MOST_SCATTERED = 8;

/** Blocks that one mapping call got; never empty. */
export interface DataPiece {
  blkno: number;
  len: number;
}

export class DataAllocator {
  #lt: LogTrees;
  #tree: AllocTree;
  /** Taken out of `data_avail`; `begun`: a file has the blocks before it, and may want more. */
  readonly #taken: (Extent & { readonly begun: boolean })[] = [];
  #takenBlocks = 0;
  readonly #freed: Extent[] = [];
  #freedBlocks = 0;
  #openBlocks: number;

  constructor(lt: LogTrees, tree: AllocTree, private readonly dev: Device) {
    this.#lt = lt;
    this.#tree = tree;
    this.#openBlocks = lt.dataAvail.totalLen;
  }

  /** Blocks that can still be allocated. */
  get available(): number {
    return this.#lt.dataAvail.totalLen + this.#takenBlocks;
  }
  /** Blocks that `alloc` can give. */
  get reserved(): number {
    return this.#takenBlocks;
  }
  /** `available` when the transaction opened. */
  get availableAtOpen(): number {
    return this.#openBlocks;
  }
  /** Blocks freed in this transaction. */
  get freedBlocks(): number {
    return this.#freedBlocks;
  }
  /** Has anything been allocated or freed? */
  get used(): boolean {
    return this.#freedBlocks > 0 || this.available !== this.#openBlocks;
  }

  /** Metadata blocks that `finish` may need. */
  get finishCost(): number {
    const taken = this.#taken.length * 4 * (2 + this.#lt.dataAvail.root.height);
    return taken + (this.#freed.length === 0 ? 0 : 8 + (this.#freed.length >> 6));
  }

  /**
   * Takes extents until `count` blocks can be allocated without touching a tree, if possible those
   * from `after` on: they continue a file. "room" when the metadata allocator must be refilled first,
   * "empty" when there are not so many, "scattered" when they are in too many extents.
   */
  reserve(count: number, after = 0): "ok" | "room" | "empty" | "scattered" {
    if (this.#find(after) < 0 && this.#taken.length < MOST_TAKEN && this.#hasRoom) {
      this.#takeFrom(after, count);
    }
    while (this.#takenBlocks < count) {
      if (this.#taken.length >= MOST_SCATTERED) return "scattered";
      if (!this.#hasRoom) return "room";
      if (!this.#takeFrom(0, count - this.#takenBlocks)) return "empty";
    }
    return "ok";
  }

  get #hasRoom(): boolean {
    return this.#tree.alloc.hasRoom(this.#lt.dataAvail, 1, 16 + this.finishCost);
  }

  /** The taken extent that begins at `after`, or else one that no file has begun; −1: none. */
  #find(after: number): number {
    const next = after === 0 ? -1 : this.#taken.findIndex((e) => e.start === after);
    return next >= 0 ? next : this.#taken.findIndex((e) => !e.begun);
  }

  /** Takes an extent, from block `after` on if that is free; false if there is none at all. */
  #takeFrom(after: number, count: number): boolean {
    const { dataAvail } = this.#lt;
    const want = Math.max(count, CACHED_BLOCKS);
    const there = after === 0 ? null : extentFrom(this.#tree, dataAvail, after);
    let extent: Extent | null;
    if (there !== null && there.start <= after) {
      extent = { start: after, len: Math.min(want, there.start + there.len - after) };
      removeExtent(this.#tree, dataAvail, extent.start, extent.len);
    } else extent = takeFront(this.#tree, dataAvail, want);
    if (extent === null) return false;
    this.#taken.push({ ...extent, begun: false });
    this.#takenBlocks += extent.len;
    return true;
  }

  /** At most `count` neighbouring blocks out of what was reserved, from `after` on if possible. */
  alloc(count: number, after = 0): DataPiece {
    const i = Math.max(0, this.#find(after)), from = this.#taken[i];
    assert(from !== undefined && count > 0, "data blocks are allocated without a reservation");
    const len = Math.min(count, from.len);
    const piece = { blkno: from.start, len };
    if (len === from.len) this.#taken.splice(i, 1);
    else this.#taken[i] = { start: from.start + len, len: from.len - len, begun: true };
    this.#takenBlocks -= len;
    return piece;
  }

  /** The blocks may be reused once the commit and the next GET_LOG_TREES are done. */
  free(blkno: number, len: number): void {
    assert(
      len > 0 && blkno >= DATA_DEV_START_BLKNO && reaches(this.dev, (blkno + len) * SM_SIZE),
      `data blocks ${blkno}+${len} freed outside of the device`,
    );
    this.#freedBlocks += len;
    const last = this.#freed.at(-1);
    if (last !== undefined && last.start + last.len === blkno) {
      this.#freed[this.#freed.length - 1] = { start: last.start, len: last.len + len };
    } else if (last !== undefined && blkno + len === last.start) {
      this.#freed[this.#freed.length - 1] = { start: blkno, len: last.len + len };
    } else {
      this.#freed.push({ start: blkno, len });
    }
  }

  /** At the commit: brings the trees up to date. May fail and be called again. */
  finish(): void {
    for (let e = this.#freed.at(-1); e !== undefined; e = this.#freed.at(-1)) {
      insertExtent(this.#tree, this.#lt.dataFreed, e.start, e.len);
      this.#freed.pop();
    }
    for (let e = this.#taken.at(-1); e !== undefined; e = this.#taken.at(-1)) {
      insertExtent(this.#tree, this.#lt.dataAvail, e.start, e.len);
      this.#taken.pop();
      this.#takenBlocks -= e.len;
    }
  }
}
