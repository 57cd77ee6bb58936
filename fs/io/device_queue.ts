/**
 * A device as an event loop uses it: requests are queued, many at once, and end in any order.
 *
 * - A request's buffers belong to the device until its promise settles. A promise settles only when
 *   all its pieces have ended, also if one of them failed.
 * - Requests are not ordered: whoever writes a block twice waits for the first write, and a flush
 *   covers the writes that had ended when it was asked for.
 * - A device that answers in microseconds is called directly, which costs less than the queue.
 */

import { type Device, type Piece, writePieces } from "./device.ts";

/** The best way that a system's queue may use; only "auto" allows direct calls. */
export const IO_METHODS = ["auto", "io_uring", "aio", "threads"] as const;
export type IoMethod = typeof IO_METHODS[number];

/** Pieces do not overlap. Failures are DeviceError, or ENOLINK of the gate. */
export interface DeviceQueue {
  readonly dev: Device;
  /** Whether `readNow` works, and whether `writeNow` does and `write` is no other, at present. */
  readonly readsDirectly: boolean;
  readonly writesDirectly: boolean;
  /** The device can read a block in less time than any array does. */
  readonly isQuick: boolean;
  /** Reads at once if the device is fast enough for that; false: nothing was done. */
  readNow(pieces: readonly Piece[]): boolean;
  /** Writes at once if the device is fast enough for that; false: nothing was done. */
  writeNow(pieces: readonly Piece[]): boolean;
  read(pieces: readonly Piece[]): Promise<void>;
  write(pieces: readonly Piece[]): Promise<void>;
  /** Resolves when this piece is durable; other writes may still need a flush. */
  writeDurably(piece: Piece): Promise<void>;
  flush(): Promise<void>;
  readonly canDiscard: boolean;
  /** Lets the device forget these bytes. It counts as a write of anything, also for the gate. */
  discard(off: number, bytes: number): Promise<void>;
}

/** Calls the device directly: for devices in memory, and for programs that serve nobody else. */
export class DirectQueue implements DeviceQueue {
  readonly readsDirectly = true;
  readonly writesDirectly = true;
  readonly isQuick = true;

  constructor(readonly dev: Device) {}

  readNow(pieces: readonly Piece[]): boolean {
    for (const { buf, off } of pieces) this.dev.read(buf, off);
    return true;
  }

  writeNow(pieces: readonly Piece[]): boolean {
    writePieces(this.dev, pieces);
    return true;
  }

  read(pieces: readonly Piece[]): Promise<void> {
    return Promise.try(() => void this.readNow(pieces));
  }

  write(pieces: readonly Piece[]): Promise<void> {
    return Promise.try(() => void this.writeNow(pieces));
  }

  writeDurably(piece: Piece): Promise<void> {
    return writeAndFlush(this, piece);
  }

  flush(): Promise<void> {
    return Promise.try(() => this.dev.flush());
  }

  get canDiscard(): boolean {
    return this.dev.discard !== undefined;
  }

  discard(off: number, bytes: number): Promise<void> {
    return Promise.try(() => this.dev.discard!(off, bytes));
  }
}

/** `writeDurably` in two requests. */
export async function writeAndFlush(queue: DeviceQueue, piece: Piece): Promise<void> {
  await queue.write([piece]);
  await queue.flush();
}

/** Fills `buf` from byte `off`, by the faster of the two ways. */
export async function readFrom(queue: DeviceQueue, buf: Uint8Array, off: number): Promise<void> {
  const pieces = [{ buf, off }];
  if (!queue.readNow(pieces)) await queue.read(pieces);
}

/** As `Promise.all`, but it rejects only when all requests have ended. */
export async function allEnded(requests: Iterable<Promise<void>>): Promise<void> {
  for (const result of await Promise.allSettled(requests)) {
    if (result.status === "rejected") throw result.reason;
  }
}

/** Appends a piece, or lengthens the last one if it goes on both in memory and on the device. */
export function addPiece(pieces: Piece[], buf: Uint8Array, off: number): void {
  const last = pieces.at(-1);
  if (last !== undefined && last.off + last.buf.length === off) {
    const { buffer, byteOffset, length } = last.buf;
    if (buffer === buf.buffer && byteOffset + length === buf.byteOffset) {
      const both = new Uint8Array(buffer, byteOffset, length + buf.length);
      pieces[pieces.length - 1] = { buf: both, off: last.off };
      return;
    }
  }
  pieces.push({ buf, off });
}
