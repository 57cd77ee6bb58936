/**
 * Lists the original that `archive compare` checks: a file or a tree on any filesystem, depth
 * first. A symbolic link is followed only at the top.
 *
 * Invariant: a name that cannot be examined or listed still gets an entry, which holds the error.
 */

import { O_DIRECTORY, O_NOFOLLOW, O_PATH, S_IFLNK, S_IFMT } from "../../../format/linux.ts";
import { textOfBytes } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { type LiveFile, openFile } from "../../../fs/live/file.ts";
import { entriesOf } from "../../../fs/live/names.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import { type MountEntry, mountTable } from "../../../fs/sys/mount_table.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { isDirectory } from "../../stored/state/inodes.ts";
import { mountOf, physical } from "../client/ask.ts";

const LINK_BYTES = 4096;

export interface Original extends Stat {
  readonly mount: MountEntry;
  /** The target of a symbolic link, or null for other files. */
  readonly target: string | null;
  /** Set only for a directory. */
  readonly isEmpty?: boolean;
}

export interface OriginalEntry {
  /** The path relative to the top. The top itself has the empty path. */
  readonly name: string;
  readonly original: Original | FsError;
}

export const pathBelow = (top: string, name: string): string =>
  name === "" ? top : `${top.replace(/\/+$/, "")}/${name}`;

async function targetOf(link: LiveFile): Promise<string> {
  const bytes = new Uint8Array(LINK_BYTES);
  const length = await link.call("readlinkat", link.fd, "", bytes, bytes.length);
  return textOfBytes(bytes.subarray(0, length));
}

/**
 * The types of filesystems whose files can have a device number that differs from the one in the
 * mount table.
 */
const WITH_SUBVOLUMES = ["btrfs", "bcachefs", "overlay"];

/**
 * Finds a file's mount by its device number. The path alone can mislead, for example if it leads
 * into another mount namespace.
 */
function mountWith({ device }: Stat, path: string): MountEntry {
  const number = `${device >>> 8 & 0xfff}:${device & 0xff | device >>> 20 << 8}`,
    nearest = mountOf(path);
  return [nearest, ...mountTable()].find((mount) => mount.device === number) ??
    (WITH_SUBVOLUMES.includes(nearest.type)
      ? nearest
      : { ...nearest, target: path, type: "unknown" });
}

export class OriginalTree {
  /** A cache of the mounts, by device number. */
  readonly #mounts = new Map<number, MountEntry>();
  #pruned: string | null = null;

  constructor(private readonly top: string) {}

  /** Opens an entry with O_PATH and the flags `more`. */
  open(name: string, more = 0): Promise<LiveFile> {
    const flags = O_PATH | more | (name === "" ? 0 : O_NOFOLLOW);
    return openFile(pathBelow(this.top, name), { flags, blocking: true });
  }

  /**
   * Skips everything below the entry `name`. Only the latest call counts, so call this in the order
   * of the entries.
   */
  prune(name: string): void {
    this.#pruned = name && `${name}/`;
  }

  isPruned(name: string): boolean {
    return this.#pruned !== null && name.startsWith(this.#pruned);
  }

  async *entries(name = ""): AsyncIterable<OriginalEntry> {
    const original = await this.#look(name).catch(rethrowIfFatal);
    if (original instanceof FsError || !isDirectory(original)) return yield { name, original };
    let isEmpty = true;
    try {
      await using dir = await openFile(pathBelow(this.top, name), { blocking: true });
      for await (const batch of entriesOf(dir)) {
        for (const entry of batch) {
          if (isEmpty) yield { name, original: { ...original, isEmpty: isEmpty = false } };
          const below = name === "" ? entry.name : `${name}/${entry.name}`;
          if (this.isPruned(below)) return;
          yield* this.entries(below);
        }
      }
      if (isEmpty) yield { name, original: { ...original, isEmpty } };
    } catch (e) {
      yield { name, original: rethrowIfFatal(e) };
    }
  }

  async #look(name: string): Promise<Original> {
    await using found = await this.open(name);
    const first = await found.stat(), isLink = (first.mode & S_IFMT) === S_IFLNK;
    // Open a directory again as such, since only that makes the kernel mount an idle automount.
    await using dir = isDirectory(first) ? await this.open(name, O_DIRECTORY) : null;
    const stat = await dir?.stat() ?? first;
    const mount = this.#mounts.get(stat.device) ??
      mountWith(stat, pathBelow(physical(this.top), name));
    this.#mounts.set(stat.device, mount);
    return { ...stat, mount, target: isLink ? await targetOf(found) : null };
  }
}
