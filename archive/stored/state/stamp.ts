/**
 * Reads and writes stamps: the attributes of a file that say where in the packs the contents of a
 * version are stored (docs/spec/archive-format.md). A stamp has one attribute for each piece of the
 * file, and one *tag* for each pack, by which the volume finds the pack's files.
 *
 * Invariants:
 * - A piece's attribute is named after its offset, and pieces are set from the last to the first.
 *   So if a piece exists, the rest of the file does too, after any crash and even if two processes
 *   divide the file at different offsets.
 * - A version's pieces are removed only after later contents have their stamp.
 * - The pieces of an unfinished copy have names with a suffix, and so do those of a copy that was
 *   made while the file was changing. They keep their packs from being reclaimed, but never count
 *   as the current version's stamp, and never overwrite a piece of that stamp.
 * - Stamps are ordered by data_seq first, because an inode that fsck has recreated counts its
 *   versions from 1 again.
 */

import { stampXattr } from "../../../format/archive_names.ts";
import {
  type InodeChange,
  type InodeInfo,
  type NewXattr,
  valueOf,
  type Volume,
} from "../../../fs/live/volume.ts";
import type { Extent, Piece } from "../pack/manifest.ts";
import { PREFIX } from "./home.ts";

export interface Stamp {
  readonly dataVersion: bigint;
  readonly dataSeq: number;
  readonly size: number;
  /** The pieces in file order, which cover bytes 0 to `size`. There is at least one. */
  readonly pieces: readonly Piece[];
}

/** One attribute of a stamp. */
export interface StampPiece extends Omit<Stamp, "pieces"> {
  readonly piece: Piece;
  /** Set if the piece belongs to a copy that has not reached the end of the file. */
  readonly isUnfinished?: true;
}

/** The suffix after the offset in the name of a piece's attribute. */
type Suffix = "" | ".changing" | ".unfinished";

type Xattrs = InodeInfo["xattrs"];

/**
 * The first of the three numbers that name the volume's total for a pack. It spells "ARCH" in
 * ASCII.
 */
const TOTALS = 1095910216n;
const PACK_TAG = `scoutfs.hide.srch.totl.archive.${TOTALS}.`;
const PIECE_NAME = /^scoutfs\.hide\.archive\.(\d+)(?:\.(\d+)(\.changing|\.unfinished)?)?$/;
const CHECKSUM = "[0-9a-f]{64}", DATA = `\\d+ \\d+ ${CHECKSUM}(?: \\d+ ${CHECKSUM})?`;
const PIECE_VALUE = new RegExp(
  `^([123]) (\\d+) (\\d+) (\\d+) ([0-9a-f]{16}) (${DATA})` +
    `(?: table ([1-9]\\d*) (${CHECKSUM})(?: within (\\d+) (\\d+) (${DATA}))?)?$`,
);
/** Matches the usual piece of a small file, which has no holes and no table of chunk checksums. */
const PLAIN_VALUE = new RegExp(
  `^1 (\\d+) (\\d+) (\\d+) ([0-9a-f]{16}) (\\d+) (\\d+) (${CHECKSUM})$`,
);

/** Whether an attribute is one of those that the archive sets. */
export const isArchiveXattr = (name: string): boolean =>
  /^scoutfs\.hide\.(indx\.|totl\.|srch\.totl\.)?archive\./.test(name);

/** Whether an attribute is a piece of a stamp, or the tag of a pack. */
export const isStampXattr = (name: string): boolean =>
  PIECE_NAME.test(name) || name.startsWith(PACK_TAG);

/**
 * The last result of `packTag`. It is cached because consecutive files usually share a pack, and
 * computing a tag allocates a bigint.
 */
let lastTag = { pack: "", name: "" };

/**
 * Returns the name of the attribute by which the volume finds a pack's files and totals their
 * bytes.
 */
export function packTag(pack: string): string {
  if (lastTag.pack !== pack) lastTag = { pack, name: `${PACK_TAG}${BigInt(`0x${pack}`)}.0` };
  return lastTag.name;
}

/**
 * Yields the ids of the packs that are used by some file's stamp, whether or not the packs have
 * records. Yields only the ids that begin with `prefix`, in ascending order and starting at
 * `first`.
 */
