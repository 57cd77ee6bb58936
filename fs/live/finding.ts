/**
 * Wraps the ioctls that list a volume's indexes and an inode's names (interfaces §9), for
 * `LiveMount` and `Volume`. Each generator yields its results in batches, and no batch is empty.
 */

import { getU64, type View, type ViewClass } from "../../format/bytes.ts";
import { ENOENT } from "../../format/errno.ts";
import { WALK_COMMITTED_DATA_SEQ, WALK_COMMITTED_META_SEQ } from "../../format/ioctl_batch.ts";
import * as ioc from "../../format/ioctl.ts";
import { bytesOfText, textOfBytes } from "../../format/text.ts";
import { addressOf } from "../sys/c_values.ts";
import { nullFor } from "../io/errors.ts";
import { type Descriptor, type U64, U64_MAX } from "./descriptor.ts";
import type { Link, Position } from "./volume.ts";

const BATCH = 1024;
const U32_MAX = 0xffff_ffff;
const MAX_MAJOR = 255;

/** Returns views of the first `count` structures in `buffer`. */
export function entriesOf<T extends View>(
  type: ViewClass<T>,
  buffer: Uint8Array,
  count: number,
): T[] {
  const view = new DataView(buffer.buffer, buffer.byteOffset);
  return Array.from({ length: count }, (_, i) => new type(view, i * type.SIZE));
}

export const INDEXES = ["meta_seq", "data_seq"] as const;
export type InodeIndex = typeof INDEXES[number];
/**
 * The reference implementation and our older mounts refuse the `committed_` indexes with EINVAL.
 */
export type WalkIndex = InodeIndex | `committed_${InodeIndex}`;
const INDEX_NUMBERS: Record<WalkIndex, number> = {
  meta_seq: 0,
  data_seq: 1,
  committed_meta_seq: WALK_COMMITTED_META_SEQ,
  committed_data_seq: WALK_COMMITTED_DATA_SEQ,
};

/** A position in an inode index, in the ioctl's own form. */
export interface WalkPosition {
  readonly major: bigint;
  readonly minor: number;
  readonly ino: bigint;
}

/** Returns the position right after an entry, or null if there is none. */
export function nextPosition({ major, minor, ino }: WalkPosition): WalkPosition | null {
  if (ino < U64_MAX) return { major, minor, ino: ino + 1n };
  if (minor < U32_MAX) return { major, minor: minor + 1, ino: 0n };
  return major < U64_MAX ? { major: major + 1n, minor: 0, ino: 0n } : null;
}

/**
 * Yields batches of at most `room` undecoded entries. The buffer is reused, so each batch is valid
 * only until the next is requested.
 */
export async function* walkBuffers(
  mount: Descriptor,
  index: WalkIndex,
  first: WalkPosition,
  last: WalkPosition,
  room: number,
): AsyncGenerator<{ entries: Uint8Array; count: number }> {
  const { SIZE } = ioc.IocWalkInodesEntry;
  const entries = new Uint8Array(room * SIZE), arg = ioc.IocWalkInodes.alloc();
  Object.assign(arg.last, last);
  arg.entriesPtr = addressOf(entries);
  arg.nrEntries = room;
  arg.index = INDEX_NUMBERS[index];
  for (let from: WalkPosition | null = first; from !== null;) {
    Object.assign(arg.first, from);
    const count = await mount.ioctl(ioc.IOC_WALK_INODES, [arg.bytes, entries], "walk_inodes ioctl");
    if (count === 0) return;
    yield { entries, count };
    from = nextPosition(ioc.IocWalkInodesEntry.at(entries, (count - 1) * SIZE));
  }
}

export async function* walk(
  mount: Descriptor,
  index: WalkIndex,
  first: Position,
  lastSeq: U64,
): AsyncGenerator<Position[]> {
  if (first.seq > lastSeq) return;
  const from = { major: BigInt(first.seq), minor: 0, ino: BigInt(first.ino) };
  const last = { major: BigInt(lastSeq), minor: U32_MAX, ino: U64_MAX };
  for await (const { entries, count } of walkBuffers(mount, index, from, last, BATCH)) {
    const v = new DataView(entries.buffer), found: Position[] = [];
    for (let o = 0; found.length < count; o += ioc.IocWalkInodesEntry.SIZE) {
      found.push({ seq: getU64(v, o), ino: getU64(v, o + 8) });
    }
    yield found;
  }
}

export async function* search(mount: Descriptor, xattr: string): AsyncGenerator<number[]> {
  const inos = new BigUint64Array(32 * BATCH), bytes = new Uint8Array(inos.buffer);
  const name = bytesOfText(xattr), arg = ioc.IocSearchXattrs.alloc();
  arg.lastIno = U64_MAX;
  arg.namePtr = addressOf(name);
  arg.nameBytes = Math.min(name.length, 0xffff);
  arg.inodesPtr = addressOf(bytes);
  arg.nrInodes = BigInt(inos.length);
  do {
    const count = await mount.ioctl(
      ioc.IOC_SEARCH_XATTRS,
      [arg.bytes, name, bytes],
      "search_xattrs ioctl",
    );
    if (count === 0) return;
    yield Array.from(inos.subarray(0, count), Number);
    arg.nextIno = inos[count - 1] + 1n;
  } while (
    arg.nextIno !== 0n && (arg.outputFlags & BigInt(ioc.IOC_SEARCH_XATTRS_OFLAG_END)) === 0n
  );
}

export interface Total {
  readonly name: readonly [bigint, bigint, bigint];
  readonly total: bigint;
  readonly count: bigint;
}

function nextName([a, b, c]: Total["name"]): Total["name"] | null {
  if (c < U64_MAX) return [a, b, c + 1n];
  if (b < U64_MAX) return [a, b + 1n, 0n];
  return a < U64_MAX ? [a + 1n, 0n, 0n] : null;
}

