/**
 * Lists a directory tree that is the source of an import.
 *
 * Invariant: `entries` opens one name at a time, relative to an open directory, and follows no
 * symbolic link. It reads all fields of an entry through one descriptor, so they describe the same
 * inode. This does not hold for `find` and `digestOf`, which resolve whole paths.
 */

import { basename } from "node:path";
import { EIO, ENODATA, ENOENT, EOPNOTSUPP, errnoText } from "../../../format/errno.ts";
import {
  O_DIRECTORY,
  O_NOATIME,
  O_NOFOLLOW,
  O_PATH,
  S_IFDIR,
  S_IFLNK,
  S_IFMT,
  S_IFREG,
} from "../../../format/linux.ts";
import { textOfBytes } from "../../../format/text.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import { Descriptor } from "../../../fs/live/descriptor.ts";
import { LiveFile } from "../../../fs/live/file.ts";
import { entriesOf } from "../../../fs/live/names.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import { SourceAwayError, SpoolError } from "../../base/errors.ts";
import type {
  DirectoryAddress,
  EntryKind,
  ListingItem,
  Selection,
  SourceEntry,
  SourceListing,
  SourceLocation,
} from "../../base/import_source.ts";
import { isBelow } from "./calls.ts";
import { DirectoryDigest } from "./directory_digest.ts";
import { EntryStats } from "./entry_stats.ts";
import { TO_READ } from "./directory.ts";
import {
  fileIdentityOf,
  type Filesystem,
  filesystemOf,
  headOf,
  identityText,
  timeText,
} from "./filesystems.ts";

/**
 * The kernel's size limit for an extended attribute's value, and for the list of attribute names.
 */
const XATTR_BYTES = 65536;

class FalseSizeError extends FsError {
  constructor() {
    super(EIO, "its size is given as 0, but it has contents: copy it with cp");
  }
}

/** A directory that is being listed. */
interface OpenDirectory {
  readonly path: string;
  readonly dir: Descriptor;
  readonly device: number;
  readonly names: AsyncIterator<string>;
  readonly digest: DirectoryDigest | null;
}

const ALL: Selection = { isLeftOut: () => false, namesIn: () => null };

const below = (dir: string, name: string): string => dir === "" ? name : `${dir}/${name}`;

const kindOf = ({ mode, links }: Stat): EntryKind =>
  (mode & S_IFMT) === S_IFDIR ? "directory" : links > 1 ? "linked" : "single";

/** A listing ends if the whole source is silent, since all its other names would fail too. */
const isWhollyAway = (e: unknown): boolean => e instanceof SourceAwayError && !e.isPartial;

export class DirectoryListing implements SourceListing {
  readonly name: string;
  readonly scope: string;
  readonly key: string;
  readonly tops = [""];
  readonly kind = "tree";
  readonly #buffer = new Uint8Array(XATTR_BYTES);
  readonly #stats = new EntryStats();
  /** The filesystems of the source, by device number. */
  readonly #filesystems = new Map<number, Filesystem>();

  /**
   * The listing closes `root` when it is disposed of. `volumeDevice` is the device number of the
   * mount that receives the import. That mount is not listed. Nor are the mounts in `silent`, which
   * says by their paths why they cannot be read: any call on them would fail.
   */
  constructor(
    private readonly root: Descriptor,
    readonly address: DirectoryAddress,
    private readonly volumeDevice: number,
    private readonly silent: ReadonlyMap<string, string>,
  ) {
    this.name = this.scope = this.key = address.directory;
  }

