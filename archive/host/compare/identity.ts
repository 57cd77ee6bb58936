/**
 * Tells an original from the volume's own file that is seen through another mount or a share.
 *
 * Invariant: "distinct" needs evidence. A filesystem that is not listed here may show any other.
 */

import type { Stat } from "../../../fs/live/stat.ts";
import type { Counterpart } from "../../service/query/counterparts.ts";

/** Types of filesystems that store their own files. "fuseblk" is how NTFS and exFAT are often mounted. */
const OWN_STORAGE = new Set(
  `apfs bcachefs beegfs btrfs ceph cvfs erofs exfat ext2 ext3 ext4 f2fs fuseblk gfs2 gpfs hfs hfsplus
  iso9660 jfs lustre msdos nilfs2 ntfs ntfs3 ocfs2 ramfs reiserfs squashfs tmpfs udf ufs vfat wekafs xfs
  zfs`.split(/\s+/),
);

/** Types that would show a file of the volume with its inode number, or with that number's lower half. */
const keepsNumbers = (type: string): boolean => /^(nfs4?|overlay|(.*\.)?scoutfs)$/.test(type);

/** `type` is that of the original's filesystem. */
export function identityOf(
  type: string,
  original: Pick<Stat, "exactIno" | "mtime" | "ctime">,
  { ino, mtime, ctime }: Pick<Counterpart, "ino" | "mtime" | "ctime">,
): "distinct" | "same" | "unknown" {
  if (OWN_STORAGE.has(type)) return "distinct";
  const hasSameNumber = Number(BigInt.asUintN(32, original.exactIno)) === ino % 2 ** 32;
  if (!hasSameNumber) return keepsNumbers(type) ? "distinct" : "unknown";
  // Two filesystems can use one number by chance. SMB shows neither the true ctime nor nanoseconds.
  const hasSameTime = keepsNumbers(type)
    ? original.ctime.sec === ctime.sec && original.ctime.nsec === ctime.nsec
    : original.mtime.sec === mtime.sec;
  return hasSameTime ? "same" : "unknown";
}
