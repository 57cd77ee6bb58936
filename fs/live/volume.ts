/**
 * A mounted volume as an archive agent needs it: inodes by number, many at a time.
 *
 * Invariants:
 * - One `Volume` is one mount. Once that has ended every call fails (`isMountLost`), also when the
 *   volume is mounted again.
 * - No call stops the caller's event loop for long, waits behind a program that waits for offline
 *   data, moves an access time or follows a symbolic link.
 * - Names, link targets and attribute values are strings of format/text.ts: any bytes, exactly.
 * - Failures are `FsError`s with the errno of the call.
 */

import type { DamageRecord } from "../../format/damage_record.ts";
import { ECONNABORTED, ENOLINK, ENOTCONN } from "../../format/errno.ts";
import type { NewsCounts } from "../../format/ioctl_news.ts";
import type { QuotaRuleVal } from "../../format/items.ts";
import { FsError } from "../io/errors.ts";

export interface Time {
  readonly sec: number;
  readonly nsec: number;
}

/** Bytes of a file. */
export interface Range {
  readonly offset: number;
  readonly length: number;
}

/** One name of an inode. */
export interface Link {
  readonly parent: number;
  readonly name: string;
}

export interface DirectoryEntry {
  readonly name: string;
  readonly ino: number;
  readonly isDirectory: boolean;
}

export interface InodeInfo {
  readonly ino: number;
  /** With the type. */
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  /** As stat(2) gives it. */
  readonly rdev: number;
  readonly size: number;
  readonly atime: Time;
  readonly mtime: Time;
  readonly ctime: Time;
  readonly crtime: Time;
  readonly metaSeq: number;
  /** This, `dataVersion` and `size` are of one moment. */
  readonly dataSeq: number;
  readonly dataVersion: bigint;
  readonly onlineBlocks: number;
  readonly offlineBlocks: number;
  readonly project: bigint;
  readonly retention: boolean;
  /** None for the root, and for a file that was removed and is still in use. */
  readonly links: readonly Link[];
  /** All of them, hidden ones and ACLs too. */
  readonly xattrs: ReadonlyMap<string, string>;
  /**
   * `xattrs` lacks some that users set: they are too many to hold, alone or with those of the other
   * inodes of the call.
   */
  readonly isAbridged?: boolean;
  /** Of a symbolic link. */
  readonly target: string | null;
}

/** Bytes of the data device that a file holds. Only its extents tell of those that have no data. */
export interface Allocation {
  readonly written: number;
  /** Preallocated before the file's end, in holes or for offline data. */
  readonly unwritten: number;
  /** Preallocated there, or left by a truncation that has not ended. */
  readonly behindEnd: number;
}

export const NO_ALLOCATION: Allocation = { written: 0, unwritten: 0, behindEnd: 0 };

export interface MeasuredInode extends InodeInfo {
  readonly allocation: Allocation;
}

/** Certain contents of a file. */
export type FileVersion = Pick<InodeInfo, "ino" | "dataVersion" | "size">;

/** Steps that are taken in the order of these fields, up to the first that fails. */
export interface InodeChange {
  readonly ino: number;
  /**
   * EBUSY if `Volume.openForWriting` would find the file. No open comes between that check and the
   * freeing of a block.
   */
  readonly sparesWriters?: boolean;
  /** Releases all of the file, if this is its version after stores to mappings were written out. */
  readonly release?: bigint;
  /** Limits that release to these whole blocks. */
  readonly range?: Range;
  /**
   * That release fails with EEXIST if the file has a hidden attribute that begins with `prefix` and is not
   * `known`. The module's mounts are asked just before the release, and those of 0.3 not at all.
   */
  readonly unlessAdded?: { readonly prefix: string; readonly known: readonly string[] };
  /** Stages all of a small file, as `VolumeFile.stage` does. */
  readonly stage?: { readonly dataVersion: bigint; readonly data: Uint8Array };
  /** Frees the blocks behind the file's end. EOPNOTSUPP unless the volume `canFreeBehindEnd`. */
  readonly freeBehindEnd?: boolean;
  readonly set?: readonly (readonly [name: string, value: string])[];
  /** An attribute that is not there is no error. */
  readonly remove?: readonly string[];
}

/** Whether a file that has attributes of these names fails the condition. */
export const hasAdded = (
  { prefix, known }: NonNullable<InodeChange["unlessAdded"]>,
  names: Iterable<string>,
): boolean => [...names].some((name) => name.startsWith(prefix) && !known.includes(name));

/** Applied in this order; what is absent stays. */
export interface InodeFields {
  /** Makes a new, empty file wholly offline. */
  readonly offline?: { readonly size: number; readonly dataVersion: bigint };
  readonly owner?: { readonly uid: number; readonly gid: number };
  /** Without the type. */
  readonly mode?: number;
  readonly times?: { readonly atime: Time; readonly mtime: Time };
  /** These three are left out where a mount cannot set them: for what cannot be opened. */
  readonly project?: bigint;
  readonly crtime?: Time;
  readonly ctime?: Time;
  readonly retention?: boolean;
}