export async function* totals(mount: Descriptor, first: Total["name"]): AsyncGenerator<Total[]> {
  const buffer = new Uint8Array(4 * BATCH * ioc.IocXattrTotal.SIZE);
  const arg = ioc.IocReadXattrTotals.alloc();
  arg.totalsPtr = addressOf(buffer);
  arg.totalsBytes = BigInt(buffer.length);
  for (let from: Total["name"] | null = first; from !== null;) {
    from.forEach((n, i) => arg.setPosName(i, n));
    const count = await mount.ioctl(
      ioc.IOC_READ_XATTR_TOTALS,
      [arg.bytes, buffer],
      "read_xattr_totals ioctl",
    );
    if (count === 0) return;
    const found = entriesOf(ioc.IocXattrTotal, buffer, count).map((t): Total => ({
      name: [t.name(0), t.name(1), t.name(2)],
      total: BigInt.asIntN(64, t.total),
      count: BigInt.asIntN(64, t.count),
    }));
    from = nextName(found[count - 1].name);
    yield found;
  }
}

/** A position in the index of `indx` attributes. */
export interface XattrIndexEntry {
  readonly major: number;
  readonly minor: bigint;
  readonly ino: bigint;
}

export const FIRST_ENTRY: XattrIndexEntry = { major: 0, minor: 0n, ino: 0n };
export const LAST_ENTRY: XattrIndexEntry = { major: MAX_MAJOR, minor: U64_MAX, ino: U64_MAX };

export const compareEntries = (a: XattrIndexEntry, b: XattrIndexEntry): number =>
  a.major - b.major || Number(a.minor - b.minor || a.ino - b.ino);

function nextEntry({ major, minor, ino }: XattrIndexEntry): XattrIndexEntry {
  if (ino < U64_MAX) return { major, minor, ino: ino + 1n };
  if (minor < U64_MAX) return { major, minor: minor + 1n, ino: 0n };
  return { major: major + 1, minor: 0n, ino: 0n };
}

export async function* xattrIndex(
  mount: Descriptor,
  first: XattrIndexEntry,
  last: XattrIndexEntry,
): AsyncGenerator<XattrIndexEntry[]> {
  const buffer = new Uint8Array(BATCH * ioc.IocXattrIndexEntry.SIZE);
  for (let from = first; compareEntries(from, last) <= 0;) {
    const arg = ioc.IocReadXattrIndex.alloc();
    Object.assign(arg.first, from);
    Object.assign(arg.last, last);
    arg.entriesPtr = addressOf(buffer);
    arg.entriesNr = BigInt(BATCH);
    const count = await mount.ioctl(
      ioc.IOC_READ_XATTR_INDEX,
      [arg.bytes, buffer],
      "read_xattr_index ioctl",
    );
    if (count === 0) return;
    const found = entriesOf(ioc.IocXattrIndexEntry, buffer, count)
      .map(({ major, minor, ino }) => ({ major, minor, ino }));
    from = nextEntry(found[count - 1]);
    yield found;
  }
}

export async function* paths(mount: Descriptor, ino: U64): AsyncGenerator<string[]> {
  const buffer = new Uint8Array(0xffff), result = ioc.IocInoPathResult.at(buffer);
  const arg = ioc.IocInoPath.alloc(), start = ioc.IocInoPathResult.SIZE;
  arg.ino = BigInt(ino);
  arg.resultPtr = addressOf(buffer);
  arg.resultBytes = buffer.length;
  const next = () => mount.ioctl(ioc.IOC_INO_PATH, [arg.bytes, buffer], "ino_path ioctl");
  while (await next().catch(nullFor(ENOENT)) !== null) {
    yield [textOfBytes(buffer.subarray(start, start + result.pathBytes - 1))];
    arg.dirIno = BigInt(result.dirIno);
    arg.dirPos = BigInt(result.dirPos + 1);
  }
}

export interface ReferringEntry extends Link {
  /** The entry's position in its directory. */
  readonly pos: bigint;
  /** A `DT_…` value, as in readdir(3). */
  readonly type: number;
}

export async function* referringEntries(
  mount: Descriptor,
  ino: U64,
): AsyncGenerator<ReferringEntry[]> {
  const buffer = new Uint8Array(32768), v = new DataView(buffer.buffer);
  const arg = ioc.IocGetReferringEntries.alloc();
  arg.ino = BigInt(ino);
  arg.entriesPtr = addressOf(buffer);
  arg.entriesBytes = BigInt(buffer.length);
  for (let isLast = false; !isLast;) {
    const count = await mount.ioctl(
      ioc.IOC_GET_REFERRING_ENTRIES,
      [arg.bytes, buffer],
      "get_referring_entries ioctl",
    );
    if (count === 0) return;
    const found: ReferringEntry[] = [];
    for (let at = 0; found.length < count; at += v.getUint16(at + 24, true)) {
      const start = at + ioc.IOC_REFERRING_ENTRY_NAME_OFF;
      const name = textOfBytes(buffer.subarray(start, start + buffer[at + 28]));
      const parent = getU64(v, at), pos = v.getBigUint64(at + 8, true);
      found.push({ parent, name, pos, type: buffer[at + 27] });
      isLast = (buffer[at + 26] & ioc.IOC_REFERRING_ENTRY_LAST) !== 0;
      [arg.dirIno, arg.dirPos] = [BigInt(parent), pos + 1n];
    }
    yield found;
  }
}

/** Collects all batches into one array. Use it only for short lists. */
export const collect = async <T>(batches: AsyncIterable<T[]>): Promise<T[]> =>
  (await Array.fromAsync(batches)).flat();
