/**
 * Reading and writing file data (items-and-operations §15).
 *
 * A write runs one operation for each piece of its data. One apply phase maps the blocks, updates
 * the items and stores the data. A device error cannot fail it, because the data stays in memory
 * until the device has it, and a commit waits for that. So an extent that is committed never points
 * at data that was not written. A read looks into that memory first, and waits for what it needs of
 * the device.
 *
 * A request that has to wait for offline data starts over afterwards, holding nothing meanwhile. A
 * write that has already stored a part returns a short count instead, unless it writes out mapped
 * pages. A read, or a write of one piece, returns no promise unless it has to wait.
 */

import { QUOTA_OP_DATA, SM_SIZE } from "../../format/constants.ts";
import { LOCK_READ, LOCK_WRITE } from "../../format/wire.ts";
import { EFBIG, EPERM } from "../../format/errno.ts";
import { type Caller, ROOT_CALLER } from "../engine/caller.ts";
import { assert, CorruptError, errnoError } from "../io/errors.ts";
import type { Fs } from "../engine/fs.ts";
import { gatherUpdate, type InodeHandle, writeInode } from "./inode.ts";
import type { Cancel, Op } from "../engine/op.ts";
import type { ReadParts } from "../engine/read_parts.ts";
import { nextExtent } from "./extent_items.ts";
import { isOnline } from "./extents.ts";
import {
  awaitData,
  getFile,
  MAX_FILE_SIZE,
  offlineIn,
  OfflineWait,
  readEnd,
  retryAfterWait,
  touch,
  zeroBeyond,
} from "./file.ts";
import { isOverwrite, prepareOverwrite } from "./overwrite.ts";
import { awaitRoom, Placement } from "./payload.ts";
import { finishTruncate, hasLeftovers } from "./truncate.ts";
import { type RequestId, WAIT_READ, WAIT_WRITE } from "../engine/data_waiters.ts";
import { lossByChange } from "./privileges.ts";
import { foresee, isTimeToDefer } from "./deferring.ts";
import { readAhead } from "./read_ahead.ts";
import type { DeferredWrite } from "../engine/deferred_writes.ts";
import { SpaceWait, withSpace } from "./space_waits.ts";

/** At most this much is read or written at once; the kernel's requests are smaller. */
export const MAX_IO_BYTES = 1 << 22;

export interface ReadRequest {
  ino: number;
  offset: number;
  length: number;
  /** True for O_DIRECT, which means that the caller has a cache of its own or needs none. */
  direct?: boolean;
  caller: Caller;
  id: RequestId;
  /** Ends the read's waits when the caller is being killed. */
  cancel?: Cancel;
  /**
   * Present if the kernel is filling pages, which stay locked until the reply. Such a read takes no
   * claim, because the claim's holder may be waiting for these pages. The function is called on
   * each attempt, and returns the lock mode to use. LOCK_WRITE means that the program may change
   * the pages through a mapping without our knowledge, so the whole file has to be online.
   */
  fillMode?: () => number;
  /** Runs at the end of the operation that has read the data, and may apply changes. */
  onRead?: (op: Op) => void;
}

export interface WriteRequest {
  ino: number;
  offset: number;
  /** The write keeps no reference to this buffer: it copies whatever stays in memory. */
  data: Uint8Array;
  /** `data` begins at a page-aligned address. */
  aligned?: boolean;
  /** True for O_APPEND. The data then goes to the file's current end, and `offset` is ignored. */
  append: boolean;
  /** O_DIRECT; see `Payload`. */
  direct: boolean;
  /** True for O_SYNC and O_DSYNC. The write then returns only after it is committed. */
  sync: boolean;
  /** The kernel asks for suid and sgid to be dropped. */
  killSuidgid: boolean;
  /**
   * Whether the kernel is writing out pages of a shared mapping. Such a write takes no claim, is
   * exempt from the limits on allocation, and may use a lock that is being revoked.
   */
  pageWrite: boolean;
  caller: Caller;
  id: RequestId;
  /**
   * Ends the write's waits when the caller is being killed. The bytes written until then still
   * count.
   */
  cancel?: Cancel | undefined;
  /**
   * Present if this write was queued during a commit and is now being applied. It has already been
   * checked, and reported to the program as successful.
   */
  deferred?: DeferredWrite;
}

