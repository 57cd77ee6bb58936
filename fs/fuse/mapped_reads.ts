/**
 * Protects a read whose buffer is a shared mapping of a file of this mount, as when a program reads
 * its input into a mapped output file.
 *
 * For a direct READ the kernel pins the pages of the caller's buffer, and copies our answer into
 * them. Dropping a page does not wait for a pin. So if the mapped file's pages are dropped
 * meanwhile, because another node wants its lock for example, the answer lands in pages that belong
 * to no file any more. The drop cannot be put off either, since the READ may be waiting for a tape.
 *
 * Before it answers such a READ, the mount therefore stores the data into the caller's buffer
 * itself, as the program would. /proc tells where that buffer is. It does not show the buffer of
 * asynchronous I/O, which is a limit (docs/limits.md).
 *
 * Asking /proc costs many times as much as a READ. So the mount skips it while no file can be
 * mapped for writing. It also skips it for KNOWN_MS after finding that a thread reads into ordinary
 * memory, unless a page has been dropped since.
 *
 * On older kernels, a fork can take the pages of any buffer from a READ (forks.ts). The mount then
 * stores the whole answer in the same way.
 */

import { EFAULT, EPERM } from "../../format/errno.ts";
import { O_DIRECT } from "../../format/linux.ts";
import type { AddressRange, CallerThreads, ReadCall } from "../io/caller_threads.ts";
import { sleep } from "../io/env.ts";
import { nullFor } from "../io/errors.ts";
import * as abi from "./abi.ts";
import type { CallerCopies } from "./caller_copies.ts";
import { Forks } from "./forks.ts";
import { keepData, type ServeContext } from "./handler.ts";
import { mayBeAsynchronous } from "./init.ts";
import type { FuseRequest } from "./request.ts";
import type { Answer, Handler } from "./session.ts";

/**
 * How long we trust that a thread reads into ordinary memory. This must expire, because mmap(2)
 * drops a file's pages without telling us.
 */
const KNOWN_MS = 100;
/** The table of known threads is emptied at this size. */
const MAX_THREADS = 4096;
/**
 * If a read may be asynchronous, and its thread is still running after this many checks, we assume
 * that the read is asynchronous.
 */
const ASYNCHRONOUS_LOOKS = 20;
const IOVEC_BYTES = 16;

/** The arguments of a READ, which the request object loses when it is parked. */
interface Asked {
  readonly offset: number;
  readonly flags: number;
}

/** A part of the answer's data, and where the caller wants it. */
interface Piece {
  readonly address: bigint;
  readonly data: Uint8Array;
}

export class MappedReads {
  /**
   * The threads whose last examined READ went into ordinary memory. Each entry has the time of that
   * finding, and the value of `PageDrops.count` then.
   */
  readonly #ordinary = new Map<number, { at: number; drops: number }>();
  /**
   * For each thread, a promise that resolves when `#inTurn` has finished with all its READs so far.
   */
  readonly #turns = new Map<number, Promise<void>>();
  readonly #forks: Forks;

  constructor(
    private readonly context: ServeContext,
    private readonly threads: CallerThreads,
    private readonly copies: CallerCopies,
  ) {
    this.#forks = new Forks(context.kernel, threads);
  }

  /** Wraps the handler of READ. */
  around(read: Handler): Handler {
    return (req) => {
      if ((req.u32(20) & abi.READ_LOCKOWNER) === 0) {
        // Forget what we know of this thread. The kernel may be filling a mapped page that is the
        // buffer of the thread's next read.
        this.#ordinary.delete(req.pid);
        return read(req);
      }
      const offset = req.position(8), flags = req.u32(32), answer = read(req);
      const mayNeedStore = answer instanceof Promise || this.#isAtRisk(req) ||
        this.#isForked(req, flags) || this.#turns.has(req.pid);
      return mayNeedStore ? this.#protect(req, { offset, flags }, answer) : answer;
    };
  }

