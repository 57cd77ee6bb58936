/**
 * A block device or image file. Its calls wait for the device: an event loop, which has others to
 * serve, uses it through a `DeviceQueue` (device_queue.ts). Offsets and lengths are bytes and
 * multiples of 4096; buffers come from `allocBuffer` so that they suit direct I/O.
 *
 * A write is durable only after a `flush` that began after it returned. Implementations check the
 * write gate (a fenced or stopped node must not write) before every write.
 */
export interface Device {
  /** What messages call it: a path, or the name of an image in memory. */
  readonly name: string;
  /** Bytes, as they were when it was opened or looked at last. */
  readonly size: number;
  /** Looks at its size again: devices can grow while they are used. */
  grow?(): void;
  /** `bytes` (a multiple of 4096) of page-aligned memory, zeroed. Lives as long as the device. */
  allocBuffer(bytes: number): Uint8Array;
  /** Fills `buf` from byte `off`; throws DeviceError for errors and short reads. */
  read(buf: Uint8Array, off: number): void;
  /** Writes all of `buf` at byte `off`; throws DeviceError. */
  write(buf: Uint8Array, off: number): void;
  /** Writes the buffers one after the other at `off`; throws DeviceError. */
  writev(bufs: readonly Uint8Array[], off: number): void;
  /** Writes pieces that do not overlap, at the same time; throws DeviceError. See `writePieces`. */
  writeAtOnce?(pieces: readonly Piece[]): void;
  /** As `DeviceQueue.discard`, for devices whose queue calls them directly. */
  discard?(off: number, bytes: number): void;
  /** Makes all completed writes durable; throws DeviceError. */
  flush(): void;
  close(): void;
}

/** Bytes, and where they belong on a device. */
export interface Piece {
  readonly buf: Uint8Array;
  readonly off: number;
}

/**
 * Writes pieces in ascending order of their places: neighbours by one call, and all at the same time
 * where the device can. After a DeviceError any of them may be written.
 */
export function writePieces(dev: Device, pieces: readonly Piece[]): void {
  const runs: { bufs: Uint8Array[]; off: number }[] = [];
  let end = -1;
  for (const { buf, off } of pieces) {
    if (off === end) runs.at(-1)!.bufs.push(buf);
    else runs.push({ bufs: [buf], off });
    end = off + buf.length;
  }
  if (runs.length > 1 && dev.writeAtOnce !== undefined) return dev.writeAtOnce(pieces);
  for (const { bufs, off } of runs) {
    if (bufs.length === 1) dev.write(bufs[0]!, off);
    else dev.writev(bufs, off);
  }
}

/** Has the device so many bytes? Looks again before it says no. */
export function reaches(dev: Device, end: number): boolean {
  if (end > dev.size) dev.grow?.();
  return end <= dev.size;
}

/** Reads of a device that go on while its user does other things; for one thread. */
export interface ReadAhead {
  /**
   * Begins to fill `buf` from byte `off`; false when too much is under way already. `done` is
   * called from `reap`, once, saying whether all of it was read; until then `buf` belongs to the
   * device.
   */
  start(buf: Uint8Array, off: number, done: (ok: boolean) => void): boolean;
  /**
   * Calls `done` for the reads that ended; with `wait` sleeps until one has, if one is under way.
   */
  reap(wait: boolean): void;
}
