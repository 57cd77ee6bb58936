/**
 * Setting the size of a file (items-and-operations §11.2 step 4, §16.1, §16.2), and removing all of
 * its extents when it is deleted (§6.4 step 1). What does not fit into one hold is done in steps;
 * the inode's TRUNCATE flag makes the rest survive a crash, and the next operation that changes the
 * file's data finishes it.
 *
 * Offline extents beyond the end of a file are removed in the same way. The reference's release
 * creates them from preallocated blocks. No archive has their data, so a file must never grow over
 * them.
 */

import { INODE_FLAG_TRUNCATE } from "../../format/constants.ts";
import { LOCK_WRITE } from "../../format/wire.ts";
import { EFBIG, EPERM } from "../../format/errno.ts";
import type { Caller } from "../engine/caller.ts";
import { errnoError } from "../io/errors.ts";
import type { Fs } from "../engine/fs.ts";
import { TimeSlice } from "../io/time_slice.ts";
import { gatherUpdate, getInode, type InodeHandle, writeInode } from "./inode.ts";
import type { Op } from "../engine/op.ts";
import { FileExtents, nextExtent } from "./extent_items.ts";
import { firstOffline, MAX_BLOCK, removeExtents } from "./extents.ts";
import {
  blocksOf,
  getFile,
  MAX_FILE_SIZE,
  offlineIn,
  OfflineWait,
  readEnd,
  retryAfterWait,
  touch,
  zeroBeyond,
} from "./file.ts";
import { type RequestId, WAIT_CHANGE_SIZE } from "../engine/data_waiters.ts";
import { lossByChange } from "./privileges.ts";

/** The most extents that are changed in one hold (transactions-and-logs §11.4). */
const STEP_EXTENTS = 8;
/** The most item changes of one step, including those of the inode. */
const STEP_ITEMS = STEP_EXTENTS * 3 + 4;

/** What one operation of a truncate left to do. */
type Step = "done" | "more" | "finish first";

/**
 * Sets the size of a regular file. Unless the file grows, it also frees the blocks beyond the new
 * size, including preallocated ones. Unless the new size is 0 or the current size, it first waits
 * for any offline data below the new size. It acquires the inode's claim. Throws EPERM (retention),
 * EFBIG, EISDIR, EINVAL, EINTR or EIO.
 */
export function truncate(
  fs: Fs,
  ino: number,
  size: number,
  caller: Caller | null,
  id: RequestId,
): void | Promise<void> {
  if (size > MAX_FILE_SIZE) throw errnoError(EFBIG);
  const attempt = () => fs.claims.withExclusive(ino, () => truncateClaimed(fs, ino, size, caller));
  const settle = (r: OfflineWait | void) =>
    r instanceof OfflineWait
      ? retryAfterWait<void>(fs, { ino, id, caller }, WAIT_CHANGE_SIZE, r, attempt)
      : undefined;
  const result = attempt();
  return result instanceof Promise ? result.then(settle) : settle(result);
}

function truncateClaimed(
  fs: Fs,
  ino: number,
  size: number,
  caller: Caller | null,
): OfflineWait | void | Promise<OfflineWait | void> {
  const resize = () => fs.runner.run((op) => setSize(op, fs, ino, size), caller);
  const first = resize();
  if (first === "done") return;
  if (first instanceof OfflineWait) return first;
  return finishSize(fs, ino, resize, first);
}

async function finishSize(
  fs: Fs,
  ino: number,
  resize: () => Step | OfflineWait | Promise<Step | OfflineWait>,
  first: Step | OfflineWait | Promise<Step | OfflineWait>,
): Promise<OfflineWait | void> {
  let step = await first;
  while (step === "finish first") {
    await finishTruncate(fs, ino);
    step = await resize();
  }
  if (step instanceof OfflineWait) return step;
  if (step === "more") await finishTruncate(fs, ino);
}

/**
 * Whether the file has extents beyond its end that `finishTruncate` has to remove. Call it while
 * gathering.
 */
export function hasLeftovers(op: Op, fs: Fs, h: InodeHandle): boolean {
  return h.inode.isTruncating || offlineBehindEnd(op, fs, h) >= 0;
}

/** The first offline block beyond the end of the file, or −1 if there is none. */
function offlineBehindEnd(op: Op, fs: Fs, h: InodeHandle): number {
  if (h.inode.offlineBlocks === 0 || h.inode.size > MAX_FILE_SIZE) return -1;
  const map = { next: (block: number) => nextExtent(op, fs, h, block) };
  return firstOffline(map, blocksOf(h.inode.size), MAX_BLOCK);
}

