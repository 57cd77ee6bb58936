/**
 * The interface through which the archive agent uses a mounted volume. It addresses inodes by
 * number, many at a time. mounted_volume.ts implements it for real mounts.
 *
 * Invariants:
 * - A `Volume` is bound to one mount. Once that mount has ended, every call fails (`isMountLost`),
 *   even if the volume is mounted again.
 * - No call blocks the caller's event loop for long, unless the volume was opened with `blocking`.
 * - No call queues behind a program that is waiting for offline data, or follows a symbolic link.
 * - No call changes an access time as a side effect, except that describing a symbolic link can do
 *   so on a mount without our batch ioctls.
 * - Names, link targets and attribute values are strings of format/text.ts, which can represent any
 *   bytes exactly.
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

/** A byte range in a file. */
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
  /** Includes the file type. */
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  /** Encoded as by stat(2). */
  readonly rdev: number;
  readonly size: number;
  readonly atime: Time;
  readonly mtime: Time;
  readonly ctime: Time;
  readonly crtime: Time;
  readonly metaSeq: number;
  /** `dataSeq`, `dataVersion` and `size` are read together, so they agree with each other. */
  readonly dataSeq: number;
  readonly dataVersion: bigint;
  readonly onlineBlocks: number;
  readonly offlineBlocks: number;
  readonly project: bigint;
  readonly retention: boolean;
  /** Empty for the root, and for a file that was unlinked but is still in use. */
  readonly links: readonly Link[];
  /**
   * The extended attributes, including hidden ones and ACLs. Some can be missing if `isAbridged` is
   * set, or if `describe` was asked for only one.
   */
  readonly xattrs: ReadonlyMap<string, string>;
  /**
   * True if `xattrs` omits some attributes that users have set, because the inodes that were
   * described together have too many attributes to hold in memory.
   */
  readonly isAbridged?: boolean;
  /** The target of a symbolic link. Null for other inodes. */
  readonly target: string | null;
}

/**
 * The bytes that a file occupies on the data device. The inode does not count space that is
 * allocated but holds no data, so these figures come from the file's extents.
 */
export interface Allocation {
  readonly written: number;
  /** Space preallocated within the file's size, in holes or for offline data. */
  readonly unwritten: number;
  /** Space beyond the file's end: preallocated, or left by an unfinished truncation. */
  readonly behindEnd: number;
}

export const NO_ALLOCATION: Allocation = { written: 0, unwritten: 0, behindEnd: 0 };

export interface MeasuredInode extends InodeInfo {
  readonly allocation: Allocation;
}

/** Identifies one version of a file's contents. */
export type FileVersion = Pick<InodeInfo, "ino" | "dataVersion" | "size">;

/**
 * Changes to one inode. The steps run in the order of these fields, and stop at the first failure.
 */
export interface InodeChange {
  readonly ino: number;
  /**
   * Makes the change fail with EBUSY if the file is open for writing, as `Volume.openForWriting`
   * would report it. No writer can open the file between that check and the freeing of blocks. A
   * change that does not fit into a batch ioctl is not checked.
   */
  readonly sparesWriters?: boolean;
  /**
   * Releases the whole file, provided that it has this data_version. Dirty pages of memory mappings
   * are written back before the comparison, so that changes through a mapping count.
   */
  readonly release?: bigint;
  /** Limits the release to this range of whole blocks. */
  readonly range?: Range;
  /**
   * Makes the release fail with EEXIST if the file has a hidden attribute that begins with `prefix`
   * and is not in `known`. On the kernel module's mounts, this is a separate check just before the
   * release. On mounts of version 0.3, it is not checked at all.
   */
  readonly unlessAdded?: { readonly prefix: string; readonly known: readonly string[] };
  /** Stages the whole contents of a small file, which must have this data_version. */
  readonly stage?: { readonly dataVersion: bigint; readonly data: Uint8Array };
  /** Frees the blocks beyond the file's end. EOPNOTSUPP unless the volume `canFreeBehindEnd`. */
  readonly freeBehindEnd?: boolean;
  readonly set?: readonly (readonly [name: string, value: string])[];
  /** The attributes to remove. A missing attribute is not an error. */
  readonly remove?: readonly string[];
}

/** Whether a file with these attribute names fails the condition `unlessAdded`. */
export const hasAdded = (
  { prefix, known }: NonNullable<InodeChange["unlessAdded"]>,
  names: Iterable<string>,
): boolean => [...names].some((name) => name.startsWith(prefix) && !known.includes(name));

