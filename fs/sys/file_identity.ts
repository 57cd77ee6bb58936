/** What the kernel remembers of the file that a path leads to: no attributes are asked for. */

import type { BlockingCalls } from "./blocking_calls.ts";
import { cString } from "./libc.ts";

// The C library has a function of its own for it only from version 2.28 on.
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
/** struct statx */
const STATX = { bytes: 256, ino: 32, size: 40, major: 136, minor: 140 };

export interface FileIdentity {
  /** MAJOR:MINOR of its filesystem. */
  readonly device: string;
  readonly ino: number;
}

/** Null where `path` leads to nothing that we may look at. */
export async function fileIdentity(path: string): Promise<FileIdentity | null> {
  const found = new Uint8Array(STATX.bytes);
  const name = cString(path);
  if (await statx(SYS_STATX, AT_FDCWD, name, AT_STATX_DONT_SYNC, STATX_INO, found) !== 0) {
    return null;
  }
  const view = new DataView(found.buffer);
  return {
    device: `${view.getUint32(STATX.major, true)}:${view.getUint32(STATX.minor, true)}`,
    ino: Number(view.getBigUint64(STATX.ino, true)),
  };
}

/** Null where `path` leads to nothing. The lookups on the way may take any time. */
export async function cachedSize(calls: BlockingCalls, path: string): Promise<number | null> {
  const found = new Uint8Array(STATX.bytes);
  const args = [AT_FDCWD, cString(path), AT_STATX_DONT_SYNC, STATX_SIZE, found];
  if (await calls.call(Number(SYS_STATX), args) !== 0) return null;
  return Number(new DataView(found.buffer).getBigUint64(STATX.size, true));
}
