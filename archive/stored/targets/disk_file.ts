/**
 * An open file whose calls never block the event loop, even if its file server hangs. Directory
 * targets and the spool use it.
 *
 * The runtime's file API is unsuitable: after every call it closes a duplicate of the descriptor on
 * the main thread, which on NFS waits for the server. Calling the C library in other threads
 * through the runtime's FFI is unsuitable too, because the caller cannot read those threads' errno.
 * POSIX AIO has neither problem.
 *
 * Invariant: the descriptor stays open, and each buffer stays referenced, until the calls that use
 * them have returned. The exception is `dropCache`, which `close` does not wait for.
 */

import { openSync } from "node:fs";
import { constants, open } from "node:fs/promises";
import { EIO, errnoNumber, strerror } from "../../../format/errno.ts";
import { O_DIRECT } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { addressOf, errno, F_SETFL, libc, O_CLOEXEC, sysError } from "../../../fs/sys/libc.ts";
import { PAGE } from "../../../fs/sys/memory.ts";
import { OversizedError } from "../../../fs/sys/small_file.ts";

const REQUEST = { parameters: ["buffer"], result: "i32" } as const;
const { symbols: c } = Deno.dlopen("librt.so.1", {
  aio_init: { parameters: ["buffer"], result: "void" },
  aio_read: REQUEST,
  aio_write: REQUEST,
  aio_error: REQUEST,
  aio_return: REQUEST,
  aio_fsync: { parameters: ["i32", "buffer"], result: "i32" },
  aio_suspend: { parameters: ["buffer", "i32", "pointer"], result: "i32", nonblocking: true },
  posix_fadvise: { parameters: ["i32", "i64", "i64", "i32"], result: "i32", nonblocking: true },
  ftruncate: { parameters: ["i32", "i64"], result: "i32", nonblocking: true },
  dup3: { parameters: ["i32", "i32", "i32"], result: "i32", nonblocking: true },
  close: { parameters: ["i32"], result: "i32", nonblocking: true },
});

// Raise the thread limit (struct aioinit), since all of the default 20 threads could be stuck on
// one server.
c.aio_init(Int32Array.of(64, 64, 0, 0, 0, 0, 1, 0));

/** glibc's struct aiocb on 64-bit machines. */
const AIOCB = { fd: 0, buffer: 16, length: 24, notify: 44, offset: 128, size: 168 };
const SIGEV_NONE = 1;
const F_DUPFD_CLOEXEC = 1030;
const POSIX_FADV_DONTNEED = 4;

export const CREATE_NEW = constants.O_RDWR | constants.O_CREAT | constants.O_EXCL;

/**
 * Returns the errno of a failed call, whether the error is an `FsError` or comes from the runtime.
 */
export function errnoOfCall(e: unknown): number {
  if (e instanceof FsError) return e.errno;
  const { code, message } = e as { code?: string; message: string };
  return errnoNumber(code ?? "") ?? Number(/\(os error (\d+)\)/.exec(message)?.[1] ?? EIO);
}

export const reasonOfCall = (e: unknown): string =>
  e instanceof OversizedError ? e.reason : strerror(errnoOfCall(e));

type Submit = (request: Uint8Array<ArrayBuffer>) => number;

async function completion(request: Uint8Array<ArrayBuffer>): Promise<number> {
  const list = BigUint64Array.of(addressOf(request));
  while (await c.aio_suspend(list, 1, null) !== 0); // Retry if a signal interrupts it.
  const code = c.aio_error(request);
  if (code !== 0) throw new FsError(code);
  return c.aio_return(request);
}

let nullFd: number | undefined;

export class DiskFile implements Disposable {
  readonly #calls = new Map<Promise<number>, Uint8Array | undefined>();
  #isDirect = false;

  constructor(private fd: number) {}

  /** If this creates the file, only the owner can access it. */
  static async open(path: string, flags: number): Promise<DiskFile> {
    await using handle = await open(path, flags, 0o600);
    const fd = libc.fcntl(handle.fd, F_DUPFD_CLOEXEC, 0);
    if (fd < 0) throw sysError(path);
    // The runtime closes its descriptor on the main thread, and closing can wait for the server. So
    // make that descriptor one of /dev/null first, in another thread.
    await c.dup3(nullFd ??= openSync("/dev/null", "r"), handle.fd, O_CLOEXEC);
    return new DiskFile(fd);
  }

  /**
   * Returns a second descriptor for the file. Calls on one descriptor run one after another, but
   * calls on a duplicate run concurrently with them.
   */
  duplicate(): DiskFile {
    const fd = libc.fcntl(this.fd, F_DUPFD_CLOEXEC, 0);
    if (fd < 0) throw new FsError(errno());
    return new DiskFile(fd);
  }

  /**
   * Turns direct I/O, which requires whole pages, on or off. Returns whether it is now on. It stays
   * off on filesystems that do not support it.
   */
  setDirect(on: boolean): boolean {
    return this.#isDirect = libc.fcntl(this.fd, F_SETFL, on ? O_DIRECT : 0) === 0 && on;
  }

  /**
   * Drops the file from the page cache. Sync the file first, because dirty pages are not dropped.
   */
  async dropCache(): Promise<void> {
    const code = await c.posix_fadvise(this.fd, 0n, 0n, POSIX_FADV_DONTNEED);
    if (code !== 0) throw new FsError(code);
  }

  /** Fills `into`, up to the end of the file; returns the bytes read. */
  async read(into: Uint8Array, offset: number): Promise<number> {
    let at = 0;
    while (at < into.length) {
      const count = await this.#call(c.aio_read, into.subarray(at), offset + at);
      at += count;
      if (count === 0 || (this.#isDirect && count % PAGE !== 0)) break;
    }
    return at;
  }

  async write(data: Uint8Array, offset: number): Promise<void> {
    for (let at = 0; at < data.length;) {
      at += await this.#call(c.aio_write, data.subarray(at), offset + at);
    }
  }

  async sync(): Promise<void> {
    await this.#call((request) => c.aio_fsync(constants.O_SYNC, request));
  }

  /**
   * Sets the file's size. Every failure is reported as EIO: POSIX AIO cannot truncate, so this
   * calls `ftruncate` in another thread, whose errno cannot be read.
   */
  async truncate(size: number): Promise<void> {
    if (await this.#track(c.ftruncate(this.fd, BigInt(size))) !== 0) throw new FsError(EIO);
  }

  #call(submit: Submit, buffer?: Uint8Array, offset = 0): Promise<number> {
    const request = new Uint8Array(AIOCB.size), view = new DataView(request.buffer);
    view.setInt32(AIOCB.fd, this.fd, true);
    view.setBigUint64(AIOCB.buffer, buffer === undefined ? 0n : addressOf(buffer), true);
    view.setUint32(AIOCB.length, buffer?.length ?? 0, true);
    view.setInt32(AIOCB.notify, SIGEV_NONE, true);
    view.setBigInt64(AIOCB.offset, BigInt(offset), true);
    if (submit(request) !== 0) throw new FsError(errno());
    return this.#track(completion(request), buffer);
  }

  #track(result: Promise<number>, buffer?: Uint8Array): Promise<number> {
    const call: Promise<number> = result.finally(() => this.#calls.delete(call));
    this.#calls.set(call, buffer);
    return call;
  }

  async close(): Promise<void> {
    const { fd } = this;
    this.fd = -1;
    await Promise.allSettled(this.#calls.keys());
    if (fd >= 0) await c.close(fd);
  }

  [Symbol.dispose](): void {
    void this.close();
  }
}
