/**
 * Punching a hole (FALLOC_FL_PUNCH_HOLE), which the reference refuses. Whole blocks are freed, the
 * rest of the range is overwritten with zeros, and the size stays.
 *
 * Below the end of the file it is a change of contents like a write: it waits until the whole file
 * is online, and updates data_version, data_seq and the times. Every step does all of that, so each
 * intermediate state has its own data_version, in case a crash or another mount exposes it. Beyond
 * the end it only frees preallocated blocks. Quotas never refuse it, as it takes no space.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EFBIG, EPERM } from "../../format/errno.ts";
import { LOCK_WRITE } from "../../format/wire.ts";
import type { Caller } from "../engine/caller.ts";
import { type RequestId, WAIT_WRITE } from "../engine/data_waiters.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { errnoError } from "../io/errors.ts";
import { TimeSlice } from "../io/time_slice.ts";
import { FileExtents, nextExtent } from "./extent_items.ts";
import { isOnline, MAX_BLOCK, removeExtents } from "./extents.ts";
import {
  blocksOf,
  getFile,
  MAX_FILE_SIZE,
  offlineIn,
  OfflineWait,
  readStored,
  retryAfterWait,
  touch,
} from "./file.ts";
import { gatherUpdate, type InodeHandle, writeInode } from "./inode.ts";
import { prepareOverwrite } from "./overwrite.ts";
import { awaitRoom } from "./payload.ts";
import { lossByChange } from "./privileges.ts";
import { finishTruncate, freeBlocks, hasLeftovers } from "./truncate.ts";

/** The most extents that are changed in one hold. */
const STEP_EXTENTS = 8;
/** The most items that one hold changes, for the extents and the inode together. */
const STEP_ITEMS = STEP_EXTENTS * 3 + 4;

export interface PunchRequest {
  readonly ino: number;
  readonly offset: number;
  /** The range may extend beyond the maximum file size. */
  readonly length: number;
  readonly caller: Caller;
  /** The request's id, by which a wait for offline data can be interrupted. */
  readonly id?: RequestId;
}

/** The result of a step: the byte at which to continue, or what to do instead. */
type Step = number | "done" | "finish truncate" | OfflineWait;

/**
 * Punches a hole. Throws EPERM (retention), EFBIG, EISDIR, EINTR or EIO. Throws ENOSPC if an extent
 * must be split and the metadata device is full.
 */
export async function punchHole(fs: Fs, rq: PunchRequest): Promise<void> {
  const { ino, id = 0 } = rq;
  const attempt = () => fs.claims.withExclusive(ino, () => punchClaimed(fs, rq));
  const wait = await attempt();
  if (wait !== undefined) {
    await retryAfterWait(fs, { ino, id, caller: rq.caller }, WAIT_WRITE, wait, attempt);
  }
}

async function punchClaimed(fs: Fs, rq: PunchRequest): Promise<OfflineWait | undefined> {
  const slice = new TimeSlice(fs.clock);
  for (let from = rq.offset;;) {
    const step = await fs.runner.run((op) => punchStep(op, fs, rq, from), rq.caller);
    if (step === "done") return undefined;
    if (step instanceof OfflineWait) return step;
    if (step === "finish truncate") await finishTruncate(fs, rq.ino);
    else from = step;
    await slice.pause();
  }
}

function punchStep(op: Op, fs: Fs, rq: PunchRequest, from: number): Step {
  awaitRoom(op, fs);
  const h = getFile(op, fs, rq.ino, LOCK_WRITE), { size } = h.inode;
  if (h.inode.hasRetention) throw errnoError(EPERM);
  const stop = Math.min(rq.offset + rq.length, MAX_FILE_SIZE);
  if (stop === MAX_FILE_SIZE && size > MAX_FILE_SIZE) throw errnoError(EFBIG);
  if (hasLeftovers(op, fs, h)) return "finish truncate";
  const changesContents = from < size;
  const wait = changesContents ? offlineIn(op, fs, h, 0, blocksOf(size)) : null;
  if (wait !== null) return wait;

  // The file's last block can be freed if the range contains all of its bytes up to the end of the
  // file.
  const wholeUpTo = stop >= size ? Math.max(stop, blocksOf(size) * SM_SIZE) : stop;
  const first = blocksOf(from);
  const end = stop === MAX_FILE_SIZE ? MAX_BLOCK + 1 : Math.floor(wholeUpTo / SM_SIZE);
  const headEnd = Math.min(first * SM_SIZE, stop, size);
  const head = gatherZeroing(op, fs, h, from, headEnd, fs.scratch.headPage);
  const tailStart = Math.max(first, end) * SM_SIZE;
  const tail = gatherZeroing(op, fs, h, tailStart, Math.min(stop, size), fs.scratch.tailPage);
  const extents = new FileExtents(op, fs, h, first, end, STEP_EXTENTS + 3);
  const reachable = Math.min(end, extents.horizon);
  const met = first < end ? extents.next(first) : null;
  if (!changesContents && (met === null || met.start >= end)) return "done";
  const loss = changesContents ? lossByChange(op, fs, h) : null;
  const hold = {
    // The hold is allocating only if the hole splits an extent, which adds an item. All other
    // punches work on a full metadata device.
    allocating: met !== null && met.start < first && met.start + met.len > end,
    items: STEP_ITEMS + (loss?.items ?? 0),
  };
  const overwrites = head !== null || tail !== null;
  if (overwrites && prepareOverwrite(op, fs, h, hold) === "version raised") return from;
  const seq = gatherUpdate(op, fs, [{ h, dataSeq: changesContents }], hold);

  op.apply();
  const free = (blkno: number, len: number) => freeBlocks(op, fs, blkno, len);
  const next = removeExtents(extents, first, reachable - 1, false, free, STEP_EXTENTS);
  const isDone = next < 0 && reachable === end;
  extents.account();
  head?.();
  if (isDone) tail?.();
  loss?.apply();
  if (changesContents) {
    const changed = h.edit();
    touch(fs, changed);
    changed.dataSeq = seq;
    changed.bumpDataVersion();
    changed.bumpVersion();
  }
  writeInode(op, fs, h, seq);
  return isDone ? "done" : (next < 0 ? reachable : next) * SM_SIZE;
}

/**
 * Prepares to zero the file's bytes [from, to), which lie in one block. Returns the function that
 * zeroes them, or null if the block holds no data.
 */
function gatherZeroing(
  op: Op,
  fs: Fs,
  h: InodeHandle,
  from: number,
  to: number,
  stored: Uint8Array,
): (() => void) | null {
  if (from >= to) return null;
  const block = Math.floor(from / SM_SIZE), e = nextExtent(op, fs, h, block);
  if (e === null || e.start > block || !isOnline(e.blkno, e.flags)) return null;
  const blkno = e.blkno + (block - e.start);
  readStored(op, fs, h, blkno, stored);
  return () => {
    const wasDirty = fs.dirtyData.has(blkno), page = fs.dirtyData.edit(blkno);
    if (!wasDirty) page.set(stored);
    page.fill(0, from - block * SM_SIZE, to - block * SM_SIZE);
  };
}
