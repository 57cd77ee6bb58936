/** What the operations on a regular file's data have in common: checks, offline waits, times. */

import { SM_SIZE } from "../../format/constants.ts";
import { EINVAL, EISDIR } from "../../format/errno.ts";
import { LOCK_READ } from "../../format/wire.ts";
import type { Inode } from "../../format/items.ts";
import { assert, errnoError } from "../io/errors.ts";
import type { Caller } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import { getInode, type InodeHandle, isDir } from "./inode.ts";
import type { Op } from "../engine/op.ts";
import { nextExtent } from "./extent_items.ts";
import { type AllocateData, firstOffline, isOnline } from "./extents.ts";
import type { RequestId } from "../engine/data_waiters.ts";
import { ReadParts } from "../engine/read_parts.ts";
import { waitAtMost } from "../io/env.ts";

/** For so long an operation that waits for file data keeps its locks. */
const DATA_PATIENCE_MS = 500;

/** Offsets are exact JS numbers: what we write ends below 8 PiB. EFBIG beyond. */
export const MAX_FILE_SIZE = Number.MAX_SAFE_INTEGER;

/** Blocks that `bytes` take. */
export const blocksOf = (bytes: number): number => Math.ceil(bytes / SM_SIZE);

/** An operation that met offline data: what to wait for (items-and-operations §17.4). */
export class OfflineWait {
  constructor(
    readonly iblock: number,
    /** `DataWaiters.changes` under the lock. */
    readonly changes: number,
    /** The operation needs all blocks of the file. */
    readonly needsAll: boolean,
  ) {}
}

/**
 * The first offline block among [first, end) within a file's size; null when there is none. The
 * counter makes it free for files that have none. While gathering.
 */
export function offlineIn(
  op: Op,
  fs: Fs,
  h: InodeHandle,
  first: number,
  end: number,
): OfflineWait | null {
  if (h.inode.offlineBlocks === 0) return null;
  const map = { next: (block: number) => nextExtent(op, fs, h, block) };
  const blocks = blocksOf(h.inode.size), block = firstOffline(map, first, Math.min(end, blocks));
  if (block < 0) return null;
  return new OfflineWait(block, fs.waiters.changes, first === 0 && end >= blocks);
}

/** Repeats `attempt` until it no longer meets offline data. Call it with nothing claimed. */
export async function retryAfterWait<T>(
  fs: Fs,
  rq: { ino: number; id: RequestId; caller: Pick<Caller, "uid"> | null },
  waitOp: number,
  first: OfflineWait,
  attempt: () => T | OfflineWait | Promise<T | OfflineWait>,
): Promise<T> {
  const waiter = fs.waiters.add(rq.ino, first.iblock, waitOp, rq.id, first.changes);
  Object.assign(waiter.details, { uid: rq.caller?.uid ?? 0, needsAll: first.needsAll });
  // Under the READ lock: writers that wait on two nodes must not take the lock from each other.
  const stillOffline = (op: Op) =>
    offlineIn(op, fs, getFile(op, fs, rq.ino, LOCK_READ), waiter.iblock, waiter.iblock + 1);
  try {
    for (;;) {
      await waiter.next();
      const result = await fs.runner.run(stillOffline, null, waiter.ended) ?? await attempt();
      if (!(result instanceof OfflineWait)) return result;
      waiter.iblock = result.iblock;
      waiter.details.needsAll ||= result.needsAll;
    }
  } finally {
    fs.waiters.remove(waiter);
  }
}

/** The inode as a regular file: EISDIR, EINVAL for others. */
export function getFile(op: Op, fs: Fs, ino: number, mode: number): InodeHandle {
  const h = getInode(op, fs, ino, mode);
  if (!h.isReg) throw errnoError(isDir(h.inode.mode) ? EISDIR : EINVAL);
  fs.deferred.settle(op, ino);
  return h;
}

/** mtime = ctime = now. */
export function touch(fs: Fs, inode: Inode, now = fs.clock.realtime()): void {
  const { mtime, ctime } = inode;
  mtime.sec = ctime.sec = now.sec;
  mtime.nsec = ctime.nsec = now.nsec;
}

/** Gather: copies a data block of the file to `into`, unless the dirty data has it. */
export function readStored(op: Op, fs: Fs, h: InodeHandle, blkno: number, into: Uint8Array): void {
  if (fs.dirtyData.has(blkno)) return;
  const parts = new ReadParts();
  fs.dataCache.begin();
  fs.dataCache.read(blkno, 1, h.lock.refreshGen, parts);
  awaitData(op, fs);
  parts.copyTo(into, 0);
}

/** Gather: ends a request to the data cache, and suspends unless all of it is there. */
export function awaitData(op: Op, fs: Fs, coming = fs.dataCache.finish()): void {
  if (coming === null) return;
  // With its lock, or other nodes could take that each time. But not while the device is silent.
  const wait = op.once("data wait", () => ({ patienceMs: DATA_PATIENCE_MS, hasEnded: true }));
  const ended = coming.then(() => void (wait.hasEnded = true));
  if (!wait.hasEnded) {
    wait.patienceMs *= 2;
    op.wait(ended);
  }
  wait.hasEnded = false;
  op.waitPinned(waitAtMost(fs.clock, wait.patienceMs, ended));
}

/**
 * Gathers what `zeroBeyond` needs: the data block in which byte `size` lies, read into the scratch
 * page for it; 0 when nothing is stored there. A write that never was committed may have left
 * anything behind the end of a file, so that whatever moves the end has to zero it
 * (items-and-operations §15.3).
 */
export function readEnd(op: Op, fs: Fs, h: InodeHandle, size: number): number {
  if (size % SM_SIZE === 0) return 0;
  const block = Math.floor(size / SM_SIZE);
  const e = nextExtent(op, fs, h, block);
  if (e === null || e.start > block || !isOnline(e.blkno, e.flags)) return 0;
  const blkno = e.blkno + (block - e.start);
  readStored(op, fs, h, blkno, fs.scratch.endPage);
  return blkno;
}

/** Zeroes the block that `readEnd` found from byte `size` of the file on. */
export function zeroBeyond(fs: Fs, h: InodeHandle, blkno: number, size: number): void {
  if (blkno === 0) return;
  const wasDirty = fs.dirtyData.has(blkno), page = fs.dirtyData.edit(blkno);
  if (!wasDirty) page.set(fs.scratch.endPage);
  // Also where no item changes: the lock must not go before the block is written.
  h.lock.dirtySeq = fs.trans.seq;
  page.fill(0, size % SM_SIZE);
}

/**
 * Allocation after a hold that promised the blocks that are needed: what is asked for beyond them
 * may not use them up. `after`: the data block that continues the file.
 */
export function dataAllocator(op: Op, fs: Fs, after = 0): AllocateData {
  let next = after;
  return (count, needed, own) => {
    const spare = fs.trans.dataReserved - needed;
    assert(spare >= 0, "a hold promised fewer data blocks than are needed");
    const ahead = fs.throttle.isScarce ? 0 : spare;
    const piece = fs.trans.allocData(op, Math.min(count, own + ahead), next);
    next = piece.blkno + piece.len;
    return piece;
  };
}
