/** Finds the files whose stamps name a pack, and moves their stamps and tags to another edition. */

import { ENOENT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { InodeInfo, Volume } from "../../fs/live/volume.ts";
import { NotUnderstoodError } from "../base/errors.ts";
import { batchesOf } from "../catalog/inode_set.ts";
import { contentsOf, movedTo } from "../pack/editions.ts";
import type { Piece } from "../pack/manifest.ts";
import { changeAll } from "../state/inodes.ts";
import {
  newestStamp,
  packTag,
  restamping,
  stampedPieces,
  stamping,
  type StampPiece,
  unknownPiece,
} from "../state/stamp.ts";
import type { Stock, Stocked } from "./stock.ts";

const BATCH = 1024;

export interface Stamped {
  readonly ino: number;
  /** Of all its stamps, in any pack. */
  readonly pieces: readonly StampPiece[];
}

/** The files that have a piece of some stamp in the pack. Throws if one cannot be looked at. */
export async function* filesIn(volume: Volume, pack: string): AsyncIterable<Stamped[]> {
  for await (const inos of volume.search(packTag(pack))) {
    const files = (await volume.describe(inos)).flatMap((info) => {
      if (info instanceof FsError) {
        if (info.errno === ENOENT) return [];
        throw info;
      }
      const { ino, xattrs } = info, pieces = knownPieces(ino, xattrs);
      return pieces.some(({ piece }) => piece.pack === pack) ? [{ ino, pieces }] : [];
    });
    if (files.length > 0) yield files;
  }
}

/** The pieces of all stamps of an inode. Throws if one cannot be understood: it may name any pack. */
export function knownPieces(ino: number, xattrs: InodeInfo["xattrs"], where = ""): StampPiece[] {
  const name = unknownPiece(xattrs);
  if (name === undefined) return stampedPieces(xattrs);
  const what = `inode ${ino} has a stamp${where} that cannot be understood (${name})`;
  throw new NotUnderstoodError(`${what}: it needs a newer scoutfs, or is damaged`);
}

/** Stamps the files of the packs `ids` with `to`, as far as it has their contents. */
export async function restamp(stock: Stock, ids: readonly string[], to: Stocked): Promise<void> {
  const { volume, signal } = stock.agent, places = await stock.copies.editions.piecesOf(to);
  for (const id of ids) {
    for await (const files of filesIn(volume, id)) {
      signal.throwIfAborted();
      const moved = (piece: Piece) => {
        const member = places.get(contentsOf(piece));
        return member && movedTo(piece, member);
      };
      await changeAll(
        volume,
        files.map(({ ino, pieces }) => ({ ino, ...restamping(pieces, id, moved) })),
      );
    }
  }
}

/**
 * Gives files the tags of their stamps. A process that stands still between a tag and its piece can
 * find the tag removed by another, and no search would find that file when its pack is repacked.
 */
export async function retag(volume: Volume, inos: Iterable<number>): Promise<void> {
  for (const batch of batchesOf(inos, BATCH)) {
    const changes = (await volume.describe(batch)).flatMap((info) => {
      const stamp = info instanceof FsError ? null : newestStamp(info.xattrs);
      if (info instanceof FsError || stamp === null) return [];
      const tags = new Set(stamp.pieces.map(({ pack }) => packTag(pack))).difference(info.xattrs);
      const set = stamping(stamp, []).set.filter(([name]) => tags.has(name));
      return set.length === 0 ? [] : [{ ino: info.ino, set }];
    });
    if (changes.length === 0) continue;
    await changeAll(volume, changes);
    await volume.sync();
  }
}
