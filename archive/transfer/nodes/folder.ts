/**
 * A directory below `.archive` in which agents leave entries for each other. Nothing of lasting
 * value is lost if such a directory is lost.
 */

import { EEXIST, ENOENT } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import type { NewInode } from "../../../fs/live/volume.ts";
import { type Archive, PRIVATE_DIRECTORY } from "../../stored/state/home.ts";
import { ensure } from "../../stored/state/inodes.ts";

export class SharedFolder {
  constructor(private readonly archive: Archive, private readonly name: string) {}

  #find(): Promise<number | null> {
    return this.archive.volume.lookup({ parent: this.archive.home.ino, name: this.name });
  }

  /**
   * Returns the entries' inodes by name. Listing an unchanged directory forces no node to commit.
   */
  async list(): Promise<Map<string, number>> {
    const dir = await this.#find();
    const entries = dir === null ? [] : await Array.fromAsync(this.archive.volume.list(dir));
    return new Map(entries.flat().map(({ name, ino }) => [name, ino]));
  }

  async add(name: string, inode: NewInode): Promise<void> {
    const { volume, home } = this.archive;
    const parent = await ensure(volume, { parent: home.ino, name: this.name }, PRIVATE_DIRECTORY);
    // Ignore ENOENT, which means that another agent has already renamed or removed the new entry.
    await volume.create({ parent, name }, inode).catch(nullFor(ENOENT, EEXIST));
  }

  /** Renames an entry. If several agents try to rename the same entry, only one gets true. */
  async rename(from: string, to: string): Promise<boolean> {
    const parent = await this.#find();
    return parent !== null &&
      await this.archive.volume.rename({ parent, name: from }, { parent, name: to })
        .catch(nullFor(ENOENT, EEXIST)) !== null;
  }

  async remove(name: string): Promise<void> {
    const parent = await this.#find();
    if (parent !== null) await this.archive.volume.remove({ parent, name }).catch(nullFor(ENOENT));
  }
}