/** The result of a step that cannot run until an interrupted truncate has been finished. */
export const TRUNCATE_FIRST: unique symbol = Symbol("an interrupted truncate comes first");

// ---- reading ----

/** The number of bytes read. */
type Read = number | Promise<number>;

/**
 * Reads up to `length` bytes at `offset` into `parts`, and returns how many there are before the
 * end of the file. If the result is not a promise, the parts are windows that are valid until other
 * code runs. Otherwise the data is copied to the buffer of `length` bytes that `memory()` returns.
 * Waits for offline data in the requested range. Throws EISDIR, EINVAL, ENOENT, EINTR, EIO.
 */
export function read(
  fs: Fs,
  rq: ReadRequest,
  parts: ReadParts,
  memory: () => Uint8Array,
): Read {
  let copy: Uint8Array | null = null, loading = null as Promise<unknown> | null;
  const run = (op: Op) => {
    const found = readOnce(op, fs, rq, parts);
    if (found instanceof OfflineWait) return found;
    // If the device has to be read and no other mount wants the lock, end the operation and wait
    // outside it. Suspending would keep the lock pinned, but costs more than all the rest of a
    // small read.
    const coming = fs.dataCache.finish();
    if (coming !== null && copy === null && isUncontested(op, fs, rq.ino)) loading = coming;
    else awaitData(op, fs, coming);
    assert(loading !== null || parts.length === found, "a read found fewer bytes than there are");
    if (copy !== null) parts.moveTo(copy);
    if (loading === null) rq.onRead?.(op);
    return found;
  };
  const once = () => fs.runner.run(run, rq.caller, rq.cancel);
  const attempt = rq.fillMode === undefined ? () => fs.claims.withShared(rq.ino, once) : once;
  const settle = (r: number | OfflineWait | Promise<number | OfflineWait>): Read => {
    if (typeof r === "number") return r;
    // The reply will come later, so the data must be copied. Setting `copy` makes every further run
    // do that.
    copy ??= memory();
    return r instanceof Promise ? r.then(settle) : retryAfterWait(fs, rq, WAIT_READ, r, attempt);
  };
  const result = attempt();
  readAhead(fs, rq.ino, rq.offset, rq.length, result instanceof Promise || loading !== null);
  if (loading === null) return settle(result);
  const loaded = rq.cancel?.unless(loading) ?? loading;
  copy = memory();
  loading = null;
  return loaded.then(() => settle(attempt()), (e: unknown) => fs.runner.fail(e));
}

/**
 * Whether no other mount wants the inode's lock. Always false in paranoid mode, which runs each
 * operation twice: the first run would begin a device read that nothing waits for.
 */
const isUncontested = (op: Op, fs: Fs, ino: number): boolean =>
  op.paranoia === null && fs.locks.inode(ino).invalidations.length === 0;

/**
 * Collects the requested bytes in `parts` and returns their number, or returns the offline block to
 * wait for. The caller must call `dataCache.finish` before it uses the bytes.
 */
function readOnce(op: Op, fs: Fs, rq: ReadRequest, parts: ReadParts): number | OfflineWait {
  const { offset, length } = rq;
  assert(length <= MAX_IO_BYTES, "a read request is larger than one may be");
  const mode = rq.fillMode === undefined ? LOCK_READ : rq.fillMode();
  fs.dataCache.begin(rq.fillMode !== undefined || rq.direct ? "cachedByReader" : "repeated");
  if (mode === LOCK_READ && readAgain(op, fs, rq, parts)) return length;
  const h = getFile(op, fs, rq.ino, mode);
  const first = Math.floor(offset / SM_SIZE);
  const wait = mode === LOCK_WRITE
    ? offlineIn(op, fs, h, 0, Math.ceil(h.inode.size / SM_SIZE))
    : offlineIn(op, fs, h, first, Math.ceil((offset + length) / SM_SIZE));
  if (wait !== null) return wait;
  parts.clear();
  const bytes = Math.min(length, h.inode.size - offset);
  if (bytes <= 0) return 0;
  // The kernel caches all of this file from now on. Keeping it here too would only use up memory.
  if (rq.fillMode !== undefined && bytes === h.inode.size) fs.dataCache.begin("once");
  readBlocks(op, fs, h, first, Math.ceil((offset + bytes) / SM_SIZE), parts);
  const skip = offset - first * SM_SIZE;
  if (skip !== 0 || parts.length !== bytes) parts.trim(skip, bytes);
  return bytes;
}

