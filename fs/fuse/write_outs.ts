/**
 * Waits for the write-outs of a file that are still on their way from the kernel to the mount. A
 * write-out is the WRITE that carries pages which a program has changed through a mapping.
 * kernel_cache.ts calls `awaitAll` after it has dropped a file's pages.
 *
 * Before Linux 6.16 the kernel copies a dirty page for its write-out, and marks the page clean at
 * once. Dropping the page then does not wait for the copy, which can be in any of these places:
 *
 * 1. Held back in the inode, while a call such as fsync or close has stopped the write-outs. That
 *    call holds the kernel's lock of the inode, so we wait for that lock.
 * 2. In the kernel's queue of background requests, if the limit of unanswered ones is reached.
 * 3. In the connection's queue. We put a marker into the queue, and read up to it.
 * 4. Parked in the mount, or chained to a parked write-out of the same page.
 *
 * Newer kernels need none of this, but they take the same steps, because a distribution's version
 * number does not tell what it has backported.
 *
 * Invariant: apart from a limited wait for the inode's lock, `awaitAll` waits only for write-outs
 * and changes of the file's size. In case 2 it also waits until enough other background requests
 * have been answered.
 */

import { O_DIRECT } from "../../format/linux.ts";
import type { DataWaiters } from "../engine/data_waiters.ts";
import { sleep, type Timers, waitAtMost } from "../io/env.ts";
import * as abi from "./abi.ts";
import { Backlog } from "./backlog.ts";
import { MAX_BACKGROUND } from "./init.ts";
import type { QueueNotifier } from "./notify.ts";
import type { ByteRange } from "./page_locks.ts";
import type { FuseRequest } from "./request.ts";

/** The pause between two checks of a condition that no event reports. */
const POLL_MS = 2;
/**
 * With this many parked background requests, we assume that the kernel's limit is reached. The
 * margin covers requests that we cannot count, such as those of threads that passed the limit at
 * the same moment.
 */
const CONGESTED = MAX_BACKGROUND - 64;
/**
 * How long we wait for the kernel's lock of an inode. We assume that a thread which holds the lock
 * for longer is waiting for us, and has stopped no write-out.
 */
const INODE_LOCK_MS = 250;
/**
 * The requests during which the kernel holds the inode's lock, but does not hold back write-outs. A
 * SETATTR with a size is the exception (`stopsWriteOuts`).
 */
const UNDER_INODE_LOCK = [
  abi.FSYNC,
  abi.FALLOCATE,
  abi.LSEEK,
  abi.SETATTR,
  abi.SETXATTR,
  abi.REMOVEXATTR,
];

export interface WriteOutParts {
  readonly notifier: QueueNotifier;
  readonly clock: Timers;
  readonly pageBytes: number;
  readonly waiters: Pick<DataWaiters, "get">;
  /** Lists the requests that wait for their answers. */
  readonly allParked: () => IteratorObject<FuseRequest>;
}

const isWriteOut = (req: FuseRequest): boolean =>
  req.opcode === abi.WRITE && (req.u32(20) & abi.WRITE_CACHE) !== 0;

/**
 * True if a parked request may count against the kernel's limit of background requests. Every READ
 * may, because a parked READ has lost the flags that would tell.
 */
const mayBeBackground = (req: FuseRequest): boolean =>
  req.opcode === abi.READ || isWriteOut(req) ||
  (req.opcode === abi.WRITE && (req.u32(32) & O_DIRECT) !== 0);

/** Whether the caller of this parked request holds the kernel's lock of the inode. */
export const holdsInodeLock = (req: FuseRequest, ino: number): boolean =>
  req.node === ino &&
  (req.opcode === abi.WRITE ? !isWriteOut(req) : UNDER_INODE_LOCK.includes(req.opcode));

export class WriteOuts {
  /** The write-outs that are parked, by inode. These promises never reject. */
  readonly #parked = new Map<number, Set<Promise<unknown>>>();
  /** The latest wait for the kernel's lock of each inode. Each wait occupies a thread. */
  readonly #lockWaits = new Map<number, Promise<void>>();
  /**
   * The number of write-outs and RELEASEs that have arrived. Only these requests queue up in the
   * kernel when its limit of background requests is reached.
   */
  #unthrottled = 0;
  /** One for each running call of `#answerQueued`. */
  readonly #backlogs = new Set<Backlog>();

  constructor(private readonly parts: WriteOutParts) {}