export interface NewInode {
  /** With the type. */
  readonly mode: number;
  readonly rdev?: number;
  readonly target?: string;
}

/** An attribute of a new inode. With `rest`, its value goes on with the inode's data_seq and `rest`. */
export type NewXattr = readonly [name: string, value: string, rest?: string];

export const valueOf = ([, value, rest]: NewXattr, dataSeq: number): string =>
  rest === undefined ? value : `${value}${dataSeq}${rest}`;

/** The fields that a restore gives to every inode. */
export type OwnFields = Pick<
  InodeInfo,
  "mode" | "uid" | "gid" | "project" | "atime" | "mtime" | "ctime" | "crtime"
>;

export interface DirectoryFields {
  readonly ino: number;
  readonly fields: OwnFields;
}

/** An inode with all that it is to have. */
export interface WholeInode extends NewInode, OwnFields {
  readonly link: Link;
  readonly retention: boolean;
  readonly offline: InodeFields["offline"];
  /** In place of `offline`: all data of a small file. It waits for space and obeys quotas, as a write does. */
  readonly online?: { readonly data: Uint8Array; readonly dataVersion: bigint };
  /** Each name once. */
  readonly xattrs: readonly NewXattr[];
}

/** A place in an index: `seq` is a sequence number, or the minor number of an `indx` attribute. */
export interface Position {
  readonly seq: number;
  readonly ino: number;
}

/** The sum and the number of the `totl` attributes whose names end in these three numbers. */
export interface XattrTotal {
  readonly name: readonly [bigint, bigint, bigint];
  readonly total: bigint;
  readonly count: bigint;
}

/** The programs that wait for one block of a file. */
export interface DataWaiter {
  readonly ino: number;
  /** The block's first byte. */
  readonly offset: number;
  /** One of them goes on only when the whole file is online, as a writer does. */
  readonly needsAll: boolean;
  /** One of them writes to the file, or changes its size. */
  readonly isWriter?: boolean;
  /** The user of the first one. Null where the mount does not tell. */
  readonly uid: number | null;
}

export interface VolumeFile extends AsyncDisposable {
  /** Fills `into`, up to the end of the file; returns the bytes read. It waits for offline data. */
  read(into: Uint8Array, offset: number): Promise<number>;
  /** The data_version now, which counts every change that `read` has shown. */
  version(): Promise<bigint>;
  /** Of a file that is online: what is no hole, in whole blocks but for the file's end. */
  dataRanges(): AsyncIterable<Range>;
  /** The offline blocks within whole blocks of the file. */
  offlineRanges(within: Range): Promise<Range[]>;
  /** Stages all of `data`. ESTALE, ENOSPC; ETXTBSY where only `stageFrom` works. */
  stage(dataVersion: bigint, offset: number, data: Uint8Array): Promise<void>;
  /** Stages by moving blocks into `range`, all of which must be offline (else EINVAL). */
  stageFrom(
    dataVersion: bigint,
    range: Range,
    from: ScratchFile,
    fromOffset: number,
  ): Promise<void>;
  /** Releases whole blocks. Stores to mappings are dropped: ask for the `version` first. */
  release(dataVersion: bigint, range: Range): Promise<void>;
  /** Turns offline blocks into holes. EPERM under retention, EINVAL for blocks that have space. */
  punch(dataVersion: bigint, range: Range): Promise<void>;
}

/** A file of the volume without a name, which only root can reach. */
export interface ScratchFile extends AsyncDisposable {
  write(data: Uint8Array, offset: number): Promise<void>;
}

export interface Volume {
  /** 16 hexadecimal digits. */
  readonly fsid: string;
  readonly formatVersion: number;
  /** The reference's calls cannot do that and leave the file as it is. */
  readonly canFreeBehindEnd: boolean;

  /** No node has an open transaction at or below it. */
  committedSeq(): Promise<number>;
  /** Bytes of the data device. Freed space counts after `sync`. */
  dataSpace(): Promise<{ total: number; free: number }>;
  /** Bytes of the metadata device that new files and attributes can use: without the reserve. */
  metaSpace(): Promise<{ total: number; free: number }>;
  /** The volume's record of damage. Null with a mount of the reference, or of an older version. */
  damage(): Promise<DamageRecord | null>;
  /** Commits all changes that were made on this node. */
  sync(): Promise<void>;

  /**
   * Batches of at most 1,024 entries, from `first` up to and with `lastSeq`. Inodes that an open
   * transaction has changed are left out. "committed_data_seq" has those too where the mount can do
   * that, but entries may yet appear behind it: it is of no use for a cursor. So has
   * "committed_meta_seq", for which a mount that lacks it gives "committed_data_seq".
   */
  walk(
    index: "meta_seq" | "data_seq" | "committed_meta_seq" | "committed_data_seq",
    first: Position,
    lastSeq: number,
  ): AsyncIterable<Position[]>;
  /** The same of the `indx` attributes with a major number, this node's latest changes included. */
  walkXattrIndex(major: number, first: Position, lastMinor: number): AsyncIterable<Position[]>;
  /** Only the inodes of such entries, for minor numbers of all 64 bits. Both ends are included. */
  indexed(major: number, firstMinor: bigint, lastMinor: bigint): AsyncIterable<number[]>;
  /** Batches of inodes that probably have a `srch` attribute. */
  search(name: string): AsyncIterable<number[]>;
  /** Batches of the second numbers of all `totl` attributes whose first number is `first`. */
  totalsUnder(first: bigint): AsyncIterable<bigint[]>;
  /** Batches of the totals under `first` whose second number is `from` to `to`, in order. */
  totals(first: bigint, from: bigint, to: bigint): AsyncIterable<XattrTotal[]>;