/**
 * The fast path for a read of whole blocks within the extent that the file's last read found, if
 * nothing has changed since. Returns false for any other read.
 */
function readAgain(op: Op, fs: Fs, rq: ReadRequest, parts: ReadParts): boolean {
  const { ino, offset, length } = rq;
  const memo = fs.readMemos.at(ino);
  // Paranoid mode skips this path, since its rehearsal and its real run must read the same items.
  if (memo.ino !== ino || memo.holds !== fs.trans.holds || op.paranoia !== null) return false;
  if (length === 0 || offset + length > memo.size || (offset | length) % SM_SIZE !== 0) {
    return false;
  }
  const first = offset / SM_SIZE;
  const end = first + length / SM_SIZE;
  if (first < memo.start || end > memo.end) return false;
  const lock = fs.locks.inode(ino);
  op.lock(lock, LOCK_READ);
  if (memo.grant !== lock.refreshGen) return false;
  fs.deferred.settle(op, ino);
  const blkno = memo.blkno + (first - memo.start);
  parts.clear();
  readData(fs, blkno, end - first, memo.grant, parts);
  return true;
}

/**
 * Appends the file's blocks [first, end) to `parts`. They come from the write-behind cache or the
 * data device, and are zeros where the file has no data.
 */
export function readBlocks(
  op: Op,
  fs: Fs,
  h: InodeHandle,
  first: number,
  end: number,
  parts: ReadParts,
): void {
  for (let b = first; b < end;) {
    const e = nextExtent(op, fs, h, b);
    const start = e === null ? end : Math.min(end, Math.max(b, e.start));
    addZeros(parts, start - b);
    b = start;
    if (e === null || b >= end) break;
    const stop = Math.min(end, e.start + e.len);
    if (isOnline(e.blkno, e.flags)) {
      const blkno = e.blkno + (b - e.start);
      const grant = h.lock.refreshGen;
      if (stop === end) {
        const memo = fs.readMemos.at(h.ino);
        memo.ino = h.ino;
        memo.grant = grant;
        memo.holds = fs.trans.holds;
        memo.size = h.inode.size;
        memo.start = e.start;
        memo.end = e.start + e.len;
        memo.blkno = e.blkno;
      }
      readData(fs, blkno, stop - b, grant, parts);
    } else addZeros(parts, stop - b);
    b = stop;
  }
}

/**
 * The bytes that are returned for holes and unwritten blocks. This buffer must never be changed.
 */
const ZEROS = new Uint8Array(64 * 1024);

function addZeros(parts: ReadParts, blocks: number): void {
  for (let left = blocks * SM_SIZE; left > 0; left -= ZEROS.length) {
    parts.add(left >= ZEROS.length ? ZEROS : ZEROS.subarray(0, left));
  }
}

/** Reads mapped blocks, taking dirty pages from memory. */
function readData(fs: Fs, blkno: number, len: number, grant: number, parts: ReadParts): void {
  const { dirtyData, dataCache } = fs;
  if (!dirtyData.isDirty) {
    dataCache.read(blkno, len, grant, parts);
    return;
  }
  for (let i = 0; i < len;) {
    const page = dirtyData.page(blkno + i);
    if (page !== null) {
      parts.add(page);
      i++;
      continue;
    }
    let stop = i + 1;
    while (stop < len && !dirtyData.has(blkno + stop)) stop++;
    dataCache.read(blkno + i, stop - i, grant, parts);
    i = stop;
  }
}

// ---- writing ----

/**
 * Writes `data`, and returns the number of bytes written. That is fewer than requested if the write
 * had to stop after a part. Waits while any of the file is offline, and for space that the archive
 * is freeing. Throws EPERM (retention), EFBIG, ENOSPC, EDQUOT, EISDIR, EINVAL or EINTR.
 */
