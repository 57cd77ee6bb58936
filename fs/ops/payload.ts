/**
 * Stores data in a file's blocks, for both writes and staging. The blocks are mapped, and the data
 * is copied to the write-behind cache (fs/engine/dirty_data.ts) or written straight to a fast
 * device. Storing cannot fail on an undamaged volume, because any old contents that it needs are
 * read while gathering.
 */

import { SM_SIZE } from "../../format/constants.ts";
import type { Fs } from "../engine/fs.ts";
import type { HoldOptions, Op } from "../engine/op.ts";
import { assert, CorruptError } from "../io/errors.ts";
import { FileExtents } from "./extent_items.ts";
import {
  continuation,
  firstOffline,
  isOnline,
  mapForWrite,
  type MappedRun,
  reachableWith,
  unmappedBlocks,
} from "./extents.ts";
import { blocksOf, dataAllocator, readStored } from "./file.ts";
import type { InodeHandle } from "./inode.ts";

/**
 * A write of at least this many bytes of whole, aligned blocks bypasses the write-behind cache, if
 * the device answers in microseconds and no other write is in flight.
 */
const DIRECT_BYTES = 64 * 1024;
/**
 * The most mapping steps in one hold. A write that needs more continues under another hold
 * (transactions-and-logs §11.4).
 */
const PIECE_STEPS = 16;
/**
 * The most item changes that one mapping step causes, including those of the neighbouring extents.
 */
const STEP_ITEMS = 4;

/** The part of a write or stage request that storing needs. */
export interface Payload {
  /** No reference to this buffer is kept: whatever stays in memory is copied. */
  readonly data: Uint8Array;
  /** `data` begins at a page-aligned address. */
  readonly aligned?: boolean;
  /**
   * Whether aligned whole blocks may go straight to the device even if they are fewer than
   * `DIRECT_BYTES`.
   */
  readonly direct: boolean;
  /** True for O_APPEND. */
  readonly append?: boolean;
}

/** While gathering, suspends the operation if the write-behind cache is full. */
export function awaitRoom(op: Op, fs: Fs): void {
  if (fs.dirtyData.full) op.wait(fs.dirtyData.nextEnd() ?? fs.trans.sync());
}

/** Places `bytes` of a payload at byte `pos` of a file. It is valid for one run of an operation. */
export class Placement {
  readonly #op: Op;
  readonly #fs: Fs;
  readonly #h: InodeHandle;
  readonly #pos: number;
  readonly #bytes: number;
  /** The first file block that the data touches. */
  readonly #first: number;
  /** The file block after the last one that the data touches. */
  readonly #end: number;
  /** The device block at which to allocate so that the file stays contiguous, or 0. */
  readonly #after: number;
  readonly #extents: FileExtents;

  /** Gathers the extents, and the old contents of the blocks that are only partly overwritten. */
  constructor(op: Op, fs: Fs, h: InodeHandle, pos: number, bytes: number) {
    const first = Math.floor(pos / SM_SIZE), end = blocksOf(pos + bytes);
    const { dataPreallocBlocks: blocks, dataPreallocContigOnly: contigOnly } = fs.options;
    this.#op = op;
    this.#fs = fs;
    this.#h = h;
    this.#pos = pos;
    this.#bytes = bytes;
    this.#first = first;
    this.#end = end;
    this.#extents = new FileExtents(op, fs, h, contigOnly ? first : first - first % blocks, end);
    this.#after = continuation(this.#extents, first, end);
    if (pos % SM_SIZE !== 0 || bytes < SM_SIZE) this.#readEdge(first, fs.scratch.headPage);
    if (end - 1 > first && (pos + bytes) % SM_SIZE !== 0) {
      this.#readEdge(end - 1, fs.scratch.tailPage);
    }
  }

