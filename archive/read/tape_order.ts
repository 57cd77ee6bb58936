/**
 * The order in which to read the pieces of a file from tape. Several drives that wrote the file have put
 * its pieces on their cartridges in turn, and a later version has its changes behind the rest. Reading
 * by offset would change the cartridge, or wind it back, at each piece.
 */

import { tapesOf } from "../base/media.ts";
import type { Piece } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import type { Copies } from "../copies/copies.ts";
import { PackReader } from "../copies/pack_reader.ts";

/**
 * Gathers the pieces whose first copy is on tape by cartridge, front to back. The first piece stays
 * the first, and the pieces that come from elsewhere keep their order.
 */
export async function inTapeOrder(
  archive: Archive,
  copies: Copies,
  preferred: readonly string[],
  pieces: readonly Piece[],
): Promise<readonly Piece[]> {
  if (pieces.length < 3 || !archive.targets.values().some(tapesOf)) return pieces;
  const reader = new PackReader(archive, copies, preferred);
  const placed: { piece: Piece; cartridge: string | null; file: number }[] = [];
  for (const piece of pieces) {
    const record = await copies.records.get(piece.pack), [target] = reader.targetsOf(record);
    const key = copies.on(target.name, record)?.key;
    const place = key === undefined ? null : tapesOf(target)?.placeOf(key);
    placed.push({ piece, cartridge: place?.barcode ?? null, file: place?.file ?? 0 });
  }
  return [...Map.groupBy(placed, ({ cartridge }) => cartridge)].flatMap(([cartridge, group]) => {
    if (cartridge !== null) group.sort((a, b) => a.file - b.file || a.piece.at - b.piece.at);
    const all = group.map(({ piece }) => piece);
    return rotated(all, Math.max(0, all.indexOf(pieces[0])));
  });
}

export const rotated = <T>(all: readonly T[], first: number): T[] => [
  ...all.slice(first),
  ...all.slice(0, first),
];
