/**
 * Files by paths that need not be UTF-8 (format/text.ts). The runtime's own functions know no such
 * paths, and would act on another name.
 */

import { EROFS } from "../../format/errno.ts";
import { textOfBytes } from "../../format/text.ts";
import { closeFd, cString, errno, libc, O_CLOEXEC, O_EXCL, O_WRONLY, sysError } from "./libc.ts";

const { symbols: calls } = Deno.dlopen("libc.so.6", {
  access: { parameters: ["buffer", "i32"], result: "i32" },
  realpath: { parameters: ["buffer", "buffer"], result: "pointer" },
  rename: { parameters: ["buffer", "buffer"], result: "i32" },
  symlink: { parameters: ["buffer", "buffer"], result: "i32" },
  truncate: { parameters: ["buffer", "i64"], result: "i32" },
  unlink: { parameters: ["buffer"], result: "i32" },
});

const O_CREAT = 0o100;
const O_PATH = 0o10000000;
const PATH_MAX = 4096;
/** A path that leads to nothing. */
const NOWHERE = "/proc/self/fd/none";

/** A path that the runtime can take to what `path` leads to. */
export const runtimePath = (path: string): string => path.isWellFormed() ? path : lastingPath(path);

/** A path to what `path` leads to now: that of a descriptor, open as long as the process. */
export function lastingPath(path: string): string {
  const fd = libc.open(cString(path), O_PATH | O_CLOEXEC, 0);
  return fd < 0 ? NOWHERE : `/proc/self/fd/${fd}`;
}

/** Absolute and without symbolic links. Throws FsError, which begins with `what`. */
export function resolvePath(path: string, what = path): string {
  const real = new Uint8Array(PATH_MAX);
  if (calls.realpath(cString(path), real) === null) throw sysError(what);
  return textOfBytes(real.subarray(0, real.indexOf(0)));
}

/** As `resolvePath`; the path itself where it leads to nothing. */
export function realPath(path: string): string {
  try {
    return resolvePath(path);
  } catch {
    return path;
  }
}

export const exists = (path: string): boolean => calls.access(cString(path), 0) === 0;

const W_OK = 2;

export const isOnReadOnlyMount = (path: string): boolean =>
  calls.access(cString(path), W_OK) !== 0 && errno() === EROFS;

/**
 * Makes an empty file where there is none; with `mustBeNew` one that is there is EEXIST. It is private:
 * images, dumps and undo files hold what belongs to all users.
 */
export function createFile(path: string, { mustBeNew = false } = {}): void {
  const flags = O_WRONLY | O_CREAT | O_CLOEXEC | (mustBeNew ? O_EXCL : 0);
  const fd = libc.open(cString(path), flags, 0o600);
  if (fd < 0) throw sysError(path);
  closeFd(fd);
}

/** Unlike the runtime's, it follows symbolic links. */
export function truncateFile(path: string, bytes: number): void {
  if (calls.truncate(cString(path), BigInt(bytes)) !== 0) throw sysError(path);
}

export function removeFile(path: string): void {
  if (calls.unlink(cString(path)) !== 0) throw sysError(path);
}

export function renameFile(from: string, to: string): void {
  if (calls.rename(cString(from), cString(to)) !== 0) throw sysError(to);
}

/** Makes `path` a symbolic link, in one step also where it was another. */
export function replaceLink(path: string, target: string): void {
  if (calls.symlink(cString(target), cString(`${path}.new`)) !== 0) throw sysError(path);
  renameFile(`${path}.new`, path);
}
