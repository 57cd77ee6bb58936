/**
 * Handles for the open files and directories of the filesystem that an export writes to. Failures
 * are `FsError`s without a path.
 *
 * Invariant: once the destination directory is open, each call uses one name in an open directory,
 * and follows no symbolic link. So whatever the names are, nothing outside the destination
 * directory is reached.
 */

import { dirname } from "node:path";
import {
  EAGAIN,
  EEXIST,
  EINVAL,
  ENODATA,
  ENOENT,
  ENOSYS,
  EOPNOTSUPP,
  strerror,
} from "../../../format/errno.ts";
import * as linux from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { decodeStatx, type Stat, STATX_BYTES, STATX_FIELDS } from "../../../fs/live/stat.ts";
import type { Time } from "../../../fs/live/volume.ts";
import {
  cString,
  errno,
  libc,
  LOCK_EX,
  LOCK_NB,
  O_CLOEXEC,
  O_NONBLOCK,
} from "../../../fs/sys/libc.ts";
import { ACCESS_ACL, isName } from "../../stored/catalog/record.ts";
import type { Rights } from "../../stored/state/rights.ts";

const { AT_EMPTY_PATH, AT_REMOVEDIR, AT_SYMLINK_NOFOLLOW, O_DIRECTORY, O_NOFOLLOW } = linux;
const RENAME_NOREPLACE = 1;
const EMPTY = cString(""), ACL_NAME = cString(ACCESS_ACL);
const XATTR_VALUE = new Uint8Array(65536);

const { symbols: c } = Deno.dlopen("libc.so.6", {
  fchmod: { parameters: ["i32", "u32"], result: "i32" },
  fchmodat: { parameters: ["i32", "buffer", "u32", "i32"], result: "i32" },
  fchownat: { parameters: ["i32", "buffer", "u32", "u32", "i32"], result: "i32" },
  fgetxattr: { parameters: ["i32", "buffer", "buffer", "u32"], result: "i32" },
  fremovexattr: { parameters: ["i32", "buffer"], result: "i32" },
  fsetxattr: { parameters: ["i32", "buffer", "buffer", "u32", "i32"], result: "i32" },
  ftruncate: { parameters: ["i32", "i64"], result: "i32" },
  futimens: { parameters: ["i32", "buffer"], result: "i32" },
  linkat: { parameters: ["i32", "buffer", "i32", "buffer", "i32"], result: "i32" },
  lgetxattr: { parameters: ["buffer", "buffer", "buffer", "u32"], result: "i32" },
  lsetxattr: { parameters: ["buffer", "buffer", "buffer", "u32", "i32"], result: "i32" },
  mkdirat: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  // `syscall` is used to call `mknodat`, which older C libraries have only as a macro.
  syscall: { parameters: ["i64", "i64", "buffer", "i64", "i64"], result: "i32" },
  openat: { parameters: ["i32", "buffer", "i32", "u32"], result: "i32" },
  renameat2: { parameters: ["i32", "buffer", "i32", "buffer", "u32"], result: "i32" },
  statx: { parameters: ["i32", "buffer", "i32", "u32", "buffer"], result: "i32" },
  symlinkat: { parameters: ["buffer", "i32", "buffer"], result: "i32" },
  syncfs: { parameters: ["i32"], result: "i32" },
  unlinkat: { parameters: ["i32", "buffer", "i32"], result: "i32" },
  utimensat: { parameters: ["i32", "buffer", "buffer", "i32"], result: "i32" },
});
const SYS_MKNODAT = Deno.build.arch === "aarch64" ? 33n : 259n;

const failure = (code: number): FsError => new FsError(code, strerror(code));

function checked(result: number, ...harmless: number[]): number {
  if (result < 0 && !harmless.includes(errno())) throw failure(errno());
  return result;
}

/** `got` is the result of the call that has just read the ACL into `XATTR_VALUE`. */
function withAcl({ mode, uid, gid }: Stat, got: number): Rights {
  const length = Math.max(0, checked(got, ENODATA, EOPNOTSUPP));
  return { mode, uid, gid, acl: XATTR_VALUE.subarray(0, length).toHex() };
}

