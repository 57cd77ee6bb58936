/**
 * Tells from a manifest that a stamp is of an earlier inode. `fsck -y` can make an inode anew, with its
 * old stamp and with versions that count from 1 again; only its time of creation differs for certain.
 */

import type { FsError } from "../../fs/io/errors.ts";
import type { InodeInfo } from "../../fs/live/volume.ts";
import { isObstacle } from "../base/errors.ts";
import { unreadable } from "../base/first_readable.ts";
import { contentsOf } from "../pack/editions.ts";
import type { ManifestEntry, Piece } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import { type CopyLocation, locationsOf, readListedManifest } from "./listing.ts";

/** Keeps only the last manifest: files that are copied together mostly come from one pack. */
export class EarlierInodes {
  #last: { pack: string; byInode: Map<number, ManifestEntry[]> } | null = null;

  constructor(private readonly archive: Archive) {}

  /**
   * False also if the manifest does not say, or is lost. Throws a TargetError while it may be on a
   * target that cannot be read: a wrong "no" would call the file's new contents damaged.
   */
  async hasPiece({ ino, crtime }: InodeInfo, piece: Piece): Promise<boolean> {
    if (this.#last?.pack !== piece.pack) {
      const entries = await this.#entriesOf(piece.pack);
      this.#last = { pack: piece.pack, byInode: Map.groupBy(entries, (entry) => entry.ino) };
    }
    // Not by its place in the pack: after repacking, a stamp may name another file's equal contents.
    const own =
      this.#last.byInode.get(ino)?.filter((e) => contentsOf(e.piece) === contentsOf(piece)) ?? [];
    const isEarlier = ({ crtime: other = crtime }: ManifestEntry) =>
      other.sec !== crtime.sec || other.nsec !== crtime.nsec;
    return own.length > 0 && own.every(isEarlier);
  }

  async #entriesOf(id: string): Promise<readonly ManifestEntry[]> {
    const locations: CopyLocation[] = [], failures: FsError[] = [];
    const note = (e: unknown) => void failures.push(unreadable(e));
    for (const target of this.archive.targets.values()) {
      await locationsOf([target], id).then((found) => locations.push(...found)).catch(note);
    }
    const pack = { id, facts: null, locations };
    const read = await readListedManifest(pack, this.archive.id).catch(note);
    if (read !== undefined) return read.manifest.entries;
    const obstacle = failures.find(isObstacle);
    if (obstacle !== undefined) throw obstacle;
    return [];
  }
}
