/**
 * The values that calls of the C library take and return: strings, addresses, flags and errno.
 * libc.ts exports them too. They have a file of their own because binding the functions of libc.ts
 * takes a tenth of a short command's time, and fs/live needs none of those functions.
 */

import { bytesOfText } from "../../format/text.ts";

const { symbols } = Deno.dlopen("libc.so.6", {
  __errno_location: { parameters: [], result: "pointer" },
});

const errnoAddress = symbols.__errno_location();
if (errnoAddress === null) throw new Error("the C library has no errno");
const errnoCell = new Int32Array(Deno.UnsafePointerView.getArrayBuffer(errnoAddress, 4));

/** Returns this thread's errno, which is meaningful only right after a failed call. */
export function errno(): number {
  return errnoCell[0] ?? 0;
}

/** A NUL-terminated copy of `s`, which may come from `textOfBytes`. */
export function cString(s: string): Uint8Array<ArrayBuffer> {
  return bytesOfText(`${s}\0`);
}

/**
 * Caches each ArrayBuffer's address. An address never changes, and a lookup here is cheaper than
 * asking the runtime.
 */
const addresses = new WeakMap<ArrayBufferLike, number>();

/** The address of the first byte of `buf`, which must stay referenced while anyone uses it. */
export function addressOf(buf: Uint8Array): bigint {
  let base = addresses.get(buf.buffer);
  if (base === undefined) {
    const all = new Uint8Array(buf.buffer as ArrayBuffer);
    // User space normally ends at 2^47, so an address fits in a number. Some systems allow
    // addresses up to 2^56, hence the check.
    base = Number(Deno.UnsafePointer.value(Deno.UnsafePointer.of(all)));
    if (!Number.isSafeInteger(base + buf.byteOffset)) {
      throw new RangeError("an address beyond 2^53");
    }
    addresses.set(buf.buffer, base);
  }
  return BigInt(base + buf.byteOffset);
}

// Constants of open(2), fcntl(2), poll(2) and so on. They are the same on x86-64 and arm64.
// O_DIRECT differs between the two, and is defined in format/linux.ts.
export const O_RDONLY = 0;
export const O_WRONLY = 1;
export const O_RDWR = 2;
export const O_EXCL = 0o200;
export const O_NONBLOCK = 0o4000;
export const O_CLOEXEC = 0o2000000;
export const F_GETFL = 3;
export const F_SETFL = 4;
export const LOCK_EX = 2;
export const LOCK_NB = 4;
export const LOCK_UN = 8;
export const POLLIN = 1;
export const POLLOUT = 4;
export const POLLERR = 8;
export const POLLHUP = 16;
export const CLOCK_REALTIME = 0;
export const CLOCK_MONOTONIC = 1;
/** Like CLOCK_MONOTONIC, but it keeps counting while the machine is suspended. */
export const CLOCK_BOOTTIME = 7;
