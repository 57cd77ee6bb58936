/**
 * Implements a `Volume`'s calls on inodes with our batch ioctls, which handle many inodes in one
 * call (format/ioctl_batch.ts). A batch cannot hold a large file, or a change to an attribute that
 * is not hidden. Those requests go through single_calls.ts instead, at their place in the order of
 * the requests.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EINVAL, ENOTTY, EROFS, errnoText } from "../../format/errno.ts";
import {
  IOC_CHANGE_INODES,
  IOC_DESCRIBE_INODES,
  IOC_READ_FILES,
  IOC_READ_WRITER_MAPS,
} from "../../format/ioctl.ts";
import {
  BATCH_ARGUMENT_BYTES,
  BatchReader,
  BatchWriter,
  type Cursor,
  END,
  FREES_BEHIND_END,
  LINKS,
  MAX_BATCH_BYTES,
  MAX_BATCH_COUNT,
  MAX_BATCH_FILE_BYTES,
  MAX_RECORD_BYTES,
  MEASURES,
  RANGED,
  RELEASES,
  SPARES_WRITERS,
  STAGES,
  UNLESS_ADDED,
  XATTRS,
} from "../../format/ioctl_batch.ts";
import { Inode } from "../../format/items.ts";
import { encodeRdev, S_IFLNK, S_IFMT } from "../../format/linux.ts";
import { MAP_BYTES } from "../../format/writer_maps.ts";
import { FsError, nullFor } from "../io/errors.ts";
import { shortLived, shortLivedList } from "../io/short_lived.ts";
import { addressOf } from "../sys/c_values.ts";
import { SpareBuffers } from "./buffers.ts";
import { type Descriptor } from "./descriptor.ts";
import { findOpenForWriting } from "./open_for_writing.ts";
import type { InodeCalls } from "./single_calls.ts";
import {
  type Allocation,
  type FileVersion,
  type InodeChange,
  type InodeInfo,
  type Link,
  type MeasuredInode,
  NO_ALLOCATION,
  type Time,
} from "./volume.ts";

/** An upper bound on the fixed-size part of each request that this file encodes. */
const REQUEST_BYTES = 28;
/** The output space to allow for a typical inode's record. */
const RECORD_BYTES = 768;
const W_OK = 2;
const START: Cursor = { list: LINKS, major: 0, minor: 0 };
const HIDDEN = /^scoutfs\.((indx|srch|totl)\.)*hide\.[^\0]+$/;

/** Returns null if the mount does not support the batch ioctls. */
export async function batchCalls(
  root: Descriptor,
  singles: InodeCalls,
): Promise<InodeCalls | null> {
  const probe = (flags: number) => call(root, IOC_DESCRIBE_INODES, 0, writer(0), 0, flags);
  if (await probe(0).catch(nullFor(ENOTTY)) === null) return null;
  const canMeasure = await probe(MEASURES).catch(nullFor(EINVAL)) !== null;
  const seesWriters = await readWriterMaps(root, []).catch(nullFor(ENOTTY)) !== null;
  return {
    describe: (inos) => inBatches(inos, () => 0, (some) => describe(root, some), singles.describe),
    measure: canMeasure
      ? (inos) => inBatches(inos, () => 0, (some) => measure(root, some), singles.measure)
      : singles.measure,
    canFreeBehindEnd: canMeasure,
    openForWriting: seesWriters
      ? (among) => findOpenForWriting((groups) => readWriterMaps(root, groups), among)
      : singles.openForWriting,
    readWhole: (files) =>
      inBatches(files, bytesToRead, (some) => read(root, some), singles.readWhole),
    async change(changes) {
      const isUnknown = !canMeasure && changes.some((one) => one.freeBehindEnd);
      if (isUnknown || await isReadOnly(root)) return singles.change(changes);
      const together = (some: InodeChange[]) => change(root, some, seesWriters);
      const batched: Change = (all) => inBatches(all, bytesOfChange, together, singles.change);
      return seesWriters ? batched(changes) : withRangesApart(changes, singles.change, batched);
    },
  };
}

