/**
 * Makes system calls by name. Code that takes a `SystemCalls` function lets its caller choose where
 * the calls run: in the calling thread (`callHere`), or in another (call_threads.ts).
 */

import { addressOf, cString, errno } from "./c_values.ts";

/** The number of each system call on x86-64 and on arm64. */
const NUMBERS = {
  close: [3, 57],
  faccessat: [269, 48],
  fchmodat: [268, 53],
  fchownat: [260, 54],
  fcntl: [72, 25],
  fdatasync: [75, 83],
  fsetxattr: [190, 7],
  fstatfs: [138, 44],
  ftruncate: [77, 46],
  getdents64: [217, 61],
  getxattr: [191, 8],
  ioctl: [16, 29],
  linkat: [265, 37],
  listxattr: [194, 11],
  lseek: [8, 62],
  mkdirat: [258, 34],
  mknodat: [259, 33],
  open_by_handle_at: [304, 265],
  openat: [257, 56],
  pread: [17, 67],
  pwrite: [18, 68],
  read: [0, 63],
  readlinkat: [267, 78],
  removexattr: [197, 14],
  renameat2: [316, 276],
  setxattr: [188, 5],
  statx: [332, 291],
  symlinkat: [266, 36],
  sync_file_range: [277, 84],
  unlinkat: [263, 35],
  utimensat: [280, 88],
  write: [1, 64],
} as const;
const PROCESSOR = Deno.build.arch === "aarch64" ? 1 : 0;

export type CallName = keyof typeof NUMBERS;
/** A string is passed as a C string, and may encode arbitrary bytes as in format/text.ts. */
export type CallArgument = number | string | Uint8Array;

/**
 * Resolves with the call's result or a negated errno. The arguments stay referenced until then. If
 * a structure points to a buffer, pass that buffer as an extra argument to keep it referenced too.
 */
export type SystemCalls = (name: CallName, args: readonly CallArgument[]) => Promise<number>;

export const numberOf = (name: CallName): number => NUMBERS[name][PROCESSOR];

/**
 * Fills `words` with the call's number and its six arguments. Returns a value that the caller must
 * keep referenced during the call, so that the arguments' buffers are not garbage collected.
 */
export function encodeCall(
  words: BigInt64Array,
  name: CallName,
  args: readonly CallArgument[],
): unknown {
  const held = args.map((arg) => typeof arg === "string" ? cString(arg) : arg);
  words.fill(0n)[0] = BigInt(numberOf(name));
  held.forEach((arg, i) => words[1 + i] = typeof arg === "number" ? BigInt(arg) : addressOf(arg));
  return held;
}

const { symbols: { syscall } } = Deno.dlopen("libc.so.6", {
  syscall: { parameters: ["i64", "i64", "i64", "i64", "i64", "i64", "i64"], result: "i64" },
});
const current = { words: new BigInt64Array(7), held: null as unknown };

/**
 * Makes the call in the current thread, which blocks. Suits programs that do one thing at a time.
 */
export const callHere: SystemCalls = (name, args) => {
  const w = current.words;
  current.held = encodeCall(w, name, args);
  const result = Number(syscall(w[0], w[1], w[2], w[3], w[4], w[5], w[6]));
  current.held = null;
  return Promise.resolve(result < 0 ? -errno() : result);
};
