/**
 * Helps to find a piece after its pack has been repacked. A repacked pack is a later *edition* of
 * the original pack: it has a new id and fewer entries, but keeps the original's volume, era and
 * creation time. Restore points cannot be rewritten, so their stamps still name the earlier
 * editions. All editions' ids share a prefix, which says where to look instead, and a piece's
 * checksums identify the piece in the later edition.
 */

import type { Random } from "../../../fs/io/env.ts";
import type { Extent, PackHead, Piece } from "./manifest.ts";
import { paddingOf } from "./tar.ts";

type Edition = Pick<PackHead, "repacked"> & { readonly id: string };

const STEM_DIGITS = 10;
const TAILS = 2 ** 24, MAX_TAIL_STEP = 2 ** 16;
/**
 * Roughly how many bytes a piece needs in a pack besides its data, for its headers and its manifest
 * line.
 */
const PIECE_OVERHEAD = 1000;
/**
 * Like `PIECE_OVERHEAD`, for a piece with a chunk table. Such a piece also needs extended headers
 * and a hard link.
 */
const TABLE_OVERHEAD = 3500;

/**
 * Returns the prefix that the ids of all editions of a pack share. If an unrelated pack has the
 * same prefix, the only effect is that an unneeded pack is kept.
 */
export const stemOf = (pack: string): string => pack.slice(0, STEM_DIGITS);

/**
 * Returns the id for the pack's next edition. The digits after the shared prefix increase with each
 * edition, modulo `TAILS`, so that a new edition does not reuse the id of a removed one.
 */
export function nextEditionId(pack: string, random: Random): string {
  const tail = parseInt(pack.slice(STEM_DIGITS), 16) + 1 + random.below(MAX_TAIL_STEP);
  return stemOf(pack) + (tail % TAILS).toString(16).padStart(16 - STEM_DIGITS, "0");
}

export const latestFirst = (a: Edition, b: Edition): number =>
  (b.repacked?.edition ?? 0) - (a.repacked?.edition ?? 0) || (a.id < b.id ? 1 : -1);

/**
 * Returns the piece that describes the whole tar member in which `piece` lies. Unless `piece` is a
 * slice (chunks.ts), that is `piece` itself, without the flag `changing`.
 */
export function memberOf({ within, changing: _, ...piece }: Piece): Piece {
  return within === undefined ? piece : { ...within, pack: piece.pack, table: piece.table! };
}

/**
 * Returns a key that is equal for pieces with the same range in their files, and the same data and
 * holes.
 */
export const dataKeyOf = ({ offset, bytes, sha256, map }: Extent): string =>
  `${offset} ${bytes} ${sha256} ${map?.sha256 ?? ""}`;

/**
 * Returns a key for the contents of the tar member in which the piece lies. A member of another
 * pack with the same key can be read in its place.
 */
export const contentsOf = (piece: Piece): string =>
  dataKeyOf(piece.within ?? piece) + (piece.table?.sha256 ?? "");

/**
 * Returns `piece` as it lies in another pack. The second argument is the tar member of that pack,
 * and must have the same `contentsOf` as `piece`.
 */
export function movedTo(piece: Piece, { pack, at }: Piece): Piece {
  const { within } = piece;
  if (within === undefined) return { ...piece, pack, at };
  return { ...piece, pack, at: at + piece.at - within.at, within: { ...within, at } };
}

/**
 * Estimates how many bytes a new edition would save by omitting the tar member that holds the
 * piece.
 */
export function spaceOf(piece: Piece): number {
  const { length, map } = piece.within ?? piece;
  const overhead = piece.table === undefined ? PIECE_OVERHEAD : TABLE_OVERHEAD;
  return length + paddingOf(length) + (map?.length ?? 0) + overhead;
}