/**
 * The fields to set on an inode. They are applied in this order, and omitted ones are unchanged.
 */
export interface InodeFields {
  /** Makes a new, empty file wholly offline. */
  readonly offline?: { readonly size: number; readonly dataVersion: bigint };
  readonly owner?: { readonly uid: number; readonly gid: number };
  /** The permission bits, without the file type. */
  readonly mode?: number;
  readonly times?: { readonly atime: Time; readonly mtime: Time };
  /**
   * `project`, `crtime` and `ctime` need an ioctl, so they are ignored for inodes other than
   * regular files and directories.
   */
  readonly project?: bigint;
  readonly crtime?: Time;
  readonly ctime?: Time;
  readonly retention?: boolean;
}

export interface NewInode {
  /** Includes the file type. */
  readonly mode: number;
  readonly rdev?: number;
  readonly target?: string;
}

/**
 * An attribute for a new inode. If `rest` is given, the stored value is `value`, then the new
 * inode's data_seq, then `rest`.
 */
export type NewXattr = readonly [name: string, value: string, rest?: string];

export const valueOf = ([, value, rest]: NewXattr, dataSeq: number): string =>
  rest === undefined ? value : `${value}${dataSeq}${rest}`;

/** The fields that a restore sets on every inode. */
export type OwnFields = Pick<
  InodeInfo,
  "mode" | "uid" | "gid" | "project" | "atime" | "mtime" | "ctime" | "crtime"
>;

export interface DirectoryFields {
  readonly ino: number;
  readonly fields: OwnFields;
}

/** Everything that `Volume.make` needs to create a complete inode. */
export interface WholeInode extends NewInode, OwnFields {
  readonly link: Link;
  readonly retention: boolean;
  readonly offline: InodeFields["offline"];
  /**
   * An alternative to `offline`: the whole data of a small file. Storing it waits for space and
   * obeys quotas, as a write does.
   */
  readonly online?: { readonly data: Uint8Array; readonly dataVersion: bigint };
  /** No name may appear twice. */
  readonly xattrs: readonly NewXattr[];
}

/**
 * A position in an index. `seq` is a sequence number, or the minor number of an `indx` attribute.
 */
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

/** A kind of call that can wait for offline data. */
export type WaitOp = "read" | "write" | "change_size";

/** Selects some of the programs that wait for one block. */
export interface WaiterFilter {
  readonly op: WaitOp;
  /**
   * Selects only this user's calls. Mounts of version 0.4 or older, and those of the kernel module,
   * ignore this field and select all users.
   */
  readonly uid?: number;
}

/** The programs that wait for one block of a file. */
export interface DataWaiter {
  readonly ino: number;
  /** The block's first byte. */
  readonly offset: number;
  /** The kinds of call that wait for the block. */
  readonly ops: readonly WaitOp[];
  /** Some waiter can continue only when the whole file is online, as a writer does. */
  readonly needsAll: boolean;
  /** Some waiter is writing to the file, or changing its size. */
  readonly isWriter?: boolean;
  /** The user of the first waiter. Null if the mount does not report it. */
  readonly uid: number | null;
}

export interface VolumeFile extends AsyncDisposable {
  /** Fills `into`, up to the end of the file; returns the bytes read. It waits for offline data. */
  read(into: Uint8Array, offset: number): Promise<number>;
  /**
   * Returns the current data_version. If `read` has returned changed data, the version already
   * includes that change.
   */
  version(): Promise<bigint>;
  /**
   * Yields the ranges of an online file that are not holes. They are whole blocks, except at the
   * file's end.
   */
  dataRanges(): AsyncIterable<Range>;
  /**
   * Returns the offline parts of `within`, in whole blocks. `within` must begin at a block
   * boundary.
   */
  offlineRanges(within: Range): Promise<Range[]>;
  /**
   * Stages all of `data`. Fails with ESTALE if the file has another version, with ENOSPC, or with
   * ETXTBSY if the file cannot be opened for writing, as while it runs as a program. After ETXTBSY,
   * use `stageFrom`.
   */
  stage(dataVersion: bigint, offset: number, data: Uint8Array): Promise<void>;
  /**
   * Stages by moving the blocks of the scratch file `from` into `range`. Fails with EINVAL unless
   * all of `range` is offline.
   */
  stageFrom(
    dataVersion: bigint,
    range: Range,
    from: ScratchFile,
    fromOffset: number,
  ): Promise<void>;
  /**
   * Releases whole blocks. On the kernel module's mounts, changes through a memory mapping that are
   * not yet written back would be lost, so first call `version`, which writes them back.
   */
  release(dataVersion: bigint, range: Range): Promise<void>;
  /**
   * Turns offline blocks into holes. EPERM under retention, and EINVAL if the blocks have space
   * allocated.
   */
  punch(dataVersion: bigint, range: Range): Promise<void>;
}