export function write(fs: Fs, rq: WriteRequest): number | Promise<number> {
  assert(rq.data.length <= MAX_IO_BYTES, "a write request is larger than one may be");
  if (rq.data.length === 0) return 0;
  const claimed = (hasTurn: boolean) =>
    fs.claims.withExclusive(rq.ino, () => writePieces(fs, rq, hasTurn));
  // The kernel's write-out of mapped pages skips the wait for space, because a release or a lock
  // revocation may be waiting for that write-out.
  const attempt = () => rq.pageWrite ? writeAnswered(fs, rq) : withSpace(fs, rq, claimed);
  const settle = (r: number | OfflineWait) =>
    r instanceof OfflineWait ? retryAfterWait(fs, rq, WAIT_WRITE, r, attempt) : r;
  const result = attempt();
  const written = result instanceof Promise ? result.then(settle) : settle(result);
  return rq.sync ? committed(fs, rq, written) : written;
}

async function committed(
  fs: Fs,
  rq: WriteRequest,
  written: number | Promise<number>,
): Promise<number> {
  const bytes = await written;
  const synced = fs.trans.sync();
  await (rq.cancel === undefined ? synced : Promise.race([synced, rq.cancel.promise]));
  return bytes;
}

/** How far a write got. */
interface Progress {
  /**
   * The offset of the first byte written. For an append, this is the file's size before the write.
   */
  start: number;
  done: number;
  /** True if this write need not ask the throttle, because it has its turn or needs none. */
  readonly hasTurn: boolean;
}

type Written = number | OfflineWait | SpaceWait;
type PieceResult = Written | typeof TRUNCATE_FIRST;

/**
 * Runs a write that its program already believes to be done, and that therefore bypasses the
 * throttle.
 */
const writeAnswered = (fs: Fs, rq: WriteRequest) =>
  writePieces(fs, rq, true) as number | OfflineWait | Promise<number | OfflineWait>;

/**
 * Writes the request in as many operations as it needs. The caller holds the claim, if one is
 * needed.
 */
function writePieces(fs: Fs, rq: WriteRequest, hasTurn: boolean): Written | Promise<Written> {
  const progress: Progress = { start: rq.offset, done: 0, hasTurn };
  const piece = () => fs.runner.run((op) => writePiece(op, fs, rq, progress), rq.caller, rq.cancel);
  const first = piece();
  if (first === rq.data.length || first instanceof SpaceWait) return first;
  return writeRest(fs, rq, progress, piece, first);
}

async function writeRest(
  fs: Fs,
  rq: WriteRequest,
  progress: Progress,
  piece: () => PieceResult | Promise<PieceResult>,
  first: PieceResult | Promise<PieceResult>,
): Promise<Written> {
  try {
    let result = await first;
    for (;;) {
      if (result instanceof OfflineWait || result instanceof SpaceWait) {
        // Return the wait, so that the write starts over, if nothing is written yet or the kernel
        // is writing out pages. The kernel would treat a short write-out as complete.
        if (progress.done === 0 || rq.pageWrite) return result;
        break; // The file went offline between two pieces, so return a short count.
      }
      if (result === TRUNCATE_FIRST) await finishTruncate(fs, rq.ino, rq.pageWrite);
      else if (progress.done === rq.data.length) break;
      result = await piece();
    }
  } catch (e) {
    if (progress.done === 0 || rq.pageWrite || rq.deferred !== undefined) throw e;
  }
  return progress.done;
}

/**
 * Runs one operation of a write. Returns the bytes written, or what has to happen before it can
 * write. Returns 0 if it has only raised the file's version (overwrite.ts).
 */
