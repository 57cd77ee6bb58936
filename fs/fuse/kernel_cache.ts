/**
 * Decides what the kernel may cache of each inode, and invalidates that cache when the mount loses
 * the inode's cluster lock.
 *
 * - File data is cached for mappings, and for read-only opens of a fully online file that nobody on
 *   this node has open for writing. Most other opens use direct I/O (with shared mappings allowed),
 *   so that the mount controls the position, the size and any waiting. `opened` has the exact
 *   rules.
 * - Kernels before Linux 6.6 cannot map a file that is open for direct I/O, which databases and
 *   linkers need. On these kernels, an online file that is open for reading and writing uses the
 *   page cache. Its writes still reach the mount at once.
 * - Attributes are cached until we invalidate them. Names are cached briefly (name_leases.ts).
 *
 * Invariants:
 * - Only inodes in `#filled` or `#emptying` have pages.
 * - Every page that can be dirty is covered by the WRITE lock, because a store to a mapping dirties
 *   a page without any request. While an inode is open for writing here, its pages are filled under
 *   the WRITE lock (`fillMode`). The first such open drops all older pages. The pages are also
 *   dropped when the WRITE lock is lost or downgraded to READ.
 * - Every page that can be dirty has its blocks. While a file can be mapped for writing
 *   (`isMappable`), a READ allocates the holes of its pages. The first open that allows such a
 *   mapping drops all older pages too.
 * - Opens of aliases (aliases.ts) do not count for that rule, since aliases have no pages.
 *   Otherwise a page fault would need the whole file online whenever an agent has it open to stage
 *   one part.
 * - `flush` is the one way to make sure that all the kernel holds of a file has reached us: it
 *   drops the pages, and then waits for the write-outs that are under way (write_outs.ts).
 * - While the mount changes bytes without going through the page cache, the kernel has no page for
 *   them (`withoutPages`). Otherwise a program could dirty that page, and its old bytes would be
 *   written out over the new ones. A release counts as a change of all bytes, so a file with
 *   offline blocks has no dirty page. Writing such a page out would have to wait for the archive.
 * - When a lock is lost (`revoked`), everything that the kernel cached under it is invalidated
 *   before its mode is lowered. Three rules keep that from deadlocking. Drops skip the pages of
 *   waiting READs (page_locks.ts). Write-outs may still use the lock. And a parked change of size
 *   may use the lock once more (`sizing`), because the kernel writes no page out until that change
 *   is answered.
 *
 * docs/developers/kernel-caches.md lists what these rules assume of each version of Linux.
 */

import { LOCK_READ, LOCK_WRITE } from "../../format/wire.ts";
import type { Inode } from "../../format/items.ts";
import { type Timers, waitAtMost } from "../io/env.ts";
import type { InodeRefs } from "../engine/refs.ts";
import { isReg } from "../ops/inode.ts";
import {
  FOPEN_DIRECT_IO,
  FOPEN_KEEP_CACHE,
  FOPEN_PARALLEL_DIRECT_WRITES,
  ROOT_NODE,
} from "./abi.ts";
import { count } from "./counts.ts";
import type { KernelFeatures } from "./init.ts";
import type { KernelNotifier } from "./notify.ts";
import { PageDrops } from "./page_drops.ts";
import { type ByteRange, PageLocks } from "./page_locks.ts";
import { Refills } from "./refills.ts";
import type { WriteOuts } from "./write_outs.ts";
import { O_ACCMODE, O_APPEND, O_DIRECT, O_WRONLY } from "../../format/linux.ts";

const WHOLE_FILE: ByteRange = { from: 0, to: Number.MAX_SAFE_INTEGER };
/** If dropping a page takes longer than this, we assume that the page is locked. */
const LOCKED_PAGE_MS = 250;
/**
 * The interval at which a slow flush checks whether parked requests fill the kernel's limit of
 * background requests, which would hold back its write-outs.
 */
const CONGESTION_MS = 100;

/**
 * A READ that arrives while pages are being dropped makes the lock's revocation start over. This is
 * the largest number of such restarts.
 */
const MAX_YIELDS = 8;

/** Whether these open flags allow writing. */
export const opensForWriting = (flags: number): boolean => (flags & O_ACCMODE) !== 0;
/** Whether a handle that can write can also be mapped. */
const canMap = (flags: number): boolean => (flags & O_ACCMODE) !== O_WRONLY;