export async function* packsInUse(
  volume: Volume,
  prefix = "",
  first = prefix.padEnd(16, "0"),
): AsyncIterable<string> {
  const [from, to] = [first, prefix.padEnd(16, "f")].map((id) => BigInt(`0x${id}`));
  for await (const totals of volume.totals(TOTALS, from, to)) {
    for (const { name } of totals) yield name[1].toString(16).padStart(16, "0");
  }
}

const pieceName = (version: bigint, offset: number, suffix: Suffix): string =>
  offset === 0 && suffix === "" ? stampXattr(version) : `${PREFIX}${version}.${offset}${suffix}`;

const dataText = ({ at, length, sha256, map }: Extent): string =>
  `${at} ${length} ${sha256}${map === undefined ? "" : ` ${map.length} ${map.sha256}`}`;

function extentOf(offset: number, bytes: number, data: string): Extent {
  const [at, length, sha256, mapLength, mapChecksum] = data.split(" ");
  const dense = { offset, bytes, at: +at, length: +length, sha256 };
  return mapChecksum ? { ...dense, map: { length: +mapLength, sha256: mapChecksum } } : dense;
}

function newAttributeOf(
  { dataVersion, size }: Omit<Stamp, "dataSeq" | "pieces">,
  piece: Piece,
  suffix: Suffix,
): NewXattr {
  const { table, within } = piece;
  let rest = ` ${size} ${piece.bytes} ${piece.pack} ${dataText(piece)}`;
  if (table) rest += ` table ${table.chunkBytes} ${table.sha256}`;
  if (within) rest += ` within ${within.offset} ${within.bytes} ${dataText(within)}`;
  return [
    pieceName(dataVersion, piece.offset, suffix),
    table?.chained ? "3 " : table ? "2 " : "1 ",
    rest,
  ];
}

function attributeOf(one: StampPiece): [string, string] {
  const suffix = one.isUnfinished ? ".unfinished" : one.piece.changing ? ".changing" : "";
  const xattr = newAttributeOf(one, one.piece, suffix);
  return [xattr[0], valueOf(xattr, one.dataSeq)];
}

function pieceAt(
  xattrs: Xattrs,
  dataVersion: bigint,
  offset: number,
  suffix: Suffix,
): StampPiece | null {
  const value = xattrs.get(pieceName(dataVersion, offset, suffix)) ?? "";
  const plain = suffix === "" ? PLAIN_VALUE.exec(value) : null;
  if (plain !== null) {
    const [, dataSeq, size, bytes, pack, at, length, sha256] = plain;
    const piece = { pack, offset, bytes: +bytes, at: +at, length: +length, sha256 };
    return { dataVersion, dataSeq: +dataSeq, size: +size, piece };
  }
  const match = PIECE_VALUE.exec(value);
  if (match === null) return null;
  const [, format, dataSeq, size, bytes, pack, data, chunkBytes, tableChecksum, ...within] = match;
  if ((format === "1") !== (tableChecksum === undefined)) return null;
  const kind = format === "3" && { chained: true as const };
  const piece: Piece = {
    pack,
    ...extentOf(offset, +bytes, data),
    ...tableChecksum && { table: { chunkBytes: +chunkBytes, sha256: tableChecksum, ...kind } },
    ...within[0] && { within: extentOf(+within[0], +within[1], within[2]) },
    ...suffix === ".changing" && { changing: true },
  };
  const found = { dataVersion, dataSeq: +dataSeq, size: +size, piece };
  return suffix === ".unfinished" ? { ...found, isUnfinished: true } : found;
}

/**
 * Parses the attribute `name`. Returns undefined if it is not a piece, and null if it is a piece
 * that cannot be parsed.
 */
function pieceNamed(xattrs: Xattrs, name: string): StampPiece | null | undefined {
  const match = PIECE_NAME.exec(name);
  if (match === null) return undefined;
  return pieceAt(xattrs, BigInt(match[1]), +(match[2] ?? 0), (match[3] ?? "") as Suffix);
}

function stampOfVersion(xattrs: Xattrs, dataVersion: bigint, suffix: Suffix = ""): Stamp | null {
  const pieces: Piece[] = [];
  for (let offset = 0, size: number | undefined;;) {
    const found = pieceAt(xattrs, dataVersion, offset, suffix);
    if (found === null || found.size !== (size ??= found.size)) return null;
    pieces.push(found.piece);
    offset += found.piece.bytes;
    if (offset === size) return { dataVersion, dataSeq: found.dataSeq, size, pieces };
    if (found.piece.bytes === 0) return null;
  }
}

