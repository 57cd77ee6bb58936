/**
 * Ioctls with which an archive moves file data out and in: RELEASE, STAGE, MOVE_BLOCKS,
 * PUNCH_OFFLINE, DATA_WAITING, DATA_WAIT_ERR (interfaces §9), and our AWAIT_NEWS. Our own agent
 * normally releases files, and stages small ones, with CHANGE_INODES instead (change_inodes.ts).
 */

import {
  IOC_DATA_WAITING_DETAILS,
  IOC_MOVE_BLOCKS_STAGE,
  IOC_WAIT_OF_USER,
  IocDataWaitErr,
  IocDataWaiting,
  IocDataWaitingEntry,
  IocMoveBlocks,
  IocPunchOffline,
  IocRelease,
  IocStage,
} from "../../format/ioctl.ts";
import { IocAwaitNews, NEWS_OF_CHANGES, NEWS_WAKES } from "../../format/ioctl_news.ts";
import { SM_SIZE } from "../../format/constants.ts";
import { EINVAL, EIO, ENOENT, EOVERFLOW, ESTALE } from "../../format/errno.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { CAP_SYS_ADMIN } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import { errnoError, errnoOf } from "../io/errors.ts";
import { getInode } from "../ops/inode.ts";
import { moveBlocks, type MoveRequest } from "../ops/move.ts";
import { blocksIn, punchOffline, release } from "../ops/release.ts";
import { checkStage, stage } from "../ops/stage.ts";
import {
  argument,
  type CachedBytes,
  clampU64,
  type IoctlReply,
  type IoctlRequest,
  isWritable,
  requireCapability,
  requireWritableMount,
  returns,
  returnsStruct,
} from "./request.ts";
import { O_DIRECT } from "../../format/linux.ts";

const U64_LIMIT = 1n << 64n;
const O_APPEND = 0o2000;
/** Testing this bit also detects O_SYNC, whose value includes it. */
const O_DSYNC = 0o10000;

/** Staged data is copied from the caller in pieces of this size. */
const STAGE_BYTES = 1 << 20;

/**
 * Converts an offset or length to a number. A value of 2^53 or more is replaced by a number near
 * 2^53, so that later checks still find it too large. The replacement is block-aligned only if the
 * value was.
 */
const clampBytes = (n: bigint): number =>
  n < 2n ** 53n ? Number(n) : 2 ** 53 + (n % BigInt(SM_SIZE) === 0n ? 0 : SM_SIZE / 2);

/** RELEASE (interfaces §9.3). */
export async function releaseIoctl(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  const { offset, length, dataVersion } = argument(rq, IocRelease);
  if (length === 0n) return returns(0);
  const blocks = blocksIn(offset, length);
  if (blocks === null || offset + length > U64_LIMIT) throw errnoError(EINVAL);
  requireWritableMount(rq);
  if (!isWritable(rq)) throw errnoError(EINVAL);
  const range = { ino: rq.ino, ...blocks, dataVersion, caller: rq.caller };
  return await withoutCache(rq, [cached(rq.ino, offset, length)], () => release(fs, range));
}

const cached = (ino: number, offset: bigint, length: bigint): CachedBytes => ({
  ino,
  from: clampU64(offset),
  to: clampU64(offset + length),
});

/**
 * Runs `change`, which alters blocks without the kernel's knowledge. Pages that were changed
 * through mappings are written out first, so that they count as a new version of the contents or as
 * part of the moved data. Afterwards the kernel's cache is dropped again, even if `change` failed
 * halfway.
 */
async function withoutCache(
  rq: IoctlRequest,
  bytes: readonly CachedBytes[],
  change: () => Promise<void>,
): Promise<IoctlReply> {
  await rq.dropCached(bytes);
  try {
    await change();
  } finally {
    await rq.dropCached(bytes);
  }
  return returns(0);
}

/** STAGE (interfaces §9.4). */
export async function stageIoctl(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  const arg = argument(rq, IocStage);
  const { length, dataVersion } = arg;
  if (
    length < 0 || arg.offset + BigInt(length) > U64_LIMIT || arg.offset % BigInt(SM_SIZE) !== 0n
  ) {
    throw errnoError(EINVAL);
  }
  if (length === 0) return returns(0);
  requireWritableMount(rq);
  if (!isWritable(rq) || (rq.openFlags & (O_APPEND | O_DIRECT | O_DSYNC)) !== 0) {
    throw errnoError(EINVAL);
  }
  const { ino, caller } = rq;
  const offset = clampBytes(arg.offset);
  await fs.runner.run(
    (op) => void checkStage(op, fs, { ino, offset, dataVersion, caller }, length),
    caller,
  );
  const buffer = rq.takeBuffer(Math.min(length, STAGE_BYTES));
  let done = 0;
  try {
    while (done < length) {
      const data = buffer.subarray(0, Math.min(length - done, STAGE_BYTES));
      const copied = fs.callerMemory.read(caller.pid, arg.bufPtr + BigInt(done), data);
      if (copied !== undefined) await copied;
      const staged = stage(fs, {
        ino,
        offset: offset + done,
        dataVersion,
        data,
        aligned: true,
        direct: false,
        caller,
      });
      if (staged !== undefined) await staged;
      done += data.length;
    }
  } catch (e) {
    if (done === 0) throw e;
  } finally {
    await rq.dropCached([cached(ino, arg.offset, BigInt(length))]);
  }
  return returns(done);
}

/**
 * PUNCH_OFFLINE (interfaces §9.24). A misaligned range fails with EOVERFLOW, as in the reference.
 */
