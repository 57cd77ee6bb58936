/**
 * Stamps: the attributes by which a file says where the contents of a version are
 * (docs/spec/archive-format.md).
 *
 * Invariants:
 * - A piece is named by its offset, and pieces are set from the last to the first. So whatever
 *   follows a piece is there, after any crash and also when two processes cut a file differently.
 * - The pieces of a version go only when a later version has its stamp.
 */

import type { InodeChange, InodeInfo, Volume } from "../../fs/live/volume.ts";
import type { Piece } from "../pack/manifest.ts";
import { PREFIX } from "./home.ts";

export interface Stamp {
  readonly dataVersion: bigint;
  readonly dataSeq: number;
  readonly size: number;
  /** One behind the other, from byte 0 to `size`; at least one. */
  readonly pieces: readonly Piece[];
}

type Xattrs = InodeInfo["xattrs"];

/** The first number of our totals: "ARCH". */
const TOTALS = 1095910216n;
const PACK_TAG = `scoutfs.hide.srch.totl.archive.${TOTALS}.`;
const PIECE_NAME = /^scoutfs\.hide\.archive\.(\d+)(\.\d+)?$/;
const PIECE_VALUE =
  /^1 (\d+) (\d+) (\d+) ([0-9a-f]{16}) (\d+) (\d+) ([0-9a-f]{64})(?: (\d+) ([0-9a-f]{64}))?$/;

/** Whether an attribute is one of those that the archive sets. */
export const isArchiveXattr = (name: string): boolean =>
  /^scoutfs\.hide\.(indx\.|srch\.totl\.)?archive\./.test(name);

/** Finds the files of a pack, and sums up what is alive in it. */
export const packTag = (pack: string): string => `${PACK_TAG}${BigInt(`0x${pack}`)}.0`;

/** The ids of all packs that the tag of some file names, with or without a record. */
export async function* packsInUse(volume: Volume): AsyncIterable<string> {
  for await (const packs of volume.totalsUnder(TOTALS)) {
    for (const pack of packs) yield pack.toString(16).padStart(16, "0");
  }
}

const pieceName = (version: bigint, offset: number): string =>
  offset === 0 ? `${PREFIX}${version}` : `${PREFIX}${version}.${offset}`;

function pieceValue({ dataSeq, size }: Stamp, p: Piece): string {
  const map = p.map === undefined ? "" : ` ${p.map.length} ${p.map.sha256}`;
  return `1 ${dataSeq} ${size} ${p.bytes} ${p.pack} ${p.at} ${p.length} ${p.sha256}${map}`;
}

function stampOfVersion(xattrs: Xattrs, dataVersion: bigint): Stamp | null {
  const pieces: Piece[] = [];
  for (let offset = 0;;) {
    const match = PIECE_VALUE.exec(xattrs.get(pieceName(dataVersion, offset)) ?? "");
    if (match === null) return null;
    const [, dataSeq, size, bytes, pack, at, length, sha256, mapLength, mapSum] = match;
    const piece = { offset, bytes: +bytes, pack, at: +at, length: +length, sha256 };
    pieces.push(mapSum ? { ...piece, map: { length: +mapLength, sha256: mapSum } } : piece);
    offset += piece.bytes;
    if (offset === +size) return { dataVersion, dataSeq: +dataSeq, size: offset, pieces };
    if (piece.bytes === 0) return null;
  }
}

/** The stamp of the contents that were copied last, which need not be the present ones. */
export function newestStamp(xattrs: Xattrs): Stamp | null {
  let newest: Stamp | null = null;
  for (const name of xattrs.keys()) {
    const match = PIECE_NAME.exec(name);
    if (match === null || match[2] !== undefined) continue;
    const version = BigInt(match[1]);
    if (newest === null || version > newest.dataVersion) {
      newest = stampOfVersion(xattrs, version) ?? newest;
    }
  }
  return newest;
}

type Stamped = Pick<InodeInfo, "xattrs" | "dataVersion" | "dataSeq" | "size">;

/** The stamp of the file's present version. */
export function currentStamp(file: Stamped): Stamp | null {
  const stamp = stampOfVersion(file.xattrs, file.dataVersion);
  return stamp?.size === file.size ? stamp : null;
}

/**
 * The stamp that offline blocks are staged by. On the reference `fallocate` can grow an offline file,
 * which changes its version but neither its data_seq nor a byte.
 */
export function stampForStaging(file: Stamped): Stamp | null {
  const current = currentStamp(file);
  if (current !== null) return current;
  const stamp = newestStamp(file.xattrs);
  return stamp?.dataSeq === file.dataSeq && stamp.size <= file.size ? stamp : null;
}

/** What gives a file the stamp; `had`: the names of its attributes. */
export function stamping(
  stamp: Stamp,
  had: readonly string[],
): Required<Pick<InodeChange, "set" | "remove">> {
  const tags = new Map<string, number>(), { dataVersion } = stamp;
  for (const { pack, length } of stamp.pieces) {
    const tag = packTag(pack);
    tags.set(tag, (tags.get(tag) ?? 0) + length);
  }
  const set: [string, string][] = [];
  for (const [tag, bytes] of tags) set.push([tag, `${bytes}`]);
  for (const piece of stamp.pieces.toReversed()) {
    set.push([pieceName(dataVersion, piece.offset), pieceValue(stamp, piece)]);
  }
  const isOutdated = (name: string) =>
    name.startsWith(PACK_TAG)
      ? !tags.has(name)
      : BigInt(PIECE_NAME.exec(name)?.[1] ?? dataVersion) < dataVersion;
  return { set, remove: had.filter(isOutdated) };
}

/** What moves pieces of a stamp to other places, each by itself. `stamp` has them already. */
export function restamping(
  stamp: Stamp,
  moved: readonly Piece[],
  from: string,
): Required<Pick<InodeChange, "set" | "remove">> {
  const names = new Set(
    moved.flatMap((p) => [packTag(p.pack), pieceName(stamp.dataVersion, p.offset)]),
  );
  return {
    set: stamping(stamp, []).set.filter(([name]) => names.has(name)),
    remove: stamp.pieces.some(({ pack }) => pack === from) ? [] : [packTag(from)],
  };
}