export interface KernelCacheParts {
  readonly notifier: KernelNotifier;
  readonly clock: Timers;
  readonly kernel: Pick<KernelFeatures, "mapsDirectIo" | "prunes" | "pageBytes">;
  /** Counts the kernel's lookups and opens of each inode. */
  readonly refs: InodeRefs;
  readonly writeOuts: WriteOuts;
  /** Lets waiting operations use the lock of `ino` once more, if that lock is being revoked. */
  readonly reopenLock: (ino: number) => void;
}

export class KernelCache {
  readonly drops = new PageDrops();
  readonly #refills = new Refills();
  /** For each inode that is open for writing, the number of its writable file handles. */
  readonly #writers = new Map<number, number>();
  /** Like `#writers`, but without the handles that were opened through aliases. */
  readonly #pageWriters = new Map<number, number>();
  /** Like `#pageWriters`, but only the handles that can also read, as a mapping needs. */
  readonly #mappers = new Map<number, number>();
  /**
   * The inodes that have got their first writer or mapper, and whose older pages `beforeOpen` has yet to
   * drop.
   */
  readonly #newlyWritable = new Set<number>();
  /**
   * The data_version of each file when it was last opened for cached reading, without writers. The
   * next such open keeps the pages if it finds the same version.
   */
  readonly #versions = new Map<number, number>();
  /** The inodes that have had a page filled since `drop` last dropped all their pages. */
  readonly #filled = new Set<number>();
  /**
   * Inodes that may have dirty pages or write-outs under way, because pages were filled under the
   * WRITE lock. The value is the serial number of the latest fill. A flush compares it to notice
   * pages that were filled while the flush ran.
   */
  readonly #writable = new Map<number, number>();
  #fills = 0;
  #onAllReleased = (): void => {};
  /** How many flushes of each inode have not ended. */
  readonly #flushing = new Map<number, number>();
  /**
   * For each inode, how many times `#stuck` has let waiting READs use the lock that is being
   * revoked. The count is reset when a drop of all pages finishes without another such use.
   */
  readonly #yields = new Map<number, number>();
  /**
   * For each inode, one callback for each parked change of size. A flush calls them to signal that
   * it is waiting for those changes.
   */
  readonly #sizing = new Map<number, Set<() => void>>();
  /**
   * For each inode whose pages are all being dropped, the promise of that drop. The inode has left
   * `#filled`, but may still have pages.
   */
  readonly #emptying = new Map<number, Promise<void>>();
  readonly #pages: PageLocks;
  readonly #notifier: KernelNotifier;
  readonly #kernel: Pick<KernelFeatures, "mapsDirectIo" | "prunes" | "pageBytes">;
  readonly #refs: InodeRefs;
  readonly #writeOuts: WriteOuts;
  readonly #clock: Timers;
  readonly #reopenLock: (ino: number) => void;

