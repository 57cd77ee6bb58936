/**
 * Finds the files whose stamps refer to a pack, and updates those stamps and their tags to refer to
 * another edition of the pack. Reclaiming and repairing use it.
 */

import type { InodeInfo, Volume } from "../../../fs/live/volume.ts";
import { NotUnderstoodError } from "../../base/errors.ts";
import { batchesOf } from "../catalog/inode_set.ts";
import { contentsOf, movedTo } from "../pack/editions.ts";
import type { Piece } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import { changeAll, describePresent, describeReadable } from "../state/inodes.ts";
import { TO_COPY } from "../state/queues.ts";
import {
  newestStamp,
  packTag,
  restamping,
  stampedPieces,
  stampForStaging,
  stamping,
  type StampPiece,
  unknownPiece,
} from "../state/stamp.ts";
import type { InventoryPack, PackInventory } from "./inventory.ts";
import { survey, type SurveyedFile } from "./survey.ts";

const BATCH = 1024;

export interface StampedFile {
  readonly ino: number;
  /** The pieces of all of the file's stamps, in any pack. */
  readonly pieces: readonly StampPiece[];
}

/** Yields the files that have a stamp with a piece in the pack. Throws if a file cannot be read. */
export async function* filesIn(volume: Volume, pack: string): AsyncIterable<StampedFile[]> {
  for await (const inos of volume.search(packTag(pack))) {
    const files = (await describePresent(volume, inos)).flatMap(({ ino, xattrs }) => {
      const pieces = knownPieces(ino, xattrs);
      return pieces.some(({ piece }) => piece.pack === pack) ? [{ ino, pieces }] : [];
    });
    if (files.length > 0) yield files;
  }
}

/** Yields the files whose current contents are at least partly in the pack. */
export async function* dependentsOf(archive: Archive, id: string): AsyncIterable<SurveyedFile[]> {
  for await (const inos of archive.volume.search(packTag(id))) {
    const { files } = await survey(archive, inos.map((ino) => ({ ino })));
    yield files.filter(({ info }) => stampForStaging(info)?.pieces.some((p) => p.pack === id));
  }
}

/** Queues the pack's files for copying, for example because the pack has no intact copy. */
export async function queueFilesOf(archive: Archive, id: string): Promise<void> {
  for await (const files of dependentsOf(archive, id)) {
    await changeAll(
      archive.volume,
      files.map(({ info }) => ({ ino: info.ino, set: [TO_COPY.entry(0)] })),
    );
  }
}

/**
 * Returns the pieces of all of an inode's stamps. Throws if a piece cannot be parsed, because that
 * piece might name any pack.
 */
export function knownPieces(ino: number, xattrs: InodeInfo["xattrs"], where = ""): StampPiece[] {
  const name = unknownPiece(xattrs);
  if (name === undefined) return stampedPieces(xattrs);
  const what = `inode ${ino} has a stamp${where} that cannot be understood (${name})`;
  throw new NotUnderstoodError(`${what}: it needs a newer scoutfs, or is damaged`);
}

/**
 * Updates the files that have pieces in the packs `ids`, so that their stamps refer to the pack
 * `to` instead. A piece is changed only if `to` holds the same contents. If `only` is given, pieces
 * whose key (`contentsOf`) is not in that set are left unchanged.
 */
export async function restamp(
  inventory: PackInventory,
  ids: readonly string[],
  to: InventoryPack,
  only?: ReadonlySet<string>,
) {
  const { volume, signal } = inventory.agent, places = await inventory.copies.editions.piecesOf(to);
  for (const id of ids) {
    for await (const files of filesIn(volume, id)) {
      signal.throwIfAborted();
      const moved = (piece: Piece) => {
        const member = places.get(contentsOf(piece));
        return member && only?.has(contentsOf(piece)) !== false
          ? movedTo(piece, member)
          : undefined;
      };
      await changeAll(
        volume,
        files.map(({ ino, pieces }) => ({ ino, ...restamping(pieces, id, moved) })),
      );
    }
  }
}

/**
 * Restores missing pack tags: the attributes by which a search finds the files whose newest stamps
 * name a pack. A process sets the tag first, and then the stamp's attribute for the piece. If it
 * stalls in between, another process can remove the tag as unused. Repacking would then not find
 * the file.
 */
export async function retag(volume: Volume, inos: Iterable<number>): Promise<void> {
  for (const batch of batchesOf(inos, BATCH)) {
    const changes = (await describeReadable(volume, batch)).flatMap((info) => {
      const stamp = newestStamp(info.xattrs);
      if (stamp === null) return [];
      const tags = new Set(stamp.pieces.map(({ pack }) => packTag(pack))).difference(info.xattrs);
      const set = stamping(stamp, []).set.filter(([name]) => tags.has(name));
      return set.length === 0 ? [] : [{ ino: info.ino, set }];
    });
    if (changes.length === 0) continue;
    await changeAll(volume, changes);
    await volume.sync();
  }
}
