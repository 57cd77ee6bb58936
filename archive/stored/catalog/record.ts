/**
 * Defines the record that a restore point stores for each inode, as one line of JSON
 * (docs/spec/archive-format.md). Creates records from inodes, and validates the records that are
 * read from a target.
 */

import * as v from "valibot";
import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import * as linux from "../../../format/linux.ts";
import { bytesOfText, textOfBytes } from "../../../format/text.ts";
import type { InodeInfo, Time } from "../../../fs/live/volume.ts";
import { COUNT } from "../../base/json.ts";

export type StoredTime = readonly [sec: number, nsec: number];

export interface InodeRecord {
  readonly ino: number;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly size: number;
  /** The data_version, in decimal. */
  readonly version: string;
  readonly atime: StoredTime;
  readonly mtime: StoredTime;
  readonly ctime: StoredTime;
  readonly crtime: StoredTime;
  readonly links: readonly (readonly [parent: number, name: string])[];
  readonly xattrs: readonly (readonly [name: string, value: string])[];
  readonly rdev?: number | undefined;
  readonly project?: string | undefined;
  readonly retention?: true | undefined;
  readonly target?: string | undefined;
}

/**
 * Matches attributes that records omit because the agent recreates them on a restored volume: queue
 * entries, and totals such as the tallies of packs. It does not match the entries of queue 174
 * (`PINS`), because pins are set by an administrator and cannot be recreated.
 */
const DERIVED = /^scoutfs\.hide\.(indx\.archive\.(?!174\.)|totl\.archive\.)/;
const { S_IFMT, S_IFREG, S_IFDIR, S_IFLNK, S_IFIFO, S_IFSOCK, S_IFCHR, S_IFBLK } = linux;
const TYPES = [S_IFREG, S_IFDIR, S_IFLNK, S_IFIFO, S_IFSOCK, S_IFCHR, S_IFBLK];

/**
 * An attribute that exists only in records. It says that the stamp has the file's version number,
 * but may describe other contents (see `trustedStamp`). A reader cannot find that out by itself,
 * because a record has no data_seq. The attribute never reaches a volume, since every version of
 * this program drops the archive's attributes when it restores a file.
 */
const UNCONFIRMED = "scoutfs.hide.archive.unconfirmed";

export const ACCESS_ACL = "system.posix_acl_access", DEFAULT_ACL = "system.posix_acl_default";

export const storedTime = ({ sec, nsec }: Time): StoredTime => [sec, nsec];
export const timeOf = ([sec, nsec]: StoredTime): Time => ({ sec, nsec });

export function inodeRecord(info: InodeInfo): InodeRecord {
  return {
    ino: info.ino,
    mode: info.mode,
    uid: info.uid,
    gid: info.gid,
    size: info.size,
    version: `${info.dataVersion}`,
    atime: storedTime(info.atime),
    mtime: storedTime(info.mtime),
    ctime: storedTime(info.ctime),
    crtime: storedTime(info.crtime),
    links: info.links.map(({ parent, name }) => [parent, name]),
    xattrs: [...info.xattrs].filter(([name]) =>
      !DERIVED.test(name) && !name.startsWith(LOCAL_PREFIX)
    ),
    rdev: info.rdev || undefined,
    project: info.project === 0n ? undefined : `${info.project}`,
    retention: info.retention || undefined,
    target: info.target ?? undefined,
  };
}

export const withUnconfirmedStamp = (record: InodeRecord): InodeRecord => (
  { ...record, xattrs: [...record.xattrs, [UNCONFIRMED, ""]] }
);

export const hasUnconfirmedStamp = ({ xattrs }: InodeRecord): boolean =>
  xattrs.some(([name]) => name === UNCONFIRMED);

/**
 * Whether `name` is a safe path component: not empty, `.` or `..`, and without a slash or NUL. It
 * must also be the canonical text for its bytes, so that two different texts cannot name one file.
 */
export const isName = (name: string): boolean =>
  name !== "" && name !== "." && name !== ".." && !name.includes("/") && !name.includes("\0") &&
  (name.isWellFormed() || textOfBytes(bytesOfText(name)) === name);

export const NAME = v.pipe(v.string(), v.check(isName));
const U32 = v.pipe(COUNT, v.ltValue(2 ** 32));
const U64 = v.pipe(
  v.string(),
  v.check((s) => /^(0|[1-9]\d{0,19})$/.test(s) && (s.length < 20 || BigInt(s) < 2n ** 64n)),
);
const SECONDS = v.pipe(v.number(), v.integer(), v.minValue(-(2 ** 64)), v.maxValue(2 ** 64));
const TIME = v.strictTuple([SECONDS, U32]);

export const INODE_RECORD = v.pipe(
  v.object({
    ino: COUNT,
    mode: v.pipe(COUNT, v.check((mode) => mode < 2 ** 16 && TYPES.includes(mode & S_IFMT))),
    uid: U32,
    gid: U32,
    size: v.pipe(v.number(), v.integer(), v.minValue(0)),
    version: U64,
    atime: TIME,
    mtime: TIME,
    ctime: TIME,
    crtime: TIME,
    links: v.array(v.strictTuple([COUNT, NAME])),
    xattrs: v.array(v.strictTuple([v.string(), v.string()])),
    rdev: v.nullish(COUNT),
    project: v.nullish(U64),
    retention: v.nullish(v.literal(true)),
    target: v.optional(v.string()),
  }),
  v.check(({ mode, target }) => ((mode & S_IFMT) === S_IFLNK) === (target !== undefined)),
);

export const isRecord = (record: InodeRecord): boolean => v.is(INODE_RECORD, record);
