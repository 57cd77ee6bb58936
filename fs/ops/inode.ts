/**
 * Reads and writes inodes for the other operations. The inode item in the item cache is the only
 * copy: there is no separate inode cache. Reading uses a view of the cached value. A change edits
 * that value in place, and `writeInode` then marks it dirty and moves the index items
 * (items-and-operations §3, §4).
 *
 * Invariants: every written inode item has meta_seq = T, the number of the open transaction, and
 * exactly one meta_seq index item at that number. A regular file also has exactly one data_seq
 * index item at its data_seq. Until `writeInode`, the index items stay at the numbers that the
 * inode had before the edit. Only an access time is stored without a new meta_seq
 * (fs/fuse/stored_access_times.ts).
 */

import { groupStart } from "../../format/lock_ranges.ts";
import { TYPE_INODE_INDEX_DATA_SEQ, TYPE_INODE_INDEX_META_SEQ } from "../../format/constants.ts";
import { ENOENT } from "../../format/errno.ts";
import { dataSeqKey, inodeKey, metaSeqKey } from "../../format/item_keys.ts";
import { Inode } from "../../format/items.ts";
import type { Key } from "../../format/key.ts";
import { LOCK_READ, LOCK_WRITE, LOCK_WRITE_ONLY } from "../../format/wire.ts";
import { assert, CorruptError, errnoError } from "../io/errors.ts";
import type { Fs } from "../engine/fs.ts";
import type { Item } from "../engine/item.ts";
import type { ClusterLock } from "../engine/cluster_lock.ts";
import type { Op } from "../engine/op.ts";
import type { HoldOptions } from "../engine/op.ts";
import { S_IFDIR, S_IFLNK, S_IFMT, S_IFREG } from "../../format/linux.ts";

export const S_ISUID = 0o4000;
export const S_ISGID = 0o2000;
export const S_IXGRP = 0o010;

export const isDir = (mode: number): boolean => (mode & S_IFMT) === S_IFDIR;
export const isReg = (mode: number): boolean => (mode & S_IFMT) === S_IFREG;
export const isLnk = (mode: number): boolean => (mode & S_IFMT) === S_IFLNK;

const EMPTY = new Uint8Array(0);

/** One inode within one operation. */
export class InodeHandle {
  // These fields use `declare`, so that the constructor stores each only once. Otherwise each would
  // first be set to undefined.
  declare private readonly op: Op;
  declare readonly ino: number;
  declare readonly lock: ClusterLock;
  /** The inode's item as it was found, or null for a new inode. */
  declare readonly item: Item | null;
  /** True until the item of a new inode has been created. */
  declare isNew: boolean;
  /** The inode's fields, normally the cached value itself. Call `edit` before changing them. */
  declare inode: Inode;
  /**
   * The sequence number under which the inode is currently listed in the meta_seq index, or -1
   * while `isNew`.
   */
  declare metaSeq: number;
  /**
   * The sequence number under which a regular file is currently listed in the data_seq index, or -1
   * while `isNew`.
   */
  declare dataSeq: number;
  /** The size before the edit, from which `writeInode` detects a change of size. */
  declare size: number;

  private constructor(op: Op, ino: number, lock: ClusterLock, item: Item | null, inode: Inode) {
    this.op = op;
    this.ino = ino;
    this.lock = lock;
    this.item = item;
    this.isNew = item === null;
    this.inode = inode;
    this.metaSeq = item === null ? -1 : inode.metaSeq;
    this.dataSeq = item === null ? -1 : inode.dataSeq;
    this.size = inode.size;
  }

  /**
   * Wraps the item of an existing inode. Throws CorruptError if a field has an impossible value.
   */
  static existing(op: Op, fs: Fs, ino: number, lock: ClusterLock, item: Item): InodeHandle {
    const inode = Inode.over(item.view, item.off, item.length, fs.fmtVers);
    const { fault } = inode;
    if (fault !== null) throw new CorruptError(`inode ${ino}: ${fault}`);
    return new InodeHandle(op, ino, lock, item, inode);
  }

  /**
   * Returns a new inode with all fields zero, whose items `writeInode` creates. An operation can
   * have only one, since it uses a shared buffer.
   */
  static fresh(op: Op, fs: Fs, ino: number, lock: ClusterLock): InodeHandle {
    const { inode } = fs.scratch;
    inode.zero();
    return new InodeHandle(op, ino, lock, null, inode);
  }

