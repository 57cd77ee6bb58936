/**
 * Says how far an import can rely on what a source's filesystem reports, and builds the identity of
 * a file from the reliable parts. The listings of directories, tar files and zip files call it.
 */

import type { Descriptor } from "../../../fs/live/descriptor.ts";
import type { LiveFile } from "../../../fs/live/file.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import type { Time } from "../../../fs/live/volume.ts";
import type { DirectoryAddress, FileIdentity } from "../../base/import_source.ts";
import { sha256Of } from "../pack/manifest.ts";

/**
 * The filesystem types (from statfs(2)) that store a real ctime. FUSE, FAT and SMB may derive the
 * ctime from the mtime.
 */
const KEEP_CTIME = new Set(Object.values({
  bcachefs: 0xca451a4e,
  btrfs: 0x9123683e,
  ceph: 0x00c36400,
  ext: 0xef53,
  f2fs: 0xf2f52010,
  gfs2: 0x01161970,
  gpfs: 0x47504653,
  lustre: 0x0bd00bd0,
  nfs: 0x6969,
  overlay: 0x794c7630,
  tmpfs: 0x01021994,
  xfs: 0x58465342,
  zfs: 0x2fc12fc1,
}));

/**
 * The filesystem types that may have no inode numbers of their own. A file then gets a new number
 * whenever the kernel has dropped the file from its cache.
 */
const MAKE_UP_INOS = new Set(Object.values({
  cifs: 0xff534d42,
  exfat: 0x2011bab0,
  fat: 0x4d44,
  fuse: 0x65735546,
  smb2: 0xfe534d42,
  vboxsf: 0x786f4256,
}));
const AUTOFS = 0x187;
const HEAD_BYTES = 4096;

export interface Filesystem {
  readonly keepsCtime: boolean;
  readonly makesUpInos: boolean;
  readonly isAutomounter: boolean;
}

export async function filesystemOf(inode: Descriptor): Promise<Filesystem> {
  const statfs = new Uint32Array(30);
  await inode.call("fstatfs", inode.fd, new Uint8Array(statfs.buffer));
  const [type] = statfs;
  return {
    keepsCtime: KEEP_CTIME.has(type),
    makesUpInos: MAKE_UP_INOS.has(type),
    isAutomounter: type === AUTOFS,
  };
}

export const timeText = ({ sec, nsec }: Time): string => `${sec}.${`${nsec}`.padStart(9, "0")}`;

export const identityText = ({ exactIno, size, mtime, ctime }: Stat, ino = `${exactIno}`): string =>
  `${ino} ${size} ${timeText(mtime)} ${timeText(ctime)}`;

/** Computes `FileIdentity.head`. */
export async function headOf(file: LiveFile): Promise<string> {
  const bytes = new Uint8Array(HEAD_BYTES);
  return sha256Of(bytes.subarray(0, await file.read(bytes, 0))).slice(0, 16);
}

/** Filesystems without a block device, such as sshfs, have the major device number 0. */
const isOnDisk = ({ device }: Stat): boolean => (device >>> 8 & 0xfff) !== 0;

/**
 * Returns the identity of a regular file. `readHead` is called only for a file on a local disk,
 * because a read from a remote filesystem can cost money or recall the file from tape.
 */
export async function fileIdentityOf(
  stat: Stat,
  { makesUpInos }: Filesystem,
  readHead: () => Promise<string>,
): Promise<FileIdentity> {
  const identity = identityText(stat);
  if (!makesUpInos) return { identity };
  return { identity, isInoMadeUp: true, head: isOnDisk(stat) ? await readHead() : undefined };
}

/** Returns the address of the open directory `dir`, whose path is `directory`. */
export async function addressOf(directory: string, dir: Descriptor): Promise<DirectoryAddress> {
  const { exactIno, crtime, isMountRoot } = await dir.stat();
  const ino = Number(BigInt.asIntN(64, exactIno));
  return {
    directory,
    ino,
    exactIno: Number.isSafeInteger(ino) ? undefined : `${exactIno}`,
    born: crtime.sec === 0 ? undefined : timeText(crtime),
    // The root of a mount stays in the kernel's cache, and so keeps its number.
    isInoMadeUp: !isMountRoot && (await filesystemOf(dir)).makesUpInos || undefined,
  };
}