  /** Records a write-out that has arrived. `written` is a promise if the write-out has to wait. */
  arrived(ino: number, range: ByteRange, written: unknown): void {
    this.#unthrottled++;
    for (const backlog of this.#backlogs) backlog.wroteOut(ino, range);
    if (!(written instanceof Promise)) return;
    const parked = this.#parked.get(ino) ?? new Set();
    const ended = written.catch(() => {}).then(() => {
      parked.delete(ended);
      if (parked.size === 0) this.#parked.delete(ino);
    });
    this.#parked.set(ino, parked.add(ended));
  }

  /** Records that a READ is about to fill pages, from byte `offset` on. */
  filled(ino: number, offset: number): void {
    for (const backlog of this.#backlogs) backlog.filled(ino, offset);
  }

  releaseArrived(): void {
    this.#unthrottled++;
  }

  /** Whether parked requests may use up the background limit, so that no write-out gets through. */
  get isCongested(): boolean {
    return this.#inBackground().length >= CONGESTED;
  }

  /**
   * Resolves when the write-outs of the file that the kernel has begun so far are answered. It can
   * miss a write-out that a call holds back for longer than INODE_LOCK_MS.
   */
  async awaitAll(ino: number): Promise<void> {
    await this.#awaitInodeLock(ino);
    await this.awaitQueued(() => [ino]);
  }

  /**
   * Resolves when the write-outs that the kernel has queued for the `files` are answered. Unlike
   * `awaitAll`, this does not wait for write-outs that a call such as fsync is holding back.
   */
  async awaitQueued(files: () => number[]): Promise<void> {
    // Wait a second time if there were any write-outs. When a write-out is answered, the kernel
    // sends any later write-out of the same page.
    if (await this.#answerQueued(files)) await this.#answerQueued(files);
  }

  /**
   * Waits until no call holds back write-outs that were begun before now. Gives up after
   * INODE_LOCK_MS, but not while a parked change of size stops the write-outs.
   */
  async #awaitInodeLock(ino: number): Promise<void> {
    const { notifier, clock, allParked } = this.parts;
    let isOver = false;
    // Do not wait if a parked request holds the lock. That request may be waiting for our caller,
    // and it proves that no other call is holding write-outs back.
    const isClear = () =>
      isOver || allParked().some((req) => holdsInodeLock(req, ino) && !req.stopsWriteOuts);
    if (isClear()) return;
    const isStopped = () => allParked().some((req) => req.node === ino && req.stopsWriteOuts);
    // Start a new wait after any earlier one has ended. The earlier one may have passed the lock
    // before the last write-out began.
    const passed = Promise.resolve(this.#lockWaits.get(ino))
      .then(() => isOver ? undefined : notifier.passInodeLock(ino))
      // Ignore a failure here, because the notifier has already ended the mount.
      .catch(() => {})
      .then(() => {
        isOver = true;
        if (this.#lockWaits.get(ino) === passed) this.#lockWaits.delete(ino);
      });
    this.#lockWaits.set(ino, passed);
    for (let waited = 0; waited < INODE_LOCK_MS; waited = isStopped() ? 0 : waited + POLL_MS) {
      await waitAtMost(clock, POLL_MS, passed);
      if (isClear()) break;
      // Answer the write-outs that are already queued. The call that holds the inode's lock waits
      // for them before it releases the lock.
      await this.#answerQueued(() => [ino]);
    }
    isOver = true;
  }

  /**
   * Resolves when the files' write-outs that the kernel has queued so far are answered. Returns
   * false if there were none.
   */
  async #answerQueued(files: () => number[]): Promise<boolean> {
    const hadParked = files().some((ino) => this.#parked.has(ino));
    const backlog = new Backlog(this.parts.pageBytes);
    this.#backlogs.add(backlog);
    try {
      await this.#receive(files, backlog);
    } finally {
      this.#backlogs.delete(backlog);
    }
    await Promise.all(files().flatMap((ino) => [...this.#parked.get(ino) ?? []]));
    return hadParked || files().some((ino) => backlog.files.has(ino));
  }

  /** Resolves when the backlog has arrived, or the kernel cannot be holding any request back. */
  async #receive(files: () => number[], backlog: Backlog): Promise<void> {
    await this.#readQueue(files);
    // A write-out that the background limit holds back must wait for the requests that are parked
    // now, and for the write-outs and RELEASEs that are queued before it.
    const ahead = new Set(this.#inBackground().map((req) => req.unique));
    while (await this.#mayBeBehindLimit(files, ahead) && !backlog.hasArrived) {
      await sleep(this.parts.clock, POLL_MS);
    }
  }

  /**
   * Reads all requests that are in the connection's queue. The notifier needs one open file for
   * that, and any will do, since all files share the queue.
   */
  async #readQueue(files: () => number[]): Promise<void> {
    const [ino] = files();
    if (ino !== undefined) await this.parts.notifier.readQueue(ino);
  }

  /**
   * Reads the queue once more. Returns true if so many background requests were unanswered that a
   * write-out may still be behind the limit.
   */
  async #mayBeBehindLimit(files: () => number[], ahead: ReadonlySet<number>): Promise<boolean> {
    const parked = this.#inBackground().filter((req) => ahead.has(req.unique) || isWriteOut(req));
    const before = this.#unthrottled;
    await this.#readQueue(files);
    return parked.length + this.#unthrottled - before >= CONGESTED;
  }

  /**
   * Lists the parked requests that may count against the background limit. Waiters for offline data
   * are left out, since each of them raises the limit (connection_limits.ts).
   */
  #inBackground(): FuseRequest[] {
    const { allParked, waiters } = this.parts;
    return allParked().filter((r) => mayBeBackground(r) && waiters.get(r.unique) === undefined)
      .toArray();
  }
}
