/**
 * Implements `Device` for block devices and image files. It uses O_DIRECT if the file supports
 * that. Its errors name the path, the offset and the reason.
 *
 * A device can be opened for exclusive use, which lasts until `close` or the end of the process. A
 * block device is then opened with O_EXCL, which fails while the device is mounted on this host, or
 * is opened exclusively by another program. An image file is locked with flock(2), and is refused
 * while a loop device is attached to it.
 */

import {
  EAGAIN,
  EBUSY,
  EINTR,
  EINVAL,
  EIO,
  ENOTBLK,
  errnoNumber,
  strerror,
} from "../../format/errno.ts";
import { type Device, type Piece, reaches } from "../io/device.ts";
import { assert, DeviceError, transferError } from "../io/errors.ts";
import type { Gate } from "../io/gate.ts";
import {
  addressOf,
  closeFd,
  cString,
  errno,
  Iovecs,
  libc,
  LOCK_EX,
  LOCK_NB,
  O_CLOEXEC,
  O_EXCL,
  O_RDONLY,
  O_RDWR,
} from "./libc.ts";
import { Arena, PAGE } from "./memory.ts";
import { runtimePath } from "./paths.ts";
import { Aio, IOCB_CMD_PWRITE } from "./aio.ts";
import { O_DIRECT } from "../../format/linux.ts";

export interface OpenDeviceOptions {
  write: boolean;
  /** Refuse a device that is mounted or in exclusive use on this host, and keep such users out. */
  exclusive?: boolean;
  /**
   * Loop devices (MAJOR:MINOR) that may be attached to an image despite `exclusive`, because nobody
   * writes through them.
   */
  idleLoops?: readonly string[];
  /** The gate to check before every write and flush. */
  gate?: Gate;
  /** A device with fewer bytes is refused as too small. */
  minBytes?: number;
}

const BLKGETSIZE64 = 0x80081272;
const BLKSSZGET = 0x1268;
const BLKROGET = 0x125e;
/** The most buffers in one call of pwritev(2). */
const MAX_IOVECS = 64;
/** The most writes that `writeAtOnce` has in flight. */
const BATCH_WRITES = 64;

/** Opens a block device or an image file. Throws a DeviceError that names the path and reason. */
export function openDevice(path: string, options: OpenDeviceOptions): BlockDevice {
  const access = (options.write ? O_RDWR : O_RDONLY) | O_CLOEXEC;
  // Check the file type first, since opening a fifo or a character device could block or have side
  // effects.
  const kind = fileKind(path, path);
  const excl = kind.isBlockDevice && options.exclusive === true ? O_EXCL : 0;
  const name = cString(path);
  let direct = true;
  let fd = libc.open(name, access | O_DIRECT | excl, 0);
  if (fd < 0 && errno() === EINVAL) {
    direct = false;
    fd = libc.open(name, access | excl, 0);
  }
  if (fd < 0) throw openError(path, errno());
  try {
    // Check again through the descriptor, in case the path has changed meanwhile.
    const opened = fileKind(path, `/proc/self/fd/${fd}`);
    let size = opened.size;
    if (opened.isBlockDevice) {
      size = blockDeviceSize(path, fd);
      const sector = sectorSize(path, fd);
      if (sector > PAGE) {
        throw new DeviceError(
          path,
          `logical sectors of ${sector} bytes are larger than ${PAGE}`,
          EINVAL,
        );
      }
    } else if (options.exclusive === true) {
      lockImage(path, fd, options.idleLoops ?? []);
    }
    const least = options.minBytes ?? PAGE;
    if (size < least) {
      throw new DeviceError(path, `${size} bytes are too small, at least ${least} needed`, EINVAL);
    }
    return new BlockDevice(path, fd, size, opened.isBlockDevice, direct, options);
  } catch (e) {
    closeFd(fd);
    throw e;
  }
}

/**
 * Throws DeviceError if the device cannot be opened exclusively, for example because this host has
 * it mounted.
 */
export function probeExclusive(path: string): void {
  openDevice(path, { write: false, exclusive: true }).close();
}

/** Whether `path` is a block device; DeviceError when it is neither that nor a regular file. */
export function isBlockDevice(path: string): boolean {
  return fileKind(path, path).isBlockDevice;
}

export class BlockDevice implements Device {
  readonly #arena = new Arena();
  readonly #iovecs = new Iovecs(MAX_IOVECS);
  readonly gate: Gate | null;
  readonly #writable: boolean;
  /** The AIO context of `writeAtOnce`, created at first use. Null if AIO cannot be used. */
  #batch: Aio | null | undefined;
  #closed = false;

  constructor(
    readonly name: string,
    readonly fd: number,
    public size: number,
    readonly isBlockDevice: boolean,
    /** Whether I/O bypasses the page cache: then buffers must be page aligned. */
    readonly direct: boolean,
    options: OpenDeviceOptions,
  ) {
    this.gate = options.gate ?? null;
    this.#writable = options.write;
  }

  allocBuffer(bytes: number): Uint8Array {
    return this.#arena.alloc(bytes);
  }

