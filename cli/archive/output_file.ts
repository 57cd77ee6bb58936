/**
 * Writes the output of `export` or `report` sequentially, to a file or to standard output. The
 * file's path need not be UTF-8.
 */

import { SinkError } from "../../archive/transfer/export/streams.ts";
import { EAGAIN, EBADF, EEXIST, EINTR, EINVAL, ENOENT, EROFS } from "../../format/errno.ts";
import { O_CREAT } from "../../format/linux.ts";
import { FsError } from "../../fs/io/errors.ts";
import {
  cString,
  errno,
  libc,
  O_CLOEXEC,
  O_EXCL,
  O_WRONLY,
  POLLOUT,
  sysError,
} from "../../fs/sys/libc.ts";
import { realPath, removeFile, truncateFile } from "../../fs/sys/paths.ts";

const STDOUT = 1, F_GETFL = 3, O_ACCMODE = 3;

/**
 * Whether the caller has closed standard output. The runtime then opens /dev/null in its place, for
 * reading and writing. A shell's `>/dev/null` is open only for writing.
 */
const isStdoutClosed = (): boolean =>
  realPath(`/proc/self/fd/${STDOUT}`) === "/dev/null" &&
  (libc.fcntl(STDOUT, F_GETFL, 0) & O_ACCMODE) !== O_WRONLY;

export class OutputFile implements Disposable {
  readonly #fd: number;
  readonly #isNew: boolean = false;
  /** True while the file still has its old contents, which the first write truncates. */
  #isStale = false;
  #isUsed = false;

  /**
   * Opens `path`, where `-` is standard output. An existing pipe, device or empty file is accepted.
   * A file with contents is accepted only if `replaces` is set.
   */
  constructor(private readonly path: string, { replaces }: { replaces: boolean }) {
    if (path === "-") {
      if (isStdoutClosed()) {
        throw new FsError(EBADF, "standard output is closed: to discard the data, name /dev/null");
      }
      this.#fd = STDOUT;
      return;
    }
    const open = (flags: number) => libc.open(cString(path), O_WRONLY | O_CLOEXEC | flags, 0o600);
    this.#fd = open(0);
    this.#isNew = this.#fd < 0 && errno() === ENOENT;
    if (this.#isNew) this.#fd = open(O_CREAT | O_EXCL);
    if (this.#fd < 0) throw sysError(path);
    const { isFile, size } = Deno.statSync(this.#link);
    this.#isStale = isFile && size > 0;
    if (!this.#isStale || replaces) return;
    libc.close(this.#fd);
    throw new FsError(EEXIST, `${path} exists: remove it, or give another name`);
  }

  get #link(): string {
    return `/proc/self/fd/${this.#fd}`;
  }

  #begin(): void {
    if (this.#isStale) truncateFile(this.#link, 0);
    [this.#isStale, this.#isUsed] = [false, true];
  }

  #failure(): SinkError {
    const { errno, message } = sysError(this.path === "-" ? "standard output" : this.path);
    return new SinkError(errno, message);
  }

  readonly write = (bytes: Uint8Array): Promise<void> => {
    this.#begin();
    for (let at = 0; at < bytes.length;) {
      const count = libc.write(this.#fd, bytes.subarray(at), bytes.length - at);
      if (count >= 0) at += count;
      else if (errno() === EAGAIN) libc.poll(Int32Array.of(this.#fd, POLLOUT), 1, -1);
      else if (errno() !== EINTR) return Promise.reject(this.#failure());
    }
    return Promise.resolve();
  };

  /**
   * Flushes the file to disk. It is not an error if the output cannot be flushed, as with a pipe.
   */
  finish(): void {
    this.#begin();
    if (libc.fdatasync(this.#fd) !== 0 && ![EINVAL, EROFS].includes(errno())) throw this.#failure();
  }

  /** Closes the file, and removes it if the command created it but failed before writing to it. */
  [Symbol.dispose](): void {
    if (this.#fd !== STDOUT) libc.close(this.#fd);
    if (this.#isNew && !this.#isUsed) removeFile(this.path);
  }
}
