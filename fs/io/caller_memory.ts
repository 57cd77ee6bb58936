/**
 * The memory of the process that issued an ioctl: embedded pointers of its structures are read and
 * written there while it waits (interfaces §8). It may only be touched before the request is
 * answered, and under no lock: it may itself be a mapping of a file of this volume, whose pages we
 * then serve meanwhile. That is why both calls may return a promise.
 */

import { EFAULT } from "../../format/errno.ts";
import { errnoError } from "./errors.ts";

export interface CallerMemory {
  /** Fills `buf` from address `addr` of process `pid`; throws or rejects EFAULT. */
  read(pid: number, addr: bigint, buf: Uint8Array): void | Promise<void>;
  /** Writes `buf` there; throws or rejects EFAULT, possibly after a part was written. */
  write(pid: number, addr: bigint, buf: Uint8Array): void | Promise<void>;
}

export interface MemoryCopy {
  readonly toCaller: boolean;
  readonly pid: number;
  readonly addr: bigint;
  readonly buf: Uint8Array;
}

/** Has another thread copy, whose number is told first; rejects EFAULT or EPERM. */
export type CopyMemory = (copy: MemoryCopy, onThread: (thread: number) => void) => Promise<void>;

/** For callers without a process: every embedded pointer is a bad address. */
export const noCallerMemory: CallerMemory = {
  read: (_pid, _addr, buf) => refuse(buf),
  write: (_pid, _addr, buf) => refuse(buf),
};

function refuse(buf: Uint8Array): void {
  if (buf.length > 0) throw errnoError(EFAULT);
}
