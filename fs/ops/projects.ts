/**
 * What enters the directory of a project for which the archive keeps a quota must count for it. For all
 * other projects, rename and link leave an inode's project alone (items-and-operations §11.6).
 *
 * As on ext4 and XFS the answer is EXDEV, so that `mv` copies. But a file with one name changes its
 * project instead: a copy would have to stage it, and would lose its history in the archive.
 */

import { QUOTA_OP_DATA, QUOTA_OP_INODE } from "../../format/constants.ts";
import { EXDEV } from "../../format/errno.ts";
import { ROOT_CALLER } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { errnoError } from "../io/errors.ts";
import { isForArchive } from "./archive_home.ts";
import type { InodeHandle } from "./inode.ts";

function entersQuota(op: Op, fs: Fs, h: InodeHandle, dir: InodeHandle): boolean {
  const { proj } = dir.inode;
  return proj !== 0n && proj !== h.inode.proj && fs.quota.countsProject(op, proj);
}

/** Gather: whether an inode that moves from `oldDir` takes the project of `dir`. EXDEV, EDQUOT. */
export function joinsProject(
  op: Op,
  fs: Fs,
  h: InodeHandle,
  oldDir: number,
  dir: InodeHandle,
): boolean {
  // A restore builds some inodes in the archive's directory, with the project that they had.
  if (!entersQuota(op, fs, h, dir) || isForArchive(op, fs, oldDir)) return false;
  if (h.isDir || h.inode.nlink > 1) throw errnoError(EXDEV);
  if (!fs.quota.applies(op)) return true;
  // Owner and group count it already, and 0 has no quota.
  for (const kind of [QUOTA_OP_INODE, QUOTA_OP_DATA]) {
    fs.quota.check(op, { op: kind, proj: dir.inode.proj, uid: 0, gid: 0 });
  }
  return true;
}

/** Gather: EXDEV for a user's link into another project. Root's are those of restores and imports. */
export function refuseForeignLink(op: Op, fs: Fs, h: InodeHandle, dir: InodeHandle): void {
  if ((op.caller ?? ROOT_CALLER).uid !== 0 && entersQuota(op, fs, h, dir)) throw errnoError(EXDEV);
}