function writePiece(op: Op, fs: Fs, rq: WriteRequest, progress: Progress): PieceResult {
  const isAnswered = rq.pageWrite || rq.deferred !== undefined;
  const isNew = !isAnswered && progress.done === 0;
  const mayDefer = isNew && !rq.sync && isTimeToDefer(fs, rq.data.length);
  op.writeOut = isAnswered;
  op.passesDeferred = mayDefer || rq.deferred !== undefined;
  if (!op.passesDeferred) awaitRoom(op, fs);
  const h = getFile(op, fs, rq.ino, LOCK_WRITE);
  const { inode } = h;
  if (inode.hasRetention) throw errnoError(EPERM);
  if (isAnswered ? inode.isTruncating : hasLeftovers(op, fs, h)) return TRUNCATE_FIRST;
  if (isNew && fs.quota.applies(op)) {
    fs.quota.check(op, { op: QUOTA_OP_DATA, proj: inode.proj, uid: inode.uid, gid: inode.gid });
  }
  const start = rq.append && progress.done === 0
    ? (fs.deferred.lastOf(rq.ino) ?? inode).size
    : progress.start;
  const pos = start + progress.done;
  // Clip a write-out of mapped pages at the file's size, since writing to a mapping never extends a
  // file. The kernel writes up to the size that it knows, but another node may have shortened the
  // file since.
  const end = rq.pageWrite ? Math.min(inode.size, MAX_FILE_SIZE) : MAX_FILE_SIZE;
  const wanted = Math.min(rq.data.length - progress.done, end - pos);
  if (rq.pageWrite && pos >= inode.size) {
    op.apply();
    return progress.done = rq.data.length;
  }
  if (wanted <= 0) throw errnoError(EFBIG);
  const wait = offlineIn(op, fs, h, 0, Math.ceil(inode.size / SM_SIZE));
  if (wait !== null) return wait;
  const loss = isAnswered ? null : lossByChange(op, fs, h, rq.killSuidgid);

  const placement = new Placement(op, fs, h, pos, wanted);
  if (placement.meetsOffline) {
    throw new CorruptError(`inode ${rq.ino}: offline extents that its size or offline_blocks hide`);
  }
  const hold = placement.hold(!isAnswered, loss?.items ?? 0), needed = hold.dataBlocks! * SM_SIZE;
  if (isNew && needed > 0 && !progress.hasTurn && !fs.throttle.allows(rq.ino, needed)) {
    return new SpaceWait(needed);
  }
  const oldSize = inode.size;
  // A deferred write was prepared when it was answered.
  const overwrites = rq.deferred === undefined && isOverwrite(fs, h, pos);
  if (overwrites && prepareOverwrite(op, fs, h, hold) === "version raised") return 0;
  // If the write begins after the file's last block, the rest of that block becomes visible and
  // must be zeroed.
  const endBlkno = pos - pos % SM_SIZE > oldSize ? readEnd(op, fs, h, oldSize) : 0;
  if (mayDefer && wanted === rq.data.length && loss?.items === 0) {
    const deferred = foresee(fs, h, placement, pos, pos + wanted);
    if (deferred !== null) return progress.done = defer(op, fs, rq, h, pos, deferred);
  }
  const seq = gatherUpdate(op, fs, [{ h, dataSeq: true }], hold);

  op.apply();
  if (overwrites) fs.committedVersions.forget(rq.ino);
  zeroBeyond(fs, h, endBlkno, oldSize);
  const bytes = placement.store(rq, progress.done, false);
  const changed = h.edit();
  if (pos + bytes > changed.size) changed.size = pos + bytes;
  loss?.apply();
  touch(fs, changed, rq.deferred?.time);
  changed.dataSeq = seq;
  changed.bumpDataVersion();
  changed.bumpVersion();
  writeInode(op, fs, h, seq);
  progress.start = start;
  progress.done += bytes;
  return bytes;
}

/**
 * Answers the write now, and queues it for after the commit. It is then applied without taking the
 * inode's claim (claims.ts). That is safe, because other operations wait for the deferred writes
 * before they read the file's data or change any item.
 */
function defer(
  op: Op,
  fs: Fs,
  rq: WriteRequest,
  h: InodeHandle,
  offset: number,
  deferred: DeferredWrite,
): number {
  op.apply();
  const oldSize = (fs.deferred.lastOf(rq.ino) ?? h.inode).size;
  if (deferred.size !== oldSize) fs.onResize(rq.ino, oldSize, rq.caller);
  const later = { ...rq, offset, deferred, append: false, caller: ROOT_CALLER, cancel: undefined };
  fs.deferred.add(deferred, rq.data, async (data) => {
    assert(
      await writeAnswered(fs, { ...later, data }) === data.length,
      "a deferred write is short",
    );
  });
  return rq.data.length;
}
