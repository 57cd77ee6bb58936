/**
 * Defines the fields and attributes that the new inodes of a restore or an import start with.
 *
 * Invariant: an unfinished directory belongs to root. No other user can list or change it. A user
 * has search permission on it only if the finished directory will also grant that permission.
 */

import { S_IFDIR } from "../../../format/linux.ts";
import type { Link, NewXattr, OwnFields, WholeInode } from "../../../fs/live/volume.ts";
import { modeWithoutAcl } from "../../stored/catalog/acl_mode.ts";
import { type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import { PINS } from "../../stored/state/queues.ts";
import { isArchiveXattr, stampOfNewFile } from "../../stored/state/stamp.ts";
import { UNFINISHED } from "../../stored/index/inodes.ts";
import type { Item } from "../history/inventory.ts";

/** The placeholder inode number for an inode that a dry run only pretends to create. */
export const DRY_RUN_INO = 0;
const MARK = [UNFINISHED, ""] as const;
/** The search bits of group and others. */
const PASSAGE = 0o011;

/**
 * Returns the attributes to restore. Pins are restored only on a new volume, because an old copy of
 * a pinned tree would otherwise be staged at once.
 */
export function keptXattrs({ xattrs }: InodeRecord, isNewVolume: boolean): [string, string][] {
  if (xattrs.length === 0) return [];
  const isKept = (name: string) => !isArchiveXattr(name) || isNewVolume && PINS.isEntry(name);
  return [...new Map(xattrs.filter(([name]) => isKept(name)))];
}

export const fieldsOf = (record: InodeRecord): OwnFields => ({
  mode: record.mode,
  uid: record.uid,
  gid: record.gid,
  project: BigInt(record.project ?? 0),
  atime: timeOf(record.atime),
  mtime: timeOf(record.mtime),
  ctime: timeOf(record.ctime),
  crtime: timeOf(record.crtime),
});

export const unfinishedMode = (record: InodeRecord): number =>
  0o700 | modeWithoutAcl(record) & PASSAGE;

/**
 * Describes a new, unfinished directory. Without a record, it stays private to root and needs no
 * finishing.
 */
export function newDirectory(link: Link, record: InodeRecord | null, nowMs: number): WholeInode {
  const now = { sec: Math.floor(nowMs / 1000), nsec: 0 };
  return {
    link,
    mode: S_IFDIR | (record === null ? 0o700 : unfinishedMode(record)),
    uid: 0,
    gid: record?.gid ?? 0,
    atime: now,
    mtime: now,
    ctime: now,
    crtime: now,
    project: 0n,
    retention: false,
    offline: undefined,
    xattrs: record === null ? [] : [MARK],
  };
}

/**
 * Whether a file needs `finishFile` after `Volume.make` has created it. That applies to a file with
 * several names, and to a file with retention and holes. Retention is set last, because it forbids
 * adding names or holes.
 */
export const needsFinishing = ({ record, pieces }: Item, names: number): boolean =>
  names > 1 || record.retention === true && pieces!.some(({ map }) => map !== undefined);

/**
 * Describes any new inode but a directory. A file that has pieces is created offline. Retention is
 * set only if `isFinished`.
 */
export function newFile(
  link: Link,
  { record, pieces }: Item,
  isFinished: boolean,
  isNewVolume = false,
): WholeInode {
  const { size, rdev = 0, target } = record, isRetained = record.retention === true;
  const offline = pieces?.length ? { size, dataVersion: BigInt(record.version) || 1n } : undefined;
  const xattrs: NewXattr[] = keptXattrs(record, isNewVolume);
  if (offline) {
    xattrs.push(...stampOfNewFile({ size, dataVersion: offline.dataVersion, pieces: pieces! }));
  }
  if (isRetained && !isFinished) xattrs.push(MARK);
  const more = { link, rdev, retention: isRetained && isFinished, offline, xattrs };
  return Object.assign(fieldsOf(record), more, target === undefined ? null : { target });
}
