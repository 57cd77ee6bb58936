/** What ioctl handlers get and give, and the checks that they share (interfaces §8). */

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
  /** Unsigned 32 bits. */
  cmd: number;
  /** The third argument as the caller gave it. */
  arg: bigint;
  /** The caller's structure for W commands, else empty. */
  input: Uint8Array;
  /** open(2) flags of the descriptor. */
  openFlags: number;
  readOnly: boolean;
  /** sync(2) reaches this mount: otherwise what promises committed state commits first. */
  syncArrives: boolean;
  caller: Caller;
  /** Ends the waits of a batch, for a caller that is being killed. */
  cancel?: Cancel;
  id: RequestId;
  /** Page-aligned memory of at least that size, until the request is answered; once. */
  takeBuffer(bytes: number): Uint8Array;
  /**
   * What the kernel has cached of these bytes, and of their inodes' attributes, goes; what was stored
   * to mappings is written out first. Not under a claim or lock.
   */
  dropCached(bytes: readonly CachedBytes[]): void | Promise<void>;
  inodes: UnopenedInodes;
}

/** What the front does for inodes that an ioctl names by number, without a descriptor. */
export interface UnopenedInodes {
  /** Gives a copy of the inode the time of a read that is not stored yet. */
  addAccessTime(ino: number, copy: Inode): void;
  /** Writes stores to mappings out; null where there can be none. */
  writeOut(ino: number): Promise<void> | null;
  /** Runs `release` by the rules for the kernel's pages and names that hold for RELEASE. */
  releasing(ino: number, release: () => Promise<void>): Promise<void>;
}

/** Bytes of a file, up to `to`, of which the kernel may have pages. */
export interface CachedBytes {
  readonly ino: number;
  readonly from: number;
  readonly to: number;
}

export interface IoctlReply {
  /** What ioctl(2) returns. */
  result: number;
  /** The structure for R commands, else empty. */
  output: Uint8Array;
}

const NOTHING = new Uint8Array(0);

/** A plain return value. */
export const returns = (result: number): IoctlReply => ({ result, output: NOTHING });

/** A filled structure. */
export const returnsStruct = (output: Uint8Array): IoctlReply => ({ result: 0, output });

/**
 * Arguments are cut from larger buffers, which are never used twice: a view of bytes of their own
 * costs an allocation outside the heap, as much as the work of a small ioctl.
 */
const SLAB_BYTES = 16384;
const newSlab = () => {
  const bytes = new Uint8Array(SLAB_BYTES);
  return { bytes, view: new DataView(bytes.buffer), used: 0 };
};
let slab = newSlab();

/** The argument of a W command as a view of its class; EFAULT when it is shorter than that. */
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
 * The argument of a command that reads it although its number says that it does not: from the
 * caller's memory.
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

/** Entries of one call: bounds the memory of a request, callers ask again. */
export const MAX_ENTRIES = 1 << 16;

/** EPERM unless the calling process has the capability. */
export function requireCapability(fs: Fs, rq: IoctlRequest, cap: number): void {
  if (!fs.credentials.capable(rq.caller, cap)) throw errnoError(EPERM);
}

export const isReadable = (rq: IoctlRequest): boolean => (rq.openFlags & O_ACCMODE) !== O_WRONLY;

/** Not with access mode 3, which the kernel grants on a read-only bind mount too. */
export const isWritable = (rq: IoctlRequest): boolean =>
  [O_WRONLY, O_RDWR].includes(rq.openFlags & O_ACCMODE);

/** EROFS on a read-only mount. */
export function requireWritableMount(rq: IoctlRequest): void {
  if (rq.readOnly) throw errnoError(EROFS);
}

/** EBADF unless the descriptor can be read. */
export function requireReadable(rq: IoctlRequest): void {
  if (!isReadable(rq)) throw errnoError(EBADF);
}

/** A u64 of a request as a number; what is beyond 2^53−1 is as good as infinite. */
export const clampU64 = (n: bigint): number =>
  n > BigInt(Number.MAX_SAFE_INTEGER) ? Number.MAX_SAFE_INTEGER : Number(n);
