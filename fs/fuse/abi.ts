/**
 * Defines the numbers and structure sizes of the kernel's FUSE protocol, and encodes our answers.
 * `FuseRequest` decodes what the kernel sends. Versions 7.27 (Linux 4.18) to 7.45 are covered. The
 * structures that we use differ between them only for INIT and SETXATTR. All integers are
 * little-endian, and the structures have no implicit padding.
 *
 * The encoders here write the inode number as the node id, and 0 as the generation. Node 1 is the
 * root.
 */

import { Inode } from "../../format/items.ts";
import { setU64 } from "../../format/bytes.ts";
import { encodeRdev, S_IFLNK, S_IFMT } from "../../format/linux.ts";

export const KERNEL_MAJOR = 7;
export const KERNEL_MINOR = 45;
/** The oldest protocol version that we accept, that of Linux 4.18. Older ones are untested. */
export const LEAST_MINOR = 27;
/** The protocol version of Linux 6.18, the first to forward sync(2) to `fuseblk` mounts. */
export const SYNCFS_MINOR = 45;

/** The protocol version of Linux 5.16, the first to support FOPEN_NOFLUSH. */
export const NOFLUSH_MINOR = 35;
/** The protocol version of Linux 6.12, the first that surely pins a read's buffer against a fork. */
export const PINNING_MINOR = 41;
/**
 * The protocol version of Linux 6.16, the first to send a FLUSH without taking the inode's lock.
 */
export const UNLOCKED_FLUSH_MINOR = 44;

export const ROOT_NODE = 1;

// Opcodes.
export const LOOKUP = 1;
export const FORGET = 2;
export const GETATTR = 3;
export const SETATTR = 4;
export const READLINK = 5;
export const SYMLINK = 6;
export const MKNOD = 8;
export const MKDIR = 9;
export const UNLINK = 10;
export const RMDIR = 11;
export const RENAME = 12;
export const LINK = 13;
export const OPEN = 14;
export const READ = 15;
export const WRITE = 16;
export const STATFS = 17;
export const RELEASE = 18;
export const FSYNC = 20;
export const SETXATTR = 21;
export const GETXATTR = 22;
export const LISTXATTR = 23;
export const REMOVEXATTR = 24;
export const FLUSH = 25;
export const INIT = 26;
export const OPENDIR = 27;
export const READDIR = 28;
export const RELEASEDIR = 29;
export const FSYNCDIR = 30;
export const GETLK = 31;
export const SETLK = 32;
export const SETLKW = 33;
export const ACCESS = 34;
export const CREATE = 35;
export const INTERRUPT = 36;
export const DESTROY = 38;
export const IOCTL = 39;
export const NOTIFY_REPLY = 41;
export const BATCH_FORGET = 42;
export const FALLOCATE = 43;
export const READDIRPLUS = 44;
export const RENAME2 = 45;
export const LSEEK = 46;
export const COPY_FILE_RANGE = 47;
export const SYNCFS = 50;
export const TMPFILE = 51;
export const STATX = 52;
export const COPY_FILE_RANGE_64 = 53;
export const OPCODES = 54;

// INIT flags. Those from bit 32 on belong to the field `flags2`.
const ASYNC_READ = 1 << 0;
const POSIX_LOCKS = 1 << 1;
const ATOMIC_O_TRUNC = 1 << 3;
export const EXPORT_SUPPORT = 1 << 4;
const BIG_WRITES = 1 << 5;
const DONT_MASK = 1 << 6;
const FLOCK_LOCKS = 1 << 10;
const HAS_IOCTL_DIR = 1 << 11;
const DO_READDIRPLUS = 1 << 13;
const READDIRPLUS_AUTO = 1 << 14;
export const ASYNC_DIO = 1 << 15;
export const WRITEBACK_CACHE = 1 << 16;
const PARALLEL_DIROPS = 1 << 18;
const POSIX_ACL = 1 << 20;
export const MAX_PAGES = 1 << 22;
const EXPLICIT_INVAL_DATA = 1 << 25;
const HANDLE_KILLPRIV_V2 = 1 << 28;
export const SETXATTR_EXT = 1 << 29;
export const INIT_EXT = 1 << 30;
export const DIRECT_IO_ALLOW_MMAP = 1 << (36 - 32);

