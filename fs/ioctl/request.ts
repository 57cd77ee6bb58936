/**
 * The request and reply types of the ioctl handlers, and the checks that they share
 * (interfaces §8).
 */

import type { View, ViewClass } from "../../format/bytes.ts";
import { EBADF, EFAULT, EPERM, EROFS } from "../../format/errno.ts";
import type { Inode } from "../../format/items.ts";
import { O_ACCMODE, O_RDWR, O_WRONLY } from "../../format/linux.ts";
import type { Caller } from "../engine/caller.ts";
import type { Cancel } from "../engine/op.ts";
import { errnoError } from "../io/errors.ts";
import type { Fs } from "../engine/fs.ts";
import type { RequestId } from "../engine/data_waiters.ts";

export interface IoctlRequest {
  /** The file or directory that the descriptor is open on. */
  ino: number;
  /** The ioctl's command number, as an unsigned 32-bit value. */
  cmd: number;
  /** The third argument as the caller gave it. */
  arg: bigint;
  /** The caller's structure for a command that passes one in (_IOW), else empty. */
  input: Uint8Array;
  /** open(2) flags of the descriptor. */
  openFlags: number;
  readOnly: boolean;
  /**
   * Whether the kernel forwards sync(2) to this mount. If not, a WALK_INODES call that begins a
   * walk first commits this mount's changes.
   */
  syncArrives: boolean;
  caller: Caller;
  /** Ends the waits of the ioctl when its caller is being killed. */
  cancel?: Cancel;
  id: RequestId;
  /**
   * Returns page-aligned memory of at least `bytes`, valid until the request is answered. Call it
   * at most once per request.
   */
  takeBuffer(bytes: number): Uint8Array;
  /**
   * Drops the kernel's cache of these bytes and of their inodes' attributes. Pages that were
   * changed through mappings are written out first, and holes that were only read
   * lose their blocks (fs/ops/page_space.ts). Do not call it under a claim or lock.
   */
  dropCached(bytes: readonly CachedBytes[]): void | Promise<void>;
  inodes: UnopenedInodes;
}

/** The FUSE layer's services for inodes that an ioctl names by number, without a descriptor. */
export interface UnopenedInodes {
  /**
   * If the file has a newer access time that is not yet stored in its inode, puts that time into
   * `copy`.
   */
  addAccessTime(ino: number, copy: Inode): void;
  /**
   * Makes the kernel write out the file's pages that were changed through mappings. Returns null if
   * there can be no such pages.
   */
  writeOut(ino: number): Promise<void> | null;
  /** Runs `release`, and treats the kernel's cached pages and names as the RELEASE ioctl does. */
  releasing(ino: number, release: () => Promise<void>): Promise<void>;
}

/** The bytes [from, to) of a file, for which the kernel may have cached pages. */
export interface CachedBytes {
  readonly ino: number;
  readonly from: number;
  readonly to: number;
}

export interface IoctlReply {
  /** What ioctl(2) returns. */
  result: number;
  /** The structure for a command that returns one (_IOR), else empty. */
  output: Uint8Array;
}

const NOTHING = new Uint8Array(0);

/** Builds the reply of an ioctl that returns only a number. */
export const returns = (result: number): IoctlReply => ({ result, output: NOTHING });

/** Builds the reply of an ioctl that returns 0 and the structure `output`. */
export const returnsStruct = (output: Uint8Array): IoctlReply => ({ result: 0, output });

/**
 * Arguments are copied into slabs, which are never reused. Giving each argument its own buffer
 * would need an allocation outside the heap, which costs as much as a small ioctl.
 */
const SLAB_BYTES = 16384;
const newSlab = () => {
  const bytes = new Uint8Array(SLAB_BYTES);
  return { bytes, view: new DataView(bytes.buffer), used: 0 };
};
let slab = newSlab();

/**
 * Returns the structure that came with the request, as an instance of `make`. Throws EFAULT if it
 * is too short.
 */
export function argument<T extends View>(rq: IoctlRequest, make: ViewClass<T>): T {
  const { input } = rq;
  if (input.length < make.SIZE) throw errnoError(EFAULT);
  if (slab.used + input.length > SLAB_BYTES) slab = newSlab();
  const at = slab.used;
  slab.bytes.set(input, at);
  slab.used += input.length;
  return new make(slab.view, at);
}

/**
 * Reads the argument from the caller's memory, for a command whose number does not declare that it
 * has input.
 */
export async function fetchArgument<T extends View>(
  fs: Fs,
  rq: IoctlRequest,
  make: ViewClass<T>,
): Promise<T> {
  const bytes = new Uint8Array(make.SIZE);
  await fs.callerMemory.read(rq.caller.pid, rq.arg, bytes);
  return new make(new DataView(bytes.buffer));
}

/** The most entries that one call returns, which bounds its memory. Callers ask again for more. */
export const MAX_ENTRIES = 1 << 16;

/** Throws EPERM unless the calling process has the capability. */
export function requireCapability(fs: Fs, rq: IoctlRequest, cap: number): void {
  if (!fs.credentials.capable(rq.caller, cap)) throw errnoError(EPERM);
}

export const isReadable = (rq: IoctlRequest): boolean => (rq.openFlags & O_ACCMODE) !== O_WRONLY;

/**
 * Whether the descriptor was opened for writing. The special access mode 3 does not count, because
 * the kernel allows it on a read-only bind mount too.
 */
export const isWritable = (rq: IoctlRequest): boolean =>
  [O_WRONLY, O_RDWR].includes(rq.openFlags & O_ACCMODE);

/** Throws EROFS on a read-only mount. */
export function requireWritableMount(rq: IoctlRequest): void {
  if (rq.readOnly) throw errnoError(EROFS);
}

/** Throws EBADF unless the descriptor can be read. */
export function requireReadable(rq: IoctlRequest): void {
  if (!isReadable(rq)) throw errnoError(EBADF);
}

/**
 * Converts a u64 of a request to a number. Larger values become 2^53−1, which is as good as
 * infinite.
 */
export const clampU64 = (n: bigint): number =>
  n > BigInt(Number.MAX_SAFE_INTEGER) ? Number.MAX_SAFE_INTEGER : Number(n);
