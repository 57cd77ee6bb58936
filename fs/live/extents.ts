/**
 * Lists a file's extents, with our own ioctl or, on the kernel module's mounts, with FIEMAP
 * (interfaces §10).
 */

import { ENOTTY } from "../../format/errno.ts";
import * as ioc from "../../format/ioctl.ts";
import { FIEMAP_EXTENT_UNKNOWN, FIEMAP_EXTENT_UNWRITTEN } from "../../format/linux.ts";
import { addressOf } from "../sys/c_values.ts";
import { nullFor } from "../io/errors.ts";
import { type Descriptor } from "./descriptor.ts";

const FS_IOC_FIEMAP = 0xc020660b;
const EXTENTS = 1024;
const WHAT = "fiemap ioctl";

/** Offsets and length are in bytes. */
export interface Extent {
  readonly logical: bigint;
  readonly physical: bigint;
  readonly length: bigint;
  readonly offline: boolean;
  readonly unwritten: boolean;
}

const extentAt = (words: BigUint64Array, at: number, flagsWord: number): Extent => ({
  logical: words[at],
  physical: words[at + 1],
  length: words[at + 2],
  offline: (words[at + flagsWord] & BigInt(FIEMAP_EXTENT_UNKNOWN)) !== 0n,
  unwritten: (words[at + flagsWord] & BigInt(FIEMAP_EXTENT_UNWRITTEN)) !== 0n,
});

async function privateFiemap(file: Descriptor, start: bigint, length: bigint): Promise<Extent[]> {
  const words = new BigUint64Array(EXTENTS * 4), bytes = new Uint8Array(words.buffer);
  const fields = { start, length, extentsPtr: addressOf(bytes), nr: BigInt(EXTENTS) };
  const arg = Object.assign(ioc.PrivateFiemap.alloc(), fields);
  const count = await file.ioctl(ioc.IOC_PRIVATE_FIEMAP, [arg.bytes, bytes], WHAT);
  return Array.from({ length: count }, (_, i) => extentAt(words, i * 4, 3));
}

/**
 * Calls FIEMAP. Its argument consists of a header of four 64-bit words (struct fiemap), followed by
 * seven words for each extent.
 */
export async function kernelFiemap(
  file: Descriptor,
  start: bigint,
  length: bigint,
): Promise<Extent[]> {
  const words = new BigUint64Array(4 + EXTENTS * 7);
  words.set([start, length, 0n, BigInt(EXTENTS)]);
  await file.ioctl(FS_IOC_FIEMAP, [new Uint8Array(words.buffer)], WHAT);
  return Array.from({ length: Number(words[2] >> 32n) }, (_, i) => extentAt(words, 4 + i * 7, 5));
}

/** Yields batches of the extents that overlap the bytes from `start` up to `end`. */
export async function* extentsOf(
  file: Descriptor,
  start: bigint,
  end: bigint,
): AsyncGenerator<Extent[]> {
  while (start < end) {
    let found = await privateFiemap(file, start, end - start).catch(nullFor(ENOTTY));
    if (found === null) {
      // Make sure that the file is on ScoutFS: STAT_MORE fails on other filesystems. FIEMAP would
      // work there, but the flag that ScoutFS uses for offline data would mean something else.
      await file.ioctl(ioc.IOC_STAT_MORE, [ioc.IocStatMore.alloc().bytes], WHAT);
      found = await kernelFiemap(file, start, end - start);
    }
    const last = found[EXTENTS - 1];
    if (found.length > 0) yield found;
    start = last === undefined ? end : last.logical + last.length;
  }
}
