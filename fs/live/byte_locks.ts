/**
 * Locks on single bytes of a file in the volume, by which a process shows other processes that it
 * is still running. Implements the lock methods of `Volume`.
 */

import { ENOENT, ENOTDIR } from "../../format/errno.ts";
import { O_NOATIME } from "../../format/linux.ts";
import { O_RDONLY } from "../sys/c_values.ts";
import type { InodeOpener } from "./by_number.ts";
import { nullFor } from "../io/errors.ts";
import { type Descriptor } from "./descriptor.ts";
import { LiveFile } from "./file.ts";

const F_OFD_GETLK = 36, F_OFD_SETLK = 37;
const F_RDLCK = 0n, F_WRLCK = 1n, F_UNLCK = 2;
const SCOPE = ".scoutfs/state/file_locks_everywhere";

/** Builds a struct flock, whose four words are type and whence, start, length, and pid. */
const request = (type: bigint, byte: number): Uint8Array =>
  new Uint8Array(BigInt64Array.of(type, BigInt(byte), 1n, 0n).buffer);

/**
 * Takes a shared lock. An exclusive lock would need a writable descriptor, which a file under
 * retention refuses.
 */
export async function lockByte(inodes: InodeOpener, ino: number, byte: number) {
  await using stack = new AsyncDisposableStack();
  const file = stack.use(await inodes.open(ino, O_NOATIME));
  await file.call("fcntl", file.fd, F_OFD_SETLK, request(F_RDLCK, byte));
  return stack.move();
}

export async function lockByteAlone(inodes: InodeOpener, ino: number, byte: number) {
  await using stack = new AsyncDisposableStack();
  const file = stack.use(await inodes.open(ino, O_NOATIME));
  await file.call("fcntl", file.fd, F_OFD_SETLK, request(F_RDLCK, byte));
  return await isLockedByOthers(file, byte) ? null : stack.move();
}

export async function isByteLocked(inodes: InodeOpener, ino: number, byte: number) {
  await using file = await inodes.open(ino, O_NOATIME);
  return await isLockedByOthers(file, byte);
}

async function isLockedByOthers(file: Descriptor, byte: number): Promise<boolean> {
  const lock = request(F_WRLCK, byte);
  await file.call("fcntl", file.fd, F_OFD_GETLK, lock);
  return lock[0] !== F_UNLCK;
}

export async function locksHoldEverywhere(root: Descriptor): Promise<boolean> {
  const opened = await root.openAt(SCOPE, O_RDONLY, SCOPE).catch(nullFor(ENOENT, ENOTDIR));
  if (opened === null) return false;
  await using file = new LiveFile(opened);
  const digit = new Uint8Array(1);
  await file.read(digit, 0);
  return String.fromCharCode(digit[0]) === "1";
}
