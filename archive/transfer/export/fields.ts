/**
 * Gives an exported inode its owner, attributes, mode and times.
 *
 * Invariant: a field that cannot be set never widens access. If the owner cannot be set, only a
 * directory keeps its set-id bits. If the group or the ACL cannot be set, the mode is reduced, so
 * that nobody gets more access than the original allowed.
 */

import { EACCES, EDQUOT, EIO, EPERM, EROFS } from "../../../format/errno.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { modeWithoutAcl } from "../../stored/catalog/acl_mode.ts";
import { ACCESS_ACL, DEFAULT_ACL, type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import { isDirectory } from "../../stored/state/inodes.ts";
import type { Inode } from "./handles.ts";
import { type Outcomes, portableXattrs } from "./outcomes.ts";

const SET_ID = 0o6000;
/** The id that tells chown(2) to leave the owner unchanged. */
const SAME = 2 ** 32 - 1;

export type ExportedFields = Pick<
  InodeRecord,
  "mode" | "uid" | "gid" | "atime" | "mtime" | "xattrs" | "target"
>;

/** Returns only the fields of a regular file's record that a writing thread needs. */
export function fieldsOf(record: InodeRecord): ExportedFields {
  const { mode, uid, gid, atime, mtime } = record;
  return { mode, uid, gid, atime, mtime, xattrs: portableXattrs(record) };
}

/**
 * Whether the mode and ACL give everybody but the owner the same rights, so that the group does not
 * matter.
 */
const treatsAllAlike = (record: ExportedFields): boolean =>
  [record.mode, modeWithoutAcl(record)].every((mode) => (mode & 0o77) === (record.mode & 7) * 0o11);

/**
 * Sets the inode's owner, attributes, mode and times. Throws on EIO, EROFS and EDQUOT. If a field
 * is refused with another errno, that is reported to `outcomes`.
 */
export function setFields(
  inode: Inode,
  record: ExportedFields,
  path: string,
  outcomes: Pick<Outcomes, "common">,
) {
  const attempt = (what: string, set: () => void, tells = true): boolean => {
    try {
      set();
      return true;
    } catch (e) {
      const { errno, message } = rethrowIfFatal(e);
      if (errno === EIO || errno === EROFS || errno === EDQUOT) throw e;
      if (!tells) return false;
      const needsRoot = Deno.uid() !== 0 && (errno === EPERM || errno === EACCES);
      if (needsRoot) outcomes.common("note", path, `only root can set ${what}`);
      else outcomes.common("failed", path, `cannot set ${what}: ${message}`);
      return false;
    }
  };
  let mode = record.mode & 0o7777;
  // Set the owner first, because a change of owner drops set-id bits and capabilities.
  const isOwned = attempt("the owner", () => inode.setOwner(record.uid, record.gid));
  if (!isOwned && !isDirectory(record)) mode &= ~SET_ID;
  const hasGroup = isOwned || attempt("the owner", () => inode.setOwner(SAME, record.gid), false);
  // Set the ACL last, since it can take away the permission to set the other attributes.
  const xattrs = portableXattrs(record).sort(([a], [b]) =>
    +(a === ACCESS_ACL) - +(b === ACCESS_ACL)
  );
  for (const [name, value] of xattrs) {
    const what = name === ACCESS_ACL || name === DEFAULT_ACL
      ? "the ACL"
      : `${/^(user|trusted|security|system)\./.exec(name)?.[0] ?? "other "}* attributes`;
    const mayWiden = name === ACCESS_ACL && !hasGroup && !treatsAllAlike(record);
    if (mayWiden) outcomes.common("note", path, "the ACL is left out, since the group is another");
    const isSet = !mayWiden && attempt(what, () => inode.setXattr(name, value));
    if (!isSet && name === ACCESS_ACL) mode &= modeWithoutAcl(record);
  }
  // If the group could not be set, the original group's members count as others, and some who were
  // others may be in the file's group. So give the group and others only the rights that both had.
  if (!hasGroup) mode &= ~0o77 | (mode >> 3 & mode & 7) * 0o11;
  if (record.target === undefined) attempt("the mode", () => inode.setMode(mode));
  attempt("the times", () => inode.setTimes(timeOf(record.atime), timeOf(record.mtime)));
}
