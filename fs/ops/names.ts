/**
 * Operations on names: look up, create, link, unlink, read symbolic links (items-and-operations §5,
 * §7, §8). Rename is in rename.ts, reading directories in readdir.ts.
 *
 * Each change is one operation with one hold: everything that can fail is checked while gathering,
 * under the WRITE locks of all inodes involved; the kernel's cached names are never trusted.
 * `lookup`, `create`, `symlink`, `tmpfile` and `link` add one to the inode's lookup count in
 * `fs.refs`, and leave the inode's fields in `op.result`. A caller that does not pass the inode on
 * to the kernel must call `fs.refs.forget`.
 */

import {
  DIRENT_FIRST_POS,
  INODE_FLAG_RETENTION,
  LINK_MAX,
  QUOTA_OP_INODE,
  ROOT_INO,
  SYMLINK_MAX_SIZE,
  TYPE_LINK_BACKREF,
  XATTR_PART_SIZE,
  ZONE_FS,
} from "../../format/constants.ts";
import {
  EEXIST,
  EINVAL,
  EISDIR,
  EMLINK,
  ENAMETOOLONG,
  ENOENT,
  ENOTDIR,
  ENOTEMPTY,
  EPERM,
} from "../../format/errno.ts";
import { direntHash } from "../../format/hash.ts";
import { backrefKey, lastInodeKey, orphanKey, symlinkKey } from "../../format/item_keys.ts";
import { Inode } from "../../format/items.ts";
import { Key } from "../../format/key.ts";
import { LOCK_READ, LOCK_WRITE, LOCK_WRITE_ONLY } from "../../format/wire.ts";
import { ROOT_CALLER } from "../engine/caller.ts";
import { CorruptError, errnoError } from "../io/errors.ts";
import { isForArchive, isScratch } from "./archive_home.ts";
import type { Fs } from "../engine/fs.ts";
import {
  direntType,
  findInode,
  gatherUpdate,
  InodeHandle,
  isDir,
  isLnk,
  isReg,
  lockInode,
  readInode,
  S_ISGID,
  writeInode,
} from "./inode.ts";
import type { ClusterLock } from "../engine/cluster_lock.ts";
import type { Op } from "../engine/op.ts";
import { inheritAcl, type InheritedAcl, noAcl, storeInheritedAcl } from "./acl.ts";
import {
  addLink,
  checkName,
  corruption,
  type Entry,
  findEntry,
  gatherAddLink,
  gatherOldLink,
  type Link,
  type OldLink,
  removeLink,
} from "./entries.ts";
import { refuseForeignLink } from "./projects.ts";
import { S_IFLNK, S_IFMT } from "../../format/linux.ts";

const DOT = 0x2e;
const ALL_PERMISSIONS = 0o7777;
const EMPTY = new Uint8Array(0);

// An upper bound of the items that creating an inode changes, not counting its ACLs. An inode with
// its index items counts as five, a link as three, and a symlink's target as at most five.
export const CREATE_ITEMS = 20;
/** An upper bound of the items that adding or removing a link changes. */
const LINK_ITEMS = 14;

export const isDot = (name: Uint8Array): boolean => name.length === 1 && name[0] === DOT;
export const isDotDot = (name: Uint8Array): boolean =>
  name.length === 2 && name[0] === DOT && name[1] === DOT;

/**
 * Returns the inode number of `name` in `dir`, or 0 if there is no such name. "." and ".." work in
 * any directory. Adds one to the inode's lookup count. Throws ENAMETOOLONG. For "." and "..",
 * throws ENOENT if `dir` has been removed.
 */