/**
 * Removes the extents that `hasLeftovers` reports, including those of a truncate that has just
 * begun. The caller holds the inode's exclusive claim, unless it is a write that takes none
 * (claims.ts). A write-out passes `isWriteOut`, so that it can use a lock that is being given up:
 * the lock waits for the write-out, so the write-out must not wait for the lock.
 */
export async function finishTruncate(fs: Fs, ino: number, isWriteOut = false): Promise<void> {
  const slice = new TimeSlice(fs.clock);
  const step = (op: Op) => {
    op.writeOut = isWriteOut;
    return truncateStep(op, fs, ino);
  };
  while (await fs.runner.run(step) === "more") await slice.pause();
}

/**
 * Sets the size (items-and-operations §16.1), and removes the extents beyond it if they fit into
 * the same hold.
 */
function setSize(op: Op, fs: Fs, ino: number, size: number): Step | OfflineWait {
  const h = getFile(op, fs, ino, LOCK_WRITE);
  const { inode } = h;
  const oldSize = inode.size;
  if (inode.hasRetention) throw errnoError(EPERM);
  if (hasLeftovers(op, fs, h)) return "finish first";
  if (size > 0 && size !== oldSize) {
    const wait = offlineIn(op, fs, h, 0, blocksOf(size));
    if (wait !== null) return wait;
  }
  const shrinking = oldSize >= size;
  const end = blocksOf(size);
  const extents = new FileExtents(op, fs, h, end, MAX_BLOCK, STEP_EXTENTS + 3);
  const ending = Math.min(size, oldSize);
  const endBlkno = size === oldSize ? 0 : readEnd(op, fs, h, ending);
  const loss = lossByChange(op, fs, h);
  const seq = gatherUpdate(op, fs, [{ h, dataSeq: true }], {
    allocating: false,
    items: STEP_ITEMS + loss.items,
  });

  op.apply();
  const changed = h.edit();
  zeroBeyond(fs, h, endBlkno, ending);
  let step: Step = "done";
  if (shrinking && !removeStep(op, fs, extents, end)) {
    changed.flags |= INODE_FLAG_TRUNCATE;
    step = "more";
  }
  extents.account();
  if (size !== oldSize) changed.bumpDataVersion();
  changed.size = size;
  loss.apply();
  touch(fs, changed);
  changed.dataSeq = seq;
  changed.bumpVersion();
  writeInode(op, fs, h, seq);
  return step;
}

/**
 * Removes up to eight extents beyond the file's end (items-and-operations §16.2). The last step
 * clears the inode's TRUNCATE flag.
 */
function truncateStep(op: Op, fs: Fs, ino: number): Step {
  const h = getInode(op, fs, ino, LOCK_WRITE);
  const end = h.inode.isTruncating ? blocksOf(h.inode.size) : offlineBehindEnd(op, fs, h);
  if (end < 0) return "done";
  const extents = new FileExtents(op, fs, h, end, MAX_BLOCK, STEP_EXTENTS + 3);
  const seq = gatherUpdate(op, fs, [{ h, dataSeq: false }], {
    allocating: false,
    items: STEP_ITEMS,
  });

  op.apply();
  const finished = removeStep(op, fs, extents, end);
  extents.account();
  if (finished) h.edit().flags &= ~INODE_FLAG_TRUNCATE;
  writeInode(op, fs, h, seq);
  return finished ? "done" : "more";
}

/** Removes up to eight extents from block `first` on, and returns whether none are left. */
function removeStep(op: Op, fs: Fs, extents: FileExtents, first: number): boolean {
  const last = Math.min(MAX_BLOCK, extents.horizon - 1);
  const next = removeExtents(
    extents,
    first,
    last,
    false,
    (blkno, len) => freeBlocks(op, fs, blkno, len),
    STEP_EXTENTS,
  );
  return next < 0 && extents.horizon === Infinity;
}

/** Frees data blocks, and drops any of their data that is not yet written. */
export function freeBlocks(op: Op, fs: Fs, blkno: number, len: number): void {
  fs.dirtyData.drop(blkno, len);
  fs.trans.freeData(op, blkno, len);
}

/**
 * Frees some extents of an inode that is being deleted (items-and-operations §6.4 step 1), under a
 * hold that it acquires itself. Returns false, without a hold, if no extent is left. The inode item
 * is not updated, since it is deleted next.
 */
export function deleteExtents(op: Op, fs: Fs, h: InodeHandle): boolean {
  const extents = new FileExtents(op, fs, h, 0, MAX_BLOCK, STEP_EXTENTS + 3);
  if (extents.next(0) === null) return false;
  op.hold({ allocating: false, items: STEP_ITEMS });
  op.apply();
  removeStep(op, fs, extents, 0);
  return true;
}
