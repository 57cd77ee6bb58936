/** Ioctls without the library, for tests and measurements of the mount alone. */

import {
  addressOf,
  closeFd,
  cString,
  libc,
  O_CLOEXEC,
  O_RDONLY,
  sysError,
} from "../../fs/sys/libc.ts";

export const pointerTo = addressOf;

export class OpenPath implements Disposable {
  readonly fd: number;

  constructor(readonly path: string, flags = O_RDONLY) {
    this.fd = libc.open(cString(path), flags | O_CLOEXEC, 0);
    if (this.fd < 0) throw sysError(path);
  }

  ioctl(command: number, argument: Uint8Array): number {
    const result = libc.ioctl(this.fd, command, argument as Uint8Array<ArrayBuffer>);
    if (result < 0) throw sysError(`ioctl on ${this.path}`);
    return result;
  }

  [Symbol.dispose](): void {
    closeFd(this.fd);
  }
}
