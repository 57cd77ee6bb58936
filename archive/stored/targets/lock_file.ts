/**
 * File locks between the processes of one host. A lock is released when its process ends.
 *
 * The kernel does that only at the end of the exit, which a hanging file server can delay without
 * limit. So a process unlocks its files before it exits, and the lock file of a process that was
 * killed can be replaced. Lock files are not removed otherwise.
 */

import { constants, statSync } from "node:fs";
import { EAGAIN } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { isExiting } from "../../../fs/sys/exiting.ts";
import {
  closeFd,
  cString,
  errno,
  libc,
  LOCK_EX,
  LOCK_NB,
  LOCK_UN,
  O_CLOEXEC,
  O_RDWR,
} from "../../../fs/sys/libc.ts";

/**
 * Opens a file and returns its descriptor. If this creates the file, only the owner can access it.
 */
export function openPrivate(path: string, flags: number): number {
  const fd = libc.open(cString(path), flags | O_CLOEXEC, 0o600);
  if (fd < 0) throw new FsError(errno());
  return fd;
}

/** The descriptors of the locks that this process holds. */
const locked = new Set<number>();
globalThis.addEventListener("unload", () => locked.forEach((fd) => libc.flock(fd, LOCK_UN)));

/** Acquires the lock without waiting. Returns null if the lock is already held. */
export function tryLockFile(path: string): Disposable | null {
  using held = new DisposableStack();
  const fd = held.adopt(
    openPrivate(path, O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW),
    closeFd,
  );
  if (libc.flock(fd, LOCK_EX | LOCK_NB) !== 0) {
    if (errno() !== EAGAIN) throw new FsError(errno());
    return null;
  }
  locked.add(fd);
  held.defer(() => void locked.delete(fd));
  return held.move();
}

/** Removes the lock file if a process that has begun to exit holds it. */
export function removeIfAbandoned(path: string): void {
  // Let one process at a time do this. Another could remove the file that has replaced this one.
  using turn = tryLockFile(`${path}.breaking`);
  const holders = turn === null ? [] : holdersOf(path);
  if (holders.length > 0 && holders.every((pid) => isExiting(pid))) Deno.removeSync(path);
}

/** Returns the pids of the processes that hold the lock. */
export function holdersOf(path: string): number[] {
  const ino = statSync(path, { bigint: true, throwIfNoEntry: false })?.ino;
  if (!ino) return [];
  // Match only the inode number. On Btrfs and overlayfs, /proc/locks and `stat` report different
  // device numbers.
  const line = new RegExp(`^\\d+: FLOCK +\\w+ +WRITE +(\\d+) \\w+:\\w+:${ino} `, "gm");
  return [...Deno.readTextFileSync("/proc/locks").matchAll(line)].map(([, pid]) => +pid);
}
