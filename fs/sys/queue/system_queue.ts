/**
 * Implements `DeviceQueue` on Linux, for one event loop. Reads use io_uring, or AIO if io_uring is
 * unavailable. Writes and flushes use AIO. Where these cannot be used, threads make ordinary system
 * calls. A local device that answers in microseconds is called synchronously (direct_calls.ts).
 *
 * Invariants:
 * - The transfers in flight occupy at most `Depth.requests` places in the kernel's queue. Reads
 *   leave a quarter of these places to writes, and writes leave a quarter to reads.
 * - A write passes the gate when it is submitted to the kernel, not when it is queued here. The
 *   gate counts the write as in flight until it has completed.
 */

import { strerror } from "../../../format/errno.ts";
import { type Piece, writePieces } from "../../io/device.ts";
import { type DeviceQueue, type IoMethod, writeAndFlush } from "../../io/device_queue.ts";
import { DeviceError, transferError } from "../../io/errors.ts";
import type { BlockDevice } from "../device.ts";
import { deviceNumber } from "../device_number.ts";
import { POLLIN } from "../libc.ts";
import { PAGE } from "../memory.ts";
import type { SystemReactor } from "../reactor.ts";
import { type Depth, depthOf, placesOf, takesDiscards } from "./depth.ts";
import { answersInMicroseconds, DirectCalls } from "./direct_calls.ts";
import { discardOnThread } from "./discards.ts";
import { mayFailOver } from "./failover.ts";
import { THREAD_DEPTH, transferOnThread } from "./threads.ts";
import { KernelTransfers, MAX_BUFFERS, type TransferKind } from "./transfers.ts";

const QUICK_READ_MS = 0.2;

/** A contiguous range of the device that is read or written in one transfer. */
interface Run {
  readonly bufs: Uint8Array[];
  readonly off: number;
  bytes: number;
}

/** One read, write or flush that a caller has requested. It may need several transfers. */
interface Request {
  readonly kind: TransferKind;
  /** The runs that have not been started, in reverse order. */
  readonly runs: Run[];
  readonly result: PromiseWithResolvers<void>;
  underWay: number;
  failure: unknown;
}

/** A queue of requests. There is one lane for reads, and one for writes and flushes. */
interface Lane {
  readonly kernel: KernelTransfers | null;
  readonly waiting: Request[];
  /** The number of places in the kernel's queue that this lane's transfers occupy. */
  places: number;
}

export class SystemQueue implements DeviceQueue {
  readonly #reactor: SystemReactor;
  readonly #depth: Depth;
  readonly #reads: Lane;
  readonly #writes: Lane;
  readonly #direct: Record<"read" | "write" | "flush", DirectCalls>;
  /**
   * Becomes true at any queued read that takes less than `QUICK_READ_MS`. The measurement at mount
   * time is not final, because the host may have been busy then.
   */
  #isQuick: boolean;
  /**
   * The promise of the latest flush of an image without direct I/O. Each flush is chained to the
   * one before, so that all flushes after a failed one fail too.
   */
  #cachedFlushes = Promise.resolve();

  /** `share` is the fraction of the kernel's queue for the device that this queue may fill. */
  constructor(readonly dev: BlockDevice, reactor: SystemReactor, method: IoMethod, share: number) {
    const depth = depthOf(dev, share), byKernel = dev.direct && method !== "threads";
    const aio = byKernel ? KernelTransfers.byAio(dev.fd, depth.requests) : null;
    const ring = byKernel && method !== "aio"
      ? KernelTransfers.byRing(dev.fd, depth.requests)
      : null;
    const isFast = method === "auto" && answersInMicroseconds(dev, reactor);
    const isDirect = isFast && !mayFailOver(`/sys/dev/block/${deviceNumber(dev)}`);
    const calls = () => new DirectCalls(reactor, isDirect);
    this.#reactor = reactor;
    this.#isQuick = isFast;
    // Unlike the event loop, a thread may block on a full kernel queue. With threads, the depth is
    // therefore limited only by their number.
    const ofThreads = { ...depth, requests: THREAD_DEPTH, scatteredBytes: Infinity };
    this.#depth = aio === null ? ofThreads : depth;
    this.#reads = { kernel: ring ?? aio, waiting: [], places: 0 };
    this.#writes = { kernel: aio, waiting: [], places: 0 };
    this.#direct = { read: calls(), write: calls(), flush: calls() };
    for (const kernel of [aio, ring]) {
      if (kernel === null) continue;
      reactor.watch(kernel.fd, POLLIN, () => {
        kernel.reap(false);
        return false;
      });
    }
  }