  grow(): void {
    this.size = Math.max(this.size, this.sizeNow());
  }

  /** Asks the kernel for the current size, without updating `size`. Throws DeviceError. */
  sizeNow(): number {
    if (this.isBlockDevice) return blockDeviceSize(this.name, this.fd);
    return fileKind(this.name, `/proc/self/fd/${this.fd}`).size;
  }

  /**
   * Whether this is a read-only block device. Opening one for writing succeeds, and only the first
   * write would fail.
   */
  isReadOnly(): boolean {
    if (!this.isBlockDevice) return false;
    const words = new Uint32Array(1);
    if (libc.ioctl(this.fd, BLKROGET, new Uint8Array(words.buffer)) !== 0) {
      const code = errno();
      throw new DeviceError(
        this.name,
        `cannot ask whether it is read-only: ${strerror(code)}`,
        code,
      );
    }
    return words[0] !== 0;
  }

  read(buf: Uint8Array, off: number): void {
    this.checkRange("read", buf.length, off);
    let done = 0;
    while (done < buf.length) {
      const part = done === 0 ? buf : buf.subarray(done);
      const n = libc.pread(
        this.fd,
        part as Uint8Array<ArrayBuffer>,
        part.length,
        BigInt(off + done),
      );
      if (n > 0) done += n;
      else if (n === 0) {
        throw this.#error("read", buf.length, off, `short read of ${done} bytes: end of device`);
      } else {
        const code = errno();
        if (code !== EINTR) throw this.#failed("read", buf, off, code);
      }
    }
  }

  write(buf: Uint8Array, off: number): void {
    this.#checkWrite(buf.length, off);
    this.#inFlight(() => this.#writeAll(buf, off));
  }

  writev(bufs: readonly Uint8Array[], off: number): void {
    let total = 0;
    for (const b of bufs) total += b.length;
    if (total === 0) return;
    this.#checkWrite(total, off);
    this.#inFlight(() => this.#writeVectors(bufs, off));
  }

  /** Runs `write` while the gate counts it as in flight. Waits first if the gate is held. */
  #inFlight<T>(write: () => T): T {
    this.gate?.beginWrite();
    try {
      return write();
    } finally {
      this.gate?.endWrite();
    }
  }

  #writeVectors(bufs: readonly Uint8Array[], off: number): void {
    let at = off;
    for (let first = 0; first < bufs.length; first += MAX_IOVECS) {
      const count = Math.min(MAX_IOVECS, bufs.length - first);
      let length = 0;
      for (let i = 0; i < count; i++) {
        const b = bufs[first + i];
        assert(b !== undefined && b.length > 0, "empty buffer in a vectored write");
        this.#iovecs.set(i, b);
        length += b.length;
      }
      const n = libc.pwritev(
        this.fd,
        this.#iovecs.bytes as Uint8Array<ArrayBuffer>,
        count,
        BigInt(at),
      );
      if (n !== length) {
        // The write was short or failed. Repeat it buffer by buffer, so that a lasting failure is
        // thrown with its errno and offset.
        let each = at;
        for (let i = 0; i < count; i++) {
          const b = bufs[first + i];
          if (b === undefined) break;
          this.#writeAll(b, each);
          each += b.length;
        }
      }
      at += length;
    }
  }

  writeAtOnce(pieces: readonly Piece[]): void {
    if (this.#batch === undefined) {
      this.#batch = this.direct ? Aio.open(this.fd, BATCH_WRITES, null) : null;
    }
    const batch = this.#batch;
    for (let first = 0; first < pieces.length; first += BATCH_WRITES) {
      const some = pieces.slice(first, first + BATCH_WRITES);
      for (const { buf, off } of some) this.#checkWrite(buf.length, off);
      if (batch !== null && this.#inFlight(() => writeBatch(batch, some))) continue;
      // AIO is unavailable, or the batch has failed. Write the pieces one by one, which throws the
      // exact error of a lasting failure.
      for (const { buf, off } of some) this.write(buf, off);
    }
  }

  flush(): void {
    assert(!this.#closed, `${this.name}: flush after close`);
    this.gate?.check();
    while (libc.fdatasync(this.fd) !== 0) {
      const code = errno();
      if (code === EINTR) continue;
      this.gate?.noteFailure();
      throw new DeviceError(this.name, `flush failed: ${strerror(code)}`, code);
    }
  }

  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#batch?.close();
    closeFd(this.fd);
  }

  #writeAll(buf: Uint8Array, off: number): void {
    let done = 0;
    while (done < buf.length) {
      const part = done === 0 ? buf : buf.subarray(done);
      const n = libc.pwrite(
        this.fd,
        part as Uint8Array<ArrayBuffer>,
        part.length,
        BigInt(off + done),
      );
      if (n > 0) done += n;
      else if (n === 0) throw this.#error("write", buf.length, off, `short write of ${done} bytes`);
      else {
        const code = errno();
        if (code !== EINTR) throw this.#failed("write", buf, off, code);
      }
    }
  }

  #checkWrite(length: number, off: number): void {
    assert(this.#writable, `${this.name}: write to a device opened for reading`);
    this.checkRange("write", length, off);
    this.gate?.check();
  }

  /** Throws DeviceError for bytes beyond the end. */
  checkRange(what: string, length: number, off: number): void {
    assert(!this.#closed, `${this.name}: ${what} after close`);
    assert(
      Number.isSafeInteger(off) && off >= 0 && off % PAGE === 0 && length > 0 &&
        length % PAGE === 0,
      `${this.name}: ${what} of ${length} bytes at offset ${off} is not aligned to ${PAGE}`,
    );
    if (!reaches(this, off + length)) {
      throw this.#error(what, length, off, `beyond the end of the device (${this.size} bytes)`);
    }
  }

  #failed(what: string, buf: Uint8Array, off: number, code: number): DeviceError {
    assert(
      code !== EINVAL || !this.direct || addressOf(buf) % BigInt(PAGE) === 0n,
      `${this.name}: ${what} with a buffer that is not page aligned`,
    );
    return this.#error(what, buf.length, off, strerror(code), code);
  }

  #error(
    what: string,
    length: number,
    off: number,
    why: string,
    code?: number,
  ): DeviceError {
    this.gate?.noteFailure();
    return transferError(this.name, { what, bytes: length, off }, why, code);
  }
}

