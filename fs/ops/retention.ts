/**
 * What retention, the mount option `archive_root_only` and an archive's mark on the volume's root
 * leave to callers with CAP_SYS_ADMIN (docs/filesystem/access.md). The reference allows all of it to whoever may
 * write the file.
 */

import { ROOT_ONLY_XATTR } from "../../format/archive_names.ts";
import { ROOT_INO } from "../../format/constants.ts";
import { bytesOfText } from "../../format/text.ts";
import { EPERM } from "../../format/errno.ts";
import type { Inode } from "../../format/items.ts";
import { O_ACCMODE, O_RDWR } from "../../format/linux.ts";
import { type Caller, CAP_SYS_ADMIN } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import { errnoError } from "../io/errors.ts";
import type { Op } from "../engine/op.ts";
import { getRawXattr } from "./xattr_items.ts";

const ROOT_ONLY = bytesOfText(ROOT_ONLY_XATTR);

function requireAdmin(fs: Fs, caller: Caller): void {
  if (!fs.credentials.capable(caller, CAP_SYS_ADMIN)) throw errnoError(EPERM);
}

/** For what an archive agent must be able to do to a retained file, and its owner must not. */
export function requireAdminIfRetained(fs: Fs, caller: Caller, inode: Inode): void {
  if (inode.hasRetention) requireAdmin(fs, caller);
}

/** For release, stage and punch, which discard or replace contents under the same data_version. */
export function requireArchiver(op: Op, fs: Fs, caller: Caller, inode: Inode): void {
  // First, so that an agent does not take the lock of the root for every step.
  if (fs.credentials.capable(caller, CAP_SYS_ADMIN)) return;
  const isRootOnly = inode.hasRetention || fs.options.archiveRootOnly ||
    getRawXattr(op, fs, ROOT_INO, ROOT_ONLY) !== null;
  if (isRootOnly) throw errnoError(EPERM);
}

/**
 * A store to a shared mapping changes the page that other readers see, and FUSE asks nobody. So the
 * open that such a mapping needs, for reading and writing, is what gets refused.
 */
export function checkOpen(fs: Fs, caller: Caller, inode: Inode, flags: number): void {
  if ((flags & O_ACCMODE) === O_RDWR) requireAdminIfRetained(fs, caller, inode);
}
