/**
 * Parses what /proc shows of a thread that is reading a file: the thread's system call, and the
 * shared mappings of its process. caller_threads.ts reads the text from /proc, on behalf of
 * fs/fuse/mapped_reads.ts.
 */

import type { AddressRange, ReadCall } from "../io/caller_threads.ts";

/** The numbers of read, pread64, readv, preadv and preadv2. */
const [READ, PREAD, READV, PREADV, PREADV2] = Deno.build.arch === "aarch64"
  ? [63, 67, 65, 69, 286]
  : [0, 17, 19, 295, 327];

/**
 * The arguments of a read call. If `offset` is null, the call reads at the descriptor's position.
 */
export type ReadArguments = Pick<ReadCall, "isVector" | "address" | "count"> & {
  readonly fd: number;
  readonly offset: number | null;
};

/** Parses /proc/TID/syscall. Returns null if the thread is in no read call. */
export function readArgumentsIn(line: string): ReadArguments | null {
  const [first, ...words] = line.trim().split(" "), nr = Number(first);
  if (words.length < 6 || ![READ, PREAD, READV, PREADV, PREADV2].includes(nr)) return null;
  const [fd, address, count, offset, , , stack] = words.map(BigInt);
  // A worker of io_uring has no stack in the program, and shows the call of the thread that made it.
  if (stack === 0n) return null;
  const hasOffset = nr !== READ && nr !== READV && BigInt.asIntN(64, offset) >= 0n;
  return {
    fd: Number(BigInt.asIntN(32, fd)),
    isVector: nr !== READ && nr !== PREAD,
    address,
    count: Number(count),
    offset: hasOffset ? Number(offset) : null,
  };
}

/**
 * Finds the writable shared mappings of files on `device` in the text of /proc/PID/maps. `device`
 * must be MAJOR:MINOR in hexadecimal, as that text spells it.
 */
export function sharedMappingsIn(maps: string, device: string): AddressRange[] {
  const lines = maps.matchAll(new RegExp(`^(\\w+)-(\\w+) .w.s \\w+ ${device} `, "gm"));
  return Array.from(lines, ([, start, end]) => ({
    start: BigInt(`0x${start}`),
    end: BigInt(`0x${end}`),
  }));
}
