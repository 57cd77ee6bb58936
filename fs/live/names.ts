/**
 * Implements the directory operations of a mounted `Volume` with ordinary system calls. Each call
 * names its directory by inode number.
 */

import { EINVAL, EISDIR, ENOENT } from "../../format/errno.ts";
import {
  AT_EMPTY_PATH,
  AT_REMOVEDIR,
  O_DIRECTORY,
  O_NOATIME,
  O_NOFOLLOW,
  O_WRONLY,
  S_IFDIR,
  S_IFLNK,
  S_IFMT,
} from "../../format/linux.ts";
import { printable, textOfBytes } from "../../format/text.ts";
import { FsError, nullFor } from "../io/errors.ts";
import type { InodeOpener, Located } from "./by_number.ts";
import { type Descriptor } from "./descriptor.ts";
import { LiveFile } from "./file.ts";
import type { DirectoryEntry, Link, NewInode, ScratchFile } from "./volume.ts";

const RENAME_NOREPLACE = 1;
/** Offsets of fields in struct linux_dirent64. */
export const DIRENT_LENGTH = 16, DIRENT_NAME = 19;
const DIRENT_TYPE = 18, DT_DIR = 4;

export const isName = (name: string): boolean => !/^\.{0,2}$|[/\0]/.test(name);

/**
 * Yields the entries of an open directory in batches. On other filesystems than ScoutFS, inode
 * numbers may be too large to be exact.
 */
export async function* entriesOf(dir: Descriptor): AsyncGenerator<DirectoryEntry[]> {
  const bytes = new Uint8Array(32768), v = new DataView(bytes.buffer);
  for (let end; (end = await dir.call("getdents64", dir.fd, bytes, bytes.length)) > 0;) {
    const entries = [];
    for (let at = 0; at < end; at += v.getUint16(at + DIRENT_LENGTH, true)) {
      const start = at + DIRENT_NAME;
      const name = textOfBytes(bytes.subarray(start, bytes.indexOf(0, start)));
      const ino = Number(v.getBigUint64(at, true)),
        isDirectory = bytes[at + DIRENT_TYPE] === DT_DIR;
      if (isName(name)) entries.push({ name, ino, isDirectory });
    }
    if (entries.length > 0) yield entries;
  }
}

export class VolumeNames {
  constructor(protected readonly inodes: InodeOpener) {}

  #parentOf({ parent, name }: Link): Promise<Located> {
    if (!isName(name)) throw new FsError(EINVAL, `'${printable(name)}' is not a file name`);
    return this.inodes.directory(parent);
  }

  async lookup(link: Link): Promise<number | null> {
    await using dir = await this.#parentOf(link);
    const stat = await dir.file.stat(link.name).catch(nullFor(ENOENT));
    if (stat === null || stat.device === this.inodes.device) return stat?.ino ?? null;
    // Another filesystem is mounted on this name, so only a listing shows the inode underneath.
    for await (const entries of this.list(link.parent)) {
      const entry = entries.find(({ name }) => name === link.name);
      if (entry !== undefined) return entry.ino;
    }
    return null;
  }

  async *list(ino: number): AsyncGenerator<DirectoryEntry[]> {
    await using dir = await this.inodes.directory(ino, O_DIRECTORY | O_NOATIME);
    yield* entriesOf(dir.file);
  }

  /** The umask or the directory's default ACL applies, as for any new file. */
  async create(link: Link, { mode, rdev = 0, target = "" }: NewInode): Promise<number> {
    await using parent = await this.#parentOf(link);
    const dir = parent.file, { name } = link, type = mode & S_IFMT;
    if (type === S_IFLNK) await dir.call("symlinkat", target, dir.fd, name);
    else if (type === S_IFDIR) await dir.call("mkdirat", dir.fd, name, mode & ~S_IFMT);
    else await dir.call("mknodat", dir.fd, name, mode, rdev);
    return (await dir.stat(name)).ino;
  }

  async openToWrite(link: Link): Promise<ScratchFile> {
    await using dir = await this.#parentOf(link);
    const opened = await dir.file.openAt(link.name, O_WRONLY | O_NOFOLLOW, link.name);
    // A write can wait hours for space, so use another thread even if the volume makes blocking
    // calls.
    const { callInThread } = await import("../sys/call_threads.ts");
    return new LiveFile({ ...opened, calls: callInThread });
  }

  async link(ino: number, to: Link): Promise<void> {
    await using dir = await this.#parentOf(to);
    await using old = await this.inodes.locate(ino);
    await dir.file.call("linkat", old.file.fd, "", dir.file.fd, to.name, AT_EMPTY_PATH);
  }

  async rename(from: Link, to: Link): Promise<void> {
    await using old = await this.#parentOf(from);
    await using parent = await this.#parentOf(to);
    const dir = parent.file;
    await dir.call("renameat2", old.file.fd, from.name, dir.fd, to.name, RENAME_NOREPLACE);
  }

  async remove(link: Link): Promise<void> {
    await using dir = await this.#parentOf(link);
    const unlink = (flags: number) => dir.file.call("unlinkat", dir.file.fd, link.name, flags);
    if (await unlink(0).catch(nullFor(EISDIR)) === null) await unlink(AT_REMOVEDIR);
  }
}