/**
 * A file that is open for writing. A file from `Volume.scratchFile` has no name, so only root can
 * reach it.
 */
export interface ScratchFile extends AsyncDisposable {
  write(data: Uint8Array, offset: number): Promise<void>;
}

export interface Volume {
  /** 16 hexadecimal digits. */
  readonly fsid: string;
  readonly formatVersion: number;
  /**
   * Whether `InodeChange.freeBehindEnd` works. The reference implementation's calls cannot free
   * those blocks without changing the file.
   */
  readonly canFreeBehindEnd: boolean;

  /**
   * Returns a sequence number such that every transaction up to that number, on any node, is
   * committed.
   */
  committedSeq(): Promise<number>;
  /**
   * Returns the data device's size and free space in bytes. Space that this node has freed counts
   * as free only after a commit, such as `sync`.
   */
  dataSpace(): Promise<{ total: number; free: number }>;
  /**
   * Returns the bytes of the metadata device that new files and attributes can use, which excludes
   * the reserve.
   */
  metaSpace(): Promise<{ total: number; free: number }>;
  /**
   * Returns the volume's record of damage. Null on the reference implementation's mounts and on our
   * older ones.
   */
  damage(): Promise<DamageRecord | null>;
  /** Commits all changes that were made on this node. */
  sync(): Promise<void>;

  /**
   * Yields an index of inodes in batches of at most 1,024 entries, from `first` up to and including
   * `lastSeq`. "meta_seq" and "data_seq" omit the inodes that an open transaction has changed.
   *
   * The "committed_" indexes include those inodes too, if the mount supports that. But entries can
   * later appear in them at positions that a walk has already passed, so a caller that resumes from
   * a saved position would miss inodes. A mount that lacks "committed_meta_seq" yields
   * "committed_data_seq" instead, and a mount that lacks both yields "data_seq".
   */
  walk(
    index: "meta_seq" | "data_seq" | "committed_meta_seq" | "committed_data_seq",
    first: Position,
    lastSeq: number,
  ): AsyncIterable<Position[]>;
  /**
   * Yields batches of the index entries of the `indx` attributes with one major number, from
   * `first` up to and including `lastMinor`. Includes this node's latest changes.
   */
  walkXattrIndex(major: number, first: Position, lastMinor: number): AsyncIterable<Position[]>;
  /**
   * Yields batches of the inodes that have an `indx` attribute with this major number, and with a
   * minor number from `firstMinor` to `lastMinor`, inclusive. Unlike `walkXattrIndex`, it accepts
   * all 64 bits of a minor number.
   */
  indexed(major: number, firstMinor: bigint, lastMinor: bigint): AsyncIterable<number[]>;
  /**
   * Yields batches of the inodes that the search index lists for the `srch` attribute `name`. The
   * index stores only hashes of names, so an inode that it lists may lack the attribute.
   */
  search(name: string): AsyncIterable<number[]>;
  /**
   * The name of a `totl` attribute ends in three numbers. Yields batches of the second numbers of
   * the totals whose first number is `first`.
   */
  totalsUnder(first: bigint): AsyncIterable<bigint[]>;
  /**
   * Yields, in order, batches of the totals whose first number is `first` and whose second number
   * is between `from` and `to`, inclusive.
   */
  totals(first: bigint, from: bigint, to: bigint): AsyncIterable<XattrTotal[]>;