export function lookup(op: Op, fs: Fs, dir: number, name: Uint8Array): number {
  checkName(name);
  let ino: number;
  if (isDot(name)) ino = dir;
  else if (isDotDot(name)) ino = lookupParent(op, fs, dir);
  else {
    const lock = fs.locks.inode(dir);
    op.lock(lock, LOCK_READ);
    const entry = findEntry(op, fs, lock, dir, name, direntHash(name));
    if (entry === null) return 0;
    ino = entry.ino;
  }
  const h = ino === dir ? readInode(op, fs, ino) : linkedInode(op, fs, dir, ino, LOCK_READ);
  if (ino === dir && h.inode.nlink === 0) throw errnoError(ENOENT);
  op.apply();
  fs.refs.addLookup(ino);
  op.result = h.inode;
  return ino;
}

/**
 * Returns the inode that an entry in `dir` leads to. With both locks held, the inode must exist and
 * have links, or the volume is damaged.
 */
export function linkedInode(
  op: Op,
  fs: Fs,
  dir: number,
  ino: number,
  mode: number,
): InodeHandle {
  const h = findInode(op, fs, ino, mode);
  if (h === null) throw new CorruptError(`an entry in directory ${dir}: no inode ${ino}`);
  if (h.inode.nlink === 0) {
    throw new CorruptError(`an entry in directory ${dir}: inode ${ino} has no links`);
  }
  return h;
}

/**
 * Returns the directory that holds the first link of `ino`. The root is its own parent. Throws
 * ENOENT if the inode has no links.
 */
export function lookupParent(op: Op, fs: Fs, ino: number): number {
  if (ino === ROOT_INO) return ROOT_INO;
  const lock = fs.locks.inode(ino);
  op.lock(lock, LOCK_READ);
  const last = lastInodeKey(ino, TYPE_LINK_BACKREF);
  const item = fs.items.next(op, lock, backrefKey(ino, 0, 0), last);
  if (item === null) throw errnoError(ENOENT);
  return item.key.second;
}

/** Locks a directory in WRITE, to change its entries. Throws ENOENT if it has been removed. */
export const lockDirectory = (op: Op, fs: Fs, dir: number): InodeHandle =>
  existingDirectory(lockInode(op, fs, dir));

function existingDirectory(h: InodeHandle): InodeHandle {
  if (!h.isDir) throw errnoError(ENOTDIR);
  if (h.inode.nlink === 0) throw errnoError(ENOENT);
  return h;
}

/**
 * A new inode that `prepareInode` has filled in and that is not stored yet
 * (items-and-operations §5.2).
 */
interface NewInode {
  readonly h: InodeHandle;
  readonly acl: InheritedAcl;
  readonly sec: number;
  readonly nsec: number;
}

/**
 * While gathering, returns an empty inode with the number that `fs.inos.take` will use up. Throws
 * EIO if the number is in use, which means that the volume's inode counter is wrong. That number is
 * skipped, since the next one may be free.
 */
export function nextInode(op: Op, fs: Fs, directory: boolean): InodeHandle {
  const ino = fs.inos.peek(op, directory);
  const lock = fs.locks.inode(ino);
  op.lock(lock, LOCK_WRITE);
  const used = fs.items.next(op, lock, firstItemKey(ino), lastInodeKey(ino, 255));
  if (used !== null) {
    fs.inos.take(directory);
    throw new CorruptError(`${ino} was given out as a new inode's number, but has items`);
  }
  return InodeHandle.fresh(op, fs, ino, lock);
}

/**
 * The steps of items-and-operations §5.2 before the hold: chooses the number, locks it and fills in
 * the inode. `parent` is the directory, which is only read here.
 */