type Change = InodeCalls["change"];

/**
 * Applies changes on a mount of version 0.3, which can release a range only with a single call, and
 * can free blocks beyond a file's end only in a batch. The ranges are released first, and the other
 * steps follow in batches.
 */
async function withRangesApart(changes: readonly InodeChange[], single: Change, batched: Change) {
  const ranged = changes.flatMap(({ ino, release, range }) =>
    range && release !== undefined ? { ino, release, range } : []
  );
  const released = (await single(ranged)).values(), rest: InodeChange[] = [];
  const failures = changes.map(({ range, ...whole }) => {
    const { release, ...later } = whole, isRanged = range && release !== undefined;
    const failure = isRanged ? released.next().value! : null;
    if (failure === null) rest.push(isRanged ? later : whole);
    return failure;
  });
  const results = (await batched(rest)).values();
  return failures.map((failure) => failure ?? results.next().value ?? null);
}

/**
 * Asks the kernel whether the mount is read-only. The batch ioctls cannot check that themselves,
 * because the kernel does not tell the filesystem that a call came through a read-only bind mount.
 */
export async function isReadOnly(root: Descriptor): Promise<boolean> {
  return await root.call("faccessat", root.fd, ".", W_OK).catch(nullFor(EROFS)) === null;
}

/**
 * Processes the items in order, in batches that respect the ioctls' limits. An item that is too
 * large for any batch is passed to `alone`.
 */
export async function inBatches<T, R>(
  items: readonly T[],
  bytesOf: (item: T) => number,
  together: (items: T[]) => Promise<R[]>,
  alone: (items: T[]) => Promise<R[]>,
): Promise<R[]> {
  const results: R[] = [];
  while (results.length < items.length) {
    const first = results.length, limit = Math.min(items.length, first + MAX_BATCH_COUNT);
    let end = first, bytes = 0;
    while (end < limit && (bytes += bytesOf(items[end])) <= MAX_BATCH_BYTES) end++;
    results.push(
      ...await (end > first ? together(items.slice(first, end)) : alone([items[first]])),
    );
  }
  return results;
}

export const writer = (bytes: number): BatchWriter => new BatchWriter(new Uint8Array(bytes));

export async function call(
  root: Descriptor,
  command: number,
  count: number,
  input: BatchWriter,
  room: number | Uint8Array,
  flags = 0,
): Promise<{ result: number; out: BatchReader }> {
  const output = typeof room === "number" ? new Uint8Array(room) : room;
  const arg = writer(BATCH_ARGUMENT_BYTES);
  arg.big(addressOf(input.buffer)).big(addressOf(output)).u32(input.at).u32(output.length).u32(
    count,
  );
  arg.u32(flags);
  const result = await root.ioctl(command, [arg.buffer, input.buffer, output], "ioctl", root.path);
  return { result, out: new BatchReader(output) };
}

const failure = (verb: string, ino: number, errno: number): FsError | null =>
  errno === 0 ? null : new FsError(errno, `cannot ${verb} inode ${ino}: ${errnoText(errno)}`);

type Description = InodeInfo & { links: Link[]; xattrs: Map<string, string>; isAbridged?: boolean };

/**
 * Limits on the memory for extended attributes, since users can give a file any number of them.
 * Each inode may use `INODE_XATTR_CHARS`. Beyond that, all inodes of a batch share one allowance of
 * `CALL_XATTR_CHARS`. Hidden attributes and ACLs are always kept, and do not count against the
 * limits.
 */
const CALL_XATTR_CHARS = 64 << 20, INODE_XATTR_CHARS = 64 << 10;
/** The memory overhead of one map entry, in characters. */
const ENTRY_CHARS = 64;

