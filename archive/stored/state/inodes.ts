/** Single inodes of a volume, where a batch is not worth it, and their times and types. */

import { ROOT_INO } from "../../../format/constants.ts";
import { EEXIST, ENOENT, EPERM } from "../../../format/errno.ts";
import { S_IFDIR, S_IFMT, S_IFREG } from "../../../format/linux.ts";
import { errnoOf, FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Link, Time, Volume } from "../../../fs/live/volume.ts";

export const isFile = ({ mode }: { mode: number }): boolean => (mode & S_IFMT) === S_IFREG;
export const isDirectory = ({ mode }: { mode: number }): boolean => (mode & S_IFMT) === S_IFDIR;
/** It has no name and is still open: it was removed or replaced, or made with O_TMPFILE. */
export const isUnlinked = ({ ino, links }: InodeInfo): boolean =>
  links.length === 0 && ino !== ROOT_INO;
export const millisecondsOf = ({ sec, nsec }: Time): number => sec * 1000 + Math.floor(nsec / 1e6);

export async function describeOne(volume: Volume, ino: number, xattr?: string): Promise<InodeInfo> {
  const [info] = await volume.describe([ino], xattr);
  if (info instanceof FsError) throw info;
  return info!;
}

/** Leaves out what is gone, and throws other failures. */
export const describePresent = async (volume: Volume, inos: readonly number[]) =>
  (await volume.describe(inos)).filter((info): info is InodeInfo => {
    if (info instanceof FsError && info.errno !== ENOENT) throw info;
    return !(info instanceof FsError);
  });

/** Leaves out all that cannot be read: the catalog has an alert for those. */
export const describeReadable = async (volume: Volume, inos: readonly number[]) =>
  (inos.length === 0 ? [] : await volume.describe(inos))
    .filter((info): info is InodeInfo => !(info instanceof FsError));

/** Throws the first failure, unless its inode is gone. */
export async function changeAll(volume: Volume, changes: readonly InodeChange[]): Promise<void> {
  if (changes.length === 0) return;
  const failure = (await volume.change(changes)).find((e) => e !== null && e.errno !== ENOENT);
  if (failure) throw failure;
}

export async function changeOne(volume: Volume, change: InodeChange): Promise<void> {
  const [failure] = await volume.change([change]);
  if (failure) throw failure;
}

/** Another agent may make the name between our calls; but not again and again. */
const ENSURE_TRIES = 10;

/** The inode at `link`, made if there is none. */
export async function ensure(volume: Volume, link: Link, mode: number): Promise<number> {
  for (let tries = 1;; tries++) {
    try {
      return await volume.lookup(link) ?? await volume.create(link, { mode });
    } catch (e) {
      if (errnoOf(e) !== EEXIST || tries === ENSURE_TRIES) throw e;
    }
  }
}

/** For `catch` while retaining a file: it is no failure if another process has retained it first. */
export const unlessRetained =
  (volume: Volume, ino: number) => async (e: unknown): Promise<void> => {
    if (errnoOf(e) !== EPERM || !(await describeOne(volume, ino)).retention) throw e;
  };
