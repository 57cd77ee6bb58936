/**
 * The FFI bindings to the C library that the rest of the program shares, with errno and iovecs.
 * Each isolate has its own table of symbols.
 *
 * Every call is synchronous. The frequent ones are declared so that they use the runtime's fast
 * path: results are i32, lengths are u32 (the kernel transfers no more in one call), and addresses
 * are buffers. A 64-bit offset must be a bigint, and costs about 100 ns, which is negligible next
 * to a device access.
 *
 * A system call that fails returns -1. Read `errno()` before calling anything else.
 */

import { FsError } from "../io/errors.ts";
import { strerror } from "../../format/errno.ts";
import { addressOf, errno } from "./c_values.ts";

export * from "./c_values.ts";

const library = Deno.dlopen("libc.so.6", {
  mmap: { parameters: ["pointer", "usize", "i32", "i32", "i32", "i64"], result: "pointer" },
  madvise: { parameters: ["pointer", "usize", "i32"], result: "i32" },
  munmap: { parameters: ["pointer", "usize"], result: "i32" },
  open: { parameters: ["buffer", "i32", "u32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  read: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  write: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  readv: { parameters: ["i32", "buffer", "i32"], result: "i32" },
  writev: { parameters: ["i32", "buffer", "i32"], result: "i32" },
  pread: { parameters: ["i32", "buffer", "u32", "i64"], result: "i32" },
  pwrite: { parameters: ["i32", "buffer", "u32", "i64"], result: "i32" },
  pwritev: { parameters: ["i32", "buffer", "i32", "i64"], result: "i32" },
  _exit: { parameters: ["i32"], result: "void" },
  setsid: { parameters: [], result: "i32" },
  dup2: { parameters: ["i32", "i32"], result: "i32" },
  readlink: { parameters: ["buffer", "buffer", "u32"], result: "i32" },
  capget: { parameters: ["buffer", "buffer"], result: "i32" },
  fdatasync: { parameters: ["i32"], result: "i32" },
  fcntl: { parameters: ["i32", "i32", "i32"], result: "i32" },
  flock: { parameters: ["i32", "i32"], result: "i32" },
  ioctl: { parameters: ["i32", "u32", "buffer"], result: "i32" },
  mount: { parameters: ["buffer", "buffer", "buffer", "usize", "buffer"], result: "i32" },
  poll: { parameters: ["buffer", "u32", "i32"], result: "i32" },
  eventfd: { parameters: ["u32", "i32"], result: "i32" },
  pipe2: { parameters: ["buffer", "i32"], result: "i32" },
  clock_gettime: { parameters: ["i32", "buffer"], result: "i32" },
  getrandom: { parameters: ["buffer", "u32", "u32"], result: "i32" },
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  bind: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  listen: { parameters: ["i32", "i32"], result: "i32" },
  accept4: { parameters: ["i32", "buffer", "buffer", "i32"], result: "i32" },
  connect: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  getsockname: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  setsockopt: { parameters: ["i32", "i32", "i32", "buffer", "u32"], result: "i32" },
  getsockopt: { parameters: ["i32", "i32", "i32", "buffer", "buffer"], result: "i32" },
  shutdown: { parameters: ["i32", "i32"], result: "i32" },
  send: { parameters: ["i32", "buffer", "u32", "i32"], result: "i32" },
  recv: { parameters: ["i32", "buffer", "u32", "i32"], result: "i32" },
  sendto: { parameters: ["i32", "buffer", "u32", "i32", "buffer", "u32"], result: "i32" },
  recvfrom: { parameters: ["i32", "buffer", "u32", "i32", "buffer", "buffer"], result: "i32" },
  getpagesize: { parameters: [], result: "i32" },
});

/** The symbols of this isolate. */
export const libc = library.symbols;

/** Creates an FsError for `errno()`, with the message `what: <strerror text>`. */
export function sysError(what: string, code: number = errno()): FsError {
  return new FsError(code, `${what}: ${strerror(code)}`);
}

/** Closes `fd`, and ignores any error. */
export function closeFd(fd: number): void {
  libc.close(fd);
}

/**
 * A fixed array of iovecs. It keeps the buffers it points to referenced, since the kernel only
 * knows their addresses.
 */
export class Iovecs {
  readonly bytes: Uint8Array;
  readonly #words: BigUint64Array;
  readonly #u32: Uint32Array;
  readonly #held: (Uint8Array | null)[];

  constructor(count: number) {
    this.#words = new BigUint64Array(count * 2);
    this.#u32 = new Uint32Array(this.#words.buffer);
    this.bytes = new Uint8Array(this.#words.buffer);
    this.#held = new Array<Uint8Array | null>(count).fill(null);
  }

  /** Points entry `i` at `buf`, which must not be empty. */
  set(i: number, buf: Uint8Array): void {
    this.#words[2 * i] = addressOf(buf);
    this.#words[2 * i + 1] = BigInt(buf.length);
    this.#held[i] = buf;
  }

  /** Changes only the length of entry `i`. It must not exceed the length of the entry's buffer. */
  setLength(i: number, length: number): void {
    // Set only the low word of the little-endian length. The high word stays zero.
    this.#u32[4 * i + 2] = length;
  }
}
