/**
 * Copies data to and from the memory of callers, for ioctls and for mapped_reads.ts. A copy can
 * take any time, because the caller's memory may be locked, or be a mapping of any file. The copies
 * therefore run on other threads, and no caller can exhaust those threads:
 *
 * - If a copy touches offline data of this mount, it fails. The request then waits as any reader
 *   does, and the copy is repeated. So no thread waits for a tape.
 * - Whatever else a copy waits for, the copies of one ordinary user occupy at most THREADS_PER_USER
 *   threads.
 * - If a caller is being killed, its request ends without waiting for the copy.
 */

import { Buffer } from "node:buffer";
import { EFAULT, EIO } from "../../format/errno.ts";
import { LOCK_WRITE } from "../../format/wire.ts";
import { WAIT_READ } from "../engine/data_waiters.ts";
import type { CallerMemory, CopyMemory, MemoryCopy } from "../io/caller_memory.ts";
import { errnoError } from "../io/errors.ts";
import type { ServeContext } from "./handler.ts";
import type { PageRead } from "./page_fills.ts";
import type { FuseRequest } from "./request.ts";
import type { Handler } from "./session.ts";
import { untilOnline } from "./until_online.ts";

const THREADS_PER_USER = 4;
/**
 * `store` copies this many bytes at a time. A small copy is likely to finish before the kernel next
 * drops the destination's pages.
 */
const PIECE_BYTES = 128 << 10;
/**
 * How many times `store` writes one piece before it fails with EIO. The piece reads back wrong this
 * often only if the program overwrites its own buffer during the call.
 */
const MAX_STORES = 1000;

/** One try of a copy. */
interface Attempt {
  /** The most recent page read of this attempt that found offline data. */
  missed: PageRead | null;
}

export class CallerCopies implements CallerMemory {
  /** Unanswered ioctls, by their callers' threads. */
  readonly #ioctls = new Map<number, FuseRequest>();
  /** The running attempts, by the id of our thread that does the copy. */
  readonly #attempts = new Map<number, Attempt>();
  /** For each uid with unfinished copies: their number, and the copies that wait for a thread. */
  readonly #users = new Map<number, { copies: number; queue: (() => void)[] }>();

  constructor(private readonly context: ServeContext, private readonly copy: CopyMemory) {
    context.fills.takeOver = (read) => {
      const attempt = this.#attempts.get(read.thread);
      if (attempt !== undefined) attempt.missed = read;
      return attempt !== undefined;
    };
  }

  /** Wraps the handler of IOCTL, so that `read` and `write` can find the caller's request. */
  around(ioctl: Handler): Handler {
    return (req) => {
      const end = () => void this.#ioctls.delete(req.pid);
      this.#ioctls.set(req.pid, req);
      let answer;
      try {
        answer = ioctl(req);
        return answer instanceof Promise ? answer.finally(end) : answer;
      } finally {
        if (!(answer instanceof Promise)) end();
      }
    };
  }

  read(pid: number, addr: bigint, buf: Uint8Array): void | Promise<void> {
    if (buf.length > 0) return this.load(this.#ioctls.get(pid)!, addr, buf);
  }

  write(pid: number, addr: bigint, buf: Uint8Array): void | Promise<void> {
    if (buf.length > 0) return this.put(this.#ioctls.get(pid)!, addr, buf);
  }

  /** Writes `buf` to the caller's memory, and reads it back only if pages were dropped meanwhile. */
  async put(req: FuseRequest, addr: bigint, buf: Uint8Array): Promise<void> {
    const { drops } = this.context.cache, before = drops.count;
    await this.#transfer(req, { toCaller: true, pid: req.pid, addr, buf });
    if (!drops.noneSince(before)) await this.store(req, addr, buf);
  }

  /** Fills `buf` from the memory of the request's caller. */
  load(req: FuseRequest, addr: bigint, buf: Uint8Array): Promise<void> {
    return this.#transfer(req, { toCaller: false, pid: req.pid, addr, buf });
  }

  /**
   * Writes `data` to memory of the request's caller that may be a mapping of a file of this mount.
   * The copy pins the pages, and is lost if they are dropped meanwhile. So each piece is read back.
   */
  async store(req: FuseRequest, start: bigint, data: Uint8Array): Promise<void> {
    const stored = new Uint8Array(Math.min(data.length, PIECE_BYTES));
    for (let done = 0, tries = 1; done < data.length; tries++) {
      const buf = data.subarray(done, done + PIECE_BYTES), addr = start + BigInt(done);
      const found = stored.subarray(0, buf.length);
      await this.#transfer(req, { toCaller: true, pid: req.pid, addr, buf });
      await this.load(req, addr, found);
      if (Buffer.compare(found, buf) === 0) [done, tries] = [done + buf.length, 0];
      else if (tries === MAX_STORES) throw errnoError(EIO);
    }
  }

  async #transfer(req: FuseRequest, copy: MemoryCopy): Promise<void> {
    // A caller in another pid namespace arrives with pid 0.
    if (copy.pid === 0) throw errnoError(EFAULT);
    const { fs, cache } = this.context;
    for (;;) {
      const attempt: Attempt = { missed: null };
      try {
        return await Promise.race([this.#inTurn(req, copy, attempt), req.cancel.promise]);
      } catch (e) {
        // Keep a cancelled request's buffer out of the pool, because the copy may still write to
        // it.
        if (req.cancel.error !== null) req.dataBuffer = null;
        if (req.cancel.error !== null || attempt.missed === null) throw e;
      }
      const { ino, offset, length } = attempt.missed;
      const range = cache.fillMode(ino) === LOCK_WRITE ? {} : { from: offset, to: offset + length };
      await untilOnline(fs, req, WAIT_READ, { ino, ...range });
    }
  }

  async #inTurn({ uid, cancel }: FuseRequest, copy: MemoryCopy, attempt: Attempt): Promise<void> {
    const user = this.#users.get(uid) ?? { copies: 0, queue: [] };
    this.#users.set(uid, user);
    if (++user.copies > THREADS_PER_USER && uid !== 0) {
      await new Promise<void>((go) => user.queue.push(go));
    }
    const threads: number[] = [];
    try {
      if (cancel.error !== null) throw cancel.error;
      await this.copy(copy, (thread) => {
        threads.push(thread);
        this.#attempts.set(thread, attempt);
      });
    } finally {
      for (const t of threads) if (this.#attempts.get(t) === attempt) this.#attempts.delete(t);
      user.queue.shift()?.();
      if (--user.copies === 0) this.#users.delete(uid);
    }
  }
}
