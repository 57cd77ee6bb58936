/**
 * Implements fallocate(2) (items-and-operations §16.3). Holes become unwritten extents, and offline
 * extents get space but stay offline. The file grows unless KEEP_SIZE is given. Unlike in the
 * reference, growing works as in truncate: it updates data_seq and the times. It also first waits
 * for offline data, because that data could not be staged once data_version has changed.
 */

import { QUOTA_OP_DATA, SM_SIZE } from "../../format/constants.ts";
import { LOCK_WRITE } from "../../format/wire.ts";
import { EFBIG, EINVAL, EOPNOTSUPP, EPERM } from "../../format/errno.ts";
import type { Caller } from "../engine/caller.ts";
import { errnoError, noSpace } from "../io/errors.ts";
import type { Fs } from "../engine/fs.ts";
import { gatherUpdate, writeInode } from "./inode.ts";
import type { Op } from "../engine/op.ts";
import { FileExtents } from "./extent_items.ts";
import { continuation, preallocateExtents, reachableWith } from "./extents.ts";
import {
  blocksOf,
  dataAllocator,
  getFile,
  MAX_FILE_SIZE,
  offlineIn,
  OfflineWait,
  readEnd,
  retryAfterWait,
  touch,
  zeroBeyond,
} from "./file.ts";
import { finishTruncate, hasLeftovers } from "./truncate.ts";
import { type RequestId, WAIT_CHANGE_SIZE } from "../engine/data_waiters.ts";
import { lossByChange } from "./privileges.ts";
import { noteReserved } from "./reserved_blocks.ts";
import { SpaceWait, withSpace } from "./space_waits.ts";

/** fallocate(2): the size of the file does not change. */
export const FALLOC_FL_KEEP_SIZE = 1;
/**
 * The mode that punch.ts implements: FALLOC_FL_PUNCH_HOLE, which Linux accepts only with KEEP_SIZE.
 */
export const PUNCH_MODE = 2 | FALLOC_FL_KEEP_SIZE;

/** The most allocations in one hold (items-and-operations §16.3). */
const STEP_PIECES = 8;
/** The most items that the allocations of one hold change. */
const STEP_ITEMS = STEP_PIECES * 4 + 4;

export interface FallocateRequest {
  ino: number;
  mode: number;
  offset: number;
  length: number;
  caller: Caller;
  /** The request's id, by which a wait for offline data can be interrupted. */
  id?: RequestId;
}

/**
 * Preallocates the bytes [offset, offset+length). Throws EOPNOTSUPP for any mode but 0 and
 * KEEP_SIZE. Throws EPERM for a file under retention, which the reference does not check
 * (items-and-operations §11.5). Can also throw EINVAL, EFBIG, ENOSPC, EDQUOT or EISDIR, possibly
 * after a part was allocated.
 */
export function fallocate(fs: Fs, rq: FallocateRequest): void | Promise<void> {
  if ((rq.mode & ~FALLOC_FL_KEEP_SIZE) !== 0) throw errnoError(EOPNOTSUPP);
  if (rq.offset < 0 || rq.length < 0) throw errnoError(EINVAL);
  if (rq.length === 0) return;
  if (rq.offset + rq.length > MAX_FILE_SIZE) throw errnoError(EFBIG);
  if (rq.length <= fs.throttle.mostBytes) return preallocate(fs, rq);
  // Measure again before refusing, since the device may have grown.
  return fs.throttle.look().then(() => {
    if (rq.length > fs.throttle.mostBytes) throw noSpace();
    return preallocate(fs, rq);
  });
}

function preallocate(fs: Fs, rq: FallocateRequest): Promise<void> {
  const { ino, id = 0, caller } = rq, first = Math.floor(rq.offset / SM_SIZE);
  const attempt = () => {
    const progress: Progress = { block: first, hasTurn: false };
    return withSpace(fs, { ino, id, caller }, (hasTurn) => {
      progress.hasTurn = hasTurn;
      return fs.claims.withExclusive(ino, () => fallocateClaimed(fs, rq, progress));
    });
  };
  return Promise.resolve(attempt()).then((wait) =>
    wait && retryAfterWait(fs, { ino, id, caller }, WAIT_CHANGE_SIZE, wait, attempt)
  );
}

/** The block to continue at, and whether the throttle has let the next step pass. */
type Progress = { block: number; hasTurn: boolean };
type Step = "done" | "more" | "finish truncate" | OfflineWait | SpaceWait;