  /**
   * Returns the fields for changing. They are normally the cached value itself, so an existing
   * inode may be edited only in the apply phase. `writeInode` must follow.
   */
  edit(): Inode {
    if (!this.isNew) {
      assert(this.op.applying, "an inode is changed while gathering");
      // Copy an inode in the shorter format of version 1 into a buffer of the full size.
      if (!this.inode.hasProj) {
        const copy = new Uint8Array(Inode.SIZE);
        copy.set(this.inode.bytes);
        this.inode = Inode.at(copy);
      }
    }
    return this.inode;
  }

  get isDir(): boolean {
    return isDir(this.inode.mode);
  }
  get isReg(): boolean {
    return isReg(this.inode.mode);
  }
}

/** Is `length` one that an inode item may have on this volume (items-and-operations §3.1)? */
function validLength(fs: Fs, length: number): boolean {
  return length === Inode.V1_SIZE || (length === Inode.SIZE && fs.fmtVers >= 2);
}

/**
 * Locks the inode's group in `mode` (LOCK_READ or LOCK_WRITE) and reads its item. Returns null if
 * the inode does not exist. Throws EIO for a bad length or an impossible field. This is checked
 * here for all operations, so that none finds out after its first change. The handle's `inode` is
 * valid until the run ends.
 */
export function findInode(op: Op, fs: Fs, ino: number, mode: number): InodeHandle | null {
  const lock = fs.locks.inode(ino);
  op.lock(lock, mode);
  const item = fs.items.lookup(op, lock, inodeKey(ino));
  if (item === null) return null;
  if (!validLength(fs, item.length)) {
    throw new CorruptError(`inode ${ino}: item of ${item.length} bytes`);
  }
  const h = InodeHandle.existing(op, fs, ino, lock, item);
  if (fs.deferred.applied === null) return h;
  if (mode === LOCK_WRITE) fs.deferred.settle(op, ino);
  else h.inode = fs.deferred.foresee(ino, h.inode);
  return h;
}

/** Like `findInode`, but throws ENOENT if the inode does not exist. */
export function getInode(op: Op, fs: Fs, ino: number, mode: number): InodeHandle {
  const h = findInode(op, fs, ino, mode);
  if (h === null) throw errnoError(ENOENT);
  return h;
}

/**
 * Whether an agent must still be able to find this file after it was unlinked, because a program
 * may need its offline data. Checking for waiters is not enough. A read through the page cache
 * stops being a waiter for a moment, between the kernel's read-ahead request and the request for
 * the page itself.
 */
export const mayNeedStaging = (fs: Fs, { ino, inode }: InodeHandle): boolean =>
  fs.waiters.isAwaited(ino) || (inode.offlineBlocks > 0 && fs.refs.openCount(ino) > 0);

export const readInode = (op: Op, fs: Fs, ino: number): InodeHandle =>
  getInode(op, fs, ino, LOCK_READ);

export const lockInode = (op: Op, fs: Fs, ino: number): InodeHandle =>
  getInode(op, fs, ino, LOCK_WRITE);

/** One inode that an operation will write. */
export interface InodeUpdate {
  readonly h: InodeHandle;
  /**
   * True if the operation sets the inode's data_seq to the open transaction's number. That always
   * happens for a new inode.
   */
  readonly dataSeq: boolean;
}

/**
 * The last step of gathering an operation that writes inodes (items-and-operations §4.3): pins the
 * index locks that their new and old index items need, then takes the hold. Returns the open
 * transaction's number. Throws ENOSPC for an allocating hold when space is low.
 */
export function gatherUpdate(
  op: Op,
  fs: Fs,
  updates: readonly InodeUpdate[],
  hold: HoldOptions,
): number {
  const t = op.transSeq();
  for (const { h, dataSeq } of updates) {
    assert(op.holdsLock(h.lock, LOCK_WRITE), "an inode is written without its WRITE lock");
    lockIndex(op, fs, TYPE_INODE_INDEX_META_SEQ, t, h.metaSeq);
    if (h.isNew ? isReg(h.inode.mode) : dataSeq && h.isReg) {
      lockIndex(op, fs, TYPE_INODE_INDEX_DATA_SEQ, t, h.dataSeq);
    }
  }
  assert(op.hold(hold) === t, "the transaction changed within one run");
  for (const { h, dataSeq } of updates) {
    // Note the inode's committed version. It is the same whether or not the operation applies, so
    // it may be noted while gathering.
    const isFirstChange = dataSeq && !h.isNew && h.dataSeq !== t;
    if (isFirstChange) fs.committedVersions.note(t, h.ino, h.inode);
  }
  return t;
}