async function describe(root: Descriptor, inos: number[]): Promise<(InodeInfo | FsError)[]> {
  return (await readRecords(root, inos, 0)).map(({ error, info }) => error ?? info!);
}

async function measure(root: Descriptor, inos: number[]): Promise<(MeasuredInode | FsError)[]> {
  return (await readRecords(root, inos, MEASURES))
    .map(({ error, info, allocation }) => error ?? Object.assign(info!, { allocation }));
}

const outputsOfDescribe = new SpareBuffers(16), inputsOfChange = new SpareBuffers(1);

async function readRecords(root: Descriptor, inos: number[], flags: number) {
  const all = inos.map((ino) =>
    shortLived({
      ino,
      from: START,
      chars: 0,
      allocation: NO_ALLOCATION,
      info: null as Description | null,
      error: null as FsError | null,
    })
  );
  let spare = CALL_XATTR_CHARS;
  const keep = (one: typeof all[number], name: string, value: string) => {
    const isOwed = HIDDEN.test(name) || name.startsWith("system.");
    const chars = name.length + value.length + ENTRY_CHARS;
    if (!isOwed && (one.chars += chars) > INODE_XATTR_CHARS && (spare -= chars) < 0) {
      one.info!.isAbridged = true;
    } else one.info!.xattrs.set(name, value);
  };
  for (let open = all; open.length > 0;) {
    const input = writer(open.length * REQUEST_BYTES);
    for (const { ino, from } of open) input.u64(ino).cursor(from);
    using lent = outputsOfDescribe.lend(MAX_RECORD_BYTES + open.length * RECORD_BYTES);
    const room = lent.bytes;
    const { result, out } = await call(root, IOC_DESCRIBE_INODES, open.length, input, room, flags);
    for (let n = 0; n < result; n++) {
      const one = open[out.u32()];
      one.error = failure("describe", one.ino, out.u32());
      if (one.error !== null) continue;
      // If an inode's description takes several records, keep the fields of the first record. The
      // inode may change between two records. With the later meta_seq, the caller would believe
      // that it had seen that change, although the earlier records lack it.
      const fields = decodeFields(one.ino, out), { links } = one.info ??= shortLived(fields);
      for (let list; (list = out.u32()) !== END;) {
        if (list === LINKS) links.push(shortLived({ parent: out.u64(), name: out.text() }));
        else if (list === XATTRS) keep(one, out.text(), out.text());
        else one.allocation = withBlocks(one.allocation, out);
      }
      one.from = out.cursor();
    }
    open = open.filter(({ error, from }) => error === null && from.list !== END);
  }
  return all;
}

const withBlocks = (
  { written, unwritten, behindEnd }: Allocation,
  out: BatchReader,
): Allocation => ({
  written: written + out.u64() * SM_SIZE,
  unwritten: unwritten + out.u64() * SM_SIZE,
  behindEnd: behindEnd + out.u64() * SM_SIZE,
});

const timeAt = (v: DataView, o: number): Time =>
  shortLived({
    sec: v.getInt32(o + 4, true) * 2 ** 32 + v.getUint32(o, true),
    nsec: v.getUint32(o + 8, true),
  });

function decodeFields(ino: number, out: BatchReader): Description {
  const { view } = out, at = out.skip(Inode.SIZE), inode = new Inode(view, at, out.at);
  const target = out.text(), isLink = (inode.mode & S_IFMT) === S_IFLNK;
  return {
    ino,
    mode: inode.mode,
    uid: inode.uid,
    gid: inode.gid,
    rdev: encodeRdev(inode.rdev),
    // A symbolic link's stored size includes the NUL after its target.
    size: isLink ? inode.size - 1 : inode.size,
    atime: timeAt(view, at + Inode.ATIME),
    mtime: timeAt(view, at + Inode.MTIME),
    ctime: timeAt(view, at + Inode.CTIME),
    crtime: timeAt(view, at + Inode.CRTIME),
    metaSeq: inode.metaSeq,
    dataSeq: inode.dataSeq,
    dataVersion: inode.dataVersionBig,
    onlineBlocks: inode.onlineBlocks,
    offlineBlocks: inode.offlineBlocks,
    project: inode.proj,
    retention: inode.hasRetention,
    links: shortLivedList(),
    xattrs: new Map(),
    target: isLink ? target : null,
  };
}