/** Whether the contents were read while the file was being changed. */
export const isChanging = (pieces: readonly Piece[]): boolean => pieces[0]?.changing === true;

/** Returns the file's stamps that have all of their pieces. */
function wholeStamps(xattrs: Xattrs): Stamp[] {
  const stamps: Stamp[] = [];
  for (const name of xattrs.keys()) {
    const [, version, offset, suffix = ""] = PIECE_NAME.exec(name) ?? [];
    const isFirst = suffix === "" ? offset === undefined : suffix === ".changing" && offset === "0";
    const stamp = version && isFirst && stampOfVersion(xattrs, BigInt(version), suffix as Suffix);
    if (stamp) stamps.push(stamp);
  }
  // Sort `changing` stamps last, since `newestStamp` takes the first of two equally new stamps.
  return stamps.sort((a, b) => +isChanging(a.pieces) - +isChanging(b.pieces));
}

type Age = Pick<Stamp, "dataSeq" | "dataVersion">;

const isLater = (a: Age, b: Age): boolean =>
  a.dataSeq === b.dataSeq ? a.dataVersion > b.dataVersion : a.dataSeq > b.dataSeq;

/** Returns the stamp of the newest copied contents, which need not be the current contents. */
export const newestStamp = (xattrs: Xattrs): Stamp | null =>
  wholeStamps(xattrs).reduce<Stamp | null>((a, b) => a === null || isLater(b, a) ? b : a, null);

/**
 * Returns the pieces of all of a file's stamps, including incomplete stamps. Each of these pieces
 * keeps its pack from being reclaimed.
 */
export function stampedPieces(xattrs: Xattrs): StampPiece[] {
  const stamps = wholeStamps(xattrs);
  const all = stamps.flatMap(({ pieces, ...stamp }) =>
    pieces.map((piece) => ({ ...stamp, piece }))
  );
  for (const name of xattrs.keys()) {
    const [, version, , suffix] = PIECE_NAME.exec(name) ?? [];
    const isItsStamp = ({ dataVersion, pieces }: Stamp) =>
      dataVersion === BigInt(version) && suffix === (isChanging(pieces) ? ".changing" : undefined);
    // If the version has a complete stamp, skip its other pieces. They are left over from a copy
    // that divided the file at other offsets.
    if (version === undefined || stamps.some(isItsStamp)) continue;
    const found = pieceNamed(xattrs, name);
    if (found) all.push(found);
  }
  return all;
}

/** Returns the name of a piece's attribute that cannot be parsed, if the file has one. */
export const unknownPiece = (xattrs: Xattrs): string | undefined =>
  xattrs.keys().find((name) => pieceNamed(xattrs, name) === null);

type StampFields = Pick<InodeInfo, "xattrs" | "dataVersion" | "dataSeq" | "size">;

/** Returns the stamp of the file's current version, or null. */
export function currentStamp(file: StampFields): Stamp | null {
  const stamp = stampOfVersion(file.xattrs, file.dataVersion);
  return stamp?.size === file.size ? stamp : null;
}

/**
 * Like `currentStamp`, but returns null for a non-empty, fully online file whose data_seq differs
 * from the stamp's, because that file must first be compared with the stamp. Either the file was
 * truncated to its own size, or its version number has been reused.
 */
export function trustedStamp(file: InodeInfo): Stamp | null {
  const stamp = currentStamp(file);
  const isTrusted = stamp?.dataSeq === file.dataSeq || file.size === 0 || file.offlineBlocks > 0;
  return isTrusted ? stamp : null;
}

/** Whether the file has a stamp of its version that `trustedStamp` rejects. */
export const mustConfirmStamp = (file: InodeInfo): boolean =>
  trustedStamp(file) === null && currentStamp(file) !== null;

/**
 * Returns the stamp from which the file's offline blocks are staged. That can be the stamp of an
 * earlier version: on the kernel module, `fallocate` can grow an offline file, which changes the
 * version but neither the data_seq nor any data.
 */
export function stampForStaging(file: StampFields): Stamp | null {
  const current = currentStamp(file);
  if (current !== null) return current;
  const stamp = newestStamp(file.xattrs);
  if (stamp === null || isChanging(stamp.pieces)) return null;
  return stamp.dataSeq === file.dataSeq && stamp.size <= file.size ? stamp : null;
}

type XattrChanges = Required<Pick<InodeChange, "set" | "remove">>;

