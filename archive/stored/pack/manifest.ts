/**
 * Defines, parses and fetches manifests. The manifest is a pack's last member, and lists the pack's
 * contents as lines of JSON (docs/spec/archive-format.md): a head, one entry for each piece of a
 * file, and a trailer. The trailer lets a reader find and verify the manifest without reading the
 * rest of the pack.
 *
 * The trailer's *seal* is the SHA-256 of all bytes of the pack before the trailer, except the
 * files' data. Those bytes include the checksums of the data, so the seal identifies the whole pack
 * without hashing the data a second time.
 */

import { createHash } from "node:crypto";
import { textOfBytes } from "../../../format/text.ts";
import { SM_SIZE } from "../../../format/constants.ts";
import type { Range, Time } from "../../../fs/live/volume.ts";
import {
  DamageError,
  isColdFailure,
  isTargetFailure,
  NotUnderstoodError,
} from "../../base/errors.ts";
import { NEWEST_FORMAT } from "../../base/format.ts";
import { readRange, type Target } from "../../base/target.ts";
import { MAX_MAP_BYTES } from "./sparse_map.ts";

export const MAX_MANIFEST_BYTES = 32 << 20;
/**
 * The most pieces that a file with chunk tables may have, since one manifest entry lists them all.
 */
export const MAX_PIECES = 30_000;
/**
 * How many bytes at the end of a pack are read to find the trailer. They cover the trailer, its
 * padding and tar's end mark.
 */
const TAIL_BYTES = 2048;
const NEWLINE = 10;

/** A range of a file, and where its data is in a pack. */
export interface Extent {
  /** Where the range begins in the file. */
  readonly offset: number;
  /** The length of the range in the file, including holes. */
  readonly bytes: number;
  /** Where the range's data begins in the pack. */
  readonly at: number;
  /** The length of the data in the pack, where holes are omitted. */
  readonly length: number;
  readonly sha256: string;
  /**
   * The length and checksum of the sparse map, if the range has holes. The map is stored directly
   * before `at`. A slice (chunks.ts) has no stored map: its map is computed from that of the whole
   * tar member.
   */
  readonly map?: { readonly length: number; readonly sha256: string };
}

export interface ChunkTable {
  readonly chunkBytes: number;
  /** The checksum of the table's text. */
  readonly sha256: string;
  /**
   * Set if the table's lines are intermediate states of the member's SHA-256
   * (base/sha256_chain.ts).
   */
  readonly chained?: true;
}

/**
 * A part of a file's contents: either a whole member of a pack, or a slice of a member (chunks.ts).
 */
export interface Piece extends Extent {
  readonly pack: string;
  /** The member's table of chunks, if it has one. */
  readonly table?: ChunkTable;
  /**
   * The whole tar member that contains this piece. Set only for a slice, such as data that is
   * reused from an earlier version of the file.
   */
  readonly within?: Extent;
  /** True if the file was being changed while this version of it was read. */
  readonly changing?: true;
}

export interface PackHead {
  readonly format: number;
  readonly archive: string;
  /** The fsid of the volume to which the entries' inode numbers refer. */
  readonly volume: string;
  /** The era of that volume. An inode number identifies a file only within its era. */
  readonly era: number;
  readonly pack: string;
  readonly created: number;
  readonly targets: readonly string[];
  /**
   * Set for a later edition (archive/stored/pack/editions.ts): the id of the original pack, and the
   * number of this edition, counted from 1.
   */
  readonly repacked?: { readonly origin: string; readonly edition: number } | undefined;
}

/**
 * A file as it was when it was copied. Code that uses one of its paths must validate the components
 * first.
 */
export interface PackedFile {
  readonly path: string;
  /** The file's other paths (hard links). A very long list is incomplete. */
  readonly links: readonly string[];
  readonly ino: number;
  /** The data_version, in decimal. */
  readonly version: string;
  readonly size: number;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly mtime: Time;
  /** Distinguishes two files that have had the same inode number. Older packs lack this field. */
  readonly crtime?: Time | undefined;
  readonly xattrs: readonly (readonly [name: string, value: string])[];
}

export interface ManifestEntry extends PackedFile {
  readonly piece: Piece;
  /** The part number in the member's name (names.ts). Set only for a piece with a chunk table. */
  readonly part?: number | undefined;
  /** The checksums of the piece's chunks, if it has a chunk table. */
  readonly chunks?: readonly string[] | undefined;
  /** The piece's ranges of data, if it has a chunk table and holes. */
  readonly ranges?: readonly Range[] | undefined;
  /**
   * All earlier pieces of the file, in order. Set only on the last piece of a file that has several
   * pieces with chunk tables.
   */
  readonly before?: readonly Piece[] | undefined;
}

