/**
 * Builds the tar headers for exported inodes, using the pax records that both GNU tar and bsdtar
 * read.
 */

import * as acls from "../../../format/acl.ts";
import { S_IFBLK, S_IFCHR, S_IFDIR, S_IFIFO, S_IFLNK, S_IFMT } from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";
import { ACCESS_ACL, DEFAULT_ACL, type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import * as tar from "../../stored/pack/tar.ts";
import { isOpenToAll } from "../../stored/state/exposure.ts";
import { isDirectory } from "../../stored/state/inodes.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { portableXattrs } from "./outcomes.ts";

const TYPES = new Map([
  [S_IFDIR, tar.TYPE_DIRECTORY],
  [S_IFLNK, tar.TYPE_SYMLINK],
  [S_IFCHR, tar.TYPE_CHARACTER],
  [S_IFBLK, tar.TYPE_BLOCK],
  [S_IFIFO, tar.TYPE_FIFO],
]);
const ACL_KEYS = new Map([[ACCESS_ACL, "SCHILY.acl.access"], [DEFAULT_ACL, "SCHILY.acl.default"]]);
const TAGS = new Map([
  [acls.ACL_USER_OBJ, "user"],
  [acls.ACL_USER, "user"],
  [acls.ACL_GROUP_OBJ, "group"],
  [acls.ACL_GROUP, "group"],
  [acls.ACL_MASK, "mask"],
  [acls.ACL_OTHER, "other"],
]);

/**
 * Formats an ACL's entries as `getfacl -n` does, and joins them with commas. Returns null for an
 * invalid ACL, which is then exported only as an attribute.
 */
function aclText(value: string): string | null {
  try {
    return acls.parseAcl(bytesOfText(value))?.map(({ tag, perm, id }) => {
      const who = tag === acls.ACL_USER || tag === acls.ACL_GROUP ? id : "";
      const rights = [..."rwx"].map((letter, i) => perm & 4 >> i ? letter : "-").join("");
      return `${TAGS.get(tag)}:${who}:${rights}`;
    }).join(",") ?? null;
  } catch (e) {
    if (e instanceof acls.AclError) return null;
    throw e;
  }
}

/** A member without data. */
export function memberOf(path: string, record: InodeRecord): tar.TarMember {
  const { mode, uid, gid, rdev = 0 } = record, xattrs = portableXattrs(record);
  const records = xattrs.flatMap(([name, value]) => {
    const key = ACL_KEYS.get(name), text = key && aclText(value);
    return key && text ? [[key, text] as const] : [];
  });
  return {
    path: isDirectory(record) ? `${path || "."}/` : path,
    type: TYPES.get(mode & S_IFMT),
    mode,
    uid,
    gid,
    mtime: timeOf(record.mtime),
    isExact: true,
    size: 0,
    linkTo: record.target,
    device: { major: rdev >>> 8 & 0xfff, minor: rdev & 0xff | rdev >>> 12 & 0xfff00 },
    xattrs,
    records,
  };
}

/**
 * Returns the tar headers that must precede the contents of a directory. Its real header follows
 * them.
 *
 * A private directory needs one, or it would be open to all while its files are unpacked.
 *
 * A directory with a default ACL needs two. bsdtar drops that ACL if the directory already exists
 * with its final mode. So the first header creates the directory with the ACL. The second header
 * makes GNU tar remove the ACL again, since the files would otherwise inherit it.
 */
export function earlyMembersOf(path: string, record: InodeRecord): tar.TarMember[] {
  const { records: all = [], ...own } = memberOf(path, record);
  const records = all.filter(([key]) => key !== ACL_KEYS.get(DEFAULT_ACL));
  // The owner must be able to unpack files into it.
  const member = { ...own, mode: own.mode | 0o700, xattrs: [], records };
  // If the owner lacks some permission, bsdtar sets the final mode and the default ACL anyway.
  const needsTwo = path !== "" && member.mode === own.mode && records.length < all.length;
  if (needsTwo) return [{ ...member, records: all }, member];
  return isOpenToAll(rightsOf(record)) ? [] : [member];
}

/**
 * Returns a hard link to the member `first`. It repeats the fields, because some programs set them
 * again.
 */
export const hardLinkOf = (path: string, first: tar.TarMember): tar.TarMember => (
  { ...first, path, type: undefined, linkTo: first.path }
);
