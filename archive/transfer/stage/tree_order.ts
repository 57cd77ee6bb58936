/**
 * Lists the entries of a directory or a tree in the orders in which common programs visit them.
 * neighbours.ts uses these orders to guess the next files.
 *
 * Invariant: listings are cached and truncated, so they are good for guesses only.
 */

import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { DirectoryEntry } from "../../../fs/live/volume.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Archive } from "../../stored/state/home.ts";

/**
 * A directory's listing is cut off at about this many entries. This bounds the memory, and the work
 * for one waiter.
 */
const MAX_ENTRIES = 100_000,
  /** The most directory listings that are cached. */
  MAX_LISTINGS = 64;
export const MAX_DEPTH = 64;
const LISTING_MS = 60_000;

export interface TreeOrderEntry {
  readonly ino: number;
  readonly parent: number;
}

/**
 * `asListed` is the order of `tar` and `find`, and `byName` is the order of a shell's `*`.
 * `filesFirst` is the order of `rsync`: by name, with the directories last.
 */
export const ENTRY_ORDERS = ["asListed", "byName", "filesFirst"] as const;
export type EntryOrder = typeof ENTRY_ORDERS[number];

/**
 * A directory's inode numbers in each order. A subdirectory's number is stored negated, so an entry
 * needs no flag and takes only eight bytes.
 */
interface Listing extends Record<EntryOrder, readonly number[]> {
  readonly at: number;
}

export class TreeOrder {
  /** The cached listings by directory, the most recently used last. */
  readonly #listings = new Map<number, Listing>();

  constructor(private readonly archive: Pick<Archive, "volume" | "clock" | "home">) {}

  /** Returns the inode numbers of the directory and its ancestors, the nearest first. */
  async pathUpFrom(dir: number): Promise<number[]> {
    const path = [dir];
    while (path.length < MAX_DEPTH) {
      const [info] = await this.archive.volume.describe(path.slice(-1));
      if (info instanceof FsError || info.links.length === 0) break;
      path.push(info.links[0].parent);
    }
    return path;
  }

  /** Yields the files that follow the given file in its directory. */
  async *inDirectory(
    { ino, parent }: TreeOrderEntry,
    order: EntryOrder,
  ): AsyncGenerator<TreeOrderEntry> {
    for (const next of await this.#behind(ino, parent, order)) {
      if (next > 0) yield { ino: next, parent };
    }
  }

  /**
   * Yields all entries that follow the file `ino` in a tree, depth first. `path` lists the
   * directories from the file's parent up to the top of the tree.
   */
  async *inTree(
    ino: number,
    path: readonly number[],
    order: EntryOrder,
  ): AsyncGenerator<TreeOrderEntry> {
    for (const [i, dir] of path.entries()) {
      const open = [{ parent: dir, rest: await this.#behind(i ? -path[i - 1] : ino, dir, order) }];
      while (open.length > 0) {
        const { parent, rest } = open.at(-1)!, next = rest.next().value;
        if (next === undefined) {
          open.pop();
          continue;
        }
        yield { ino: Math.abs(next), parent };
        if (next > 0 || open.length === MAX_DEPTH) continue;
        open.push({ parent: -next, rest: (await this.#listingOf(-next))[order].values() });
      }
    }
  }

  async #behind(entry: number, dir: number, order: EntryOrder): Promise<ArrayIterator<number>> {
    const all = (await this.#listingOf(dir))[order];
    return all.slice(all.indexOf(entry) + 1 || all.length).values();
  }

  async #listingOf(dir: number): Promise<Listing> {
    const listings = this.#listings,
      known = listings.get(dir),
      now = this.archive.clock.monotonic();
    const listing = known && now - known.at < LISTING_MS ? known : await this.#list(dir);
    listings.delete(dir);
    listings.set(dir, listing);
    if (listings.size > MAX_LISTINGS) listings.delete(listings.keys().next().value!);
    return listing;
  }

  async #list(dir: number): Promise<Listing> {
    const { volume, home, clock } = this.archive, entries: DirectoryEntry[] = [];
    try {
      for await (const batch of volume.list(dir)) {
        for (const entry of batch) if (entry.ino !== home.ino) entries.push(entry);
        if (entries.length >= MAX_ENTRIES) break;
      }
    } catch (e) {
      if (rethrowIfFatal(e).errno !== ENOENT) throw e;
    }
    const [asListed, byName] = [entries, entries.toSorted((a, b) => a.name < b.name ? -1 : 1)]
      .map((all) => all.map(({ ino, isDirectory }) => isDirectory ? -ino : ino));
    const filesFirst = [...byName.filter((ino) => ino > 0), ...byName.filter((ino) => ino < 0)];
    return { at: clock.monotonic(), asListed, byName, filesFirst };
  }
}
