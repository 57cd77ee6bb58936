/**
 * A repacked pack is a later *edition* of the one that it came from: the same head, fewer entries.
 * Points cannot be rewritten, so their stamps go on naming earlier editions. The id tells where to
 * look instead, and the sums tell which piece it is.
 */

import type { Random } from "../../../fs/io/env.ts";
import { isCount, isId } from "../../base/json.ts";
import type { Extent, PackHead, Piece } from "./manifest.ts";
import { paddingOf } from "./tar.ts";

type Edition = Pick<PackHead, "repacked"> & { readonly id: string };

const STEM_DIGITS = 10;
const TAILS = 2 ** 24, MAX_TAIL_STEP = 2 ** 16;
/** About what a piece takes in a pack beside its data: headers, and a line of the manifest. */
const PIECE_OVERHEAD = 1000;
/** The same of one with a table, which has extended headers and a further name. */
const TABLE_OVERHEAD = 3500;

/** What the ids of all editions begin with. Other packs can have it too, which only keeps too much. */
export const stemOf = (pack: string): string => pack.slice(0, STEM_DIGITS);

/** Its tail counts up, so that no removed edition's id comes again. */
export function nextEditionId(pack: string, random: Random): string {
  const tail = parseInt(pack.slice(STEM_DIGITS), 16) + 1 + random.below(MAX_TAIL_STEP);
  return stemOf(pack) + (tail % TAILS).toString(16).padStart(16 - STEM_DIGITS, "0");
}

export const isSoundEdition = ({ repacked }: Pick<PackHead, "repacked">): boolean =>
  repacked === undefined || isId(repacked?.origin) && isCount(repacked.edition);

export const latestFirst = (a: Edition, b: Edition): number =>
  (b.repacked?.edition ?? 0) - (a.repacked?.edition ?? 0) || (a.id < b.id ? 1 : -1);

/** The whole member of the pack that a piece is, or lies in. */
export function memberOf({ within, changing: _, ...piece }: Piece): Piece {
  return within === undefined ? piece : { ...within, pack: piece.pack, table: piece.table! };
}

/** The same for pieces with the same place in their files, and the same data and holes. */
export const dataKeyOf = ({ offset, bytes, sha256, map }: Extent): string =>
  `${offset} ${bytes} ${sha256} ${map?.sha256 ?? ""}`;

/** The same for pieces whose members can stand in for each other. */
export const contentsOf = (piece: Piece): string =>
  dataKeyOf(piece.within ?? piece) + (piece.table?.sha256 ?? "");

/** The piece as it lies in `member`, which has its `contentsOf`. */
export function movedTo(piece: Piece, { pack, at }: Piece): Piece {
  const { within } = piece;
  if (within === undefined) return { ...piece, pack, at };
  return { ...piece, pack, at: at + piece.at - within.at, within: { ...within, at } };
}

/** About what an edition without the piece's member would be smaller by. */
export function spaceOf(piece: Piece): number {
  const { length, map } = piece.within ?? piece;
  const overhead = piece.table === undefined ? PIECE_OVERHEAD : TABLE_OVERHEAD;
  return length + paddingOf(length) + (map?.length ?? 0) + overhead;
}