/** Pins the index locks needed to move an index item from `old` (-1 for a new inode) to `t`. */
function lockIndex(op: Op, fs: Fs, type: number, t: number, old: number): void {
  if (t === old) return;
  op.lock(fs.locks.index(type, t), LOCK_WRITE_ONLY);
  if (old >= 0 && groupStart(old) !== groupStart(t)) {
    op.lock(fs.locks.index(type, old), LOCK_WRITE_ONLY);
  }
}

/**
 * Stores the edited fields in the open transaction `t` with meta_seq = t, and moves the index items
 * (items-and-operations §4.2). Call it in the apply phase, for an inode that was passed to
 * `gatherUpdate`.
 */
export function writeInode(op: Op, fs: Fs, h: InodeHandle, t: number): void {
  const inode = h.edit();
  inode.metaSeq = t;
  if (h.metaSeq !== t) {
    moveIndex(op, fs, h, TYPE_INODE_INDEX_META_SEQ, metaSeqKey, t, h.metaSeq);
    h.metaSeq = t;
  }
  const dataSeq = inode.dataSeq;
  if (h.dataSeq !== dataSeq) {
    if (isReg(inode.mode)) {
      moveIndex(op, fs, h, TYPE_INODE_INDEX_DATA_SEQ, dataSeqKey, dataSeq, h.dataSeq);
    }
    h.dataSeq = dataSeq;
  }
  if (h.size !== inode.size && h.isReg) fs.onResize(h.ino, h.size, op.caller);
  h.size = inode.size;
  const length = Inode.sizeOf(fs.fmtVers);
  if (h.item !== null) {
    fs.items.updateAt(op, h.lock, h.item, inode.v, inode.o, length);
    return;
  }
  const val = new Uint8Array(inode.v.buffer, inode.v.byteOffset + inode.o, length);
  if (h.isNew) fs.items.create(op, h.lock, inodeKey(h.ino), val);
  else fs.items.update(op, h.lock, inodeKey(h.ino), val);
  h.isNew = false;
}

function moveIndex(
  op: Op,
  fs: Fs,
  h: InodeHandle,
  type: number,
  key: (seq: number, ino: number) => Key,
  seq: number,
  old: number,
): void {
  // If `seq` is the open transaction's number, no tree can hold this index item yet.
  const fresh = seq === fs.trans.seq;
  fs.items.createForce(op, fs.locks.index(type, seq), key(seq, h.ino), EMPTY, h.lock, fresh);
  if (old >= 0) fs.items.deleteForce(op, fs.locks.index(type, old), key(old, h.ino), h.lock);
}

/**
 * Deletes the index items of an inode that is being deleted, without reading them first
 * (items-and-operations §6.4).
 */
export function deleteIndexItems(op: Op, fs: Fs, h: InodeHandle): void {
  const ino = h.ino;
  const meta = fs.locks.index(TYPE_INODE_INDEX_META_SEQ, h.metaSeq);
  fs.items.deleteForce(op, meta, metaSeqKey(h.metaSeq, ino), h.lock);
  if (!h.isReg) return;
  const data = fs.locks.index(TYPE_INODE_INDEX_DATA_SEQ, h.dataSeq);
  fs.items.deleteForce(op, data, dataSeqKey(h.dataSeq, ino), h.lock);
}

/** Pins the locks that `deleteIndexItems` needs. */
export function lockIndexItems(op: Op, fs: Fs, h: InodeHandle): void {
  op.lock(fs.locks.index(TYPE_INODE_INDEX_META_SEQ, h.metaSeq), LOCK_WRITE_ONLY);
  if (h.isReg) op.lock(fs.locks.index(TYPE_INODE_INDEX_DATA_SEQ, h.dataSeq), LOCK_WRITE_ONLY);
}

/**
 * Returns the file type that a directory entry stores for `mode`, from 0 for a FIFO to 6 for a
 * socket (items-and-operations §7.1).
 */
export function direntType(mode: number): number {
  return (mode & S_IFMT) >> 13;
}