function prepareInode(
  op: Op,
  fs: Fs,
  parent: InodeHandle,
  mode: number,
  nlink: number,
  rdev: number,
): NewInode {
  const caller = op.caller ?? ROOT_CALLER;
  const directory = isDir(mode);
  const h = nextInode(op, fs, directory);

  const from = parent.inode;
  const setgid = (from.mode & S_ISGID) !== 0;
  const gid = setgid ? from.gid : caller.gid;
  if (fs.quota.applies(op) && !isForArchive(op, fs, parent.ino)) {
    fs.quota.check(op, { op: QUOTA_OP_INODE, proj: from.proj, uid: caller.uid, gid });
  }
  if (setgid && directory) mode |= S_ISGID;
  const acl = isLnk(mode) ? noAcl(mode) : inheritAcl(op, fs, parent, mode, gid, caller);

  const inode = h.edit();
  const { sec, nsec } = fs.clock.realtime();
  inode.nextReaddirPos = DIRENT_FIRST_POS;
  inode.version = 1 + acl.xattrs.length;
  inode.nlink = nlink;
  inode.uid = caller.uid;
  inode.gid = gid;
  inode.mode = acl.mode;
  inode.rdev = rdev;
  inode.setTime(Inode.ATIME, sec, nsec);
  inode.setTime(Inode.MTIME, sec, nsec);
  inode.setTime(Inode.CTIME, sec, nsec);
  inode.setTime(Inode.CRTIME, sec, nsec);
  copyProject(from, inode);
  return { h, acl, sec, nsec };
}

/** The parent's project id, an opaque 64-bit number, becomes the child's. */
function copyProject(from: Inode, to: Inode): void {
  if (!from.hasProj) return;
  const off = Inode.V1_SIZE;
  to.v.setUint32(to.o + off, from.v.getUint32(from.o + off, true), true);
  to.v.setUint32(to.o + off + 4, from.v.getUint32(from.o + off + 4, true), true);
}

/**
 * The steps of items-and-operations §5.2 after the hold: uses up the number, and stores the inode,
 * its index items and its ACLs.
 */
function storeNewInode(op: Op, fs: Fs, made: NewInode, t: number): void {
  const { h, acl } = made;
  fs.inos.take(isDir(h.inode.mode));
  h.inode.dataSeq = t;
  storeInheritedAcl(op, fs, h, acl);
  writeInode(op, fs, h, t);
  fs.trans.addInodes(op, 1);
  fs.refs.addLookup(h.ino);
}

const firstItemKey = (ino: number): Key => Key.of(ZONE_FS, ino, 0);

/**
 * Updates a directory for a new entry: its next position, size and times, and for a subdirectory
 * its link count.
 */
export function growParent(
  parent: InodeHandle,
  name: Uint8Array,
  now: { sec: number; nsec: number },
  subdir: boolean,
): void {
  const p = parent.edit();
  p.nextReaddirPos += 1;
  p.size += name.length;
  p.setTime(Inode.MTIME, now.sec, now.nsec);
  p.setTime(Inode.CTIME, now.sec, now.nsec);
  p.bumpVersion();
  if (subdir) p.nlink += 1;
}

/** Describes a new link to `h` in `parent`, by default at its next free position. */
export function newLink(
  parent: InodeHandle,
  hash: Link["hash"],
  h: InodeHandle,
  pos = parent.inode.nextReaddirPos,
): Link {
  return {
    dir: parent.ino,
    dirLock: parent.lock,
    pos,
    hash,
    ino: h.ino,
    inoLock: h.lock,
  };
}

/**
 * Implements create, mkdir and mknod (items-and-operations §5.3). The type bits of `mode` select
 * the kind of inode. `rdev` is `major << 20 | minor` for a device, else 0. The umask and default
 * ACLs are applied here. Returns the new inode's number, and adds one to its lookup count. Throws
 * EEXIST, ENAMETOOLONG, EMLINK, EDQUOT, ENOSPC, or ENOENT if the directory was removed.
 */
export function create(
  op: Op,
  fs: Fs,
  dir: number,
  name: Uint8Array,
  mode: number,
  rdev = 0,
): number {
  checkName(name);
  const type = mode & S_IFMT;
  if (type === 0 || isLnk(mode)) throw errnoError(EINVAL);
  return createEntry(op, fs, dir, name, type | (mode & ALL_PERMISSIONS), rdev, null);
}

/**
 * Creates a symbolic link (items-and-operations §8). `target` has no trailing NUL. Throws
 * ENAMETOOLONG if it is longer than 4095 bytes.
 */
