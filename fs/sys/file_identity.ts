/**
 * Reads a file's identity or size from the kernel's cache. AT_STATX_DONT_SYNC keeps the kernel from
 * asking the filesystem for fresh attributes.
 */

import type { BlockingCalls } from "./blocking_calls.ts";
import { cString } from "./libc.ts";

// Use syscall(2), because the C library has a statx() wrapper only from version 2.28 on.
const { symbols: { statx } } = Deno.dlopen("libc.so.6", {
  statx: {
    name: "syscall",
    parameters: ["i64", "i32", "buffer", "i32", "u32", "buffer"],
    result: "i32",
    nonblocking: true,
  },
});

const SYS_STATX = Deno.build.arch === "aarch64" ? 291n : 332n;
const AT_FDCWD = -100;
const AT_STATX_DONT_SYNC = 0x4000;
const STATX_INO = 0x100;
const STATX_SIZE = 0x200;
/** The size of `struct statx`, and the offsets of its fields. */
const STATX = { bytes: 256, ino: 32, size: 40, major: 136, minor: 140 };

export interface FileIdentity {
  /** MAJOR:MINOR of the file's filesystem. */
  readonly device: string;
  readonly ino: number;
}

/** Returns null if `path` does not exist or is not accessible. */
export async function fileIdentity(path: string): Promise<FileIdentity | null> {
  const found = new Uint8Array(STATX.bytes);
  const name = cString(path);
  if (await statx(SYS_STATX, AT_FDCWD, name, AT_STATX_DONT_SYNC, STATX_INO, found) !== 0) {
    return null;
  }
  return identityIn(new DataView(found.buffer));
}

function identityIn(view: DataView): FileIdentity {
  return {
    device: `${view.getUint32(STATX.major, true)}:${view.getUint32(STATX.minor, true)}`,
    ino: Number(view.getBigUint64(STATX.ino, true)),
  };
}

/**
 * Returns the identity and the size that the kernel has cached for `path`, or null if the call
 * fails. Resolving the path may block indefinitely, so the call runs through `BlockingCalls`.
 */
export async function cachedStatus(
  calls: BlockingCalls,
  path: string,
): Promise<FileIdentity & { size: number } | null> {
  const found = new Uint8Array(STATX.bytes), view = new DataView(found.buffer);
  const args = [AT_FDCWD, cString(path), AT_STATX_DONT_SYNC, STATX_INO | STATX_SIZE, found];
  if (await calls.call(Number(SYS_STATX), args) !== 0) return null;
  return { ...identityIn(view), size: Number(view.getBigUint64(STATX.size, true)) };
}