  // The following calls return one result for each element of their input. ENOENT as a result means
  // that the inode does not exist, or has no name left. If the mount is lost, the whole call
  // rejects.
  /**
   * Returns each inode's fields, names and extended attributes. If `xattr` is given, all other
   * extended attributes may be omitted, since reading each one can cost a system call.
   */
  describe(inos: readonly number[], xattr?: string): Promise<(InodeInfo | FsError)[]>;
  /**
   * Describes the inodes, and also reads all their extents to measure their allocated space. If the
   * mount has our ioctl for this, the result also covers unlinked files, and the space allocated to
   * offline blocks.
   */
  measure(inos: readonly number[]): Promise<(MeasuredInode | FsError)[]>;
  /**
   * Reads small files completely. ESTALE if a file has another version, ENODATA if any of it is
   * offline.
   */
  readWhole(files: readonly FileVersion[]): Promise<(Uint8Array | FsError)[]>;
  /**
   * Applies the changes. A null result means success. Changing hidden attributes leaves ctime
   * unchanged, if the mount supports that.
   */
  change(changes: readonly InodeChange[]): Promise<(FsError | null)[]>;
  /** Returns the inode number for each name, or null if the name does not exist. */
  lookupAll(links: readonly Link[]): Promise<(number | null | FsError)[]>;
  /**
   * Creates each inode and its name in one step. Nothing is inherited from the directory, and an
   * existing name is not replaced (EEXIST). A null result means that nothing was done, for example
   * because the mount lacks this call, or cannot accept this data or this many attributes.
   */
  make(inodes: readonly WholeInode[]): Promise<(number | null | FsError)[]>;
  /**
   * Sets the fields of each directory that has the hidden attribute `mark`, and then removes the
   * mark. A false result means that nothing was done, because the mount cannot do this in one call.
   */
  finishDirectories(dirs: readonly DirectoryFields[], mark: string): Promise<(boolean | FsError)[]>;

  open(ino: number): Promise<VolumeFile>;
  scratchFile(dir: number): Promise<ScratchFile>;

  /**
   * Returns the files that are open or mapped for writing on any node, limited to `among` if that
   * is given. If a node has died, waits until it is fenced. Mounts of the reference implementation,
   * and of version 0.3 or earlier, neither report their own open files nor find those of other
   * nodes.
   */
  openForWriting(among?: readonly number[]): Promise<Set<number>>;

  /** Returns the offline blocks that programs on this node are waiting for. */
  waiters(): Promise<DataWaiter[]>;
  /**
   * Waits up to `ms` for a program to start waiting for offline data. `seen` is the result of the
   * previous call, so that a waiter which came between the calls is not missed. With `ofChanges`,
   * also returns when this node changes anything, or when another node may change an inode that
   * this node has read. Returns null at once if the mount does not support this call.
   */
  awaitNews(
    seen: NewsCounts,
    until: { ms: number; ofChanges: boolean },
  ): Promise<NewsCounts | null>;
  /** Ends the current or the next call of `awaitNews`, as a new waiter would. */
  endAwaitingNews(): Promise<void>;
  /**
   * Fails with `errno` all programs that wait for the file, or for its block at `offset`. It is not
   * an error if none are waiting. `only` narrows the choice further.
   */
  failWaiters(ino: number, errno: number, offset?: number, only?: WaiterFilter): Promise<void>;

  /**
   * Takes a shared lock on one byte. The lock also ends when the process exits or its node is
   * fenced.
   */
  lockByte(ino: number, byte: number): Promise<AsyncDisposable>;
  /**
   * Takes a shared lock on one byte, but gives it up and returns null if somebody else has locked
   * the byte too. If two processes ask at once, both may get null.
   */
  lockByteAlone(ino: number, byte: number): Promise<AsyncDisposable | null>;
  isByteLocked(ino: number, byte: number): Promise<boolean>;
  /**
   * Returns `EVERYWHERE` if this mount's byte locks apply to the whole cluster, and otherwise an id
   * of this mount. Processes that get the same result see each other's locks.
   */
  lockScope(): Promise<string>;

  quotaRules(): Promise<QuotaRuleVal[]>;
  /** EEXIST when adding a rule that exists, ENOENT when deleting one that does not. */
  changeQuotaRule(change: "add" | "delete", rule: QuotaRuleVal): Promise<void>;

  // Directory operations. None of them replaces an existing name (EEXIST), or accepts `.`, `..` or
  // a name with a slash (EINVAL).
  lookup(link: Link): Promise<number | null>;
  list(dir: number): AsyncIterable<DirectoryEntry[]>;
  create(link: Link, inode: NewInode): Promise<number>;
  /** Opens a regular file for writing. Writes wait for space, like those of any program. */
  openToWrite(link: Link): Promise<ScratchFile>;
  link(ino: number, to: Link): Promise<void>;
  rename(from: Link, to: Link): Promise<void>;
  /** Removes a file's name, or an empty directory. */
  remove(link: Link): Promise<void>;
  setFields(ino: number, fields: InodeFields): Promise<void>;
}

export const EVERYWHERE = "everywhere";

/** Whether an error of a `Volume` means that its mount has ended. */
export const isMountLost = (e: unknown): boolean =>
  e instanceof FsError && [ENOTCONN, ECONNABORTED, ENOLINK].includes(e.errno);