/**
 * The features that we accept if the kernel offers them. WRITEBACK_CACHE is never among them: the
 * kernel would trust its own size and times while another node changes them.
 */
export const WANTED_FLAGS = ASYNC_READ | ATOMIC_O_TRUNC | EXPORT_SUPPORT | BIG_WRITES | DONT_MASK |
  HAS_IOCTL_DIR | DO_READDIRPLUS | READDIRPLUS_AUTO | ASYNC_DIO | PARALLEL_DIROPS | MAX_PAGES |
  EXPLICIT_INVAL_DATA | HANDLE_KILLPRIV_V2 | SETXATTR_EXT | INIT_EXT;
/** Accepted only with the `acl` mount option. */
export const ACL_FLAG = POSIX_ACL;
/** Accepted unless the mount option `local_locks` leaves file locks to the kernel. */
export const LOCK_FLAGS = POSIX_LOCKS | FLOCK_LOCKS;
export const WANTED_FLAGS2 = DIRECT_IO_ALLOW_MMAP;
/** The mount refuses a kernel without these features, since it would behave incorrectly there. */
export const NEEDED_FLAGS = BIG_WRITES | DONT_MASK;

/** The most bytes of data in one WRITE or READ. */
export const MAX_IO = 1 << 20;
/** The most pages that one request can have on a kernel without MAX_PAGES. */
export const OLD_MAX_PAGES = 32;

// Structure sizes.
export const IN_HEADER = 40;
export const OUT_HEADER = 16;
export const INIT_OUT = 64;
export const ENTRY_OUT = 128;
export const ATTR = 88;
export const ATTR_OUT = 104;
export const OPEN_OUT = 16;
export const CREATE_OUT = ENTRY_OUT + OPEN_OUT;
export const STATFS_OUT = 80;
export const STATX_OUT = 288;
export const WRITE_IN = 40;
export const WRITE_OUT = 8;
export const GETXATTR_OUT = 8;
export const LK_OUT = 24;
export const LSEEK_OUT = 8;
export const SETXATTR_IN = 16;
export const OLD_SETXATTR_IN = 8;
export const IOCTL_IN = 32;
export const IOCTL_OUT = 16;
export const DIRENT = 24;
export const FORGET_ONE = 16;

// OPEN reply flags.
export const FOPEN_DIRECT_IO = 1 << 0;
export const FOPEN_KEEP_CACHE = 1 << 1;
/** Tells the kernel to send no FLUSH when a descriptor of this open file is closed. */
export const FOPEN_NOFLUSH = 1 << 5;
/**
 * Lets direct writes that do not extend the file run in parallel, under a shared inode lock.
 * Kernels before Linux 6.2 ignore this flag.
 */
export const FOPEN_PARALLEL_DIRECT_WRITES = 1 << 6;

// SETATTR valid bits.
export const FATTR_MODE = 1 << 0;
export const FATTR_UID = 1 << 1;
export const FATTR_GID = 1 << 2;
export const FATTR_SIZE = 1 << 3;
export const FATTR_ATIME = 1 << 4;
export const FATTR_MTIME = 1 << 5;
export const FATTR_FH = 1 << 6;
export const FATTR_ATIME_NOW = 1 << 7;
export const FATTR_MTIME_NOW = 1 << 8;
export const FATTR_CTIME = 1 << 10;
export const FATTR_KILL_SUIDGID = 1 << 11;

/** Set in a direct READ. Any other READ fills cached pages, which stay locked until the answer. */
export const READ_LOCKOWNER = 1 << 1;
export const WRITE_CACHE = 1 << 0;
/** Set only in a direct WRITE. */
export const WRITE_LOCKOWNER = 1 << 1;
export const WRITE_KILL_SUIDGID = 1 << 2;
export const OPEN_KILL_SUIDGID = 1 << 0;
export const SETXATTR_ACL_KILL_SGID = 1 << 0;
export const GETATTR_FH = 1 << 0;
export const LK_FLOCK = 1 << 0;
export const IOCTL_COMPAT = 1 << 0;
export const IOCTL_DIR = 1 << 4;

