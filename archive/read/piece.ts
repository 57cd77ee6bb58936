/**
 * Gets the bytes of a piece, checked, from the copies that fetch.ts finds.
 *
 * Invariant: copies that are bad in different chunks give a whole piece.
 */

import type { Range } from "../../fs/live/volume.ts";
import { DamageError } from "../base/errors.ts";
import { type Hashers, inThisThread } from "../base/hasher.ts";
import { type Readable, readRange } from "../base/target.ts";
import { type ChunkPiece, chunksOf, decodeTable, tableRange } from "../pack/chunks.ts";
import { type Piece, sha256Of } from "../pack/manifest.ts";
import { clipped, decodeMap } from "../pack/sparse_map.ts";
import type { CopyLocation } from "../copies/listing.ts";

export interface Fetched {
  /** Where the piece has data, counted from its beginning. Checked. */
  readonly ranges: readonly Range[];
  /** Their bytes. **Not checked until the iteration has ended** without a DamageError. */
  readonly data: AsyncIterable<Uint8Array>;
}

/** The result takes a piece's data in its order, and gives each part between holes with its place in the file. */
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

/** Where the piece has data, from the map in one copy of its pack. */
export async function readRanges(target: Readable, key: string, piece: Piece): Promise<Range[]> {
  if (piece.map === undefined) return [{ offset: 0, length: piece.length }];
  const { map, at, offset, bytes, length } = piece.within ?? piece;
  const found = await readRange(target, key, { offset: at - map!.length, length: map!.length });
  if (sha256Of(found) !== map!.sha256) {
    throw new DamageError(`the map of holes before byte ${at} has a wrong checksum`);
  }
  const own = { offset: piece.offset - offset, length: piece.bytes };
  return clipped(decodeMap(found, bytes, length), own);
}

/** The checksums of the piece's chunks, from one copy of its pack. */
export const readTable = async (target: Readable, key: string, piece: Piece): Promise<string[]> =>
  decodeTable(await readRange(target, key, tableRange(piece)), piece);

/** The data of a piece or a chunk, as `Fetched` has it. */
export async function* dataOf(
  target: Readable,
  key: string,
  { at, length, sha256, link }: ChunkPiece,
  hashers = inThisThread,
) {
  using hasher = hashers.begin({ length, link });
  let left = length;
  for await (const chunk of length > 0 ? target.read(key, { range: { offset: at, length } }) : []) {
    if ((left -= chunk.length) < 0) break;
    await hasher.update(chunk);
    yield chunk;
  }
  if (left !== 0 || (await hasher.finish()).sha256 !== sha256) {
    throw new DamageError(`the data at byte ${at} has a wrong checksum`);
  }
}

/**
 * Calls `read` with one copy after another until it returns. It stays within the bytes of `spanOf`, and
 * gets the piece as it lies in that copy, which may be in another edition of its pack. With
 * `ofAnyVersion` it is also shown where other versions of the file have these bytes of it, so it must check them.
 */
export type FromCopies = <T>(
  spanOf: (found: Piece) => Range,
  read: (target: Readable, key: string, found: Piece) => Promise<T>,
  ofAnyVersion?: boolean,
) => Promise<T>;

export const dataSpan = ({ at, length }: Piece): Range => ({ offset: at, length });

async function* chunkByChunk(from: FromCopies, hashers: Hashers, piece: Piece, ranges: Range[]) {
  const sums = await from(tableRange, readTable);
  for (const { piece: { at, length, sha256, link } } of chunksOf({ piece, ranges }, sums)) {
    const spanOf = (found: Piece) => ({ offset: found.at + at - piece.at, length });
    yield await from(spanOf, async (target, key, found) => {
      const range = spanOf(found), bytes = await readRange(target, key, range);
      if (bytes.length === length && await hashers.sha256Of(bytes, link) === sha256) return bytes;
      throw new DamageError(`the data at byte ${range.offset} has a wrong checksum`);
    }, true);
  }
}

/**
 * Calls `use` again and again until it returns. DamageError: no copy has some part right. TargetError: one
 * that may be good cannot be read now.
 */
export async function fetchPiece<T>(
  from: FromCopies,
  hashers: Hashers,
  piece: Piece,
  use: (fetched: Fetched) => Promise<T>,
): Promise<T> {
  let tried = 0;
  try {
    return await from(dataSpan, async (target, key, found) => {
      tried++;
      const ranges = await readRanges(target, key, found);
      return await use({ ranges, data: dataOf(target, key, found, hashers) });
    }, piece.table === undefined);
  } catch (e) {
    if (!(e instanceof DamageError) || piece.table === undefined || tried === 0) throw e;
    const ranges = await from(dataSpan, readRanges);
    return await use({ ranges, data: chunkByChunk(from, hashers, piece, ranges) });
  }
}

/** Proves that one copy has the piece, past this host's caches. DamageError: its bytes are wrong. */
export async function readPieceBack(
  { target, key }: CopyLocation,
  piece: Piece,
  hashers: Hashers,
  onData: (bytes: number) => void = () => {},
): Promise<void> {
  // A tape has no cache but its last record, and would go back for each piece in that.
  const uncached = target.media === undefined;
  const medium: Readable = { read: (key, options) => target.read(key, { ...options, uncached }) };
  await readRanges(medium, key, piece);
  for await (const part of dataOf(medium, key, piece, hashers)) onData(part.length);
}