function nameBytes(name: string): Uint8Array<ArrayBuffer> {
  if (isName(name)) return cString(name);
  throw new FsError(EINVAL, "it is not the name of a file");
}

const clamped = (sec: number): bigint => BigInt(Math.max(-(2 ** 62), Math.min(sec, 2 ** 62)));
const TIMESPECS = new BigInt64Array(4);

/**
 * Fills a shared buffer with the two times, and returns it. It is valid until the next call. The
 * buffer is reused because Deno takes longer to pass a new buffer than the system call takes.
 */
function timespecs(atime: Time, mtime: Time) {
  TIMESPECS.set([clamped(atime.sec), BigInt(atime.nsec), clamped(mtime.sec), BigInt(mtime.nsec)]);
  return TIMESPECS;
}

function makeWithParents(path: string, mode: number): void {
  const make = () => c.mkdirat(linux.AT_FDCWD, cString(path), mode);
  if (make() < 0 && errno() === ENOENT && dirname(path) !== path) {
    makeWithParents(dirname(path), 0o777);
  }
  checked(make(), EEXIST);
}

/** An inode whose fields can be set. */
export interface Inode {
  setOwner(uid: number, gid: number): void;
  setMode(mode: number): void;
  setXattr(name: string, value: string): void;
  setTimes(atime: Time, mtime: Time): void;
}

export class FileHandle implements Inode, Disposable {
  constructor(public fd: number) {}

  write(data: Uint8Array, offset: number): void {
    for (let at = 0; at < data.length;) {
      at += checked(libc.pwrite(this.fd, data.subarray(at), data.length - at, BigInt(offset + at)));
    }
  }

  /** Returns how many bytes it has read; 0 at the end. */
  read(into: Uint8Array, offset: number): number {
    return checked(libc.pread(this.fd, into, into.length, BigInt(offset)));
  }

  setSize(size: number): void {
    checked(c.ftruncate(this.fd, BigInt(size)));
  }

  setOwner(uid: number, gid: number): void {
    checked(c.fchownat(this.fd, EMPTY, uid, gid, AT_EMPTY_PATH));
  }

  setMode(mode: number): void {
    checked(c.fchmod(this.fd, mode));
  }

  setXattr(name: string, value: string): void {
    const bytes = bytesOfText(value);
    checked(c.fsetxattr(this.fd, cString(name), bytes, bytes.length, 0));
  }

  removeXattr(name: string): void {
    checked(c.fremovexattr(this.fd, cString(name)), ENODATA, EOPNOTSUPP);
  }

  setTimes(atime: Time, mtime: Time): void {
    checked(c.futimens(this.fd, timespecs(atime, mtime)));
  }

  /** Throws if closing fails, because NFS reports a failed write only then. */
  close(): void {
    const { fd } = this;
    this.fd = -1;
    checked(libc.close(fd));
  }

  [Symbol.dispose](): void {
    if (this.fd >= 0) libc.close(this.fd);
    this.fd = -1;
  }
}

export class DirectoryHandle extends FileHandle {
  /**
   * Opens a directory, and creates it if needed. Symbolic links in `path` are followed, since the
   * user typed it.
   */
  static at(path: string, mode: number): DirectoryHandle {
    makeWithParents(path, mode);
    return new DirectoryHandle(checked(libc.open(cString(path), O_DIRECTORY | O_CLOEXEC, 0)));
  }

  /**
   * Returns the status of `name`, or of this directory if no name is given. Returns null for a
   * missing name.
   */
  stat(name?: string): Stat | null {
    const bytes = new Uint8Array(STATX_BYTES), path = name === undefined ? EMPTY : nameBytes(name);
    const result = c.statx(this.fd, path, AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH, STATX_FIELDS, bytes);
    return checked(result, ENOENT) < 0 ? null : decodeStatx(bytes);
  }

  rights(): Rights {
    return withAcl(this.stat()!, c.fgetxattr(this.fd, ACL_NAME, XATTR_VALUE, XATTR_VALUE.length));
  }