export interface Trailer {
  /** The length in bytes of the manifest's lines before the trailer. */
  readonly length: number;
  /** The checksum of those lines. */
  readonly sha256: string;
  readonly seal: string;
}

export interface Manifest {
  readonly head: PackHead;
  readonly entries: readonly ManifestEntry[];
  readonly trailer: Trailer;
}

export const sha256Of = (bytes: Uint8Array): string =>
  createHash("sha256").update(bytes).digest("hex");

/** Returns the prefix that the keys of all copies of a pack share. */
export const packPrefix = (pack: string): string => `packs/${pack.slice(0, 2)}/${pack}.`;
/** Returns the key of a pack's copy. A copy that replaces a bad one uses the next `generation`. */
export const packKey = (pack: string, generation = 0): string =>
  `${packPrefix(pack)}${generation === 0 ? "" : `${generation}.`}tar`;
export const packOfKey = (key: string): string | null =>
  /^packs\/..\/([0-9a-f]{16})\.(\d+\.)?tar$/.exec(key)?.[1] ?? null;
/**
 * Returns the key of a separate copy of the pack's manifest. Cold targets and tape targets store
 * that copy, so that the manifest can be read without a thaw or a cartridge.
 */
export const manifestKey = (pack: string): string => `manifests/${pack.slice(0, 2)}/${pack}.jsonl`;

/**
 * Returns the path of the pack's head inside the tar file. It is below `.archive`, so that it
 * cannot collide with a packed file: files in that directory are never packed.
 */
export const headPath = (pack: string): string => `.archive/pack-${pack}.json`;
export const manifestPath = (pack: string): string => `.archive/manifest-${pack}.jsonl`;

// These checks are written by hand, because a schema library takes longer to validate an entry than
// it takes to hash the entry's file.
const isCount = (n: unknown): boolean => Number.isSafeInteger(n) && n as number >= 0;
const isText = (s: unknown): s is string => typeof s === "string";
const isTexts = (list: unknown): boolean => Array.isArray(list) && list.every(isText);
const isTime = (t: Time): boolean => Number.isInteger(t?.sec) && isCount(t.nsec);
const isChecksum = (s: unknown): boolean => isText(s) && /^[0-9a-f]{64}$/.test(s);

const isHead = (h: PackHead): boolean =>
  isTexts([h.archive, h.volume, h.pack]) && isCount(h.era) && isCount(h.created) &&
  isTexts(h.targets) &&
  (h.repacked === undefined || isText(h.repacked?.origin) && isCount(h.repacked.edition));
const isTrailer = (t: Trailer): boolean =>
  isCount(t.length) && t.length <= MAX_MANIFEST_BYTES && isChecksum(t.sha256) && isChecksum(t.seal);

function isExtent({ offset, bytes, at, length, sha256, map }: Extent): boolean {
  const fitsMap = map === undefined ? length === bytes : isCount(map?.length) &&
    map.length <= Math.min(at, MAX_MAP_BYTES) && isChecksum(map.sha256) && length <= bytes;
  return [offset, bytes, at, length].every(isCount) && isChecksum(sha256) && fitsMap;
}

const isTable = (table: Piece["table"]): boolean =>
  isCount(table?.chunkBytes) && table!.chunkBytes > 0 && table!.chunkBytes % SM_SIZE === 0 &&
  isChecksum(table!.sha256) && (table!.chained ?? true) === true;

const isSlice = ({ offset, bytes, at, length, map, table, within }: Piece): boolean =>
  isTable(table) && within !== null && isExtent(within!) && (!map || !!within!.map) &&
  offset >= within!.offset &&
  offset + bytes <= within!.offset + within!.bytes && at >= within!.at &&
  at + length <= within!.at + within!.length && (at - within!.at) % table!.chunkBytes === 0;

const isPiece = (piece: Piece, size: number): boolean =>
  isText(piece?.pack) && /^[0-9a-f]{16}$/.test(piece.pack) && isExtent(piece) &&
  piece.offset + piece.bytes <= size && (piece.table === undefined || isTable(piece.table)) &&
  (piece.within === undefined || isSlice(piece)) && (piece.changing ?? true) === true;

const isAbsentOrListOf = <T>(list: readonly T[] | undefined, isSound: (one: T) => boolean) =>
  list === undefined || Array.isArray(list) && list.every(isSound);

const hasSoundLists = ({ part = 0, chunks, ranges, before, size }: ManifestEntry): boolean =>
  isCount(part) && isAbsentOrListOf(chunks, isChecksum) &&
  isAbsentOrListOf(ranges, (range) => isCount(range?.offset) && isCount(range.length)) &&
  isAbsentOrListOf(before, (piece) => isPiece(piece, size));

