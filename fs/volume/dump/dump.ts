/**
 * Writes a metadata dump, for `scoutfs metadump`. The dump (dump_file.ts) holds the super block,
 * the quorum blocks and every block that is reachable from the super block, whether damaged or not.
 * restore.ts turns a dump back into a volume.
 *
 * The volume need not be intact: whatever can be read is dumped. If the super block is lost, the
 * dump has every block that carries the filesystem's fsid and one of the format's magics. A device
 * is refused only if it is a data device, or holds no trace of a volume.
 */

import { FormatError } from "../../../format/bytes.ts";
import {
  LG_SIZE,
  MAGIC_SUPER,
  META_DEV_START_BLKNO,
  QUORUM_BLKNO,
  QUORUM_BLOCKS,
  SM_MAX,
  SM_SIZE,
  SUPER_BLKNO,
} from "../../../format/constants.ts";
import { blockCrcOk } from "../../../format/crc32c.ts";
import { EINVAL } from "../../../format/errno.ts";
import { encodeWithheldKey, META_KEY_OFFSET } from "../../../format/key_record.ts";
import { SuperBlock } from "../../../format/super.ts";
import type { Device } from "../../io/device.ts";
import { DeviceError, FsError } from "../../io/errors.ts";
import {
  DUMP_OBSCURED,
  DUMP_UNREFERENCED,
  DumpWriter,
  LARGE_META,
  type Sink,
  SMALL_DATA,
  SMALL_META,
} from "./dump_file.ts";
import { isIntact, readKeyCopy, readKeyRecord } from "../key_record.ts";
import { readSuperBlock } from "../open.ts";
import { Obscurer } from "./obscure.ts";
import { hasLargeMagic, visitReachable } from "./reach.ts";

export interface DumpOptions {
  /** The data device. Only its super block is dumped. */
  readonly data?: Device;
  /**
   * Also dump the free blocks that carry the volume's fsid and one of the format's magics. Leaked
   * blocks, which are neither used nor free, are dumped even without this option. The reference
   * implementation leaks some (transactions-and-logs T2).
   */
  readonly unreferenced?: boolean;
  /** If given, names are replaced, with this secret as the seed; see obscure.ts. */
  readonly obscure?: Uint8Array;
  /** Seconds since 1970, for the header. */
  readonly time: number;
  /** Receives a line for each thing that could not be dumped. */
  readonly warn: (line: string) => void;
  readonly onBlock?: (blocks: number) => void;
}

export interface DumpResult {
  readonly blocks: number;
  /** How many of `blocks` are not reachable from the super block. */
  readonly unreferenced: number;
  readonly unreadable: number;
  /** Size of the file. */
  readonly bytes: number;
}

/** mkfs uses the blocks up to this number, whatever the device's size (disk-format §2.4). */
const MKFS_LAST_BLKNO = 1030;
/** The number of blocks per read when the whole device is scanned. */
const SCAN_BLOCKS = 16;

/**
 * Dumps the metadata on `meta` into `sink`. Throws FsError if `meta` is a data device, or holds no
 * volume at all.
 */