// Notifications.
export const NOTIFY_INVAL_INODE = 2;
export const NOTIFY_INVAL_ENTRY = 3;
/** Asks for cached pages, which the kernel sends in a NOTIFY_REPLY. */
export const NOTIFY_RETRIEVE = 5;
/** Makes the kernel forget names and inodes that nobody uses. Needs Linux 6.18 or newer. */
export const NOTIFY_PRUNE = 9;

/** How long the kernel may cache attributes. We invalidate them explicitly when they change. */
const ATTR_VALID_SEC = 86_400;

/** Rounds the length of a directory record up to its alignment. */
export const align8 = (n: number): number => (n + 7) & ~7;

/** Copies the time at byte `time` of the inode (such as `Inode.ATIME`) into an answer. */
function putTime(v: DataView, secAt: number, nsecAt: number, inode: Inode, time: number): void {
  const from = inode.v, o = inode.o + time;
  v.setUint32(secAt, from.getUint32(o, true), true);
  v.setUint32(secAt + 4, from.getUint32(o + 4, true), true);
  v.setUint32(nsecAt, from.getUint32(o + 8, true), true);
}

/**
 * Writes `st_blocks` in units of 512 bytes (interfaces §2.2). The count includes `reserved`, the
 * blocks that a program has preallocated (shown_blocks.ts).
 */
function putBlocks(v: DataView, o: number, inode: Inode, reserved: number): void {
  // The result can reach 2^56, too large for an exact number, so each half is computed alone.
  const blocks = inode.onlineBlocks + inode.offlineBlocks + reserved;
  v.setUint32(o, blocks * 8, true);
  v.setUint32(o + 4, blocks / 0x2000_0000, true);
}

/** Writes `st_size`. A symbolic link's target is stored with a NUL, which is not counted. */
function putSize(v: DataView, o: number, inode: Inode): void {
  const { sizeLo, mode } = inode;
  v.setUint32(o, (mode & S_IFMT) === S_IFLNK && sizeLo > 0 ? sizeLo - 1 : sizeLo, true);
  v.setUint32(o + 4, inode.sizeHi, true);
}

/** Writes a struct fuse_attr at byte `o`. The buffer need not be zeroed. */
export function putAttr(
  v: DataView,
  o: number,
  ino: number,
  inode: Inode,
  reservedBlocks = 0,
): void {
  setU64(v, o, ino);
  putSize(v, o + 8, inode);
  putBlocks(v, o + 16, inode, reservedBlocks);
  putTime(v, o + 24, o + 48, inode, Inode.ATIME);
  putTime(v, o + 32, o + 52, inode, Inode.MTIME);
  putTime(v, o + 40, o + 56, inode, Inode.CTIME);
  v.setUint32(o + 60, inode.mode, true);
  v.setUint32(o + 64, inode.nlink, true);
  v.setUint32(o + 68, inode.uid, true);
  v.setUint32(o + 72, inode.gid, true);
  v.setUint32(o + 76, encodeRdev(inode.rdev), true);
  v.setUint32(o + 80, 4096, true);
  v.setUint32(o + 84, 0, true);
}

/**
 * Writes a struct fuse_entry_out, and returns its size. The kernel may cache the name for `nameMs`,
 * which must be less than a second.
 */
export function putEntry(v: DataView, o: number, ino: number, inode: Inode, nameMs = 0): number {
  setU64(v, o, ino);
  setU64(v, o + 8, 0);
  setU64(v, o + 16, 0);
  setU64(v, o + 24, ATTR_VALID_SEC);
  v.setUint32(o + 32, nameMs * 1_000_000, true);
  v.setUint32(o + 36, 0, true);
  putAttr(v, o + 40, ino, inode);
  return ENTRY_OUT;
}

/** Writes a struct fuse_attr_out, and returns its size. */
export function putAttrOut(
  v: DataView,
  o: number,
  ino: number,
  inode: Inode,
  reservedBlocks = 0,
): number {
  setU64(v, o, ATTR_VALID_SEC);
  setU64(v, o + 8, 0);
  putAttr(v, o + 16, ino, inode, reservedBlocks);
  return ATTR_OUT;
}