export function symlink(
  op: Op,
  fs: Fs,
  dir: number,
  name: Uint8Array,
  target: Uint8Array,
): number {
  checkName(name);
  if (target.length + 1 > SYMLINK_MAX_SIZE) throw errnoError(ENAMETOOLONG);
  if (target.length === 0) throw errnoError(ENOENT);
  return createEntry(op, fs, dir, name, S_IFLNK | 0o777, 0, target);
}

function createEntry(
  op: Op,
  fs: Fs,
  dir: number,
  name: Uint8Array,
  mode: number,
  rdev: number,
  target: Uint8Array | null,
): number {
  const parent = lockDirectory(op, fs, dir);
  const hash = direntHash(name);
  if (findEntry(op, fs, parent.lock, dir, name, hash) !== null) throw errnoError(EEXIST);
  const subdir = isDir(mode);
  if (subdir && parent.inode.nlink >= LINK_MAX) throw errnoError(EMLINK);
  const made = prepareInode(op, fs, parent, mode, subdir ? 2 : 1, rdev);
  const { h } = made;
  const link = newLink(parent, hash, h);
  gatherAddLink(op, fs, link, true);
  const isExempt = isScratch(op, fs, dir, name);
  const t = gatherUpdate(op, fs, [{ h: parent, dataSeq: false }, { h, dataSeq: true }], {
    allocating: true,
    items: CREATE_ITEMS + made.acl.items,
  });

  op.apply();
  if (isExempt) fs.throttle.exempt(h.ino);
  if (target !== null) h.inode.size = target.length + 1;
  growParent(parent, name, made, subdir);
  storeNewInode(op, fs, made, t);
  if (target !== null) storeTarget(op, fs, h, target);
  addLink(op, fs, link, direntType(mode), name);
  writeInode(op, fs, parent, t);
  op.result = h.inode;
  return h.ino;
}

export function storeTarget(op: Op, fs: Fs, h: InodeHandle, target: Uint8Array): void {
  const stored = new Uint8Array(target.length + 1);
  stored.set(target);
  for (let nr = 0, at = 0; at < stored.length; nr++, at += XATTR_PART_SIZE) {
    const part = stored.subarray(at, Math.min(at + XATTR_PART_SIZE, stored.length));
    fs.items.create(op, h.lock, symlinkKey(h.ino, nr), part);
  }
}

/**
 * Implements O_TMPFILE (items-and-operations §5.4). Creates a regular file with no name, which is
 * deleted after its last use unless it has been linked. Adds one to its lookup count. The directory
 * is only read, so that nodes that make such files in one directory do not take its lock in turns.
 */
export function tmpfile(op: Op, fs: Fs, dir: number, mode: number): number {
  const parent = existingDirectory(readInode(op, fs, dir));
  if (!isReg(mode)) throw errnoError(EINVAL);
  const made = prepareInode(op, fs, parent, mode, 0, 0);
  const { h } = made, isExempt = isScratch(op, fs, dir, null);
  op.lock(fs.locks.orphan(), LOCK_WRITE_ONLY);
  const t = gatherUpdate(op, fs, [{ h, dataSeq: true }], {
    allocating: true,
    items: CREATE_ITEMS + made.acl.items,
  });

  op.apply();
  storeNewInode(op, fs, made, t);
  if (isExempt) fs.throttle.exempt(h.ino);
  fs.refs.setUnlinked(h.ino, true);
  createOrphan(op, fs, h.ino, h.lock);
  op.result = h.inode;
  return h.ino;
}

/**
 * Adds another name for `ino` (items-and-operations §7.6), and adds one to its lookup count. Throws
 * EEXIST, EMLINK, EXDEV (projects.ts), or EPERM for a directory. A file without links is accepted:
 * the kernel has checked that it was created with O_TMPFILE and without O_EXCL.
 */