  /** How the device is used, for the log. */
  toString(): string {
    const by = (lane: Lane) => lane.kernel?.name ?? "threads";
    const direct = this.#direct.read.allowed ? "; directly while it answers in microseconds" : "";
    return `${this.dev.name}: read by ${by(this.#reads)}, written by ${by(this.#writes)}, ` +
      `${this.#depth.requests} requests at once${direct}`;
  }

  get readsDirectly(): boolean {
    return this.#direct.read.allowed;
  }

  get writesDirectly(): boolean {
    return this.#direct.write.allowed;
  }

  get isQuick(): boolean {
    return this.#isQuick;
  }

  readNow(pieces: readonly Piece[]): boolean {
    if (!this.#direct.read.allowed) return false;
    const began = this.#reactor.now();
    for (const { buf, off } of pieces) this.dev.read(buf, off);
    this.#direct.read.returned(began, bytesOf(pieces));
    return true;
  }

  writeNow(pieces: readonly Piece[]): boolean {
    if (!this.#direct.write.allowed) return false;
    const began = this.#reactor.now(), { gate } = this.dev;
    gate?.beginWrite();
    try {
      writePieces(this.dev, pieces);
    } finally {
      gate?.endWrite();
    }
    this.#direct.write.returned(began, bytesOf(pieces));
    return true;
  }

  read(pieces: readonly Piece[]): Promise<void> {
    return this.#enqueue(this.#reads, "read", runsOf(pieces, this.#depth.requestBytes));
  }

  async write(pieces: readonly Piece[]): Promise<void> {
    if (this.writeNow(pieces)) return;
    await this.#enqueue(this.#writes, "write", runsOf(pieces, this.#depth.requestBytes));
  }

  /**
   * Sends a single request with FUA (force unit access). If the device lacks FUA, the kernel sends
   * a write and a flush. An image file gets a write and an explicit flush, because its filesystem
   * may ignore the request for FUA. So does a device that is called synchronously or lacks direct
   * I/O.
   */
  writeDurably(piece: Piece): Promise<void> {
    const { isBlockDevice, direct } = this.dev;
    if (!isBlockDevice || !direct || this.writesDirectly) return writeAndFlush(this, piece);
    return this.#enqueue(this.#writes, "durable write", runsOf([piece], this.#depth.requestBytes));
  }

  /**
   * Without direct I/O, all flushes fail once one has failed. The page cache reports a failed write
   * only once and then drops the data, so a second flush would falsely succeed.
   */
  flush(): Promise<void> {
    if (this.dev.direct) return this.#flush();
    return this.#cachedFlushes = this.#cachedFlushes.then(() => this.#flush());
  }

  async #flush(): Promise<void> {
    if (!this.#direct.flush.allowed) {
      return await this.#enqueue(this.#writes, "flush", [{ bufs: [], off: 0, bytes: 0 }]);
    }
    const began = this.#reactor.now();
    this.dev.flush();
    this.#direct.flush.returned(began, 0);
  }

  get canDiscard(): boolean {
    return takesDiscards(this.dev);
  }

  async discard(off: number, bytes: number): Promise<void> {
    const { dev } = this;
    dev.checkRange("discard", bytes, off);
    dev.gate?.beginWrite();
    try {
      if (await discardOnThread(this.#reactor, dev, off, bytes)) return;
    } finally {
      dev.gate?.endWrite();
    }
    const hint = dev.isBlockDevice ? "" : "; can its filesystem punch holes?";
    throw new DeviceError(dev.name, `discard of ${bytes} bytes at offset ${off} failed${hint}`);
  }

  #enqueue(lane: Lane, kind: TransferKind, runs: Run[]): Promise<void> {
    if (runs.length === 0) return Promise.resolve();
    const result = Promise.withResolvers<void>();
    lane.waiting.push({ kind, runs: runs.reverse(), result, underWay: 0, failure: null });
    this.#advance(lane);
    return result.promise;
  }

  #advance(lane: Lane): void {
    while (lane.waiting.length > 0 && this.#fits(lane, lane.waiting[0]!.runs.at(-1)!)) {
      const request = lane.waiting[0]!, run = request.runs.pop()!;
      if (request.runs.length === 0) lane.waiting.shift();
      try {
        this.#start(lane, request, run);
      } catch (e) {
        request.failure ??= e;
        settleIfOver(request);
      }
    }
  }

  #fits(lane: Lane, run: Run): boolean {
    const { requests } = this.#depth, places = placesOf(this.#depth, run.bytes);
    return lane.places + places <= requests * 0.75 &&
      this.#reads.places + this.#writes.places + places <= requests;
  }