  /** Returns the rights of an entry, whose status is `stat`. */
  rightsOf(name: string, stat: Stat): Rights {
    const link = cString(`/proc/self/fd/${this.fd}/${name}`);
    return withAcl(stat, c.lgetxattr(link, ACL_NAME, XATTR_VALUE, XATTR_VALUE.length));
  }

  /** Lists the directory. This works only if its names are UTF-8. */
  *names(): Generator<string> {
    for (const { name } of Deno.readDirSync(`/proc/self/fd/${this.fd}`)) yield name;
  }

  #open(name: string, flags: number): number {
    return checked(c.openat(this.fd, nameBytes(name), flags | O_NOFOLLOW | O_CLOEXEC, 0o600));
  }

  directory(name: string): DirectoryHandle {
    return new DirectoryHandle(this.#open(name, O_DIRECTORY));
  }

  /** Opens a file. For writing, the file is created if it is missing. */
  file(name: string, use: "write" | "read"): FileHandle {
    const flags = use === "read" ? O_NONBLOCK : linux.O_RDWR | linux.O_CREAT;
    return new FileHandle(this.#open(name, flags));
  }

  /** False if something has the name already. */
  makeDirectory(name: string, mode: number): boolean {
    return checked(c.mkdirat(this.fd, nameBytes(name), mode), EEXIST) === 0;
  }

  makeSymlink(name: string, target: string): void {
    checked(c.symlinkat(cString(target), this.fd, nameBytes(name)));
  }

  makeSpecial(name: string, mode: number, rdev: number): void {
    checked(c.syscall(SYS_MKNODAT, BigInt(this.fd), nameBytes(name), BigInt(mode), BigInt(rdev)));
  }

  /**
   * Returns an `Inode` that works by name, for entries that cannot be opened, such as symbolic
   * links.
   */
  entry(name: string): Inode {
    const { fd } = this, path = nameBytes(name);
    return {
      setOwner: (uid, gid) => checked(c.fchownat(fd, path, uid, gid, AT_SYMLINK_NOFOLLOW)),
      setMode: (mode) => checked(c.fchmodat(fd, path, mode, AT_SYMLINK_NOFOLLOW)),
      setTimes: (atime, mtime) =>
        checked(c.utimensat(fd, path, timespecs(atime, mtime), AT_SYMLINK_NOFOLLOW)),
      setXattr(key, value) {
        const bytes = bytesOfText(value), link = cString(`/proc/self/fd/${fd}/${name}`);
        checked(c.lsetxattr(link, cString(key), bytes, bytes.length, 0));
      },
    };
  }

  link(name: string, to: DirectoryHandle, newName: string): void {
    checked(c.linkat(this.fd, nameBytes(name), to.fd, nameBytes(newName), 0));
  }

  /** Renames an entry. Fails with EEXIST rather than replacing anything. */
  move(name: string, to: DirectoryHandle, newName: string): void {
    const rename = (flags: number) =>
      c.renameat2(this.fd, nameBytes(name), to.fd, nameBytes(newName), flags);
    if (checked(rename(RENAME_NOREPLACE), EINVAL, ENOSYS) === 0) return;
    // Check for the name and then rename, since NFS and many FUSE filesystems lack
    // `RENAME_NOREPLACE`.
    if (to.stat(newName) !== null) throw failure(EEXIST);
    checked(rename(0));
  }

  /** Removes an entry. A missing name is not an error. */
  remove(name: string, { isDirectory = false } = {}): void {
    checked(c.unlinkat(this.fd, nameBytes(name), isDirectory ? AT_REMOVEDIR : 0), ENOENT);
  }

  /**
   * Returns false if another process holds the lock. On a filesystem without locks, it always
   * returns true.
   */
  tryLock(): boolean {
    return libc.flock(this.fd, LOCK_EX | LOCK_NB) === 0 || errno() !== EAGAIN;
  }

  /** Makes everything that was written to this filesystem durable. */
  syncFilesystem(): void {
    checked(c.syncfs(this.fd));
  }
}