  get meetsOffline(): boolean {
    return firstOffline(this.#extents, this.#first, this.#end) >= 0;
  }

  get meetsHole(): boolean {
    for (let b = this.#first; b < this.#end;) {
      const e = this.#extents.next(b);
      if (e === null || e.start > b) return true;
      b = e.start + e.len;
    }
    return false;
  }

  /** Counts the blocks of this placement, from `from` on, that hold no data yet. */
  newBlocks(from: number): number {
    let b = Math.max(from, this.#first), count = Math.max(this.#end - b, 0);
    for (let e; b < this.#end && (e = this.#extents.next(b)) !== null && e.start < this.#end;) {
      const stop = Math.min(e.start + e.len, this.#end);
      if (isOnline(e.blkno, e.flags)) count -= stop - Math.max(e.start, b);
      b = stop;
    }
    return count;
  }

  /**
   * Returns the options for the hold that `store` needs. `items` is the number of further items
   * that the caller changes.
   */
  hold(allocating: boolean, items: number): HoldOptions {
    return {
      allocating,
      dataBlocks: unmappedBlocks(this.#extents, this.#first, this.#end),
      dataAfter: this.#after,
      fewerDataBlocks: true,
      items: PIECE_STEPS * STEP_ITEMS + 4 + items,
    };
  }

  /**
   * In the apply phase, stores the payload from its byte `done` on, as far as the hold allows.
   * Returns the number of bytes stored.
   */
  store(payload: Payload, done: number, staging: boolean): number {
    const fs = this.#fs, extents = this.#extents, runs: MappedRun[] = [];
    const { dataPreallocBlocks: blocks, dataPreallocContigOnly: contigOnly } = fs.options;
    const reached = mapForWrite(
      extents,
      this.#first,
      reachableWith(extents, this.#first, this.#end, fs.trans.dataReserved),
      this.#h.inode.onlineBlocks,
      { blocks, contigOnly },
      staging,
      dataAllocator(this.#op, fs, this.#after),
      PIECE_STEPS,
      runs,
    );
    const bytes = Math.min(this.#bytes, reached * SM_SIZE - this.#pos);
    const data = payload.data.subarray(done, done + bytes);
    for (const run of runs) this.#storeRun(run, data, payload);
    extents.account();
    fs.dirtyData.writeBehind();
    return bytes;
  }

  #readEdge(block: number, into: Uint8Array): void {
    const e = this.#extents.next(block);
    if (e === null || e.start > block || !isOnline(e.blkno, e.flags)) return;
    readStored(this.#op, this.#fs, this.#h, e.blkno + (block - e.start), into);
  }

  #storeRun(run: MappedRun, data: Uint8Array, payload: Payload): void {
    const pos = this.#pos, stop = pos + data.length, end = run.start + run.len;
    for (let b = run.start; b < end;) {
      const at = b * SM_SIZE, blkno = run.blkno + (b - run.start);
      assert(at < stop, "a write mapped blocks that it has no data for");
      if (at < pos || at + SM_SIZE > stop) {
        const from = Math.max(at, pos), to = Math.min(at + SM_SIZE, stop);
        this.#partialPage(b++, blkno, run.fresh, payload).set(
          data.subarray(from - pos, to - pos),
          from - at,
        );
        continue;
      }
      const whole = Math.min(end, Math.floor(stop / SM_SIZE)) - b;
      storeWhole(this.#fs, blkno, data.subarray(at - pos, at - pos + whole * SM_SIZE), payload);
      b += whole;
    }
  }

  /**
   * Returns the write-behind page of a block that the write covers only partly. The page is filled
   * with the block's old contents, or with zeros.
   */
  #partialPage(block: number, blkno: number, fresh: boolean, payload: Payload): Uint8Array {
    const { dirtyData, scratch } = this.#fs, wasDirty = dirtyData.has(blkno);
    if (wasDirty && fresh) throw usedTwice(blkno);
    const page = dirtyData.edit(blkno);
    // Keep a partly filled block cached, or a log that is appended to and synced would read it back
    // each time.
    const end = (block + 1) * SM_SIZE;
    if (this.#h.inode.size < end && this.#pos + this.#bytes >= end) dirtyData.unkeep(blkno);
    else if (this.#pos > 0) {
      const isWanted = expectsWrites(this.#fs, this.#h.ino, payload.append === true);
      dirtyData.keep(blkno, this.#h.lock.refreshGen, isWanted);
    }
    if (wasDirty) return page;
    if (fresh) return page.fill(0);
    page.set(block === this.#first ? scratch.headPage : scratch.tailPage);
    // Beyond the old end of the file, the device may hold arbitrary bytes, so zero them.
    return page.fill(0, Math.max(0, this.#h.inode.size - block * SM_SIZE));
  }
}

/**
 * Returns a test of whether the file is likely to be written again: it is still open, or it is a
 * log that programs open for each append. The last blocks of other files, such as those that tar
 * has extracted, would each occupy a whole chunk of the clean cache for nothing.
 */
const expectsWrites = ({ refs }: Fs, ino: number, isAppend: boolean) => (): boolean =>
  isAppend || refs.openCount(ino) > 0;

const usedTwice = (blkno: number) =>
  new CorruptError(`data block ${blkno} is in use, but was said to be free; run fsck`);

/**
 * In the apply phase, stores all data of a file that has no extents. The hold must reserve a data
 * block and an item for each block.
 */
export function storeNewFile(op: Op, fs: Fs, extents: FileExtents, data: Uint8Array): void {
  const { dirtyData } = fs, blocks = blocksOf(data.length);
  for (let b = 0, after = 0; b < blocks;) {
    const { blkno, len } = fs.trans.allocData(op, blocks - b, after);
    const part = data.subarray(b * SM_SIZE, (b + len) * SM_SIZE);
    const whole = Math.floor(part.length / SM_SIZE);
    extents.set(b, len, blkno, 0);
    if (whole > 0) dirtyData.store(blkno, part.subarray(0, whole * SM_SIZE));
    if (whole < len) {
      if (dirtyData.has(blkno + whole)) throw usedTwice(blkno + whole);
      dirtyData.edit(blkno + whole).fill(0).set(part.subarray(whole * SM_SIZE));
    }
    b += len;
    after = blkno + len;
  }
  dirtyData.writeBehind();
}

function storeWhole({ dirtyData }: Fs, blkno: number, data: Uint8Array, payload: Payload): void {
  const isAligned = payload.aligned === true &&
    (data.byteOffset - payload.data.byteOffset) % SM_SIZE === 0;
  const isWorthIt = isAligned && (data.length >= DIRECT_BYTES || payload.direct);
  if (!isWorthIt || !dirtyData.writeThrough(blkno, data)) dirtyData.store(blkno, data);
}
