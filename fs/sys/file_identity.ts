/** Which file a path leads to, from what the kernel remembers: its filesystem is not asked. */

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
/** struct statx */
const STATX = { bytes: 256, ino: 32, major: 136, minor: 140 };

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