/** Writes a struct fuse_open_out, and returns its size. */
export function putOpen(v: DataView, o: number, fh: number, flags: number): number {
  setU64(v, o, fh);
  v.setUint32(o + 8, flags, true);
  v.setUint32(o + 12, 0, true);
  return OPEN_OUT;
}

const STATX_BASIC_AND_BTIME = 0xfff;

/** Writes a struct fuse_statx_out, including the creation time, and returns its size. */
export function putStatx(
  v: DataView,
  o: number,
  ino: number,
  inode: Inode,
  reservedBlocks = 0,
): number {
  for (let i = 0; i < STATX_OUT; i += 4) v.setUint32(o + i, 0, true);
  setU64(v, o, ATTR_VALID_SEC);
  const s = o + 32;
  v.setUint32(s, STATX_BASIC_AND_BTIME, true);
  v.setUint32(s + 4, 4096, true);
  v.setUint32(s + 16, inode.nlink, true);
  v.setUint32(s + 20, inode.uid, true);
  v.setUint32(s + 24, inode.gid, true);
  v.setUint16(s + 28, inode.mode, true);
  setU64(v, s + 32, ino);
  putSize(v, s + 40, inode);
  putBlocks(v, s + 48, inode, reservedBlocks);
  let at = s + 64;
  for (const time of [Inode.ATIME, Inode.CRTIME, Inode.CTIME, Inode.MTIME]) {
    putTime(v, at, at + 8, inode, time);
    at += 16;
  }
  v.setUint32(s + 128, inode.rdev >>> 20, true);
  v.setUint32(s + 132, inode.rdev & 0xfffff, true);
  return STATX_OUT;
}

/**
 * Writes a struct fuse_dirent, and returns its padded size. The name is the `length` bytes at byte
 * `from` of `names`. The caller must have checked that the entry fits.
 */
export function putDirent(
  v: DataView,
  bytes: Uint8Array,
  o: number,
  ino: number,
  next: number,
  type: number,
  names: Uint8Array,
  from: number,
  length: number,
): number {
  setU64(v, o, ino);
  setU64(v, o + 8, next);
  v.setUint32(o + 16, length, true);
  v.setUint32(o + 20, type, true);
  // Names are short, so a loop is faster than a call that copies them.
  const size = align8(DIRENT + length);
  setU64(v, o + size - 8, 0);
  for (let i = 0, at = o + DIRENT; i < length; i++) bytes[at + i] = names[from + i]!;
  return size;
}

/**
 * Returns the number of bytes before each fuse_dirent of a listing. READDIRPLUS has a
 * fuse_entry_out there, which is all zeros if we supply no inode.
 */
export const direntLead = (opcode: number): number => opcode === READDIRPLUS ? ENTRY_OUT : 0;

/** Sets the position at which a listing continues after the fuse_dirent at byte `o`. */
export function setDirentNext(v: DataView, o: number, next: number): void {
  setU64(v, o + 8, next);
}

export interface StatfsValues {
  blocks: number;
  bfree: number;
  bavail: number;
  files: number;
  ffree: number;
  bsize: number;
  namelen: number;
}

/** Writes a struct fuse_statfs_out, and returns its size. */
export function putStatfs(v: DataView, o: number, s: StatfsValues): number {
  for (let i = 0; i < STATFS_OUT; i += 4) v.setUint32(o + i, 0, true);
  setU64(v, o, s.blocks);
  setU64(v, o + 8, s.bfree);
  setU64(v, o + 16, s.bavail);
  setU64(v, o + 24, s.files);
  setU64(v, o + 32, s.ffree);
  v.setUint32(o + 40, s.bsize, true);
  v.setUint32(o + 44, s.namelen, true);
  v.setUint32(o + 48, s.bsize, true);
  return STATFS_OUT;
}

/** Tells the kernel not to cache the attributes in the fuse_entry_out at byte `o`. */
export function expireEntryAttributes(v: DataView, o = 0): void {
  setU64(v, o + 24, 0);
}

/** Marks the attributes in a fuse_attr_out or fuse_statx_out as not to be cached. */
export function expireAttributes(v: DataView): void {
  setU64(v, 0, 0);
}
