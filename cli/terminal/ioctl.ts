/**
 * ioctl(2) for commands: opens a path of the mount, passes a structure, gives errno back. Embedded
 * pointers are addresses of buffers of this process; whoever passes one keeps the buffer referenced.
 */

import {
  EBADF,
  EFAULT,
  ENODATA,
  EOPNOTSUPP,
  EPERM,
  EROFS,
  ESRCH,
  strerror,
} from "../../format/errno.ts";
import { IOCTL_XATTR_PREFIX } from "../../format/ioctl.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import {
  addressOf,
  closeFd,
  cString,
  errno,
  libc,
  O_CLOEXEC,
  O_RDONLY,
} from "../../fs/sys/libc.ts";
import { errnoText } from "./command.ts";
import { printError } from "./output.ts";

const { symbols: { fsetxattr } } = Deno.dlopen("libc.so.6", {
  fsetxattr: { parameters: ["i32", "buffer", "buffer", "u32", "i32"], result: "i32" },
});
const XATTR_REPLACE = 2;

/** The address of `buf`'s first byte, for a pointer field. */
export const pointerTo = addressOf;

/** A failed ioctl: `ioctl failed: STRERROR (ERRNO)`, or whatever failed in the reference's words. */
export class IoctlError extends FsError {
  constructor(errno: number, what = "ioctl", path?: string) {
    const where = path === undefined ? "" : ` on '${printable(path)}'`;
    super(errno, `${what} failed${where}: ${errnoText(errno)}`);
  }
}

/** An open file or directory of a mount. */
export class OpenPath implements Disposable {
  readonly fd: number;

  /** Throws `failed to open 'PATH': …`. */
  constructor(readonly path: string, flags = O_RDONLY) {
    this.fd = libc.open(cString(path), flags | O_CLOEXEC, 0);
    if (this.fd < 0) {
      const code = errno();
      throw new FsError(code, `failed to open '${printable(path)}': ${strerror(code)} (${code})`);
    }
  }

  /**
   * What ioctl(2) returns; throws IoctlError, which says that `what` failed. `argument` is written for
   * commands that give results.
   */
  ioctl(command: number, argument: Uint8Array, what?: string): number {
    return this.#call(command, argument, what);
  }

  /** As `ioctl`, for failures in which the reference names the file. */
  namedIoctl(command: number, argument: Uint8Array, what = "ioctl"): number {
    return this.#call(command, argument, what, this.path);
  }

  #call(command: number, argument: Uint8Array, what?: string, path?: string): number {
    const bytes = argument as Uint8Array<ArrayBuffer>;
    const result = libc.ioctl(this.fd, command, bytes);
    if (result >= 0) return result;
    let code = errno();
    // What a mount says that cannot see our capabilities, memory or descriptors.
    if ([EPERM, EFAULT, EBADF].includes(code)) code = this.#fromOutside(command, bytes) ?? code;
    // Our pointers are good. A caller without CAP_SYS_ADMIN gets no better answer from the mount.
    if (code === EFAULT) {
      printError(
        `${
          printable(this.path)
        }: the mount cannot reach this process; is it served from another pid namespace?`,
      );
    }
    if (code !== 0) throw new IoctlError(code, what, path);
    return 0;
  }

  /** The errno of the same call by fs/fuse/outside_ioctl.ts, or 0; null where it does not apply. */
  #fromOutside(command: number, bytes: Uint8Array<ArrayBuffer>): number | null {
    const name = cString(`${IOCTL_XATTR_PREFIX}${command}`);
    if (fsetxattr(this.fd, name, bytes, bytes.length, XATTR_REPLACE) === 0) return 0;
    const code = errno();
    if (code !== ESRCH) return [ENODATA, EOPNOTSUPP, EPERM, EROFS].includes(code) ? null : code;
    throw new FsError(
      EPERM,
      `${
        printable(this.path)
      }: served from another pid namespace; run this command there (nsenter -p)`,
    );
  }

  [Symbol.dispose](): void {
    closeFd(this.fd);
  }
}
