/** What the volume must hold. It follows from what users did, never from what the program said. */

import { type Entry, type Listing, sha256Of } from "../../helpers/tree_listing.ts";

export interface Inode {
  readonly type: "file" | "directory" | "symlink";
  mode: number;
  owner: number;
  /** Of a file. */
  bytes: Uint8Array;
  mtime: number;
  /** Of a symbolic link. */
  readonly target?: string;
}

export const isWithin = (path: string, top: string): boolean => `${path}/`.startsWith(`${top}/`);

export class Oracle {
  /** Hard links share their `Inode`. */
  readonly inodes = new Map<string, Inode>();

  /** Sorted. */
  paths(type?: Inode["type"]): string[] {
    return [...this.inodes].filter(([, inode]) => inode.type === (type ?? inode.type))
      .map(([path]) => path).sort();
  }

  at(path: string): Inode {
    return this.inodes.get(path)!;
  }

  namesOf(path: string): string[] {
    return this.paths().filter((other) => this.at(other) === this.at(path));
  }

  get bytes(): number {
    return new Set(this.inodes.values()).values().reduce((sum, { bytes }) => sum + bytes.length, 0);
  }

  /** Takes out `top` and what is below it, and returns them. */
  remove(top: string): [string, Inode][] {
    const removed = [...this.inodes].filter(([path]) => isWithin(path, top));
    for (const [path] of removed) this.inodes.delete(path);
    return removed;
  }

  rename(from: string, to: string): void {
    for (const [path, inode] of this.remove(from)) {
      this.inodes.set(to + path.slice(from.length), inode);
    }
  }

  listing(): Listing {
    return Object.fromEntries(this.paths().map((path) => [path, this.#entryOf(path)]));
  }

  #entryOf(path: string): Entry {
    const { type, mode, owner, bytes, mtime, target } = this.at(path);
    const access = `${mode.toString(8)} ${owner}:${owner}`;
    if (type === "directory") return { type, access };
    if (type === "symlink") return { type, access, target: target! };
    const [inode] = this.namesOf(path);
    return { type, access, size: bytes.length, mtime, inode, sha256: sha256Of(bytes) };
  }
}

/** What a restore of `top` alone makes: `top`, what is below it, and the directories above it. */
export function partOf(listing: Listing, top: string): Listing {
  const paths = Object.keys(listing).filter((p) => isWithin(p, top) || isWithin(top, p)).sort();
  return Object.fromEntries(paths.map((path) => {
    const entry = listing[path], inode = paths.find((p) => listing[p].inode === entry.inode)!;
    return [path, entry.type === "file" ? { ...entry, inode } : entry];
  }));
}

/** A line for each path that is not as expected. */
export function differences(found: Listing, expected: Listing): string[] {
  const textOf = (entry?: Entry) =>
    entry === undefined ? "nothing" : JSON.stringify(entry, Object.keys(entry).sort());
  return Object.keys({ ...found, ...expected }).sort().flatMap((path) => {
    const [is, should] = [found[path], expected[path]].map(textOf);
    return is === should ? [] : `${path} is ${is}, and should be ${should}`;
  });
}
