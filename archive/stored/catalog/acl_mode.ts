/** What becomes of a record's mode where its ACL cannot be set. */

import { ACL_GROUP, ACL_GROUP_OBJ, ACL_USER, AclError, parseAcl } from "../../../format/acl.ts";
import { bytesOfText } from "../../../format/text.ts";
import { ACCESS_ACL, type InodeRecord } from "./record.ts";

/** A mode that admits nobody whom the record's ACL keeps out, for an inode that lacks the ACL. */
export function modeWithoutAcl({ mode, xattrs }: Pick<InodeRecord, "mode" | "xattrs">): number {
  const text = xattrs.findLast(([name]) => name === ACCESS_ACL)?.[1];
  if (text === undefined) return mode;
  try {
    const acl = parseAcl(bytesOfText(text)) ?? [];
    // With an ACL, the group's bits of the mode are the mask.
    const common = (...tags: number[]) =>
      acl.reduce((bits, { tag, perm }) => tags.includes(tag) ? bits & perm & mode >> 3 : bits, 7);
    return mode & (~0o77 | common(ACL_USER, ACL_GROUP_OBJ) << 3 | common(ACL_USER, ACL_GROUP));
  } catch (e) {
    // Setting the ACL reports it.
    if (e instanceof AclError) return mode & ~0o77;
    throw e;
  }
}