/** Returns true if all pieces were written in full. No write is in flight when it returns. */
function writeBatch(aio: Aio, pieces: readonly Piece[]): boolean {
  pieces.forEach(({ buf, off }, i) => aio.add(IOCB_CMD_PWRITE, off, addressOf(buf), buf.length, i));
  let written = 0;
  aio.reap(aio.submit(), (i, bytes) => written += Number(bytes === pieces[i]!.buf.length));
  return written === pieces.length;
}

/** Returns the type and size of the file at `at`. Error messages call the file `path`. */
function fileKind(path: string, at: string): { isBlockDevice: boolean; size: number } {
  let info: Deno.FileInfo;
  try {
    info = Deno.statSync(runtimePath(at));
  } catch (e) {
    const code = errnoNumber((e as { code?: string }).code ?? "") ?? EIO;
    throw new DeviceError(path, strerror(code), code);
  }
  const isBlock = info.isBlockDevice === true;
  if (!isBlock && !info.isFile) {
    throw new DeviceError(path, "neither a block device nor an image file", ENOTBLK);
  }
  return { isBlockDevice: isBlock, size: info.size };
}

function openError(path: string, code: number): DeviceError {
  if (code === EBUSY) {
    return new DeviceError(
      path,
      "in use: mounted, or opened exclusively by another program",
      EBUSY,
    );
  }
  return new DeviceError(path, `cannot open: ${strerror(code)}`, code);
}

function blockDeviceSize(path: string, fd: number): number {
  const words = new Uint32Array(2);
  if (libc.ioctl(fd, BLKGETSIZE64, new Uint8Array(words.buffer)) !== 0) {
    throw new DeviceError(path, `cannot read its size: ${strerror(errno())}`, errno());
  }
  return (words[1] ?? 0) * 0x1_0000_0000 + (words[0] ?? 0);
}

function sectorSize(path: string, fd: number): number {
  const words = new Uint32Array(1);
  if (libc.ioctl(fd, BLKSSZGET, new Uint8Array(words.buffer)) !== 0) {
    throw new DeviceError(path, `cannot read its sector size: ${strerror(errno())}`, errno());
  }
  return words[0] ?? 0;
}

function lockImage(path: string, fd: number, idleLoops: readonly string[]): void {
  if (libc.flock(fd, LOCK_EX | LOCK_NB) !== 0) {
    const code = errno();
    if (code === EAGAIN) {
      throw new DeviceError(path, "in use: another program has this image file locked", EBUSY);
    }
    throw new DeviceError(path, `cannot lock: ${strerror(code)}`, code);
  }
  const loop = loopDeviceOver(fd, idleLoops);
  if (loop !== null) {
    throw new DeviceError(path, `in use: ${loop} stands on this image file`, EBUSY);
  }
}

/**
 * Returns a loop device that is attached to the file open as `fd`, or null. Ignores the devices
 * whose MAJOR:MINOR is in `except`.
 */
function loopDeviceOver(fd: number, except: readonly string[]): string | null {
  const own = Deno.statSync(`/proc/self/fd/${fd}`);
  let blocks: Iterable<Deno.DirEntry>;
  try {
    blocks = Deno.readDirSync("/sys/block");
  } catch {
    return null; // No sysfs here, hence no loop devices to find.
  }
  for (const { name } of blocks) {
    if (!name.startsWith("loop")) continue;
    try {
      const backing = Deno.readTextFileSync(`/sys/block/${name}/loop/backing_file`).trimEnd();
      const info = Deno.statSync(backing);
      if (info.dev !== own.dev || info.ino !== own.ino) continue;
      const number = Deno.readTextFileSync(`/sys/block/${name}/dev`).trimEnd();
      if (!except.includes(number)) return `/dev/${name}`;
    } catch {
      continue; // This loop device is not attached, or we cannot see its backing file.
    }
  }
  return null;
}
