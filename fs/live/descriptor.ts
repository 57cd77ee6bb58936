/**
 * The base class for the open inodes of a mount, with the system calls that work on every
 * filesystem. `LiveFile` and `LiveMount` add the ioctls of ScoutFS.
 *
 * Invariants:
 * - Failures are `FsError`s with the errno of the call.
 * - Closing waits for the calls in progress and refuses later ones, so that no call reaches a
 *   reused descriptor number.
 */

import {
  EBADF,
  EFAULT,
  EINTR,
  EINVAL,
  ENODATA,
  EOPNOTSUPP,
  EPERM,
  EROFS,
  errnoText,
  ESRCH,
} from "../../format/errno.ts";
import { IOCTL_XATTR_PREFIX } from "../../format/ioctl.ts";
import { AT_FDCWD } from "../../format/linux.ts";
import { bytesOfText, printable, textOfBytes } from "../../format/text.ts";
import { FsError, nullFor } from "../io/errors.ts";
import { O_CLOEXEC, O_RDONLY } from "../sys/c_values.ts";
import {
  type CallArgument,
  callHere,
  type CallName,
  type SystemCalls,
} from "../sys/system_calls.ts";
import { decodeStatx, type Stat, STATX_BYTES, STATX_FIELDS, STATX_FLAGS } from "./stat.ts";

const XATTR_REPLACE = 2, PATH_MAX = 4096;
/** The kernel's size limit for an attribute's value, and for a list of names. */
const XATTR_BYTES = 65536;

/** A number that may need all 64 bits. */
export type U64 = number | bigint;
export const U64_MAX = 0xffff_ffff_ffff_ffffn;

/**
 * A failed ioctl. The message is `ioctl failed: STRERROR (ERRNO)`. A caller can replace the word
 * "ioctl" with `what`, to match the message of the reference implementation.
 */
export class IoctlError extends FsError {
  constructor(errno: number, what = "ioctl", path?: string) {
    const where = path === undefined ? "" : ` on '${printable(path)}'`;
    super(errno, `${what} failed${where}: ${errnoText(errno)}`);
  }
}

export interface OpenOptions {
  /** The flags for open(2). Default: O_RDONLY. */
  readonly flags?: number;
  /** Makes system calls in the caller's thread, which is faster but blocks the event loop. */
  readonly blocking?: boolean;
  /** Receives an explanation of a failure whose errno alone would be misleading. */
  readonly onHint?: (line: string) => void;
}

export interface Opened {
  readonly fd: number;
  /** Used only in messages. */
  readonly path: string;
  readonly calls: SystemCalls;
  readonly onHint: OpenOptions["onHint"] | undefined;
}

/**
 * Whether the argument is a string that contains a NUL. That string must be refused, because the
 * kernel would cut it at the NUL, and so act on another name.
 */
const hasNul = (arg: CallArgument): boolean => typeof arg === "string" && arg.includes("\0");

function checked(opened: Opened): Opened {
  const { fd, path } = opened;
  if (fd < 0) throw new FsError(-fd, `failed to open '${printable(path)}': ${errnoText(-fd)}`);
  return opened;
}

export async function openPath(path: string, options: OpenOptions): Promise<Opened> {
  const { flags = O_RDONLY, blocking, onHint } = options;
  const calls = blocking ? callHere : (await import("../sys/call_threads.ts")).callInThread;
  return { ...await openWith(calls, path, flags), onHint };
}

/** Opens `path` with `calls`, which then make all calls on the descriptor too. */
export async function openWith(calls: SystemCalls, path: string, flags: number): Promise<Opened> {
  const fd = hasNul(path)
    ? -EINVAL
    : await calls("openat", [AT_FDCWD, path, flags | O_CLOEXEC, 0o600]);
  return checked({ fd, path, calls, onHint: undefined });
}

export class Descriptor implements AsyncDisposable {
  readonly fd: number;
  readonly path: string;
  readonly #opened: Opened;
  readonly #pending = new Set<Promise<number>>();
  #isClosed = false;

  constructor(opened: Opened) {
    this.#opened = opened;
    this.fd = opened.fd;
    this.path = opened.path;
  }

  /**
   * A path to exactly this inode, even if it is a symbolic link. Used for system calls that refuse
   * O_PATH descriptors.
   */
  get procPath(): string {
    return `/proc/self/fd/${this.fd}`;
  }

  /** Returns this inode's absolute path, without symbolic links. */
  async realPath(): Promise<string> {
    const bytes = new Uint8Array(PATH_MAX);
    const length = await this.call("readlinkat", AT_FDCWD, this.procPath, bytes, bytes.length);
    return textOfBytes(bytes.subarray(0, length));
  }

