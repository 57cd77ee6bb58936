/**
 * Keeps a user from gaining privileges through a tar or zip file that root imports. Whoever can
 * write such a file chooses the owners and modes of its members. The listings pass each member
 * through `asAllowed`.
 *
 * Invariant: trust is decided on the open file that is read, never on its path.
 */

import { EPERM } from "../../../format/errno.ts";
import { S_IFBLK, S_IFCHR, S_IFDIR, S_IFMT } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import type { PackedMember } from "./packed.ts";

const SET_ID = 0o6000, CAPABILITY = "security.capability";
const WHY = "since others than root can write the packed file: if you trust it, " +
  "`chown root` and `chmod go-w` it, and repeat the import";

/** Whether only root can write the file. With an ACL, the group's bits bound all named entries. */
export const isRootsAlone = ({ uid, mode }: Stat): boolean => uid === 0 && (mode & 0o022) === 0;

/**
 * Drops the set-ID bits and capabilities of an untrusted member, and notes that as its flaw. Throws
 * for an untrusted device node.
 */
export function asAllowed(
  fields: PackedMember["fields"],
  isTrusted: boolean,
): PackedMember["fields"] {
  const type = fields.mode & S_IFMT;
  if (isTrusted || type === S_IFDIR) return fields;
  if (type === S_IFCHR || type === S_IFBLK) {
    throw new FsError(EPERM, `this device node is left out, ${WHY}`);
  }
  const xattrs = fields.xattrs.filter(([name]) => name !== CAPABILITY);
  if ((fields.mode & SET_ID) === 0 && xattrs.length === fields.xattrs.length) return fields;
  const flaw = [fields.flaw ?? [], `its set-ID bits and capabilities are dropped, ${WHY}`];
  return { ...fields, mode: fields.mode & ~SET_ID, xattrs, flaw: flaw.flat().join("; ") };
}
