/**
 * When the inode was created that a piece was copied from. `fsck -y` can make an inode anew, with its
 * old stamp and with versions that count from 1 again; only this time tells that for certain.
 */

import { FsError } from "../../fs/io/errors.ts";
import type { Time } from "../../fs/live/volume.ts";
import { unreadable } from "../base/first_readable.ts";
import type { ManifestEntry, Piece } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import { PackListing, readListedManifest } from "./listing.ts";

/** Keeps only the last manifest: files that are copied together mostly come from one pack. */
export class CreationTimes {
  #last: { pack: string; byPosition: Map<number, Time | undefined> } | null = null;

  constructor(private readonly archive: Archive) {}

  /** Undefined if the manifest does not say, or cannot be read now. */
  async of({ pack, at }: Piece): Promise<Time | undefined> {
    if (this.#last?.pack !== pack) {
      const entries = await this.#entriesOf(pack);
      this.#last = { pack, byPosition: new Map(entries.map((e) => [e.piece.at, e.crtime])) };
    }
    return this.#last.byPosition.get(at);
  }

  async #entriesOf(id: string): Promise<readonly ManifestEntry[]> {
    const listing = new PackListing((pack) => pack);
    for (const target of this.archive.targets.values()) {
      await listing.list(target, id).catch(unreadable);
    }
    if (listing.get(id).locations.length === 0) return [];
    const read = await readListedManifest(listing.get(id), this.archive.id).catch(unreadable);
    return read instanceof FsError ? [] : read.manifest.entries;
  }
}
