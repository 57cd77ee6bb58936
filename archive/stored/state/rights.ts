/**
 * Decides what a user may do with an inode, as the kernel does. Whatever runs as root on behalf of a
 * user calls it: queries, stage requests and the mounted past.
 */

import {
  type Acl,
  ACL_GROUP,
  ACL_GROUP_OBJ,
  ACL_MASK,
  ACL_OTHER,
  ACL_USER,
  AclError,
  parseAcl,
} from "../../../format/acl.ts";
import { bytesOfText } from "../../../format/text.ts";
import { ACCESS_ACL } from "../catalog/record.ts";

/** The fields that decide who may access an inode. */
export interface Rights {
  /** The mode, including the file type bits. */
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  /** The access ACL in hexadecimal, or empty. An index keeps it only for directories. */
  readonly acl: string;
}

/** An inode of the volume, or a record of one. */
export interface WithRights extends Omit<Rights, "acl"> {
  readonly xattrs: Iterable<readonly [name: string, value: string]>;
}

/** The user on whose behalf a query or request runs. */
export interface Viewer {
  readonly uid: number;
  readonly gids: readonly number[];
}

export const READ = 4, SEARCH = 1;

export const aclText = (value = ""): string => bytesOfText(value).toHex();

export function rightsOf({ mode, uid, gid, xattrs }: WithRights): Rights {
  return { mode, uid, gid, acl: aclText([...xattrs].findLast(([n]) => n === ACCESS_ACL)?.[1]) };
}

/** Who has one permission. The owner is left out. */
export interface Grants {
  /** The users that an ACL names. Their groups do not count. */
  readonly users: ReadonlyMap<number, boolean>;
  /** One group that grants is enough, whatever the user's other groups say. */
  readonly groups: ReadonlyMap<number, boolean>;
  /** Applies to a user who is in none of `groups`. */
  readonly others: boolean;
}

/** Returns null for an ACL that cannot be parsed, and no entries if there is none. */
function entriesOf({ mode, acl }: Rights): Acl | null {
  // Like the kernel, ignore an ACL whose mask is empty.
  if (acl === "" || (mode & 0o070) === 0) return [];
  try {
    return parseAcl(Uint8Array.fromHex(acl)) ?? [];
  } catch (e) {
    if (e instanceof AclError) return null;
    throw e;
  }
}

/** Reads the permission `bit` as acl(5) describes. A malformed ACL grants nothing. */
export function grantsOf(rights: Rights, bit: number): Grants {
  const { mode, gid } = rights, acl = entriesOf(rights);
  const users = new Map<number, boolean>(), groups = new Map<number, boolean>();
  const has = (bits: number) => (bits & bit) !== 0;
  if (acl === null) return { users, groups, others: false };
  if (acl.length === 0) {
    return { users, groups: groups.set(gid, has(mode >> 3)), others: has(mode) };
  }
  const mask = acl.find(({ tag }) => tag === ACL_MASK)?.perm ?? 7;
  for (const { tag, id, perm } of acl) {
    const group = tag === ACL_GROUP_OBJ ? gid : tag === ACL_GROUP ? id : null;
    if (group !== null) groups.set(group, groups.get(group) || has(perm & mask));
    else if (tag === ACL_USER && !users.has(id)) users.set(id, has(perm & mask));
  }
  return { users, groups, others: has(acl.find(({ tag }) => tag === ACL_OTHER)!.perm) };
}

function may({ uid, gids }: Viewer, rights: Rights, bit: number): boolean {
  if (uid === 0) return true;
  if (uid === rights.uid) return (rights.mode >> 6 & bit) !== 0;
  const { users, groups, others } = grantsOf(rights, bit);
  const own = gids.filter((gid) => groups.has(gid));
  return users.get(uid) ?? (own.length > 0 ? own.some((gid) => groups.get(gid)) : others);
}

export const mayRead = (viewer: Viewer, file: Rights): boolean => may(viewer, file, READ);

/** Whether the user may look up a name that she already knows in the directory. */
export const maySearch = (viewer: Viewer, dir: Rights): boolean => may(viewer, dir, SEARCH);

/** Whether the user may list the directory and stat its entries. */
export const mayList = (viewer: Viewer, dir: Rights): boolean =>
  may(viewer, dir, READ) && may(viewer, dir, SEARCH);