  #isAtRisk({ pid, parts }: FuseRequest): boolean {
    const { cache: { drops }, fs: { clock } } = this.context;
    if (!drops.hasFiles || pid === 0 || parts.length === 0) return false;
    const known = this.#ordinary.get(pid);
    return known === undefined || !drops.noneSince(known.drops) ||
      clock.now() - known.at > KNOWN_MS;
  }

  #isForked(req: FuseRequest, flags: number): boolean {
    return req.parts.length > 0 && this.#forks.mayHaveHit(req, flags);
  }

  async #protect(req: FuseRequest, asked: Asked, answer: Answer): Promise<number> {
    if (!(answer instanceof Promise)) keepData(this.context, req);
    const length = await answer;
    if (this.#isAtRisk(req) || this.#turns.has(req.pid)) {
      await this.#inTurn(req.pid, () => this.#storeMapped(req, asked));
    }
    // Check for forks last, because one that comes between this check and the answer is missed.
    if (this.#isForked(req, asked.flags)) {
      // If the caller's memory is out of our reach, the read goes unprotected (docs/limits.md).
      await this.#inTurn(req.pid, () => this.#storeAll(req, asked)).catch(nullFor(EPERM, EFAULT));
    }
    return length;
  }

  /**
   * Processes a thread's READs one at a time. An asynchronous READ can be mistaken for a part of the
   * read call that its thread is in now. That call's own READs queue here too, so the call cannot
   * return while we write to its buffer.
   */
  #inTurn(pid: number, store: () => Promise<void>): Promise<void> {
    const turn = Promise.resolve(this.#turns.get(pid)).then(store);
    const ended = turn.catch(() => {}).then(() => {
      if (this.#turns.get(pid) === ended) this.#turns.delete(pid);
    });
    this.#turns.set(pid, ended);
    return turn;
  }

  /** Stores the whole answer, wherever the caller reads it to. */
  async #storeAll(req: FuseRequest, asked: Asked): Promise<void> {
    if (!this.#isForked(req, asked.flags)) return;
    this.#forks.protecting(req.pid);
    const call = await req.cancel.unless(this.#callOf(req, asked));
    // An asynchronous READ has O_DIRECT. A call without it may be served from the page cache, and
    // would then return while we write to its buffer.
    if (call?.ino !== req.ino || ((call.flags ^ asked.flags) & O_DIRECT) !== 0) return;
    const buffers = await this.#buffersOf(req, call);
    for (const piece of piecesOf(req.parts.part(0), asked.offset - call.offset, buffers)) {
      await this.copies.put(req, piece.address, piece.data);
    }
  }

  /** Stores those parts of the answer that the caller reads into shared mappings of this mount. */
  async #storeMapped(req: FuseRequest, asked: Asked): Promise<void> {
    if (!this.#isAtRisk(req)) return;
    const { pid, cancel } = req, { cache: { drops }, fs: { clock } } = this.context;
    const before = drops.count, mappings = await cancel.unless(this.threads.sharedMappingsOf(pid));
    const call = mappings.length === 0 ? null : await cancel.unless(this.#callOf(req, asked));
    const buffers = call === null ? [] : await this.#buffersOf(req, call);
    if (call === null || !buffers.some((buffer) => intersections(buffer, mappings).length > 0)) {
      if (this.#ordinary.size === MAX_THREADS) this.#ordinary.clear();
      return void this.#ordinary.set(pid, { at: clock.now(), drops: before });
    }
    if (call.ino !== req.ino) return;
    for (
      const { address, data } of piecesOf(req.parts.part(0), asked.offset - call.offset, buffers)
    ) {
      const piece = { start: address, end: address + BigInt(data.length) };
      for (const { start, end } of intersections(piece, mappings)) {
        await this.copies.store(
          req,
          start,
          data.subarray(Number(start - address), Number(end - address)),
        );
      }
    }
  }

  /**
   * Returns the read call that the request's thread is in, or null. This polls, because /proc shows
   * a thread's system call only once the thread has gone to sleep.
   */
  async #callOf({ pid, cancel }: FuseRequest, asked: Asked): Promise<ReadCall | null> {
    for (let looks = 1; cancel.error === null; looks++) {
      const call = await this.threads.readCallOf(pid);
      if (call !== "unsettled") return call;
      if (mayBeAsynchronous(this.context.kernel, asked.flags) && looks === ASYNCHRONOUS_LOOKS) {
        break;
      }
      await sleep(this.context.fs.clock, 1);
    }
    return null;
  }

  async #buffersOf(req: FuseRequest, call: ReadCall): Promise<AddressRange[]> {
    const { address, count } = call;
    if (!call.isVector) return [{ start: address, end: address + BigInt(count) }];
    const iovecs = new Uint8Array(count * IOVEC_BYTES), words = new BigUint64Array(iovecs.buffer);
    await this.copies.load(req, address, iovecs);
    return Array.from({ length: count }, (_, i) => ({
      start: words[2 * i],
      end: words[2 * i] + words[2 * i + 1],
    }));
  }
}

/**
 * Splits `data` into one piece for each buffer of a read call that it lands in. The data begins
 * `at` bytes into the buffers, because the kernel splits a large read into several READs. Returns
 * no pieces if the data does not fit, since it then belongs to another call.
 */
function piecesOf(data: Uint8Array, at: number, buffers: readonly AddressRange[]): Piece[] {
  if (at < 0) return [];
  const pieces: Piece[] = [];
  for (const { start, end } of buffers) {
    const size = Number(end - start), part = data.subarray(0, Math.max(0, size - at));
    if (part.length > 0) pieces.push({ address: start + BigInt(at), data: part });
    data = data.subarray(part.length);
    at = Math.max(0, at - size);
  }
  return data.length === 0 ? pieces : [];
}

const intersections = (range: AddressRange, others: readonly AddressRange[]): AddressRange[] =>
  others.map(({ start, end }) => ({ start: max(start, range.start), end: min(end, range.end) }))
    .filter(({ start, end }) => start < end);

const min = (a: bigint, b: bigint): bigint => a < b ? a : b;
const max = (a: bigint, b: bigint): bigint => a > b ? a : b;