function tagsOf(pieces: readonly Piece[]): Map<string, string> {
  const tags = new Map<string, string>();
  for (const { pack, length } of pieces) {
    const tag = packTag(pack);
    tags.set(tag, `${+(tags.get(tag) ?? 0) + length}`);
  }
  return tags;
}

/**
 * Returns the names of the file's attributes that a new stamp may replace. It omits the pieces and
 * tags of any stamp that is newer than `file`, going by `dataSeq` and `dataVersion`.
 */
export function replaceableNames(file: StampFields): string[] {
  const later = stampedPieces(file.xattrs).filter((stamp) => isLater(stamp, file));
  const kept = new Set(later.flatMap((one) => [attributeOf(one)[0], packTag(one.piece.pack)]));
  return [...file.xattrs.keys()].filter((name) => !kept.has(name));
}

/**
 * Returns the changes that set a stamp and remove the file's outdated stamps. `had` lists the
 * attributes that may be removed. It must not include those of a newer stamp (`replaceableNames`).
 */
export function stamping({ pieces, ...stamp }: Stamp, had: readonly string[]): XattrChanges {
  const tags = tagsOf(pieces), version = `${stamp.dataVersion}`;
  const isOutdated = (name: string) => {
    if (name.startsWith(PACK_TAG)) return !tags.has(name);
    const [, other, , suffix] = PIECE_NAME.exec(name) ?? [];
    // Keep the version's ordinary pieces, even when setting a `changing` stamp: another process may
    // have completed the version's real stamp.
    const stays = suffix === undefined || (suffix === ".changing" && isChanging(pieces));
    return other !== undefined && !(other === version && stays);
  };
  return {
    set: [...tags, ...pieces.toReversed().map((piece) => attributeOf({ ...stamp, piece }))],
    remove: had.filter(isOutdated),
  };
}

/**
 * Returns the names of outdated pieces and tags that remain beside the file's stamp `own`. A crash
 * or two concurrent copiers can leave them, and their packs could then never be reclaimed. Returns
 * nothing if the file has no piece of another version, or if some piece cannot be parsed.
 */
export function leftoverNames(file: StampFields, own: Stamp): readonly string[] {
  const ofOtherVersion = (name: string) =>
    (PIECE_NAME.exec(name)?.[1] ?? `${own.dataVersion}`) !== `${own.dataVersion}`;
  return file.xattrs.keys().some(ofOtherVersion) && unknownPiece(file.xattrs) === undefined
    ? stamping(own, replaceableNames(file)).remove
    : [];
}

/** Returns the attributes that note the pieces which an unfinished copy has stored in one pack. */
export const unfinishedAttributes = (all: readonly StampPiece[]): [string, string][] => [
  ...tagsOf(all.map(({ piece }) => piece)),
  ...all.map((one) => attributeOf({ ...one, isUnfinished: true })),
];

export const unfinishedName = ({ dataVersion, piece }: StampPiece): string =>
  pieceName(dataVersion, piece.offset, ".unfinished");

/**
 * Returns the attributes that stamp a file which is about to be created, and so has no data_seq
 * yet. The pieces get no `.changing` suffix: the new file has exactly these contents, even if the
 * original was changing while it was copied.
 */
export const stampOfNewFile = (stamp: Omit<Stamp, "dataSeq">): NewXattr[] => [
  ...tagsOf(stamp.pieces),
  ...stamp.pieces.toReversed().map((piece) => newAttributeOf(stamp, piece, "")),
];

/**
 * Returns the changes that update a file's stamps after its pieces have moved out of the pack
 * `from`. `movedTo` returns a piece's new location, or undefined if the piece stays in `from`.
 */
export function restamping(
  all: readonly StampPiece[],
  from: string,
  movedTo: (piece: Piece) => Piece | undefined,
): XattrChanges {
  const after = all.map((one) => {
    const piece = one.piece.pack === from ? movedTo(one.piece) : undefined;
    return piece === undefined ? one : { ...one, piece };
  });
  const moved = after.filter((one, i) => one !== all[i]);
  const tags = tagsOf(after.map(({ piece }) => piece));
  const changed = new Set(moved.map(({ piece }) => packTag(piece.pack)));
  return {
    set: [...[...tags].filter(([name]) => changed.has(name)), ...moved.map(attributeOf)],
    remove: tags.has(packTag(from)) ? [] : [packTag(from)],
  };
}