  constructor(parts: KernelCacheParts) {
    this.#clock = parts.clock;
    this.#notifier = parts.notifier;
    this.#kernel = parts.kernel;
    this.#refs = parts.refs;
    this.#writeOuts = parts.writeOuts;
    this.#reopenLock = parts.reopenLock;
    this.#pages = new PageLocks(
      (ino, from, to) => this.#dropPages(ino, from, to),
      (ino) => this.#stuck(ino),
    );
  }

  // ---- opens ----

  /** Counts a successful open, and returns the flags for its answer. Call `beforeOpen` next. */
  opened(ino: number, inode: Inode, flags: number, isAlias = false): number {
    if (!isReg(inode.mode)) return 0;
    if (opensForWriting(flags)) count(this.#writers, ino, 1);
    if (opensForWriting(flags) && !isAlias) {
      if (!this.#pageWriters.has(ino)) this.#newlyWritable.add(ino);
      count(this.#pageWriters, ino, 1);
      if (canMap(flags) && !this.#mappers.has(ino)) this.#newlyWritable.add(ino);
      if (canMap(flags)) count(this.#mappers, ino, 1);
    }
    const answer = this.#openFlags(ino, inode, flags);
    // Have the kernel keep the pages, because its own drop could come in the middle of a write
    // through the page cache (refills.ts).
    return this.#writesThroughPages(ino) ? answer | FOPEN_KEEP_CACHE : answer;
  }

  /**
   * Records that the answer to an open or a change of size makes the kernel drop the file's pages.
   */
  droppedByKernel(ino: number): void {
    this.drops.byKernel(ino);
    if (this.#writesThroughPages(ino)) this.#refills.expectDrop(ino);
  }

  #writesThroughPages(ino: number): boolean {
    return !this.#kernel.mapsDirectIo && this.#pageWriters.has(ino);
  }

  #openFlags(ino: number, inode: Inode, flags: number): number {
    // Set KEEP_CACHE for an offline file. Otherwise the kernel would drop the pages during open(2),
    // and block on those that a waiting reader keeps locked.
    const direct = FOPEN_DIRECT_IO | (inode.offlineBlocks > 0 ? FOPEN_KEEP_CACHE : 0);
    if (opensForWriting(flags)) {
      const needsPages = !this.#kernel.mapsDirectIo && (flags & O_ACCMODE) !== O_WRONLY;
      // Allow parallel writes to an offline file. Its writers then wait in the mount, where they
      // can be killed, instead of blocking on the kernel's inode lock.
      if (inode.offlineBlocks > 0) return direct | FOPEN_PARALLEL_DIRECT_WRITES;
      return needsPages ? 0 : direct;
    }
    if (inode.offlineBlocks > 0 && !this.#writers.has(ino) && this.#pages.hasLocked(ino)) {
      // Use the page cache here. With direct I/O, mmap(2) would wait for the locked pages, and no
      // signal could interrupt it.
      return FOPEN_KEEP_CACHE;
    }
    if (!this.#kernel.mapsDirectIo && this.#writers.has(ino) && inode.offlineBlocks === 0) {
      // The reader shares the writers' pages.
      return 0;
    }
    const wantsDirect = this.#kernel.mapsDirectIo && (flags & (O_APPEND | O_DIRECT)) !== 0;
    if (this.#writers.has(ino) || inode.offlineBlocks > 0 || wantsDirect) return direct;
    const keep = this.#versions.get(ino) === inode.dataVersion;
    this.#versions.set(ino, inode.dataVersion);
    return keep ? FOPEN_KEEP_CACHE : 0;
  }

  /**
   * Returns the flush to await before an open is answered, or null. The first open for writing
   * drops the pages that were filled under a READ lock.
   */
  beforeOpen(ino: number, flags: number, isAlias = false): Promise<void> | null {
    if (isAlias) return null;
    // Write dirty pages out for a reader, so that the mtime does not change while a backup reads
    // the file. Newer kernels do that by themselves. No data depends on it, so the open does not
    // wait behind the write-outs of other files, as a flush would.
    if (!opensForWriting(flags)) {
      return this.#kernel.mapsDirectIo || !this.mayBeDirty(ino) ? null : this.#pages.drop(ino);
    }
    return this.#newlyWritable.delete(ino) ? this.drop(ino) : this.#emptying.get(ino) ?? null;
  }

  /** Called when the kernel releases a file handle that was opened with `flags`. */
  released(ino: number, flags: number, isAlias = false): void {
    if (!opensForWriting(flags)) return;
    count(this.#writers, ino, -1);
    if (!isAlias) count(this.#pageWriters, ino, -1);
    if (!isAlias && canMap(flags)) count(this.#mappers, ino, -1);
    if (this.#pageWriters.has(ino)) return;
    // The last writer is gone, so no write-out is under way: the kernel sends a RELEASE only after
    // the write-outs that use its handle are answered.
    this.#writable.delete(ino);
    this.#newlyWritable.delete(ino);
    this.drops.unwatch(ino);
    this.#refills.forget(ino);
    if (this.#writable.size === 0) this.#onAllReleased();
  }

  /**
   * Resolves when no file can have write-outs under way. The handler of DESTROY waits for this,
   * because DESTROY can arrive before the last write-outs and RELEASEs. It cannot call `flush`,
   * since the kernel accepts no notifications by then.
   */
  allReleased(): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#onAllReleased = resolve;
    if (this.#writable.size === 0) resolve();
    return promise;
  }

  writerCount(ino: number): number {
    return this.#writers.get(ino) ?? 0;
  }

  // ---- pages ----

  /** Returns the mode of the cluster lock that is needed to fill pages of `ino`. */
  fillMode(ino: number): number {
    return this.#pageWriters.has(ino) ? LOCK_WRITE : LOCK_READ;
  }

  /** Whether a program may map the file for writing, which it can do without a request. */
  isMappable(ino: number): boolean {
    return this.#mappers.has(ino);
  }

  /** Whether parked requests keep pages of `ino` locked. */
  hasLockedPages(ino: number): boolean {
    return this.#pages.hasLocked(ino);
  }

  /**
   * Records that a READ is about to fill pages with data that it read under a lock of this mode.
   * This must not invalidate the attributes. The kernel would then ignore that a short answer ends
   * the file, and give programs zeros up to its outdated size.
   */
  filledByRead(ino: number, range: ByteRange, mode: number): void {
    this.#refills.filled(ino, range);
    this.#writeOuts.filled(ino, range.from);
    this.#noteFill(ino, mode);
  }

  #noteFill(ino: number, mode: number): void {
    this.#filled.add(ino);
    if (mode !== LOCK_WRITE || !this.#pageWriters.has(ino)) return;
    this.#writable.set(ino, ++this.#fills);
    this.drops.watch(ino);
  }

  /**
   * True if a program may have changed the file through a mapping, and the change may not have
   * reached us yet.
   */
  mayBeDirty(ino: number): boolean {
    return this.#writable.has(ino);
  }

  /** Whether `mayBeDirty` is true of any file. */
  get mayHaveDirtyPages(): boolean {
    return this.#writable.size > 0;
  }

  /** Records that a READ which fills pages has to wait. Call the result just before the answer. */
  fillWaits(ino: number, offset: number, length: number): () => void {
    const end = this.#pages.wait(ino, offset, length);
    return () => {
      end();
      this.#filled.add(ino);
    };
  }

  /**
   * Records that a WRITE through the page cache has filled the pages that it covers entirely. Call
   * this just before the answer.
   */
  wroteThrough(ino: number, offset: number, length: number): void {
    this.#refills.forget(ino);
    if (this.#coversPage(offset, length)) this.#noteFill(ino, LOCK_WRITE);
  }

  /**
   * Drops the pages of a WRITE through the page cache that may have been read again since the
   * kernel copied the data into them (refills.ts). Returns null if there are none. Call
   * `writeWaits` too.
   */
  dropRefilled(ino: number, offset: number, length: number): Promise<void> | null {
    const range = this.#refills.within(ino, { from: offset, to: offset + length });
    if (range === null) return null;
    // The wait has a limit, because the WRITE itself may keep its last page locked.
    const dropped = waitAtMost(
      this.#clock,
      LOCKED_PAGE_MS,
      this.#dropPages(ino, range.from, range.to),
    );
    return this.mayBeDirty(ino) ? this.#awaitStores(ino, dropped) : dropped;
  }

  /**
   * Flushes all pages of the file except the last one of a WRITE, which the kernel may keep locked.
   */
  flushAround(ino: number, offset: number, length: number): Promise<unknown> | null {
    const { from, to } = this.#pagesOf(offset + length - 1, 1), after = this.flush(ino, to);
    return after === null || from === 0 ? after : Promise.all([after, this.flush(ino, 0, from)]);
  }

  #pagesOf(offset: number, length: number): ByteRange {
    const page = this.#kernel.pageBytes;
    return { from: offset - offset % page, to: Math.ceil((offset + length) / page) * page };
  }

  #coversPage(offset: number, length: number): boolean {
    const page = this.#kernel.pageBytes;
    return Math.ceil(offset / page) < Math.floor((offset + length) / page);
  }

  /**
   * Records that a WRITE through the page cache has to wait. Call and await the result just before
   * the answer, with `mustDrop` set if the pages do not hold what was written.
   *
   * The kernel keeps a partly written page locked if it lacks the rest of that page. The WRITE's
   * other pages are not locked, and may be outdated or dirty. We cannot tell the two kinds apart,
   * so a drop tries all of these pages, but waits only briefly.
   */
  writeWaits(
    ino: number,
    offset: number,
    length: number,
    isAppend = false,
  ): (mustDrop: boolean) => Promise<void> {
    const { from, to } = this.#pagesOf(offset, length);
    const tryDrop = () => waitAtMost(this.#clock, LOCKED_PAGE_MS, this.#dropPages(ino, from, to));
    const end = this.#pages.wait(ino, from, to - from, tryDrop);
    const { promise: done, resolve } = Promise.withResolvers<void>();
    void this.#pages.changing(ino, isAppend ? WHOLE_FILE : { from, to }, done);
    // The kernel has filled the pages already. They must be dropped if the lock is lost during the
    // wait, as it can be while a synchronous write waits for its commit.
    if (this.#coversPage(offset, length)) this.#filled.add(ino);
    return async (mustDrop) => {
      end();
      resolve();
      if (this.#coversPage(offset, length)) this.#filled.add(ino);
      if (mustDrop && this.#filled.has(ino)) await tryDrop();
    };
  }

  /**
   * Returns a promise for the end of a running change to the range's data, or null if none runs. A
   * READ must wait for that change, or it would fill pages with the old bytes.
   */
  changeOf(ino: number, range: ByteRange): Promise<unknown> | null {
    return this.#pages.changeOf(ino, range);
  }

  /**
   * Writes out and drops the pages of a range, and then runs `change`. No page of the range is
   * filled until `change` has ended.
   */
  withoutPages<T>(ino: number, change: () => T | Promise<T>, range = WHOLE_FILE): T | Promise<T> {
    const result = this.flush(ino, range.from, range.to)?.then(change) ?? change();
    return result instanceof Promise ? this.#pages.changing(ino, range, result) : result;
  }

  /**
   * Resolves when the pages from byte `from` up to `to` are dropped, and the dirty ones among them
   * have been written. Returns null if the file has no pages.
   */
  flush(ino: number, from = 0, to = WHOLE_FILE.to): Promise<void> | null {
    if (this.#filled.has(ino)) return this.#flush(ino, { from, to });
    return this.#emptying.get(ino) ?? null;
  }

  /** Like `flush` of each range, but waits only once for the write-outs. */
  async flushRanges(ino: number, ranges: readonly ByteRange[]): Promise<void> {
    // The kernel must first have the answers to the READs that have filled the pages.
    await this.#notifier.answered();
    const drop = async () => {
      for (const { from, to } of ranges) await this.#pages.drop(ino, from, to);
    };
    await (this.mayBeDirty(ino) ? this.#awaitStores(ino, drop()) : drop());
  }

  /**
   * Calls `flush` if the file may have dirty pages, and otherwise returns null. Use this before an
   * answer that depends on the range's data.
   */
  writeOut(ino: number, from = 0, to = WHOLE_FILE.to): Promise<void> | null {
    return this.mayBeDirty(ino) ? this.flush(ino, from, to) : null;
  }

  /**
   * Resolves when the write-outs that the kernel has queued for any file are written. Unlike
   * `flush`, this drops no pages.
   */
  async queuedWriteOuts(): Promise<void> {
    if (this.#writable.size > 0) {
      await this.#writeOuts.awaitQueued(() => [...this.#writable.keys()]);
    }
  }

  async #flush(ino: number, { from, to }: ByteRange): Promise<void> {
    const lastFill = this.#writable.get(ino);
    count(this.#flushing, ino, 1);
    this.#hurrySizing(ino);
    try {
      const dropped = this.#pages.drop(ino, from, to);
      await (lastFill === undefined ? dropped : this.#awaitStores(ino, dropped));
    } finally {
      count(this.#flushing, ino, -1);
    }
    const isWhole = from === 0 && to === WHOLE_FILE.to;
    if (isWhole && this.#writable.get(ino) === lastFill) this.#writable.delete(ino);
    if (this.#writable.size === 0) this.#onAllReleased();
  }

  /** Waits for the drop of pages that may be dirty, and then for their write-outs. */
  async #awaitStores(ino: number, dropped: Promise<void>): Promise<void> {
    let isDone = false;
    const written = dropped.then(() => this.#writeOuts.awaitAll(ino))
      .finally(() => isDone = true);
    for (;;) {
      await waitAtMost(this.#clock, CONGESTION_MS, written);
      if (isDone) return await written;
      // Parked requests may fill the kernel's background limit, and so hold back the write-outs.
      // Let them use the lock that is being revoked, in case they are waiting for it.
      if (this.#writeOuts.isCongested) this.#reopenLock(ino);
    }
  }

  #dropPages(ino: number, from: number, to: number): Promise<void> {
    const dropped = this.drops.during(ino, this.#notifier.dropPages(ino, from, to));
    if (this.#writesThroughPages(ino)) this.#refills.dropping(ino, { from, to }, dropped);
    return dropped;
  }

  /**
   * Drops all pages of the file. Returns null if it has none. Unlike `flush`, it records that the
   * pages are gone, so that later flushes need not ask the kernel.
   */
  drop(ino: number): Promise<void> | null {
    this.#versions.delete(ino);
    if (!this.#filled.delete(ino) && !this.#emptying.has(ino)) return null;
    const yields = this.#yields.get(ino);
    const dropped = this.#flush(ino, WHOLE_FILE).then(() => {
      if (this.#emptying.get(ino) === dropped) this.#emptying.delete(ino);
      // Reset the count if no READ needed the lock again during this drop.
      if (yields === this.#yields.get(ino)) this.#yields.delete(ino);
    });
    this.#emptying.set(ino, dropped);
    return dropped;
  }

  /**
   * Unblocks a READ that arrived while its pages were being dropped, and that waits for the lock
   * that is being revoked. The kernel's drop is now stuck at those pages, and a mount that is
   * killed in this state cannot exit. So the READ may use the lock once more, and the revocation
   * starts over. This happens at most MAX_YIELDS times, because other mounts are waiting for the
   * lock.
   */
  #stuck(ino: number): void {
    const yields = this.#yields.get(ino) ?? 0;
    if (yields === MAX_YIELDS) return;
    this.#yields.set(ino, yields + 1);
    // Deferred, because the handler of that READ is still running.
    void this.#notifier.answered().then(() => this.#reopenLock(ino));
  }

  /**
   * Records a parked change of size, until `end` is called. The kernel writes no page out
   * meanwhile, so `blocksFlush` resolves when a flush may be waiting for the answer.
   */
  sizing(ino: number): { blocksFlush: Promise<void>; end: () => void } {
    const { promise: blocksFlush, resolve } = Promise.withResolvers<void>();
    const changes = this.#sizing.get(ino) ?? new Set();
    this.#sizing.set(ino, changes.add(resolve));
    if (this.#flushing.has(ino)) this.#hurrySizing(ino);
    const end = () => {
      changes.delete(resolve);
      if (changes.size === 0) this.#sizing.delete(ino);
    };
    return { blocksFlush, end };
  }

  /**
   * Speeds up the file's parked changes of size, because a flush is waiting for them. They may use
   * the lock that is being revoked, and they cut short their wait for other nodes (resizing.ts).
   */
  #hurrySizing(ino: number): void {
    const changes = this.#sizing.get(ino);
    if (changes === undefined) return;
    this.#reopenLock(ino);
    for (const hurry of changes) hurry();
  }

  // ---- losing a lock ----

  /**
   * Invalidates what the kernel has cached of the inodes from `first` to `last`, whose lock is
   * being reduced to `mode`. The operations that used the lock have ended, and new ones are
   * waiting.
   */
  revoked(first: number, last: number, mode: number): void | Promise<void> {
    if (mode === LOCK_READ) {
      const written = [...this.#writers.keys()].filter((ino) => ino >= first && ino <= last);
      if (written.length > 0) return this.#dropAll(written);
      return;
    }
    const open: number[] = [], idle: number[] = [];
    // Go backwards, because the kernel can forget a directory only after its entries, which mostly
    // have higher inode numbers.
    for (let ino = last; ino >= Math.max(first, ROOT_NODE); ino--) {
      if (this.#refs.isUsed(ino)) (this.#refs.openCount(ino) > 0 ? open : idle).push(ino);
    }
    if (open.length + idle.length > 0) return this.#forgetAll(open, idle);
  }

  async #dropAll(inos: readonly number[]): Promise<void> {
    await this.#notifier.answered();
    await Promise.all(inos.map((ino) => this.drop(ino)));
  }

  async #forgetAll(open: readonly number[], idle: readonly number[]): Promise<void> {
    await this.#notifier.answered();
    await Promise.all([
      this.#forgetIdle(idle),
      ...open.map((ino) => this.drop(ino) ?? this.#notifier.attributesGone(ino)),
    ]);
  }

  /**
   * Makes the kernel forget these inodes, which are not open, and invalidates any that it keeps.
   */
  async #forgetIdle(inos: readonly number[]): Promise<void> {
    if (inos.length === 0) return;
    if (this.#kernel.prunes) await this.#notifier.prune(inos);
    for (const ino of inos) {
      if (!this.#refs.isUsed(ino)) continue;
      const gone = this.drop(ino) ?? this.#notifier.invalidateAttributes(ino);
      if (gone) await gone;
    }
  }

  /** Discards the state of an inode that this mount has stopped using. */
  unused(ino: number): void {
    this.#versions.delete(ino);
    this.#filled.delete(ino);
    this.#yields.delete(ino);
    this.#refills.forget(ino);
  }
}
