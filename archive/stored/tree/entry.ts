/** Defines the entry that the tree index stores for each name, and derives entries from inodes. */

import { ROOT_INO, SM_SIZE } from "../../../format/constants.ts";
import type { InodeInfo, MeasuredInode, Time } from "../../../fs/live/volume.ts";
import { escaped } from "../../base/tables.ts";
import { ACCESS_ACL } from "../catalog/record.ts";
import { isDirectory, isFile, isUnlinked, millisecondsOf } from "../state/inodes.ts";
import { aclText, type Rights } from "../state/rights.ts";
import { stampForStaging, trustedStamp } from "../state/stamp.ts";
import { holderOf, HOLDERS, type Space } from "./holders.ts";

/** The fields of an inode that queries can test. Times are milliseconds since 1970. */
export interface InodeFacts extends Rights {
  readonly ino: number;
  /** The project id, in decimal. */
  readonly project: string;
  readonly size: number;
  readonly atime: number;
  readonly mtime: number;
  readonly ctime: number;
  /** Bytes of a regular file that are not on the data device. */
  readonly offline: number;
  /** 1 for a non-empty regular file whose current contents have no copy, and otherwise 0. */
  readonly uncopied: number;
  /** The ids of the packs that hold the file's contents, separated by spaces. */
  readonly packs: string;
}

export interface TreeEntry extends InodeFacts, Space {
  readonly parent: number;
  /**
   * 1 for a directory, otherwise 0. It is part of the table's key, so that a query for
   * subdirectories need not read the rows of files.
   */
  readonly isDir: number;
  /** The name, encoded by `escaped`. */
  readonly name: string;
  /** How many names the inode has. */
  readonly links: number;
  readonly metaSeq: number;
}

/** The `parent` of the root, and of unlinked files that still occupy space. */
export const NO_PARENT = 0;
/** The `name` in the entries of unlinked files. */
const NO_NAME = "/";

/**
 * Clamps a number to the safe integers. Users can give a file any size and time, but the runtime
 * cannot read larger numbers from SQLite.
 */
export const bounded = (n: number): number =>
  Math.max(-Number.MAX_SAFE_INTEGER, Math.min(n, Number.MAX_SAFE_INTEGER));

export const boundedTime = (time: Time): number => bounded(millisecondsOf(time));

export const packsText = (pieces: readonly { pack: string }[] = []): string =>
  [...new Set(pieces.map(({ pack }) => pack))].join(" ");

/**
 * Returns a file's offline bytes. If any block is offline, holes count as offline too, so that a
 * released file shows no online bytes.
 */
function offlineBytes({ size, onlineBlocks, offlineBlocks }: InodeInfo): number {
  if (offlineBlocks === 0) return 0;
  return bounded(Math.max(Math.min(size, offlineBlocks * SM_SIZE), size - onlineBlocks * SM_SIZE));
}

export const isNameless = ({ parent, isDir }: TreeEntry): boolean => parent === NO_PARENT && !isDir;

/**
 * Returns the inode's entries, one for each of its names. The root gets one entry, and so does an
 * unlinked file that still occupies space.
 */
export function entriesOf(info: MeasuredInode): TreeEntry[] {
  const { ino, mode, uid, gid, metaSeq } = info, isDir = isDirectory(info);
  const { written, unwritten, behindEnd } = info.allocation;
  const allocated = written + unwritten + behindEnd;
  const links = ino === ROOT_INO || (isUnlinked(info) && allocated > 0)
    ? [{ parent: NO_PARENT, name: isDir ? "" : NO_NAME }]
    : info.links;
  const hasData = isFile(info) && info.size > 0;
  const stamp = !hasData
    ? null
    : info.offlineBlocks > 0
    ? stampForStaging(info)
    : trustedStamp(info);
  const holder = allocated === 0 ? 0 : HOLDERS.indexOf(holderOf(info, stamp !== null));
  return (isDir ? links.slice(0, 1) : links).map(({ parent, name }) => ({
    parent,
    isDir: Number(isDir),
    name: escaped(name),
    ino,
    mode,
    uid,
    gid,
    acl: isDir ? aclText(info.xattrs.get(ACCESS_ACL)) : "",
    project: `${info.project}`,
    size: bounded(info.size),
    atime: boundedTime(info.atime),
    mtime: boundedTime(info.mtime),
    ctime: boundedTime(info.ctime),
    offline: offlineBytes(info),
    uncopied: Number(hasData && stamp === null),
    packs: packsText(stamp?.pieces),
    links: isDir ? 1 : links.length,
    metaSeq,
    allocated,
    unwritten,
    behindEnd,
    holder,
  }));
}
