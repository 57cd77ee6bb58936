/**
 * Implements the `Volume` calls that a restore or an import uses to look up and create inodes. They
 * use our batch ioctls, which handle many names in one call (format/ioctl_batch.ts).
 */

import { EAGAIN, EINVAL, ENAMETOOLONG, ENOTTY, EROFS, errnoText } from "../../format/errno.ts";
import { IOC_FINISH_DIRECTORIES, IOC_LOOKUP_NAMES, IOC_MAKE_INODES } from "../../format/ioctl.ts";
import {
  type BatchWriter,
  MAX_BATCH_FILE_BYTES,
  MAX_MADE_XATTR_BYTES,
  MAX_MADE_XATTRS,
  NO_DATA_SEQ,
  RETAINED,
  WITH_DATA,
} from "../../format/ioctl_batch.ts";
import { byteLengthOf, printable } from "../../format/text.ts";
import { errnoError, FsError, nullFor } from "../io/errors.ts";
import { call, inBatches, isReadOnly, writer } from "./batch_calls.ts";
import { type Descriptor } from "./descriptor.ts";
import type { DirectoryFields, Link, OwnFields, Volume, WholeInode } from "./volume.ts";

export type MakingCalls = Pick<Volume, "lookupAll" | "make" | "finishDirectories">;
type Results = (number | null | FsError)[];

/**
 * The size of one inode's request, without its directory, name, link target, attributes and data.
 */
const INODE_BYTES = 104;
const NO_DATA = new Uint8Array(0);

/** Returns null if the mount lacks these ioctls, as the mounts of earlier releases do. */
export async function batchMakingCalls(root: Descriptor): Promise<MakingCalls | null> {
  const lookup = (links: Link[]) => {
    const input = writer(links.reduce((sum, link) => sum + bytesOfLink(link), 0));
    for (const { parent, name } of links) input.u64(parent).text(name);
    return numbers(root, IOC_LOOKUP_NAMES, "look up", links, input);
  };
  const make = async (inodes: WholeInode[]) => {
    const input = writer(inodes.reduce((sum, inode) => sum + bytesOfInode(inode), 0));
    const flags = inodes.some(hasData) ? WITH_DATA : 0;
    for (const inode of inodes) {
      putInode(input, inode);
      if (flags === WITH_DATA) input.bytes(inode.online?.data ?? NO_DATA);
    }
    // Writing data can wait for space, so use another thread even if the volume makes blocking
    // calls.
    const caller = flags === WITH_DATA ? await root.inThread() : root;
    return numbers(caller, IOC_MAKE_INODES, "make", inodes.map(({ link }) => link), input, flags);
  };
  // Whether the mount accepts file data in MAKE_INODES. This is probed only when there is data to
  // write, because even an empty probe needs write access, which a caller that only looks up names
  // may lack.
  let takesData: boolean | undefined;
  const probe = () => call(root, IOC_MAKE_INODES, 0, writer(0), 0, WITH_DATA);
  const bytesOf = (inode: WholeInode) =>
    hasData(inode) && !takesData ? Infinity : bytesOfInode(inode);
  if (await lookup([]).catch(nullFor(ENOTTY)) === null) return null;
  return {
    lookupAll: (links) =>
      inBatches(links, bytesOfLink, lookup, () => Promise.resolve([errnoError(ENAMETOOLONG)])),
    async make(inodes) {
      if (inodes.length > 0 && await isReadOnly(root)) return inodes.map(() => errnoError(EROFS));
      if (inodes.some(hasData)) takesData ??= await probe().catch(nullFor(EINVAL)) !== null;
      return inBatches(inodes, bytesOf, make, () => Promise.resolve([null]));
    },
    async finishDirectories(dirs, mark) {
      if (dirs.length > 0 && await isReadOnly(root)) return dirs.map(() => errnoError(EROFS));
      const bytesOf = ({ fields }: DirectoryFields) =>
        hasExactTimes(fields) ? INODE_BYTES + 3 * mark.length : Infinity;
      return inBatches(
        dirs,
        bytesOf,
        (some) => finish(root, some, mark),
        () => Promise.resolve([false]),
      );
    },
  };
}

async function finish(
  root: Descriptor,
  dirs: DirectoryFields[],
  mark: string,
): Promise<(boolean | FsError)[]> {
  const input = writer(dirs.length * (INODE_BYTES + 3 * mark.length));
  for (const { ino, fields } of dirs) putFields(input.u64(ino).text(mark), fields);
  const { out } = await call(root, IOC_FINISH_DIRECTORIES, dirs.length, input, 4 * dirs.length);
  return dirs.map(({ ino }) => {
    const errno = out.u32();
    return errno === 0 || new FsError(errno, `cannot finish directory ${ino}: ${errnoText(errno)}`);
  });
}

async function numbers(
  root: Descriptor,
  command: number,
  verb: string,
  links: readonly Link[],
  input: BatchWriter,
  flags = 0,
): Promise<Results> {
  const { out } = await call(root, command, links.length, input, 12 * links.length, flags);
  const errnos = links.map(() => out.u32());
  return links.map(({ name }, i) => {
    const ino = out.u64(), errno = errnos[i];
    if (errno === 0 || errno === EAGAIN && flags === WITH_DATA) return ino === 0 ? null : ino;
    return new FsError(errno, `cannot ${verb} '${printable(name)}': ${errnoText(errno)}`);
  });
}

const hasData = ({ online }: WholeInode): boolean => online !== undefined;

const hasExactTimes = ({ atime, mtime, ctime, crtime }: OwnFields): boolean =>
  [atime.sec, mtime.sec, ctime.sec, crtime.sec].every(Number.isSafeInteger);

/** Returns an upper bound on the encoded size: a UTF-16 code unit takes up to three bytes. */
const bytesOfLink = ({ name }: Link): number => 12 + 3 * name.length;

/**
 * Returns an upper bound on the encoded size, or Infinity if the ioctl cannot create this inode.
 */
function bytesOfInode(inode: WholeInode): number {
  const { link, target = "", xattrs, offline } = inode, data = inode.online?.data.length ?? 0;
  let bytes = 0;
  for (const [name, value, rest = ""] of xattrs) {
    bytes += 12 + 3 * (name.length + value.length + rest.length);
  }
  const fits = xattrs.length <= MAX_MADE_XATTRS && bytes <= MAX_MADE_XATTR_BYTES &&
    Number.isSafeInteger(offline?.size ?? 0) && hasExactTimes(inode) &&
    data <= MAX_BATCH_FILE_BYTES;
  return fits ? bytesOfLink(link) + INODE_BYTES + 3 * target.length + bytes + data : Infinity;
}

function putFields(input: BatchWriter, fields: OwnFields): void {
  input.u32(fields.mode).u32(fields.uid).u32(fields.gid).big(fields.project);
  input.time(fields.atime).time(fields.mtime).time(fields.ctime).time(fields.crtime);
}

function putInode(input: BatchWriter, inode: WholeInode): void {
  const { link, offline, online, xattrs } = inode;
  input.u64(link.parent).text(link.name).u32(inode.retention ? RETAINED : 0);
  putFields(input, inode);
  input.u32(inode.rdev ?? 0).u64(online?.data.length ?? offline?.size ?? 0);
  input.big((online ?? offline)?.dataVersion ?? 0n);
  input.text(inode.target ?? "").u32(xattrs.length);
  for (const [name, value, rest] of xattrs) {
    input.text(name).text(value + (rest ?? ""));
    input.u32(rest === undefined ? NO_DATA_SEQ : byteLengthOf(value));
  }
}