  /** Returns the silent mount that `path` is in. */
  #silentOver(path: string): string | undefined {
    return this.silent.keys().find((at) => at === path || isBelow(path, at));
  }

  async find(path: string): Promise<SourceLocation | null> {
    const at = this.#silentOver(path);
    if (at !== undefined) {
      throw new SourceAwayError(`source ${this.name}/${at}: ${this.silent.get(at)}`);
    }
    const opened = await this.root.openAt(path, O_PATH | O_NOFOLLOW, path).catch(nullFor(ENOENT));
    if (opened === null) return null;
    await using inode = new Descriptor(opened);
    return await this.#locationOf(inode, await inode.stat(), path);
  }

  /** Returns the size and the mtime, which survive mounting the source again. */
  traitsOf({ identity }: SourceLocation): string {
    return identity.split(" ").slice(1, 3).join(" ");
  }

  async #filesystemOf(inode: Descriptor, { device }: Stat): Promise<Filesystem> {
    if (!this.#filesystems.has(device)) this.#filesystems.set(device, await filesystemOf(inode));
    return this.#filesystems.get(device)!;
  }

  async #locationOf(inode: Descriptor, stat: Stat, path: string): Promise<SourceLocation | null> {
    if ((stat.mode & S_IFMT) !== S_IFREG) return null;
    const filesystem = await this.#filesystemOf(inode, stat);
    const open = async () =>
      new LiveFile(await inode.openAt(inode.procPath, TO_READ & ~O_NOFOLLOW, path));
    // Nothing else ever reads an empty file. But the placeholder of a cloud document, for example,
    // shows the size 0 although it has contents.
    if (stat.size === 0 && !filesystem.keepsCtime) {
      await using file = await open();
      if (await file.read(new Uint8Array(1), 0) > 0) {
        throw new FalseSizeError();
      }
    }
    const identity = await fileIdentityOf(stat, filesystem, async () => {
      await using file = await open();
      return await headOf(file);
    });
    return { path, ...identity, size: stat.size };
  }

  /**
   * Walks depth first with an explicit stack. Nested generators would be slower, because every
   * entry would pass through one generator for each directory above it.
   */
  async *entries(selection = ALL): AsyncIterable<ListingItem> {
    const levels: OpenDirectory[] = [];
    const visit = async (
      parent: Descriptor,
      name: string,
      path: string,
    ): Promise<ListingItem | null> => {
      if (this.silent.has(path)) {
        if (selection.isLeftOut(path, true)) return null;
        return this.#problem(path, `it cannot be read: ${this.silent.get(path)}`);
      }
      const above = levels.at(-1), began = Date.now();
      await using opened = new AsyncDisposableStack();
      const open = async (flags: number) =>
        opened.use(new Descriptor(await parent.openAt(name, O_PATH | O_NOFOLLOW | flags, path)));
      let inode = await open(0), stat = await inode.stat();
      above?.digest?.add(name, stat);
      if (above && kindOf(stat) === "directory") {
        if (selection.isLeftOut(path, true)) return null;
        // Open the name again as a directory, since only that makes the kernel mount an idle
        // automount. The first descriptor would list the automount as empty.
        inode = await open(O_DIRECTORY);
        stat = await inode.stat();
      }
      if (stat.device === this.volumeDevice) return this.#problem(path, "it is the volume itself");
      const entry = await this.#describe(inode, stat, path);
      if ((stat.mode & S_IFMT) !== S_IFDIR) return entry;
      const only = selection.namesIn(path);
      const digest = only === null ? await this.#beginDigest(inode, stat, began) : null;
      const dir = new Descriptor(await inode.openAt(".", O_DIRECTORY | O_NOATIME, path));
      levels.push({ path, dir, device: stat.device, names: namesIn(dir, only), digest });
      return {
        ...entry,
        isMountPoint: above && (stat.isMountRoot || stat.device !== above.device),
        mayHideNames: (await this.#filesystemOf(inode, stat)).isAutomounter,
      };
    };
    try {
      yield (await visit(this.root, ".", ""))!;
      for (let level; (level = levels.at(-1)) !== undefined;) {
        const { path, dir, names, digest } = level;
        const next = await names.next().catch((e: unknown) => this.#failure(path, e));
        if ("problem" in next) yield next;
        else if (next.done) {
          await levels.pop()!.dir.close();
          yield { endOf: path, digest: digest?.finish() ?? null };
        } else {
          const own = below(path, next.value);
          if (selection.isLeftOut(own)) continue;
          const listed = await visit(dir, next.value, own).catch((e) => this.#failure(own, e));
          if (listed !== null) yield listed;
        }
      }
    } finally {
      for (const { dir } of levels) await dir.close();
    }
  }

  /**
   * Computes the digest of one directory (directory_digest.ts). Unlike `entries`, this opens a
   * whole path at once, and may follow a symbolic link in the path. That is harmless: the digest
   * includes the directory's inode number and ctime, so a link to another directory only gives a
   * different digest.
   */
  async digestOf(
    path: string,
    isExcluded: (path: string) => boolean,
    onEntry: (path: string, kind: EntryKind) => void,
  ): Promise<string | null> {
    const hasSilentEntry = this.silent.keys().some((at) => at === below(path, basename(at)));
    if (hasSilentEntry || this.#silentOver(path) !== undefined) return null;
    const flags = O_DIRECTORY | O_NOATIME | O_NOFOLLOW, began = Date.now();
    try {
      await using dir = new Descriptor(await this.root.openAt(path || ".", flags, path));
      const own = await dir.stat();
      const digest = own.device !== this.volumeDevice && await this.#beginDigest(dir, own, began);
      if (!digest) return null;
      await this.#stats.each(dir, (name) => isExcluded(below(path, name)), (name, stat) => {
        digest.add(name, stat);
        onEntry(below(path, name), kindOf(stat));
      });
      return digest.finish();
    } catch (e) {
      // Without a digest the caller lists the directory with `entries`, which reports the error.
      if (e instanceof FsError && !(e instanceof SpoolError) && !isWhollyAway(e)) return null;
      throw e;
    }
  }

  async #beginDigest(dir: Descriptor, stat: Stat, began: number): Promise<DirectoryDigest | null> {
    const { keepsCtime } = await this.#filesystemOf(dir, stat);
    return keepsCtime ? new DirectoryDigest(stat, began) : null;
  }

  #problem(path: string, problem: string) {
    return { where: `${this.name.replace(/\/$/, "")}/${path}`, path, problem };
  }

  #failure(path: string, e: unknown) {
    if (e instanceof FalseSizeError) return this.#problem(path, e.message);
    if (!(e instanceof FsError) || isWhollyAway(e)) throw e;
    const why = e instanceof SourceAwayError ? e.message : errnoText(e.errno);
    return this.#problem(path, `it cannot be read: ${why}`);
  }

  async #describe(inode: Descriptor, stat: Stat, path: string): Promise<SourceEntry> {
    const { mode, uid, gid, rdev, atime, mtime } = stat, type = mode & S_IFMT;
    const buffer = this.#buffer, text = (length: number) => textOfBytes(buffer.subarray(0, length));
    const target = type === S_IFLNK
      ? text(await inode.call("readlinkat", inode.fd, "", buffer, buffer.length))
      : null;
    const listed = await inode.call("listxattr", inode.procPath, buffer, buffer.length)
      .catch(nullFor(EOPNOTSUPP));
    const xattrs: [string, string][] = [];
    for (const name of listed ? text(listed).split("\0").slice(0, -1) : []) {
      const length = await inode.call("getxattr", inode.procPath, name, buffer, buffer.length)
        .catch(nullFor(ENODATA));
      if (length !== null) xattrs.push([name, text(length)]);
    }
    // Identify a file with several names by its whole identity, not just by its inode number,
    // because an inode number can be reused for another file during the listing.
    const shared = kindOf(stat) === "linked" ? `${stat.device} ${identityText(stat)}` : undefined;
    const location = await this.#locationOf(inode, stat, path);
    // Include the inode number in the revision, because renaming a directory can bring another file
    // with the same ctime to this path. Omit the number on filesystems without a real ctime, since
    // their inode numbers may not be stable either.
    const own = (await this.#filesystemOf(inode, stat)).keepsCtime ? `${stat.exactIno} ` : "";
    // Begin the revision with the inode number of the source's root, so that the import notices
    // when it is given a copy of the source. All ctimes differ in a copy, although the contents
    // have not changed.
    const revision = location
      ? [`${this.address.ino}`, own + timeText(stat.ctime)] as const
      : undefined;
    return {
      path,
      mode,
      uid,
      gid,
      rdev,
      atime,
      mtime,
      target,
      xattrs,
      location,
      inode: shared,
      revision,
    };
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.root.close();
  }
}

async function* namesIn(dir: Descriptor, only: Iterable<string> | null): AsyncGenerator<string> {
  if (only !== null) return yield* only;
  for await (const entries of entriesOf(dir)) for (const { name } of entries) yield name;
}