export function dumpVolume(meta: Device, sink: Sink, options: DumpOptions): DumpResult {
  const fixed = readFixed(meta, options.warn);
  let sb = SuperBlock.at(fixed), fsid = sb.hdr.fsid;
  const lost = sb.hdr.magic !== MAGIC_SUPER && !looksLikeSuper(sb);
  const all = lost || options.unreferenced === true;
  if (lost) {
    const found = commonFsid(meta, fsidOf(options.data));
    if (found === null) throw new FsError(EINVAL, `${meta.name}: no ScoutFS super block found`);
    options.warn(`${meta.name}: no super block: all blocks of its filesystem are dumped`);
    // Use an empty super block. The walk then reaches nothing, and the scan finds all blocks.
    sb = SuperBlock.alloc();
    fsid = found;
  } else if (sb.hdr.magic !== MAGIC_SUPER) options.warn(`${meta.name}: the super block is damaged`);
  else if (!sb.isMetaDev && blockCrcOk(fixed.subarray(0, SM_SIZE))) {
    throw new FsError(EINVAL, `${meta.name}: this is a data device, not a metadata device`);
  }
  const obscurer = options.obscure === undefined ? null : new Obscurer(options.obscure);
  const writer = new DumpWriter(sink, {
    flags: (obscurer === null ? 0 : DUMP_OBSCURED) |
      (all ? DUMP_UNREFERENCED : 0),
    fsid,
    metaBytes: meta.size - meta.size % SM_SIZE,
    dataBytes: options.data === undefined
      ? claimedDataBytes(sb)
      : options.data.size - options.data.size % SM_SIZE,
    time: options.time,
  });
  withholdKey(meta, options.data, fsid, writer);
  for (let i = 0; i <= QUORUM_BLOCKS; i++) {
    writer.add(
      SMALL_META,
      (SUPER_BLKNO + i) * SM_SIZE,
      fixed.subarray(i * SM_SIZE, (i + 1) * SM_SIZE),
    );
  }
  if (options.data !== undefined) dumpDataSuper(options.data, writer, options.warn);

  let blocks = 0, unreadable = 0, unreferenced = 0;
  const add = (blkno: number, bytes: Uint8Array): void => {
    obscurer?.block(bytes);
    writer.add(LARGE_META, blkno * LG_SIZE, bytes);
    blocks++;
    options.onBlock?.(blocks);
  };
  const reached = visitReachable(meta, sb, {
    block: (blkno, bytes) => {
      // The obscurer changes its argument, but the walk still needs the original bytes.
      add(blkno, obscurer === null ? bytes : bytes.slice());
    },
    unreadable: (blkno, why) => {
      unreadable++;
      options.warn(`metadata block ${blkno} cannot be read: ${why}`);
    },
  });
  const wanted = all
    ? (blkno: number) => !reached.has(blkno)
    : (blkno: number) => !reached.has(blkno) && !reached.isFree(blkno);
  const total = Math.min(Math.floor(meta.size / LG_SIZE), claimedMetaBlocks(sb));
  unreferenced = scanUnreferenced(meta, fsid, total, wanted, add, (blkno) => {
    // With a super block, the scanned blocks are known to be unreferenced, so an unreadable one is
    // harmless. Without a super block, any of them may be in use.
    if (!lost) return;
    unreadable++;
    options.warn(`metadata block ${blkno} cannot be read`);
  });
  writer.end();
  return { blocks, unreferenced, unreadable, bytes: writer.bytes };
}

/** Reads the super block and the 15 quorum blocks into one buffer. Unreadable blocks are zeroed. */
function readFixed(meta: Device, warn: (line: string) => void): Uint8Array {
  const bytes = (1 + QUORUM_BLOCKS) * SM_SIZE;
  if (QUORUM_BLKNO !== SUPER_BLKNO + 1 || meta.size < SUPER_BLKNO * SM_SIZE + bytes) {
    throw new FsError(EINVAL, `${meta.name}: ${meta.size} bytes are too small for a volume`);
  }
  const fixed = meta.allocBuffer(bytes);
  for (let at = 0; at < bytes; at += SM_SIZE) {
    try {
      meta.read(fixed.subarray(at, at + SM_SIZE), SUPER_BLKNO * SM_SIZE + at);
    } catch (e) {
      if (!(e instanceof DeviceError)) throw e;
      fixed.fill(0, at, at + SM_SIZE);
      warn(e.message);
    }
  }
  return fixed;
}

/**
 * Returns the number of metadata blocks that the super block records, or Infinity if implausible.
 */
function claimedMetaBlocks(sb: SuperBlock): number {
  try {
    return sb.totalMetaBlocks > MKFS_LAST_BLKNO ? sb.totalMetaBlocks : Infinity;
  } catch (e) {
    if (e instanceof FormatError) return Infinity;
    throw e;
  }
}

/** Returns the size of the data device that the super block records, or 0 if it is implausible. */
function claimedDataBytes(sb: SuperBlock): number {
  try {
    return sb.totalDataBlocks <= SM_MAX && sb.totalDataBlocks * SM_SIZE <= Number.MAX_SAFE_INTEGER
      ? sb.totalDataBlocks * SM_SIZE
      : 0;
  } catch (e) {
    if (e instanceof FormatError) return 0;
    throw e;
  }
}

/** Returns the fsid in the data device's super block, or null if there is no valid super block. */
function fsidOf(data: Device | undefined): bigint | null {
  if (data === undefined) return null;
  try {
    return readSuperBlock(data).hdr.fsid;
  } catch (e) {
    if (e instanceof FsError) return null;
    throw e;
  }
}