  #start(lane: Lane, request: Request, run: Run): void {
    const { dev } = this, { kind } = request, gate = kind === "read" ? null : dev.gate;
    if (kind !== "flush") dev.checkRange(kind, run.bytes, run.off);
    gate?.beginWrite();
    const places = placesOf(this.#depth, run.bytes);
    lane.places += places;
    request.underWay++;
    const began = this.#reactor.now();
    const done = (result: number): void => {
      gate?.endWrite();
      this.#isQuick ||= kind === "read" && result > 0 &&
        this.#reactor.now() - began < QUICK_READ_MS;
      lane.places -= places;
      request.underWay--;
      const isWrite = kind === "write" || kind === "durable write";
      if (isWrite && result >= PAGE && result < run.bytes) {
        // A short count hides its cause, such as a full disk. Writing the rest reports that cause.
        if (request.runs.length === 0) lane.waiting.unshift(request);
        request.runs.push(restOf(run, result - result % PAGE));
      } else if (result !== run.bytes) {
        dev.gate?.noteFailure();
        request.failure ??= failureOf(dev, kind, run, result);
      }
      settleIfOver(request);
      this.#advance(this.#reads);
      this.#advance(this.#writes);
    };
    const transfer = { kind, bufs: run.bufs, off: run.off, done };
    // Also use a thread if the kernel refuses this one transfer, as it may when short of memory.
    if (!lane.kernel?.start(transfer)) void transferOnThread(this.#reactor, dev.fd, transfer);
  }
}

function settleIfOver({ runs, underWay, failure, result }: Request): void {
  if (runs.length + underWay > 0) return;
  if (failure === null) result.resolve();
  else result.reject(failure);
}

function failureOf(dev: BlockDevice, kind: TransferKind, run: Run, result: number): DeviceError {
  const why = result < 0 ? strerror(-result) : `short ${kind} of ${result} bytes`;
  const errno = result < 0 ? -result : undefined;
  return kind === "flush"
    ? new DeviceError(dev.name, `flush failed: ${why}`, errno)
    : transferError(dev.name, { what: kind, bytes: run.bytes, off: run.off }, why, errno);
}

/** Returns `run` without its first `skipped` bytes. */
function restOf(run: Run, skipped: number): Run {
  const bufs: Uint8Array[] = [];
  let left = skipped;
  for (const buf of run.bufs) {
    if (left < buf.length) bufs.push(buf.subarray(left));
    left = Math.max(0, left - buf.length);
  }
  return { bufs, off: run.off + skipped, bytes: run.bytes - skipped };
}

const bytesOf = (pieces: readonly Piece[]): number => pieces.reduce((n, p) => n + p.buf.length, 0);

/** Converts pieces to runs: joins adjacent pieces, and splits runs at `most` bytes. */
function runsOf(pieces: readonly Piece[], most: number): Run[] {
  const runs: Run[] = [];
  for (const { buf, off } of pieces) {
    for (let at = 0; at < buf.length;) {
      let run = runs.at(-1);
      if (
        run === undefined || run.off + run.bytes !== off + at || run.bytes === most ||
        run.bufs.length === MAX_BUFFERS
      ) runs.push(run = { bufs: [], off: off + at, bytes: 0 });
      const bytes = Math.min(buf.length - at, most - run.bytes);
      run.bufs.push(bytes === buf.length ? buf : buf.subarray(at, at + bytes));
      run.bytes += bytes;
      at += bytes;
    }
  }
  return runs;
}