  /**
   * Returns an object for the same descriptor that makes its calls in another thread. Use it for a
   * call that may wait for hours. Close only the original object, and only after that call has
   * returned.
   */
  async inThread(): Promise<Descriptor> {
    const { callInThread } = await import("../sys/call_threads.ts");
    return this.#isClosed || this.#opened.calls === callInThread
      ? this
      : new Descriptor({ ...this.#opened, calls: callInThread });
  }

  async #try(name: CallName, args: readonly CallArgument[]): Promise<number> {
    if (this.#isClosed) return -EBADF;
    if (args.some(hasNul)) return -EINVAL;
    const pending = this.#opened.calls(name, args);
    this.#pending.add(pending);
    const result = await pending.finally(() => this.#pending.delete(pending));
    return result === -EINTR ? this.#try(name, args) : result;
  }

  /**
   * Makes a system call, and throws if it fails. The caller passes `fd` or `procPath` among `args`.
   */
  async call(name: CallName, ...args: CallArgument[]): Promise<number> {
    const result = await this.#try(name, args);
    if (result >= 0) return result;
    const text = args.findLast((arg) => typeof arg === "string" && arg !== this.procPath);
    const what = `${name}${text ? ` of '${text}'` : ""} failed on '${this.path}'`;
    throw new FsError(-result, `${printable(what)}: ${errnoText(-result)}`);
  }

  /** Opens a path relative to this directory, or a file handle of its mount. */
  async openAt(where: string | Uint8Array, flags: number, path: string): Promise<Opened> {
    const name = typeof where === "string" ? "openat" : "open_by_handle_at";
    const fd = await this.#try(name, [this.fd, where, flags | O_CLOEXEC, 0o600]);
    return checked({ ...this.#opened, fd, path });
  }

  /**
   * Calls ioctl(2), and returns its result. `buffers` are the argument, followed by all buffers
   * that it points to. On failure, throws an `IoctlError` that says that `what` failed. Pass `path`
   * only where the reference implementation's message names it.
   */
  async ioctl(
    command: number,
    buffers: readonly Uint8Array[],
    what?: string,
    path?: string,
  ): Promise<number> {
    const result = await this.#try("ioctl", [this.fd, command, ...buffers]);
    if (result >= 0) return result;
    let code = -result;
    // These errors can mean that the mount's process is in another pid namespace, from which it
    // cannot see our capabilities, memory or descriptors.
    if ([EPERM, EFAULT, EBADF].includes(code)) {
      code = await this.#fromOutside(command, buffers[0]) ?? code;
    }
    // Our pointers are valid, so EFAULT means that the mount cannot reach our memory. Print a hint,
    // because `#fromOutside` can diagnose this only for a caller that has CAP_SYS_ADMIN.
    if (code === EFAULT) {
      const hint = "the mount cannot reach this process; is it served from another pid namespace?";
      this.#opened.onHint?.(`${printable(this.path)}: ${hint}`);
    }
    if (code !== 0) throw new IoctlError(code, what, path);
    return 0;
  }

  /**
   * Retries the ioctl by setting a special `trusted.` attribute, which a mount accepts from outside
   * its pid namespace (fs/fuse/outside_ioctl.ts). Returns the errno of the retry, 0 for success, or
   * null if the mount or the caller cannot use this method. Throws EPERM with advice if the mount
   * does not accept this ioctl from outside.
   */
  async #fromOutside(command: number, bytes: Uint8Array): Promise<number | null> {
    const name = `${IOCTL_XATTR_PREFIX}${command}`;
    const code = -await this.#try("fsetxattr", [this.fd, name, bytes, bytes.length, XATTR_REPLACE]);
    if (code !== ESRCH) return [ENODATA, EOPNOTSUPP, EPERM, EROFS].includes(code) ? null : code;
    const advice = "served from another pid namespace; run this command there (nsenter -p)";
    throw new FsError(EPERM, `${printable(this.path)}: ${advice}`);
  }

  /** Stats this inode, or the entry `name` of this directory, bypassing the kernel's cache. */
  async stat(name = ""): Promise<Stat> {
    const bytes = new Uint8Array(STATX_BYTES);
    await this.call("statx", this.fd, name, STATX_FLAGS, STATX_FIELDS, bytes);
    return decodeStatx(bytes);
  }

  /** Commits all changes that were made on this node. */
  async sync(): Promise<void> {
    await this.call("fdatasync", this.fd);
  }

  /** Lists the attributes, except the hidden ones. E2BIG if the names take more than 64 KiB. */
  async xattrNames(): Promise<string[]> {
    return (await this.#xattrText("listxattr")).split("\0").slice(0, -1);
  }

  getXattr(name: string): Promise<string | null> {
    return this.#xattrText("getxattr", name).catch(nullFor(ENODATA));
  }

  async #xattrText(call: CallName, ...name: string[]): Promise<string> {
    const bytes = new Uint8Array(XATTR_BYTES);
    const length = await this.call(call, this.procPath, ...name, bytes, bytes.length);
    return textOfBytes(bytes.subarray(0, length));
  }

  async setXattr(name: string, value: string): Promise<void> {
    const bytes = bytesOfText(value);
    await this.call("setxattr", this.procPath, name, bytes, bytes.length, 0);
  }

  /** Returns false if the attribute did not exist. */
  async removeXattr(name: string): Promise<boolean> {
    return await this.call("removexattr", this.procPath, name).catch(nullFor(ENODATA)) !== null;
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    await Promise.allSettled(this.#pending);
    await this.#opened.calls("close", [this.fd]);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
