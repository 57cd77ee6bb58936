/**
 * Keeps the threads of an NFS server from waiting for offline data or for space: it has few, for all
 * of its clients and exports. Their requests fail with EAGAIN, which the server turns into JUKEBOX or
 * DELAY, and the client asks again. A proxy waits in the request's place, so the recall goes on and
 * the keeper knows of the writer.
 *
 * Invariants:
 * - The proxy begins before the request ends: an agent never sees the wait gone.
 * - What ends a proxy with an error is the answer to the retries, or the client would ask for ever.
 * - A proxy ends when the retries do.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EAGAIN, EINTR } from "../../format/errno.ts";
import { WAIT_READ, WAIT_SPACE, type Waiter } from "../engine/data_waiters.ts";
import type { Fs } from "../engine/fs.ts";
import type { CallerThreads, NfsServer } from "../io/caller_threads.ts";
import type { TimerId } from "../io/env.ts";
import { errnoOf } from "../io/errors.ts";
import { OfflineWait, retryAfterWait } from "../ops/file.ts";
import type { FuseRequest } from "./request.ts";
import { firstOfflineIn } from "./until_online.ts";

/** So many requests wait for so long first: a recall from disk is over before a client would retry. */
const PATIENT_REQUESTS = 2, PATIENCE_MS = 1_000;
/** Ganesha has 200 threads, so these reads wait to the end: not all of its clients know how to retry. */
const GANESHA_READS = 16;
/** Linux's client retries every 5 s with NFS 3, and at least every 15 s with NFS 4. */
const FAILURE_MS = 20_000, ABANDONED_MS = 60_000;
const MAX_PROXIES = 4096;

interface WaitProxy {
  /** Negative, unlike the number of any request. */
  readonly id: number;
  /** For the retries. */
  errno: number;
  timer: TimerId;
}

const keyOf = ({ ino, op, iblock, details }: Waiter): string =>
  `${ino} ${op} ${op !== WAIT_READ && details.needsAll ? "all" : iblock}`;

export class NfsDelays {
  /** By `keyOf`, the one that was asked for longest ago first. */
  readonly #proxies = new Map<string, WaitProxy>();
  /** Requests that are left to wait, by unique number. */
  readonly #patient = new Map<number, TimerId>();
  readonly #ganeshaReads = new Set<number>();
  #lastId = 0;

  constructor(private readonly fs: Fs, private readonly threads: CallerThreads) {}

  /** A request has begun to wait. */
  async waits(req: FuseRequest): Promise<void> {
    const { waiters, clock } = this.fs, id = req.unique, waiter = waiters.get(id);
    const server = await this.threads.nfsServerOf(req.pid);
    if (server === null || waiter === undefined || waiters.get(id) !== waiter) return;
    const isRetry = this.#proxies.has(keyOf(waiter));
    if (!isRetry && this.#mayWaitToTheEnd(server, waiter)) this.#ganeshaReads.add(id);
    else if (isRetry || this.#patient.size >= PATIENT_REQUESTS) this.#delay(req, waiter);
    else this.#patient.set(id, clock.setTimer(PATIENCE_MS, () => this.#delay(req, waiter)));
  }

  /** A request, of whichever caller, waits no longer. */
  ended(id: number): void {
    const timer = this.#patient.get(id);
    if (timer !== undefined) this.fs.clock.clearTimer(timer);
    this.#patient.delete(id);
    this.#ganeshaReads.delete(id);
  }

  /** Never a write: further threads would queue behind it in the kernel, where we do not see them. */
  #mayWaitToTheEnd(server: NfsServer, { op }: Waiter): boolean {
    return server === "ganesha" && op === WAIT_READ && this.#ganeshaReads.size < GANESHA_READS;
  }

  #delay(req: FuseRequest, waiter: Waiter): void {
    if (this.fs.waiters.get(waiter.id) !== waiter) return;
    const key = keyOf(waiter), proxy = this.#proxies.get(key) ?? this.#begin(key, req, waiter);
    if (proxy.errno === EAGAIN) this.#keep(key, proxy, ABANDONED_MS);
    this.fs.waiters.interrupt(waiter.id, proxy.errno);
  }

  #begin(key: string, req: FuseRequest, waiter: Waiter): WaitProxy {
    if (this.#proxies.size >= MAX_PROXIES) this.#drop(this.#proxies.keys().next().value!);
    const proxy: WaitProxy = { id: --this.#lastId, errno: EAGAIN, timer: 0 };
    const settle = (errno: number | null): void => {
      if (this.#proxies.get(key) !== proxy) return;
      if (errno === null || errno === EINTR || errno === EAGAIN) return this.#drop(key);
      proxy.errno = errno;
      this.#keep(key, proxy, FAILURE_MS);
    };
    this.#waitAs(proxy.id, req, waiter).then(() => settle(null), (e) => settle(errnoOf(e)));
    return proxy;
  }

  async #waitAs(id: number, req: FuseRequest, { ino, op, iblock, details }: Waiter): Promise<void> {
    // The request's object serves another one after its answer.
    const { fs } = this, rq = { ino, id, caller: { uid: req.uid, pid: req.pid } };
    if (op === WAIT_SPACE) return await fs.throttle.inTurn(rq, req.length, () => {});
    const range = op !== WAIT_READ && details.needsAll
      ? { ino }
      : { ino, from: iblock * SM_SIZE, to: (iblock + 1) * SM_SIZE };
    const look = () => fs.runner.run((o) => firstOfflineIn(o, fs, range));
    // No count of changes is negative, so it looks at once.
    await retryAfterWait(fs, rq, op, new OfflineWait(iblock, -1, details.needsAll), look);
  }

  #keep(key: string, proxy: WaitProxy, ms: number): void {
    const { clock } = this.fs;
    if (this.#proxies.delete(key)) clock.clearTimer(proxy.timer);
    this.#proxies.set(key, proxy);
    proxy.timer = clock.setTimer(ms, () => this.#drop(key));
  }

  #drop(key: string): void {
    const { id, timer } = this.#proxies.get(key)!;
    this.#proxies.delete(key);
    this.fs.clock.clearTimer(timer);
    this.fs.waiters.interrupt(id);
  }
}