export function link(op: Op, fs: Fs, ino: number, dir: number, name: Uint8Array): void {
  checkName(name);
  const parent = lockDirectory(op, fs, dir);
  const target = lockInode(op, fs, ino);
  if (target.isDir) throw errnoError(EPERM);
  const hash = direntHash(name);
  if (findEntry(op, fs, parent.lock, dir, name, hash) !== null) throw errnoError(EEXIST);
  if (target.inode.nlink >= LINK_MAX) throw errnoError(EMLINK);
  refuseForeignLink(op, fs, target, parent);
  const wasOrphan = target.inode.nlink === 0;
  if (wasOrphan) op.lock(fs.locks.orphan(), LOCK_WRITE_ONLY);
  const entry = newLink(parent, hash, target);
  gatherAddLink(op, fs, entry, false);
  const t = gatherUpdate(
    op,
    fs,
    [{ h: parent, dataSeq: false }, { h: target, dataSeq: false }],
    { allocating: true, items: LINK_ITEMS },
  );

  op.apply();
  const { sec, nsec } = fs.clock.realtime();
  if (wasOrphan) {
    fs.items.deleteForce(op, fs.locks.orphan(), orphanKey(ino), target.lock);
    fs.refs.setUnlinked(ino, false);
  }
  const p = parent.edit();
  p.nextReaddirPos += 1;
  p.size += name.length;
  p.setTime(Inode.MTIME, sec, nsec);
  p.setTime(Inode.CTIME, sec, nsec);
  p.bumpVersion();
  const i = target.edit();
  i.setTime(Inode.CTIME, sec, nsec);
  i.nlink += 1;
  i.bumpVersion();
  addLink(op, fs, entry, direntType(i.mode), name);
  writeInode(op, fs, parent, t);
  writeInode(op, fs, target, t);
  fs.refs.addLookup(ino);
  op.result = target.inode;
}

/**
 * Removes a name that is not a directory (items-and-operations §7.7). Throws ENOENT, EISDIR, or
 * EPERM for a file under retention.
 */
export function unlink(op: Op, fs: Fs, dir: number, name: Uint8Array): void {
  removeEntry(op, fs, dir, name, false);
}

/** Removes an empty directory (items-and-operations §7.7). Throws ENOENT, ENOTDIR, ENOTEMPTY. */
export function rmdir(op: Op, fs: Fs, dir: number, name: Uint8Array): void {
  removeEntry(op, fs, dir, name, true);
}

/**
 * Throws ENOTEMPTY unless the directory is empty, and EIO if its link count nevertheless implies
 * subdirectories.
 */
export function refuseFull({ ino, inode }: InodeHandle): void {
  if (inode.size !== 0) throw errnoError(ENOTEMPTY);
  if (inode.nlink !== 2) {
    throw new CorruptError(`the empty directory ${ino} has ${inode.nlink} links`);
  }
}

/**
 * Gathers the link of an entry that is to be removed, and checks that its items and the link counts
 * are consistent.
 */
export function gatherRemoval(
  op: Op,
  fs: Fs,
  parent: InodeHandle,
  entry: Entry,
  target: InodeHandle,
): OldLink {
  const { size, nlink } = parent.inode;
  if (size < entry.nameLen) {
    throw new CorruptError(`directory ${parent.ino} is shorter than the sum of its names`);
  }
  if (target.isDir) {
    if (nlink < 3) {
      throw new CorruptError(`directory ${parent.ino} has ${nlink} links, a child too`);
    }
    if (target.inode.nlink < 2) {
      throw new CorruptError(`directory ${target.ino} has ${target.inode.nlink} links`);
    }
  }
  return gatherOldLink(op, fs, parent.ino, parent.lock, entry, target.lock);
}

/** Whether removing one name would leave the inode without links. */
export function isLastLink(h: InodeHandle): boolean {
  return h.inode.nlink === (h.isDir ? 2 : 1);
}

/**
 * Prepares for an inode to lose its last link: pins the orphan lock, and waits if the deletion
 * queue is full.
 */
export function gatherOrphan(op: Op, fs: Fs): void {
  op.lock(fs.locks.orphan(), LOCK_WRITE_ONLY);
  fs.orphans.awaitRoom(op);
}