const isEntry = (e: ManifestEntry, pack: string): boolean =>
  isText(e.path) && isTexts(e.links) && isText(e.version) && /^\d{1,20}$/.test(e.version) &&
  [e.ino, e.size, e.mode, e.uid, e.gid].every(isCount) && isTime(e.mtime) &&
  (e.crtime === undefined || isTime(e.crtime)) && Array.isArray(e.xattrs) &&
  e.xattrs.every((pair) => isTexts(pair) && pair.length === 2) &&
  e.piece?.pack === pack && isPiece(e.piece, e.size) && e.piece.within === undefined &&
  hasSoundLists(e);

function parseLine<T>(line: string, what: string, isSound: (value: T) => boolean): T {
  try {
    const value = JSON.parse(line);
    if (value !== null && isSound(value)) return value;
  } catch (e) {
    if (!(e instanceof SyntaxError)) throw e;
  }
  throw new DamageError(`the manifest's ${what} is damaged`);
}

/**
 * Parses the last line of `bytes` as a trailer, and also returns where that line begins and ends.
 */
function trailerIn(bytes: Uint8Array): { trailer: Trailer; from: number; to: number } {
  const to = bytes.lastIndexOf(NEWLINE) + 1, from = bytes.lastIndexOf(NEWLINE, to - 2) + 1;
  return { trailer: parseLine(textOfBytes(bytes.subarray(from, to)), "end", isTrailer), from, to };
}

export function parseManifest(bytes: Uint8Array, pack: string): Manifest {
  const { head, entries, trailer } = scanManifest(bytes, pack);
  return { head, entries: [...entries], trailer };
}

function* linesOf(body: Uint8Array): Generator<string, void> {
  for (let at = 0, end; at < body.length; at = end + 1) {
    end = body.indexOf(NEWLINE, at);
    yield textOfBytes(body.subarray(at, end));
  }
}

/**
 * Like `parseManifest`, but parses and checks each entry only when the caller takes it. A caller
 * that keeps no entries thus needs no memory for them.
 */
export function scanManifest(bytes: Uint8Array, pack: string) {
  const { trailer, from, to } = trailerIn(bytes), body = bytes.subarray(0, from);
  if (to !== bytes.length || from !== trailer.length || sha256Of(body) !== trailer.sha256) {
    throw new DamageError("the manifest has a wrong checksum");
  }
  const lines = linesOf(body), first = lines.next().value ?? "";
  const { format } = parseLine(first, "head", (h: PackHead) => isCount(h.format));
  if (format < 1 || format > NEWEST_FORMAT) {
    throw new NotUnderstoodError(`pack ${pack} has format ${format}: it needs a newer scoutfs`);
  }
  const head = parseLine(first, "head", isHead);
  if (head.pack !== pack) throw new DamageError("it holds another pack");
  const isSound = (entry: ManifestEntry) => isEntry(entry, pack);
  return { head, entries: lines.map((line) => parseLine(line, "list", isSound)), trailer };
}

/**
 * Reads the manifest of the pack whose key (see `packKey`) is `packAt`, without reading or thawing
 * the pack's files. If the only manifest is inside a cold pack, this throws a TargetError of kind
 * `cold` or `thawing`, so that nobody takes the manifest for missing.
 */
export async function readManifest(target: Target, packAt: string): Promise<Manifest> {
  const pack = packOfKey(packAt)!, apart = manifestKey(pack);
  const isApart = async () => (await Array.fromAsync(target.list(apart))).length > 0;
  if (target.media !== undefined) return manifestIn(target, await isApart() ? apart : packAt, pack);
  try {
    return await manifestIn(target, target.isCold ? apart : packAt, pack);
  } catch (e) {
    // Try the manifest's other location. The target's setting `cold`, which decides whether a
    // separate manifest is stored, may have been different when the pack was stored.
    if (target.isCold && isTargetFailure(e, "missing")) return manifestIn(target, packAt, pack);
    if (isColdFailure(e) && await isApart()) return manifestIn(target, apart, pack);
    throw e;
  }
}

async function manifestIn(target: Target, key: string, pack: string): Promise<Manifest> {
  const read = (range: Range) => readRange(target, key, range);
  return parseManifest(await manifestBytes(await target.sizeOf(key), read), pack);
}

/** Returns the unchecked bytes of the manifest at the end of an object of `size` bytes. */
export async function manifestBytes(size: number, read: (range: Range) => Promise<Uint8Array>) {
  const tailAt = Math.max(0, size - TAIL_BYTES);
  const { trailer, from, to } = trailerIn(await read({ offset: tailAt, length: size - tailAt }));
  const offset = Math.max(0, tailAt + from - trailer.length);
  return await read({ offset, length: tailAt + to - offset });
}
