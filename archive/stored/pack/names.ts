/**
 * The names of members that are no whole file, and the lists by which a shell joins them
 * (docs/spec/archive-format.md). Only `tar` and people use these; the program goes by manifests.
 */

import { bytesOfText } from "../../../format/text.ts";
import { memberOf } from "./editions.ts";
import type { Piece } from "./manifest.ts";

/** A name that has no room for the suffix becomes a directory of parts. */
export function partPath(path: string, nr: number): string {
  const suffix = `.scoutfs-part-${`${nr}`.padStart(6, "0")}`;
  const name = bytesOfText(path.slice(path.lastIndexOf("/") + 1));
  return name.length + suffix.length <= 255 ? path + suffix : `${path}/${suffix}`;
}

/** Of a piece whose version shares others with an earlier one, so that `cat` cannot join them. */
export const changePath = (path: string): string => `.archive/changes/${path}`;

function pieceName(piece: Piece): string {
  const { sha256, map } = memberOf(piece);
  return map === undefined ? sha256 : `${sha256}.${map.sha256}`;
}

/** A further name of a piece, which no later version, rename or repacking changes. */
export const piecePath = (piece: Piece): string => `.archive/pieces/${pieceName(piece)}`;

export const listPath = (path: string): string => `.archive/parts/${path}`;

/** A line for each piece of a file: its name, the bytes to skip in it, and the bytes to take. */
export const partsList = (pieces: readonly Piece[]): Uint8Array =>
  bytesOfText(
    pieces.map((piece) =>
      `${pieceName(piece)} ${piece.offset - memberOf(piece).offset} ${piece.bytes}\n`
    ).join(""),
  );
