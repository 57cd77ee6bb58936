/** Reads the parts of a piece from one copy of its pack, and checks them. */

import type { Range } from "../../../fs/live/volume.ts";
import { DamageError } from "../../base/errors.ts";
import type { Hashers } from "../../base/hasher.ts";
import { type ReadableTarget, readRange, type Target } from "../../base/target.ts";
import { type ChunkPiece, decodeTable, tableRange } from "../../stored/pack/chunks.ts";
import { type Piece, sha256Of } from "../../stored/pack/manifest.ts";
import { clipped, decodeMap } from "../../stored/pack/sparse_map.ts";
import type { CopyLocation } from "../../stored/copies/listing.ts";

export interface Fetched {
  /** The ranges in which the piece has data, counted from its start. They are already checked. */
  readonly ranges: readonly Range[];
  /** The bytes of `ranges`. **Not checked until the iteration has ended** without a DamageError. */
  readonly data: AsyncIterable<Uint8Array>;
}

/**
 * Returns a function that receives a piece's data in order, splits it at the holes, and yields each
 * part with its offset in the file.
 */
export function placerOf(piece: Piece, ranges: readonly Range[]) {
  let nr = 0, filled = 0;
  return function* (rest: Uint8Array): Generator<[part: Uint8Array, offset: number]> {
    while (rest.length > 0) {
      const { offset, length } = ranges[nr], part = rest.subarray(0, length - filled);
      yield [part, piece.offset + offset + filled];
      rest = rest.subarray(part.length);
      if ((filled += part.length) === length) [nr, filled] = [nr + 1, 0];
    }
  };
}

/** A piece or a chunk, together with the copy of its pack from which it is read. */
export interface PieceCopy extends CopyLocation {
  readonly piece: ChunkPiece;
  /** If set, reads go through this reader rather than directly to `target`. */
  readonly source?: ReadableTarget;
}

/**
 * The largest gap between two pieces that one request reads. It is large enough for a file's tar
 * headers, but not much larger, because unwanted bytes are billed too.
 */
export const GAP_BYTES = 8 << 10;

export const dataSpan = ({ at, length }: Piece): Range => ({ offset: at, length });

/**
 * Reads and checks the piece's map of holes, and returns the ranges in which the piece has data.
 */
export async function readRanges(
  { target, source = target, key, piece }: PieceCopy,
): Promise<Range[]> {
  if (piece.map === undefined) return [{ offset: 0, length: piece.length }];
  const { map, at, offset, bytes, length } = piece.within ?? piece;
  const found = await readRange(source, key, { offset: at - map!.length, length: map!.length });
  if (sha256Of(found) !== map!.sha256) {
    throw new DamageError(`the map of holes before byte ${at} has a wrong checksum`);
  }
  const own = { offset: piece.offset - offset, length: piece.bytes };
  return clipped(decodeMap(found, bytes, length), own);
}

/** The checksums of the piece's chunks. */
export const readTable = async (
  { target, source = target, key, piece }: PieceCopy,
): Promise<string[]> => decodeTable(await readRange(source, key, tableRange(piece)), piece);

/** Yields the piece's data, and throws a DamageError at the end if the checksum is wrong. */
export async function* dataOf(
  { target, source = target, key, piece }: PieceCopy,
  hashers: Hashers,
) {
  const { at, length, sha256, link } = piece;
  using hasher = hashers.begin({ length, link });
  let left = length;
  for await (const chunk of length > 0 ? source.read(key, { range: dataSpan(piece) }) : []) {
    if ((left -= chunk.length) < 0) break;
    await hasher.update(chunk);
    yield chunk;
  }
  if (left !== 0 || (await hasher.finish()).sha256 !== sha256) {
    throw new DamageError(`the data at byte ${at} has a wrong checksum`);
  }
}

/** Returns a reader of the target that bypasses this host's caches. */
export function uncachedOn(target: Target): ReadableTarget {
  // Do not bypass the cache of a tape target. It holds only the last tape record, and bypassing it
  // would rewind the tape for each piece in that record.
  const uncached = target.media === undefined;
  return { read: (key, options) => target.read(key, { ...options, uncached }) };
}

/**
 * Verifies the piece in one copy, bypassing this host's caches. Throws a DamageError if it is bad.
 */
export async function readPieceBack(
  copy: PieceCopy,
  hashers: Hashers,
  onData?: (n: number) => void,
) {
  const source = uncachedOn(copy.target);
  await readRanges({ ...copy, source });
  for await (const part of dataOf({ ...copy, source }, hashers)) onData?.(part.length);
}
