/**
 * Names that the kernel may keep: leases of LEASE_MS, which the loss of a lock waits out.
 *
 * No mount can remove, move or replace a name without the WRITE lock of the inode that it leads to,
 * where its back reference is. So a lease stands under that lock. Absent names are never kept.
 *
 * The kernel counts a lifetime from the moment in which the calling thread takes the reply, which can
 * be any time later. So the leases of a while form a batch, whose clock starts only when each of its
 * threads is known to have gone on: it asks again, or `watch` says so.
 *
 * Invariants:
 * - When `recall` resolves, the kernel uses no name of the group's inodes without asking.
 * - A recall waits for no lock: locks stay open meanwhile (lock_client.ts), and whatever a thread can
 *   wait for while it takes a reply needs only locks of its own batch.
 */

import { INODE_GROUP_SIZE } from "../../format/constants.ts";
import type { Inode } from "../../format/items.ts";
import type { ClusterLock } from "../engine/cluster_lock.ts";
import type { InodeRefs } from "../engine/refs.ts";
import { sleep, type Timers } from "../io/env.ts";
import { isReg } from "../ops/inode.ts";

/** A whole number of the kernel's ticks at 100, 250 and 1000 Hz. */
export const LEASE_MS = 40;
/** For the kernel's rounding at other rates. */
const ROUNDING_MS = 5;
/** For how long leases join one batch. */
const BATCH_MS = 10;
/** Between two looks at threads that may not have taken their replies. */
const LOOK_MS = 5;
/** Inode groups that are remembered as shared. */
const MAX_SHARED = 1 << 14;

/** What leases must know of the host. */
export interface LeaseHost {
  /** The clock by which the kernel lets names expire, in ms. */
  ticks(): number;
  /** For a thread that was sent a reply: tells each time whether it is known to have taken it. */
  watch(thread: number): { hasTaken(): boolean };
}

/** For how long no leases are given, so that other mounts seldom wait for one. */
export interface LeasePauses {
  /** Under a lock that another mount took. */
  readonly sharedMs: number;
  /** Under any lock, after a recall had to wait. */
  readonly recalledMs: number;
}

const DEFAULT_PAUSES: LeasePauses = { sharedMs: 60_000, recalledMs: 5_000 };

class Batch {
  /** By their first inodes. */
  readonly groups = new Set<number>();
  /** Those that may not have taken their replies. */
  readonly threads = new Set<number>();
  readonly expired = Promise.withResolvers<void>();
  /** Most leases repeat the one before. */
  #lastThread = -1;
  #lastGroup = -1;

  add(thread: number, group: number): void {
    if (thread !== this.#lastThread) this.threads.add(this.#lastThread = thread);
    if (group !== this.#lastGroup) this.groups.add(this.#lastGroup = group);
  }

  remove(thread: number): void {
    this.threads.delete(thread);
    this.#lastThread = -1;
  }
}

export class NameLeases {
  #open: Batch | null = null;
  /** Closed batches whose clock has not started. */
  readonly #unstarted = new Set<Batch>();
  readonly #live = new Set<Batch>();
  /** Until when groups count as shared, oldest first. */
  readonly #shared = new Map<number, number>();
  #pausedUntil = 0;

  /** Without `host` no name is kept. */
  constructor(
    private readonly clock: Timers,
    private readonly refs: Pick<InodeRefs, "openCount">,
    private readonly host: LeaseHost | null,
    private readonly pauses = DEFAULT_PAUSES,
  ) {}

  /** `thread` makes a request and waits for it: it has taken all earlier replies. */
  returned(thread: number): void {
    this.#open?.remove(thread);
    if (this.#unstarted.size === 0) return;
    for (const batch of this.#unstarted) batch.remove(thread);
  }

  /** May `thread` have leases under `lock`? One outside our pid namespace, 0, cannot be watched. */
  available(thread: number, lock: ClusterLock): boolean {
    if (this.host === null || thread === 0 || lock.invalidations.length > 0) return false;
    const until = Math.max(this.#pausedUntil, this.#shared.get(lock.firstIno) ?? 0);
    return until === 0 || until <= this.clock.now();
  }

  /**
   * May names of this inode be kept? Those of offline files lead to aliases at times (aliases.ts),
   * and a thread that learns an open file's size can wait for its pages without end.
   */
  suits(ino: number, inode: Inode): boolean {
    return !isReg(inode.mode) || (inode.offlineBlocks === 0 && this.refs.openCount(ino) === 0);
  }

  /** A reply that is sent before any timer fires gives `thread` a lease that is `available`. */
  grant(thread: number, lock: ClusterLock): void {
    if (this.#open === null) void this.#follow(this.#open = new Batch(), this.host!);
    this.#open.add(thread, lock.firstIno);
  }

  /** The group's lock is to go: resolves when its leases have expired, null if there are none. */
  recall(firstIno: number): Promise<void> | null {
    const now = this.clock.now(), shared = this.#shared;
    shared.delete(firstIno);
    if (shared.size === MAX_SHARED) shared.delete(shared.keys().next().value!);
    shared.set(firstIno, now + this.pauses.sharedMs);
    const expiry = this.expiry(firstIno);
    if (expiry !== null) this.#pausedUntil = now + this.pauses.recalledMs;
    return expiry;
  }

  /** Resolves when the leases given so far in the group of `ino` have expired; null without any. */
  expiry(ino: number): Promise<void> | null {
    const firstIno = ino - ino % INODE_GROUP_SIZE;
    const batches = [...this.#live].filter((batch) => batch.groups.has(firstIno));
    if (batches.length === 0) return null;
    return Promise.all(batches.map((batch) => batch.expired.promise)).then(() => {});
  }

  /** The life of a batch. */
  async #follow(batch: Batch, host: LeaseHost): Promise<void> {
    this.#live.add(batch);
    await sleep(this.clock, BATCH_MS);
    this.#open = null;
    await this.#repliesTaken(batch, host);
    const end = host.ticks() + LEASE_MS + ROUNDING_MS;
    while (host.ticks() < end) await sleep(this.clock, Math.ceil(end - host.ticks()));
    this.#live.delete(batch);
    batch.expired.resolve();
  }

  async #repliesTaken(batch: Batch, host: LeaseHost): Promise<void> {
    const { threads } = batch;
    const watches = new Map([...threads].map((thread) => [thread, host.watch(thread)]));
    this.#unstarted.add(batch);
    while (threads.size > 0) {
      // Busy threads ask again meanwhile, which is cheaper than a look.
      await sleep(this.clock, LOOK_MS);
      for (const thread of threads) if (watches.get(thread)!.hasTaken()) threads.delete(thread);
    }
    this.#unstarted.delete(batch);
  }
}

/** When the kept names of files that go offline will have expired (fresh_offline.ts). */
export class LeaseExpiries {
  readonly #byInode = new Map<number, Promise<void>>();

  constructor(private readonly leases: NameLeases) {}

  /** For a file that is open, and so gets no further leases; null if it has none. */
  begin(ino: number): Promise<void> | null {
    const expiry = this.leases.expiry(ino);
    if (expiry === null) return null;
    this.#byInode.set(ino, expiry);
    void expiry.then(() => this.of(ino) === expiry && this.#byInode.delete(ino));
    return expiry;
  }

  of(ino: number): Promise<void> | undefined {
    return this.#byInode.get(ino);
  }
}