const bytesToRead = ({ size }: FileVersion): number =>
  size > MAX_BATCH_FILE_BYTES ? Infinity : 4 + size;

async function read(root: Descriptor, files: FileVersion[]): Promise<(Uint8Array | FsError)[]> {
  const input = writer(files.length * REQUEST_BYTES);
  for (const { ino, dataVersion, size } of files) input.u64(ino).big(dataVersion).u32(size);
  const room = files.reduce((sum, file) => sum + bytesToRead(file), 0);
  const { out } = await call(root, IOC_READ_FILES, files.length, input, room);
  const errors = files.map(({ ino }) => failure("read", ino, out.u32()));
  return files.map(({ size }) => out.bytes(size)).map((data, i) => errors[i] ?? data);
}

async function readWriterMaps(root: Descriptor, groups: readonly number[]): Promise<Uint8Array[]> {
  const { length } = groups, input = writer(length * REQUEST_BYTES);
  for (const group of groups) input.u64(group);
  const { out } = await call(root, IOC_READ_WRITER_MAPS, length, input, length * MAP_BYTES);
  return groups.map(() => out.bytes(MAP_BYTES));
}

/** Returns an upper bound on the change's encoded size, or Infinity if it cannot be batched. */
function bytesOfChange({ range, unlessAdded, stage, set = [], remove = [] }: InodeChange): number {
  const bytesOf = (name: string, value = "") =>
    HIDDEN.test(name) ? 8 + 3 * (name.length + value.length) : Infinity;
  let bytes = REQUEST_BYTES + (range ? 16 : 0) + (stage === undefined ? 0 : 12 + stage.data.length);
  for (const [name, value] of set) bytes += bytesOf(name, value);
  for (const name of remove) bytes += bytesOf(name);
  if (unlessAdded === undefined) return bytes;
  for (const name of [unlessAdded.prefix, ...unlessAdded.known]) bytes += bytesOf(name);
  return bytes;
}

async function change(
  root: Descriptor,
  changes: InodeChange[],
  seesWriters: boolean,
): Promise<(FsError | null)[]> {
  using lent = inputsOfChange.lend(changes.reduce((sum, one) => sum + bytesOfChange(one), 0));
  const input = new BatchWriter(lent.bytes);
  for (const one of changes) {
    const { ino, release, range, stage, freeBehindEnd, set = [], remove = [] } = one;
    const unlessAdded = seesWriters ? one.unlessAdded : undefined;
    const flags = (release === undefined ? 0 : RELEASES) | (stage === undefined ? 0 : STAGES) |
      (freeBehindEnd ? FREES_BEHIND_END : 0) | (range ? RANGED : 0) |
      (one.sparesWriters && seesWriters ? SPARES_WRITERS : 0) | (unlessAdded ? UNLESS_ADDED : 0);
    input.u64(ino).u32(flags).big(release ?? 0n);
    if (range) input.u64(range.offset).u64(range.length);
    if (unlessAdded) {
      input.text(unlessAdded.prefix).u32(unlessAdded.known.length);
      for (const name of unlessAdded.known) input.text(name);
    }
    if (stage !== undefined) input.big(stage.dataVersion).bytes(stage.data);
    input.u32(set.length);
    for (const [name, value] of set) input.text(name).text(value);
    input.u32(remove.length);
    for (const name of remove) input.text(name);
  }
  const { out } = await call(root, IOC_CHANGE_INODES, changes.length, input, 4 * changes.length);
  return changes.map(({ ino }) => failure("change", ino, out.u32()));
}