async function fallocateClaimed(
  fs: Fs,
  rq: FallocateRequest,
  progress: Progress,
): Promise<OfflineWait | SpaceWait | undefined> {
  for (;;) {
    const step = await fs.runner.run((op) => fallocateStep(op, fs, rq, progress), rq.caller);
    if (step === "done") return undefined;
    if (step instanceof OfflineWait || step instanceof SpaceWait) return step;
    if (step === "finish truncate") await finishTruncate(fs, rq.ino);
  }
}

function fallocateStep(op: Op, fs: Fs, rq: FallocateRequest, progress: Progress): Step {
  const h = getFile(op, fs, rq.ino, LOCK_WRITE);
  const { inode } = h;
  if (inode.hasRetention) throw errnoError(EPERM);
  if (hasLeftovers(op, fs, h)) return "finish truncate";
  if (fs.quota.applies(op)) {
    fs.quota.check(op, { op: QUOTA_OP_DATA, proj: inode.proj, uid: inode.uid, gid: inode.gid });
  }
  const stop = rq.offset + rq.length;
  const oldSize = inode.size;
  const growing = (rq.mode & FALLOC_FL_KEEP_SIZE) === 0 && stop > oldSize;
  const wait = growing ? offlineIn(op, fs, h, 0, blocksOf(oldSize)) : null;
  if (wait !== null) return wait;
  const end = blocksOf(stop);
  const extents = new FileExtents(op, fs, h, progress.block, end, STEP_PIECES * 2 + 3);
  const reachable = Math.min(end, extents.horizon);
  const want = firstPieces(
    extents,
    progress.block,
    reachable,
    progress.hasTurn ? TURN_BLOCKS : STEP_BLOCKS,
  );
  if (want.blocks > 0 && !progress.hasTurn && !fs.throttle.allows(rq.ino, want.blocks * SM_SIZE)) {
    return new SpaceWait(Math.min(want.blocks, TURN_BLOCKS) * SM_SIZE);
  }
  const after = continuation(extents, progress.block, want.end);
  const loss = lossByChange(op, fs, h);
  const endBlkno = growing ? readEnd(op, fs, h, oldSize) : 0;
  const seq = gatherUpdate(op, fs, [{ h, dataSeq: growing }], {
    allocating: true,
    dataBlocks: want.blocks,
    dataAfter: after,
    fewerDataBlocks: true,
    items: STEP_ITEMS + loss.items,
  });

  op.apply();
  const reached = want.blocks === 0 ? want.end : preallocateExtents(
    extents,
    progress.block,
    reachableWith(extents, progress.block, want.end, fs.trans.dataReserved),
    dataAllocator(op, fs, after),
    STEP_PIECES,
  );
  extents.account();
  fs.pageBlocks.remove(rq.ino, progress.block, reached);
  noteReserved(fs, h, extents, { first: progress.block, end: reached });
  loss.apply();
  const size = Math.min(stop, reached * SM_SIZE);
  if (growing && size > oldSize) {
    zeroBeyond(fs, h, endBlkno, oldSize);
    const changed = h.edit();
    changed.size = size;
    changed.dataSeq = seq;
    touch(fs, changed);
    changed.bumpVersion();
    changed.bumpDataVersion();
  }
  writeInode(op, fs, h, seq);
  progress.block = reached;
  progress.hasTurn = false;
  return reached >= end ? "done" : "more";
}

/** The most blocks that one hold allocates. */
const STEP_BLOCKS = 32768;
/**
 * The most blocks that a step allocates after it has waited for its turn at the throttle: as many
 * as a large write.
 */
const TURN_BLOCKS = 256;

/**
 * Plans one step that starts at block `first` and allocates at most `most` blocks. Returns the
 * block at which the step ends, and the number of blocks that it allocates.
 */
function firstPieces(
  extents: FileExtents,
  first: number,
  end: number,
  most: number,
): { end: number; blocks: number } {
  let blocks = 0;
  let b = first;
  while (b < end && blocks < most) {
    const e = extents.next(b);
    const covers = e !== null && e.start <= b;
    const stop = e === null ? end : Math.min(end, covers ? e.start + e.len : e.start);
    if (covers && e.blkno !== 0) {
      b = stop;
      continue;
    }
    const take = Math.min(stop - b, most - blocks);
    blocks += take;
    b += take;
  }
  return { end: b, blocks };
}