export async function punchOfflineIoctl(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  const { offset, len, dataVersion, flags } = argument(rq, IocPunchOffline);
  if (len === 0n) return returns(0);
  const blocks = blocksIn(offset, len);
  if (blocks === null || offset + len > U64_LIMIT) throw errnoError(EOVERFLOW);
  if (flags !== 0n) throw errnoError(EINVAL);
  requireWritableMount(rq);
  if (!isWritable(rq)) throw errnoError(EINVAL);
  const range = { ino: rq.ino, ...blocks, dataVersion, caller: rq.caller };
  return await withoutCache(rq, [cached(rq.ino, offset, len)], () => punchOffline(fs, range));
}

/** MOVE_BLOCKS (interfaces §9.13), which is called on the target file. */
export async function moveBlocksIoctl(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  const arg = argument(rq, IocMoveBlocks);
  const { fromOff, toOff, len, flags } = arg;
  if (len === 0n) return returns(0);
  if (fromOff + len > U64_LIMIT || toOff + len > U64_LIMIT) throw errnoError(EOVERFLOW);
  const from = await fs.callerFiles.inodeOf(rq.caller.pid, Number(BigInt.asIntN(32, arg.fromFd)));
  if (from === rq.ino) throw errnoError(EINVAL);
  if ((flags & ~BigInt(IOC_MOVE_BLOCKS_STAGE)) !== 0n) throw errnoError(EINVAL);
  requireWritableMount(rq);
  const request: MoveRequest = {
    from,
    to: rq.ino,
    fromOffset: clampBytes(fromOff),
    length: clampBytes(len),
    toOffset: clampBytes(toOff),
    dataVersion: arg.dataVersion,
    stage: flags !== 0n,
    caller: rq.caller,
  };
  const bytes = [cached(from, fromOff, len), cached(rq.ino, toOff, len)];
  return await withoutCache(rq, bytes, () => moveBlocks(fs, request));
}

/**
 * DATA_WAITING (interfaces §9.6): lists this mount's waiters that come after the given inode and
 * block.
 */
export async function dataWaiting(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  const arg = argument(rq, IocDataWaiting);
  const hasDetails = arg.flags === IOC_DATA_WAITING_DETAILS && !fs.options.referenceIoctls;
  if (arg.flags !== 0n && !hasDetails) throw errnoError(EINVAL);
  if (hasDetails) requireCapability(fs, rq, CAP_SYS_ADMIN);
  const found = fs.waiters.list(clampU64(arg.afterIno), clampU64(arg.afterIblock), arg.entsNr);
  const out = new Uint8Array(found.length * IocDataWaitingEntry.SIZE);
  const inos = new Set(hasDetails ? found.map(({ ino }) => ino) : []);
  const details = new Map(inos.values().map((ino) => [ino, fs.waiters.detailsOf(ino)]));
  found.forEach((w, i) => {
    const entry = IocDataWaitingEntry.at(out, i * IocDataWaitingEntry.SIZE);
    entry.ino = w.ino;
    entry.iblock = w.iblock;
    entry.op = w.op;
    const more = details.get(w.ino)?.get(w.iblock);
    if (more !== undefined) [entry.uid, entry.needsAll] = [more.uid, Number(more.needsAll)];
  });
  await fs.callerMemory.write(rq.caller.pid, arg.entsPtr, out);
  return returns(found.length);
}

export async function awaitNews(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  requireCapability(fs, rq, CAP_SYS_ADMIN);
  const arg = argument(rq, IocAwaitNews), { news } = fs, { flags } = arg;
  if (flags === NEWS_WAKES) news.noteWaiter();
  else if (flags > NEWS_OF_CHANGES) throw errnoError(EINVAL);
  else await news.sleep(arg, flags === NEWS_OF_CHANGES, arg.timeoutMs, rq.cancel);
  [arg.waiters, arg.changes] = [news.waiters, news.changes];
  return returnsStruct(arg.bytes);
}

/**
 * The bits of DATA_WAIT_ERR's `op` that cause EINVAL. As in the reference, higher bits are ignored,
 * unless they include our own `IOC_WAIT_OF_USER`.
 */
const UNKNOWN_WAIT_OPS = 0x7f8n;
/**
 * The greatest errno that a FUSE reply may carry. The kernel drops a reply with a greater one, and
 * the request would wait for ever.
 */
const MAX_FUSE_ERRNO = 511n;

/**
 * DATA_WAIT_ERR (interfaces §9.11): fails waiters of this mount with an error that the archive
 * agent chooses.
 */
export async function dataWaitErr(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  requireCapability(fs, rq, CAP_SYS_ADMIN);
  const { ino, offset, count, op, err } = argument(rq, IocDataWaitErr);
  if (count === 0n) return returns(0);
  if ((op & UNKNOWN_WAIT_OPS) !== 0n || err < -4095n || err > -1n || offset + count > U64_LIMIT) {
    throw errnoError(EINVAL);
  }
  const inode = clampU64(ino);
  if (!fs.refs.isUsed(inode) || !await isRegular(fs, inode)) {
    throw errnoError(fs.refs.isUsed(inode) ? EINVAL : ESTALE);
  }
  const size = BigInt(SM_SIZE);
  const first = clampU64(offset / size), last = clampU64((offset + count - 1n) / size);
  const errno = -err > MAX_FUSE_ERRNO ? EIO : Number(-err);
  const isOfUser = (op & IOC_WAIT_OF_USER) !== 0n && !fs.options.referenceIoctls;
  const uid = isOfUser ? Number(op >> 32n) : undefined;
  return returns(fs.waiters.fail(inode, first, last, Number(op & 7n), errno, uid));
}

async function isRegular(fs: Fs, ino: number): Promise<boolean> {
  try {
    return await fs.runner.run((op) => getInode(op, fs, ino, LOCK_READ).isReg);
  } catch (e) {
    throw errnoOf(e) === ENOENT ? errnoError(ESTALE) : e;
  }
}
