/**
 * Gives the holes of a file their blocks before the kernel gets pages for them that a program could
 * store into. The kernel reports no store, and its write-out can neither wait for space nor fail the
 * program. The READ that fills the page can do both (fs/fuse/read_handler.ts).
 *
 * Invariants:
 * - The blocks are unwritten extents, so they read as zeros and count as holes.
 * - Neither allocating nor freeing them changes the inode, or takes its claim.
 * - Only blocks that are listed in `fs.pageBlocks`, and are still unwritten, are freed.
 */

import { SEF_UNWRITTEN, SM_SIZE } from "../../format/constants.ts";
import { EINTR } from "../../format/errno.ts";
import { LOCK_WRITE } from "../../format/wire.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { errnoError } from "../io/errors.ts";
import { FileExtents, nextExtent } from "./extent_items.ts";
import {
  type AllocateData,
  continuation,
  type ExtentLookup,
  preallocateExtents,
  reachableWith,
  unmappedBlocks,
} from "./extents.ts";
import { blocksOf, dataAllocator, getFile } from "./file.ts";
import { SpaceWait } from "./space_waits.ts";
import { freeBlocks } from "./truncate.ts";

/** The most allocations in one hold. */
const STEP_PIECES = 32;
/** The most item changes that changing one extent causes. */
const EXTENT_ITEMS = 4;
/** On a nearly full device, read-ahead may take this part of the mount's free blocks at most. */
const READ_AHEAD_SHARE = 1 / 16;

export interface PagesRequest {
  readonly ino: number;
  readonly offset: number;
  readonly length: number;
  readonly pageBytes: number;
}

/**
 * Allocates the holes among these pages, as the last part of the operation that reads them. Returns
 * null when all have blocks, or else the wait after which to try again. Throws ENOSPC. On a nearly
 * full device it ends read-ahead with EINTR, and the kernel then asks for the one page that it needs.
 */
export function allocatePages(
  op: Op,
  fs: Fs,
  { ino, offset, length, pageBytes }: PagesRequest,
  hasTurn: boolean,
): SpaceWait | null {
  const h = getFile(op, fs, ino, LOCK_WRITE), first = Math.floor(offset / SM_SIZE);
  const end = blocksOf(Math.min(offset + length, Math.ceil(h.inode.size / pageBytes) * pageBytes));
  // A file under retention refuses every write-out.
  if (first >= end || h.inode.hasRetention) return null;
  fs.pageBlocks.renew(ino, first, end);
  const needed = unmappedBlocks({ next: (block) => nextExtent(op, fs, h, block) }, first, end);
  if (needed === 0) return null;
  const isReadAhead = length > pageBytes, wait = new SpaceWait(needed * SM_SIZE);
  if (isReadAhead && fs.trans.isShortOfData(needed / READ_AHEAD_SHARE)) throw errnoError(EINTR);
  if (!hasTurn && !fs.throttle.allows(ino, wait.bytes)) return wait;
  const extents = new FileExtents(op, fs, h, first, end), after = continuation(extents, first, end);
  op.hold({
    allocating: true,
    dataBlocks: needed,
    dataAfter: after,
    fewerDataBlocks: true,
    items: STEP_PIECES * EXTENT_ITEMS,
  });

  op.apply();
  const reachable = reachableWith(extents, first, end, fs.trans.dataReserved);
  const allocate = dataAllocator(op, fs, after);
  // `preallocateExtents` fills the holes from the front.
  let block = first;
  const listing: AllocateData = (...wanted) => {
    const run = allocate(...wanted);
    block = nextHole(extents, block);
    fs.pageBlocks.add(ino, h.lock.refreshGen, block, block + run.len);
    return run;
  };
  return preallocateExtents(extents, first, reachable, listing, STEP_PIECES) >= end ? null : wait;
}

function nextHole(map: ExtentLookup, from: number): number {
  for (let block = from;;) {
    const extent = map.next(block);
    if (extent === null || extent.start > block || extent.blkno === 0) return block;
    block = extent.start + extent.len;
  }
}

/**
 * Frees the listed blocks of `runs` that `mark` covers and that nobody has written. Their pages must
 * have been dropped since the mark. With `isRevoked`, it may use a lock that is being given up.
 */
export async function freePageBlocks(
  fs: Fs,
  ino: number,
  mark: number,
  isRevoked: boolean,
  runs = fs.pageBlocks.runsUpTo(ino, mark),
): Promise<void> {
  for (const { first, end } of runs) {
    for (let block = first; block < end;) {
      const from = block;
      block = await fs.runner.run((op) => {
        op.writeOut = isRevoked;
        return freeStep(op, fs, { ino, first: from, end }, mark);
      });
    }
  }
}

/** Deals with the blocks at the front of the run, and returns the block at which to continue. */
function freeStep(
  op: Op,
  fs: Fs,
  { ino, first, end }: { ino: number; first: number; end: number },
  mark: number,
): number {
  const file = fs.pageBlocks.files.get(ino), lock = fs.locks.inode(ino);
  if (file === undefined) return end;
  // Keep the blocks if the lock was lost, since another node may have preallocated them meanwhile.
  // A paused mount keeps them too, because it can change nothing.
  if (
    lock.mode !== LOCK_WRITE || lock.refreshGen !== file.grant || fs.trans.pauses.ended !== null
  ) {
    fs.pageBlocks.files.delete(ino);
    return end;
  }
  const isUnused = (block: number) => (file.marks.get(block) ?? Infinity) <= mark;
  let stop = first;
  while (stop < end && isUnused(stop) === isUnused(first)) stop++;
  if (!isUnused(first)) return stop;
  const extents = new FileExtents(op, fs, getFile(op, fs, ino, LOCK_WRITE), first, first + 1);
  const extent = extents.next(first), covers = extent !== null && extent.start <= first;
  if (extent !== null) stop = Math.min(stop, covers ? extent.start + extent.len : extent.start);
  const isFreed = covers && extent.flags === SEF_UNWRITTEN;
  if (isFreed) op.hold({ allocating: false, items: EXTENT_ITEMS });

  op.apply();
  fs.pageBlocks.remove(ino, first, stop);
  if (isFreed) {
    extents.set(first, stop - first, 0, 0);
    freeBlocks(op, fs, extent.blkno + (first - extent.start), stop - first);
  }
  return stop;
}
