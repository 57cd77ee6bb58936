/**
 * The numbers and flags of a mount's ioctls (interfaces §8, §9). Their structures are in
 * ioctl_file.ts and ioctl_volume.ts. Each number encodes the direction and size of its argument.
 * Four numbers encode the wrong direction, to match the reference implementation. Pointers are
 * addresses in the calling process, represented as bigints.
 */

export * from "./ioctl_file.ts";
export * from "./ioctl_volume.ts";

/** `_IOC(direction, 0xE8, nr, size)`, unsigned. */
const ioc = (direction: number, nr: number, size: number): number =>
  (direction << 30 | size << 16 | 0xe8 << 8 | nr) >>> 0;
const W = 1, R = 2, WR = 3;

export const IOC_WALK_INODES = ioc(W, 1, 72);
export const IOC_INO_PATH = ioc(W, 2, 40);
export const IOC_RELEASE = ioc(W, 3, 24);
export const IOC_STAGE = ioc(W, 4, 32);
export const IOC_STAT_MORE = ioc(R, 5, 56);
export const IOC_DATA_WAITING = ioc(W, 6, 40);
export const IOC_SETATTR_MORE = ioc(W, 7, 48);
export const IOC_LISTXATTR_HIDDEN = ioc(WR, 8, 24);
export const IOC_SEARCH_XATTRS = ioc(W, 9, 56);
export const IOC_STATFS_MORE = ioc(R, 10, 48);
export const IOC_DATA_WAIT_ERR = ioc(W, 11, 48);
export const IOC_ALLOC_DETAIL = ioc(W, 12, 16);
export const IOC_MOVE_BLOCKS = ioc(W, 13, 48);
export const IOC_RESIZE_DEVICES = ioc(W, 14, 16);
export const IOC_READ_XATTR_TOTALS = ioc(W, 15, 40);
export const IOC_GET_ALLOCATED_INOS = ioc(W, 16, 24);
export const IOC_GET_REFERRING_ENTRIES = ioc(W, 17, 40);
export const IOC_GET_ATTR_X = ioc(W, 18, 104);
export const IOC_SET_ATTR_X = ioc(W, 19, 104);
export const IOC_GET_QUOTA_RULES = ioc(R, 20, 32);
export const IOC_ADD_QUOTA_RULE = ioc(W, 21, 48);
export const IOC_DEL_QUOTA_RULE = ioc(W, 22, 48);
export const IOC_READ_XATTR_INDEX = ioc(R, 23, 72);
export const IOC_PUNCH_OFFLINE = ioc(W, 24, 32);
export const IOC_INJECT_TOTL_DELTA = ioc(W, 25, 40);
export const IOC_PRIVATE_FIEMAP = ioc(W, 128, 32);
// Our own ioctls that work on many inodes at once. ioctl_batch.ts defines their encoding.
export const IOC_DESCRIBE_INODES = ioc(W, 129, 32);
export const IOC_READ_FILES = ioc(W, 130, 32);
export const IOC_CHANGE_INODES = ioc(W, 131, 32);
export const IOC_LOOKUP_NAMES = ioc(W, 132, 32);
export const IOC_MAKE_INODES = ioc(W, 133, 32);
export const IOC_FINISH_DIRECTORIES = ioc(W, 134, 32);
export const LISTING_BYTES = 16_000, IOC_LIST_DIRECTORY = ioc(WR, 137, LISTING_BYTES);
export const IOC_READ_WRITER_MAPS = ioc(W, 135, 32);
// Our own ioctl in which the archive agent sleeps until it has work (ioctl_news.ts).
export const IOC_AWAIT_NEWS = ioc(WR, 136, 16);
/** Linux's own: `_IOWR('X', 121, struct fstrim_range)`. */
export const FITRIM = 0xc018_5879;

// Mask bits of GET_ATTR_X and SET_ATTR_X
export const IOC_IAX_META_SEQ = 1 << 0;
export const IOC_IAX_DATA_SEQ = 1 << 1;
export const IOC_IAX_DATA_VERSION = 1 << 2;
export const IOC_IAX_ONLINE_BLOCKS = 1 << 3;
export const IOC_IAX_OFFLINE_BLOCKS = 1 << 4;
export const IOC_IAX_CTIME = 1 << 5;
export const IOC_IAX_CRTIME = 1 << 6;
export const IOC_IAX_SIZE = 1 << 7;
export const IOC_IAX_RETENTION = 1 << 8;
export const IOC_IAX_PROJECT_ID = 1 << 9;
/** All known mask bits. */
export const IOC_IAX_ALL = (1 << 10) - 1;
/** A bit of `x_flags`: setting the size also creates an offline extent of that size. */
export const IOC_IAX_F_SIZE_OFFLINE = 1;
/** The retention flag in the field `bits`. */
export const IOC_IAX_B_RETENTION = 1;

export const IOC_SETATTR_MORE_OFFLINE = 1;
export const IOC_MOVE_BLOCKS_STAGE = 1;
/** A bit of SEARCH_XATTRS' `output_flags`: the search has reached `last_ino`. */
export const IOC_SEARCH_XATTRS_OFLAG_END = 1;

// Waiter operations of DATA_WAITING and DATA_WAIT_ERR
export const IOC_WAIT_OP_READ = 1;
export const IOC_WAIT_OP_WRITE = 2;
export const IOC_WAIT_OP_CHANGE_SIZE = 4;
/** Our own flag for DATA_WAITING, which makes it fill in each entry's `needsAll` and `uid`. */
export const IOC_DATA_WAITING_DETAILS = 1n << 63n;
/** Our own bit in DATA_WAIT_ERR's `op`: fail only the calls of the uid in the upper 32 bits. */
export const IOC_WAIT_OF_USER = 1n << 31n;

// Flags of an alloc_detail entry
export const IOC_ALLOC_DETAIL_META = 1;
export const IOC_ALLOC_DETAIL_AVAIL = 2;

/** Fixed bytes of an entry of GET_REFERRING_ENTRIES before its name. */
export const IOC_REFERRING_ENTRY_NAME_OFF = 29;
/** The flag that marks an inode's last entry in the result of GET_REFERRING_ENTRIES. */
export const IOC_REFERRING_ENTRY_LAST = 1;
/** The size of a GET_REFERRING_ENTRIES entry, including the name's NUL and the alignment. */
export const referringEntryBytes = (nameLen: number): number =>
  IOC_REFERRING_ENTRY_NAME_OFF + nameLen + 1 + 15 & ~15;

/**
 * Lets a process outside the mount's pid namespace make a few administrative ioctls, which
 * fs/fuse/outside_ioctl.ts lists. The process sets the attribute whose name is this prefix and the
 * ioctl's number, with XATTR_REPLACE. The mount then performs the ioctl, with the attribute's value
 * as its argument.
 */
export const IOCTL_XATTR_PREFIX = "trusted.scoutfs.ioctl.";