/**
 * Creates the inode's orphan item. It passes `fresh` = true, since an inode that is new, or had
 * links until this operation, has no orphan item.
 */
function createOrphan(op: Op, fs: Fs, ino: number, lock: ClusterLock): void {
  fs.items.createForce(op, fs.locks.orphan(), orphanKey(ino), EMPTY, lock, true);
}

/**
 * In the apply phase, records that the inode has lost its last link. It is deleted once nobody uses
 * it (items-and-operations §6).
 */
export function becomeOrphan(op: Op, fs: Fs, ino: number, lock: ClusterLock): void {
  createOrphan(op, fs, ino, lock);
  if (!fs.refs.setUnlinked(ino, true)) fs.orphans.enqueue(ino);
}

function removeEntry(op: Op, fs: Fs, dir: number, name: Uint8Array, directory: boolean): void {
  checkName(name);
  const parent = lockInode(op, fs, dir);
  const entry = findEntry(op, fs, parent.lock, dir, name, direntHash(name));
  if (entry === null) throw errnoError(ENOENT);
  const target = linkedInode(op, fs, dir, entry.ino, LOCK_WRITE);
  if (target.isDir !== directory) throw errnoError(directory ? ENOTDIR : EISDIR);
  if (directory) refuseFull(target);
  if ((target.inode.flags & INODE_FLAG_RETENTION) !== 0) throw errnoError(EPERM);
  const link = gatherRemoval(op, fs, parent, entry, target);
  const last = isLastLink(target);
  if (last) gatherOrphan(op, fs);
  const t = gatherUpdate(
    op,
    fs,
    [{ h: parent, dataSeq: false }, { h: target, dataSeq: false }],
    { allocating: false, items: LINK_ITEMS },
  );

  op.apply();
  const { sec, nsec } = fs.clock.realtime();
  if (last) becomeOrphan(op, fs, target.ino, target.lock);
  removeLink(op, fs, link);
  const p = parent.edit();
  p.setTime(Inode.MTIME, sec, nsec);
  p.setTime(Inode.CTIME, sec, nsec);
  p.size -= name.length;
  p.bumpVersion();
  const i = target.edit();
  i.setTime(Inode.CTIME, sec, nsec);
  i.bumpVersion();
  i.nlink -= 1;
  if (directory) {
    p.nlink -= 1;
    i.nlink -= 1;
  }
  writeInode(op, fs, parent, t);
  writeInode(op, fs, target, t);
}

/**
 * Returns a copy of a symbolic link's target, without the NUL (items-and-operations §8). Throws
 * EINVAL for other inodes.
 */
export function readlink(op: Op, fs: Fs, ino: number): Uint8Array {
  const h = readInode(op, fs, ino);
  if (!isLnk(h.inode.mode)) throw errnoError(EINVAL);
  const size = h.inode.size;
  if (size < 1 || size > SYMLINK_MAX_SIZE) {
    throw corruption(fs, "SC_SYMLINK_INODE_SIZE", `symlink ${ino} has size ${size}`);
  }
  const target = new Uint8Array(size);
  for (let nr = 0, at = 0; at < size; nr++, at += XATTR_PART_SIZE) {
    const item = fs.items.lookup(op, h.lock, symlinkKey(ino, nr));
    if (item === null) {
      throw corruption(fs, "SC_SYMLINK_MISSING_ITEM", `symlink ${ino} has no part ${nr}`);
    }
    const length = Math.min(XATTR_PART_SIZE, size - at);
    if (item.val.length !== length) {
      throw new CorruptError(`part ${nr} of symlink ${ino} has ${item.val.length} bytes`);
    }
    target.set(item.val, at);
  }
  if (target[size - 1] !== 0) {
    throw corruption(fs, "SC_SYMLINK_NOT_NULL_TERM", `symlink ${ino} of size ${size}`);
  }
  return target.subarray(0, target.indexOf(0));
}
