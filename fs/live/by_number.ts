/**
 * Opens the inodes of a running mount by number, for `Volume` and `LiveMount`. Our mounts offer
 * each inode under its number in the directory `.scoutfs/agent`, or in `.scoutfs/ino` if they run
 * an older version. On the kernel module's mounts, inodes are opened by file handle
 * (interfaces §10).
 *
 * Invariants:
 * - Every inode is opened relative to the descriptor of the mount's root, so no call can reach a
 *   later mount at the same path.
 * - A device or FIFO is never really opened, because that has side effects. An inode is opened
 *   either with O_DIRECTORY, or first with O_PATH to check its type.
 * - ENOENT means that the inode does not exist, or has no name left. It never stands for another
 *   failure.
 */

import { ROOT_INO } from "../../format/constants.ts";
import { EINVAL, ENOENT, ENOSYS, ENOTTY, EOPNOTSUPP, ESTALE } from "../../format/errno.ts";
import { IOC_STAT_MORE, IocStatMore } from "../../format/ioctl.ts";
import { O_DIRECTORY, O_NOFOLLOW, O_PATH, S_IFDIR, S_IFMT, S_IFREG } from "../../format/linux.ts";
import { printable } from "../../format/text.ts";
import { errnoOf, FsError, nullFor } from "../io/errors.ts";
import { type Descriptor } from "./descriptor.ts";
import { LiveFile } from "./file.ts";
import { referringEntries } from "./finding.ts";
import type { Stat } from "./stat.ts";
import { isMountLost } from "./volume.ts";

const FUSE_SUPER_MAGIC = 0x65735546;
const HANDLE_TYPE = 0x81;

/** An open inode. It is opened with O_PATH, unless the caller asked for other flags. */
export interface Located extends AsyncDisposable {
  readonly file: LiveFile;
  readonly stat: Stat;
}

/** Whether the inode is a regular file or directory. Only these accept our ioctls. */
export const canOpen = ({ mode }: Stat): boolean => [S_IFREG, S_IFDIR].includes(mode & S_IFMT);

export const noInode = (ino: number): FsError => new FsError(ENOENT, `there is no inode ${ino}`);

export class InodeOpener {
  private constructor(
    readonly root: Descriptor,
    readonly device: number,
    readonly way: "agent" | "ino" | "handle",
  ) {}

  static async of(root: Descriptor): Promise<InodeOpener> {
    const { ino, device } = await root.stat();
    const isRoot = ino === ROOT_INO &&
      await root.ioctl(IOC_STAT_MORE, [IocStatMore.alloc().bytes]).catch(
        nullFor(ENOTTY, EINVAL, ENOSYS, EOPNOTSUPP),
      ) !== null;
    if (!isRoot) {
      throw new FsError(EINVAL, `'${printable(root.path)}' is not the root of a ScoutFS mount`);
    }
    const statfs = new Uint32Array(30);
    await root.call("fstatfs", root.fd, new Uint8Array(statfs.buffer));
    // On the kernel module's mounts, `.scoutfs` is an ordinary name that a user may have created.
    if (statfs[0] !== FUSE_SUPER_MAGIC) return new InodeOpener(root, device, "handle");
    const agent = await root.stat(".scoutfs/agent").catch(nullFor(ENOENT));
    return new InodeOpener(root, device, agent === null ? "ino" : "agent");
  }

  async open(ino: number, flags: number): Promise<LiveFile> {
    await using found = await this.locate(ino);
    if (!canOpen(found.stat)) throw new FsError(EINVAL, `inode ${ino} is no file or directory`);
    return await found.file.reopen(flags);
  }

  async locate(ino: number): Promise<Located> {
    if (this.way === "handle") return this.#byHandle(ino);
    return await this.#try(ino, `.scoutfs/${this.way}/${ino}`, O_PATH | O_NOFOLLOW) ??
      this.directory(ino);
  }

  /**
   * Opens an inode that is expected to be a directory, which is faster than with `locate`. `flags`
   * must include O_PATH or O_DIRECTORY.
   */
  async directory(ino: number, flags = O_PATH): Promise<Located> {
    if (this.way === "handle") return this.#byHandle(ino, flags);
    // A directory's entry in `.scoutfs` is a symbolic link to its path, which may be too long,
    // outdated by a rename, or hidden under another mount. A file handle has none of these limits.
    // It is still only the fallback, because it is slow: to open a directory by handle, the kernel
    // searches each parent for its child's name.
    const path = ino === ROOT_INO ? "." : `.scoutfs/${this.way}/${ino}`;
    const found = await this.#try(ino, path, flags | O_DIRECTORY).catch((e) => {
      if (isMountLost(e) || !(e instanceof FsError)) throw e;
    });
    return found ?? this.#byHandle(ino, flags);
  }

  async #byHandle(ino: number, flags = O_PATH): Promise<Located> {
    const high = Math.floor(ino / 2 ** 32), low = ino >>> 0;
    // A FUSE file handle consists of the node id, high word first, and a generation.
    const words = this.way === "handle" ? [low, high] : [high, low, 0];
    const handle = new Uint8Array(Uint32Array.of(4 * words.length, HANDLE_TYPE, ...words).buffer);
    const found = await this.#try(ino, handle, flags).catch(nullFor(ESTALE, ENOENT));
    if (found !== null) return found;
    // The kernel reports ESTALE whatever the reason why a handle cannot be opened. To tell a
    // deleted inode from other failures, check whether the inode still has a name.
    if (ino !== ROOT_INO && (await referringEntries(this.root, ino).next()).done) {
      throw noInode(ino);
    }
    throw new FsError(ESTALE, `inode ${ino} has a name but cannot be opened`);
  }

  /** Opens a path or file handle. Returns null if it leads to a different inode than `ino`. */
  async #try(ino: number, where: string | Uint8Array, flags: number): Promise<Located | null> {
    let file: LiveFile | undefined;
    try {
      const opened = file = new LiveFile(
        await this.root.openAt(where, flags, `inode ${ino}`),
      );
      const stat = await file.stat();
      if (stat.ino !== ino || stat.device !== this.device) return null;
      file = undefined;
      return { file: opened, stat, [Symbol.asyncDispose]: () => opened.close() };
    } catch (e) {
      throw errnoOf(e) === ENOENT ? noInode(ino) : e;
    } finally {
      await file?.close();
    }
  }
}