/**
 * Scans the device, and returns `wanted` if any intact block carries that fsid. Otherwise returns
 * the most frequent fsid, or null if there is no intact block.
 */
function commonFsid(meta: Device, wanted: bigint | null): bigint | null {
  const counts = new Map<bigint, number>();
  let best: bigint | null = null;
  scanBlocks(meta, Math.floor(meta.size / LG_SIZE), () => true, (_, bytes, v) => {
    if (!blockCrcOk(bytes)) return;
    const fsid = v.getBigUint64(8, true), count = (counts.get(fsid) ?? 0) + 1;
    counts.set(fsid, count);
    if (best === null || count > (counts.get(best) ?? 0)) best = fsid;
  }, () => {});
  return wanted !== null && counts.has(wanted) ? wanted : best;
}

/** Recognizes a super block with a damaged magic by its block number and a non-null fs_root. */
function looksLikeSuper(sb: SuperBlock): boolean {
  return sb.hdr.v.getUint32(sb.hdr.o + 24, true) === SUPER_BLKNO && !sb.fsRoot.ref.isNull;
}

function dumpDataSuper(data: Device, writer: DumpWriter, warn: (line: string) => void): void {
  const block = data.allocBuffer(SM_SIZE);
  try {
    data.read(block, SUPER_BLKNO * SM_SIZE);
  } catch (e) {
    if (!(e instanceof DeviceError)) throw e;
    warn(e.message);
    return;
  }
  writer.add(SMALL_DATA, SUPER_BLKNO * SM_SIZE, block);
}

/**
 * Calls `add` for each wanted block that carries a known magic and the volume's fsid, and returns
 * their number.
 */
function scanUnreferenced(
  meta: Device,
  fsid: bigint,
  total: number,
  wanted: (blkno: number) => boolean,
  add: (blkno: number, bytes: Uint8Array) => void,
  unreadable: (blkno: number) => void,
): number {
  let found = 0;
  scanBlocks(meta, total, wanted, (blkno, bytes, v) => {
    if (v.getBigUint64(8, true) !== fsid) return;
    found++;
    add(blkno, bytes);
  }, unreadable);
  return found;
}

/** Visits the wanted blocks with one of the format's magics, in large reads. */
function scanBlocks(
  meta: Device,
  total: number,
  wanted: (blkno: number) => boolean,
  visit: (blkno: number, bytes: Uint8Array, v: DataView) => void,
  unreadable: (blkno: number) => void,
): void {
  const window = meta.allocBuffer(SCAN_BLOCKS * LG_SIZE);
  let nr = 1;
  for (let first = META_DEV_START_BLKNO; first < total; first += nr) {
    nr = 1;
    if (!wanted(first)) continue;
    while (nr < SCAN_BLOCKS && first + nr < total && wanted(first + nr)) nr++;
    const run = window.subarray(0, nr * LG_SIZE);
    const whole = couldRead(meta, run, first);
    for (let i = 0; i < nr; i++) {
      const bytes = run.subarray(i * LG_SIZE, (i + 1) * LG_SIZE);
      // If the large read failed, read block by block, so that a bad sector loses only one block.
      if (!whole && !couldRead(meta, bytes, first + i)) {
        unreadable(first + i);
        continue;
      }
      const v = new DataView(bytes.buffer, bytes.byteOffset, LG_SIZE);
      if (hasLargeMagic(v)) visit(first + i, bytes, v);
    }
  }
}

function couldRead(meta: Device, into: Uint8Array, blkno: number): boolean {
  try {
    meta.read(into, blkno * LG_SIZE);
    return true;
  } catch (e) {
    if (e instanceof DeviceError) return false;
    throw e;
  }
}

/**
 * Notes in the dump that the volume has a cluster key, without the key itself. Otherwise a volume
 * that is restored to new devices would pass for one that never had a key, and let any host join.
 */
function withholdKey(meta: Device, data: Device | undefined, fsid: bigint, to: DumpWriter): void {
  const record = data ? readKeyRecord(meta, () => data, fsid) : readKeyCopy(meta, "meta", fsid);
  if (record === null || isIntact(record) && record.secret === null) return;
  const block = new Uint8Array(SM_SIZE);
  encodeWithheldKey(block, fsid);
  to.add(SMALL_META, META_KEY_OFFSET, block);
}