  // One result for each element. ENOENT there: the inode does not exist. A lost mount rejects.
  /** With `xattr`, all other extended attributes may be left out: each can cost a call. */
  describe(inos: readonly number[], xattr?: string): Promise<(InodeInfo | FsError)[]>;
  /**
   * As `describe`, and it reads all extents. Where the mount can do that, it also finds the files that
   * have no name, and the space that offline blocks have.
   */
  measure(inos: readonly number[]): Promise<(MeasuredInode | FsError)[]>;
  /** All bytes of small files. ESTALE for another version, ENODATA if any are offline. */
  readWhole(files: readonly FileVersion[]): Promise<(Uint8Array | FsError)[]>;
  /** Null: done. Hidden attributes leave ctime alone where the mount can do that. */
  change(changes: readonly InodeChange[]): Promise<(FsError | null)[]>;
  /** Null: there is no such name. */
  lookupAll(links: readonly Link[]): Promise<(number | null | FsError)[]>;
  /**
   * Makes each inode and its name in one step, inheriting nothing and replacing nothing (EEXIST).
   * Null: nothing was done, since the mount cannot do that, or not with this data or so many attributes.
   */
  make(inodes: readonly WholeInode[]): Promise<(number | null | FsError)[]>;
  /**
   * Sets the fields of each directory that has the hidden attribute `mark`, and then removes the mark.
   * False: nothing was done, since the mount cannot do that in one call.
   */
  finishDirectories(dirs: readonly DirectoryFields[], mark: string): Promise<(boolean | FsError)[]>;

  open(ino: number): Promise<VolumeFile>;
  scratchFile(dir: number): Promise<ScratchFile>;

  /**
   * The files that are open or mapped for writing on any node; with `among`, only those of them. It waits
   * until a dead node is fenced. Mounts of the reference, and of 0.3 or earlier, neither tell of such files
   * nor find any.
   */
  openForWriting(among?: readonly number[]): Promise<Set<number>>;

  /** What programs on this node wait for. */
  waiters(): Promise<DataWaiter[]>;
  /**
   * Waits at most `ms` until a program begins to wait that `seen` has not counted; with `ofChanges`, also
   * until this node changes anything, or another may change an inode that this one has read. Null at
   * once where the mount cannot tell.
   */
  awaitNews(
    seen: NewsCounts,
    until: { ms: number; ofChanges: boolean },
  ): Promise<NewsCounts | null>;
  /** Ends that wait, or the next one, as a new waiter does. */
  endAwaitingNews(): Promise<void>;
  /** All that wait for the file, or for its block at `offset`, get `errno`; none is no error. */
  failWaiters(ino: number, errno: number, offset?: number): Promise<void>;

  /** A shared lock, which also goes when the process ends or its node is fenced. */
  lockByte(ino: number, byte: number): Promise<AsyncDisposable>;
  /** As `lockByte`. Null if another has the byte too; of two that ask at once, both may get null. */
  lockByteAlone(ino: number, byte: number): Promise<AsyncDisposable | null>;
  isByteLocked(ino: number, byte: number): Promise<boolean>;
  /** Mounts with the same scope see each other's locks: `EVERYWHERE`, or a name of this mount. */
  lockScope(): Promise<string>;

  quotaRules(): Promise<QuotaRuleVal[]>;
  /** EEXIST, ENOENT. */
  changeQuotaRule(change: "add" | "delete", rule: QuotaRuleVal): Promise<void>;

  // Names. None of these replaces one (EEXIST), or takes `.`, `..` or a slash (EINVAL).
  lookup(link: Link): Promise<number | null>;
  list(dir: number): AsyncIterable<DirectoryEntry[]>;
  create(link: Link, inode: NewInode): Promise<number>;
  /** Of a regular file. Its writes wait for space as any program's do. */
  openToWrite(link: Link): Promise<ScratchFile>;
  link(ino: number, to: Link): Promise<void>;
  rename(from: Link, to: Link): Promise<void>;
  /** Also an empty directory. */
  remove(link: Link): Promise<void>;
  setFields(ino: number, fields: InodeFields): Promise<void>;
}

export const EVERYWHERE = "everywhere";

/** Whether an error of a `Volume` means that its mount has ended. */
export const isMountLost = (e: unknown): boolean =>
  e instanceof FsError && [ENOTCONN, ECONNABORTED, ENOLINK].includes(e.errno);
