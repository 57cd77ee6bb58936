/**
 * Keeps the kernel's own size of each file right. The kernel uses that size without asking us: for
 * RWF_APPEND, asynchronous reads, copy_file_range(2), mappings and more (tests/cluster/sizes.py).
 *
 * A size is in doubt once the mount has lost the file's inode lock, or after a change here that the
 * kernel did not see. The kernel learns the size before an open or a file lock returns, and before
 * another mount's fsync, ftruncate or fallocate does (fs/engine/size_locks.ts). The kernel also
 * learns of growth before a READ or an fstat is answered, and of a smaller size before a READ fills
 * pages beyond it. A notification raises the size (size_notice.ts). Only a reply can lower it
 * (size_probes.ts).
 *
 * Invariants:
 * - A file that is not in doubt has the same size in the kernel as here. For a file in doubt, the
 *   kernel's size lies in the smallest range that includes both `Doubt.bounds` and the file's
 *   present size.
 * - The kernel is told only true sizes, read under the file's lock or from the last commit. An
 *   exaggerated size would prevent SIGBUS in mappings, but lseek(2) would report it to programs.
 * - No cluster lock is held while we wait for a lookup, which needs locks of its own.
 */

import { ROOT_INO } from "../../format/constants.ts";
import { inodeKey } from "../../format/item_keys.ts";
import { Inode } from "../../format/items.ts";
import { O_APPEND } from "../../format/linux.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { type Caller, ROOT_CALLER } from "../engine/caller.ts";
import { LockSet, readable } from "../engine/cluster_lock.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { SizeLocks } from "../engine/size_locks.ts";
import { waitAtMost } from "../io/env.ts";
import { asCorrupt, FsError } from "../io/errors.ts";
import { MAX_FILE_SIZE } from "../ops/file.ts";
import { findInode } from "../ops/inode.ts";
import * as abi from "./abi.ts";
import type { KernelCache } from "./kernel_cache.ts";
import { LateSizes, type SizeAnswer } from "./late_sizes.ts";
import type { QueueNotifier } from "./notify.ts";
import { FuseRequest } from "./request.ts";
import type { SizeProbes } from "./size_probes.ts";

/** How long telling the kernel a size normally takes, unless the kernel waits for a page. */
const TELL_MS = 10,
  /** The longest that we wait for the kernel to accept a size, for example on a stalled host. */
  MAX_TELL_MS = 1000;
/**
 * The most lookups with which we try to lower a size. One may not be enough, since the kernel
 * ignores our reply if anything else has happened to the inode meanwhile.
 */
const MAX_PROBES = 100;
/**
 * The most such lookups before a READ is answered. They are fewer, because the write that makes the
 * kernel ignore our reply may be waiting for the READ's pages.
 */
const MAX_PROBES_OF_READ = 5;
/** After these requests the kernel sets the size of their inode itself. */
const RESIZING = [abi.WRITE, abi.SETATTR, abi.FALLOCATE, abi.OPEN];

export interface SizeRaiser {
  /** Raises the kernel's size. Waits for any unanswered READ of the file's last page. */
  growTo(ino: number, size: number): Promise<void>;
}

/** The kernel's size of a file is at least `least` and at most `most`. */
class Bounds {
  least = Infinity;
  most = -Infinity;

  widen(size: number): void {
    this.least = Math.min(this.least, size);
    this.most = Math.max(this.most, size);
  }
}

class Doubt {
  bounds = new Bounds();
  /**
   * The number of events that may have changed the kernel's size or the true one. Callers compare
   * it before and after a wait.
   */
  reasons = 0;
  /**
   * Set when the kernel has sent an append with an offset beyond the file's true end. The kernel's
   * size then stays too large, so the next append would have such an offset too.
   */
  hasAppendsBeyondEnd = false;
  /**
   * The running lookup that is to lower the size, or null. `since` bounds the sizes that the kernel
   * may have adopted since the lookup began.
   */
  probe: { readonly since: Bounds; readonly done: Promise<boolean> } | null = null;

  add(size: number): void {
    this.reasons++;
    this.bounds.widen(size);
    this.probe?.since.widen(size);
  }
}

export class KernelSizes {
  readonly #doubts = new Map<number, Doubt>();
  /** The files in `#doubts` that are open. `learnAll` tells the kernel their sizes. */
  readonly #open = new Set<number>();
  /** The unfinished notifications that raise a size, by inode. */
  readonly #growths = new Map<number, { size: number; told: Promise<void> }>();
  /**
   * Counts the parked requests that set each file's size. The kernel ignores the sizes of lookups
   * meanwhile.
   */
  readonly #resizing = new Map<number, number>();
  /**
   * For each file whose new size `announceResize` is announcing to other mounts, a promise for the
   * end of that announcement. These promises never reject.
   */
  readonly #announcing = new Map<number, Promise<void>>();
  readonly #locks: SizeLocks;
  readonly late: LateSizes;

  constructor(
    private readonly fs: Fs,
    private readonly cache: KernelCache,
    private readonly kernel: SizeRaiser,
    readonly probes: SizeProbes,
    notifier: QueueNotifier,
    allParked: () => IteratorObject<FuseRequest>,
  ) {
    this.late = new LateSizes(fs.clock, notifier, allParked, (answer) => {
      if (this.#doubtAgain(answer) && fs.refs.openCount(answer.ino) > 0) {
        void this.#learnNow(answer.ino);
      }
    });
    this.#locks = new SizeLocks(fs, {
      learn: async (files, release) => void await this.#learn(files, release),
      raise: (ino) => this.#raiseToCommitted(ino),
    });
    fs.onResize = (ino, oldSize, caller) => this.#resized(ino, oldSize, caller);
    const { onUnused } = fs.refs;
    fs.refs.onUnused = (ino, unlinked) => {
      this.#settle(ino);
      this.#locks.closed(ino);
      onUnused(ino, unlinked);
    };
  }

  // ---- reasons for doubt ----

  /** Puts the file's size in doubt, and records that the kernel may believe it to be `size`. */
  doubt(ino: number, size: number): void {
    if (!this.fs.refs.isUsed(ino)) return;
    let doubt = this.#doubts.get(ino);
    if (doubt === undefined) this.#doubts.set(ino, doubt = new Doubt());
    doubt.add(size);
    if (this.fs.refs.openCount(ino) > 0) this.#open.add(ino);
  }

  /** Records a file's size just before its inode lock is lost. Call it in an apply phase. */
  losing(ino: number, size: number): void {
    const isOpen = this.fs.refs.openCount(ino) > 0;
    // If a parked request is setting the size, the kernel's size may be smaller than `size`,
    // because the kernel learns the new one only from the answer.
    if (this.#resizing.has(ino)) this.doubt(ino, 0);
    if (isOpen) this.#raise(ino, size);
    this.doubt(ino, size);
    if (isOpen) this.#locks.watch(ino);
  }

  #resized(ino: number, oldSize: number, caller: Caller | null): void {
    this.#locks.forget(ino);
    // Ignore a deferred write that is being applied. This method has already run for that write,
    // with its real caller, when the write was answered.
    if (caller === ROOT_CALLER) return;
    const isSeen = caller instanceof FuseRequest && caller.node === ino &&
      RESIZING.includes(caller.opcode);
    if (!isSeen) return this.doubt(ino, oldSize);
    if (caller.opcode !== abi.WRITE || (caller.u32(32) & O_APPEND) === 0) return;
    // After an append, the kernel takes the request's offset plus its length as the new size. That
    // is wrong if the offset was not the true end of the file.
    const offset = caller.u64(8);
    if (offset !== oldSize) this.doubt(ino, offset + caller.u32(16));
    const doubt = offset > oldSize ? this.#doubts.get(ino) : undefined;
    if (doubt !== undefined) doubt.hasAppendsBeyondEnd = true;
  }

  /**
   * Puts a file in doubt again, because the kernel may have applied this answer late. Does nothing
   * and returns false if the file is already in doubt with bounds that include the answer's size.
   */
  #doubtAgain({ ino, size }: SizeAnswer): boolean {
    const bounds = this.#doubts.get(ino)?.bounds;
    const isCovered = bounds !== undefined && bounds.least <= size && size <= bounds.most;
    if (!isCovered) this.doubt(ino, size);
    return !isCovered;
  }

  #settle(ino: number): void {
    this.#doubts.delete(ino);
    this.#open.delete(ino);
  }

  /**
   * Records that the file was just created and is about to be opened. Call it in an apply phase.
   */
  created(ino: number): void {
    this.#locks.created(ino);
  }

  /** Called when one of the file's handles has been released. */
  closed(ino: number): void {
    if (this.fs.refs.openCount(ino) > 0) return;
    this.#open.delete(ino);
    this.#locks.closed(ino);
  }

  // ---- when the kernel learns ----

  /** Whether the kernel's size of the file may differ from `size`. */
  mayDiffer(ino: number, size: number): boolean {
    const bounds = this.#doubts.get(ino)?.bounds;
    return bounds !== undefined && (bounds.least < size || bounds.most > size);
  }

  /**
   * Tells the kernel the size of an open file. Resolves when that has succeeded or was given up.
   * Returns null if the size is not in doubt.
   */
  learn(ino: number): Promise<void> | null {
    for (const answer of this.late.contested) if (answer.ino === ino) this.#doubtAgain(answer);
    return this.#learnNow(ino);
  }

  #learnNow(ino: number): Promise<void> | null {
    if (!this.#doubts.has(ino)) return null;
    this.opened(ino);
    return this.#learnWhenAnnounced(ino);
  }

  /**
   * Calls `#learn` until it no longer skips the file. `#learn` does not lower a size while a
   * request is announcing the file's size to other mounts, so we wait for that request in between.
   */
  async #learnWhenAnnounced(ino: number): Promise<void> {
    for (let isSkipped = true; isSkipped;) {
      isSkipped = await this.#learn(() => [ino]);
      if (isSkipped) await this.#announcing.get(ino);
    }
  }

  /** Records that the file was opened without a call of `learn`, so that `learnAll` includes it. */
  opened(ino: number): void {
    if (this.#doubts.has(ino) && this.fs.refs.openCount(ino) > 0) this.#open.add(ino);
  }

  /** Calls `learn` for every open file, because a file lock on one file often guards others. */
  learnAll(): Promise<unknown> | null {
    for (const answer of this.late.contested) this.#doubtAgain(answer);
    if (this.#open.size === 0) return null;
    return Promise.all([...this.#open].map((ino) => this.#learnNow(ino)));
  }

  /**
   * Resolves when `commit` has resolved, and the other mounts that have the file open know its
   * size.
   */
  announce(ino: number, commit: Promise<void>): Promise<void> {
    return this.#locks.announce(ino, commit);
  }

  /** True if another mount may have the file open, and must therefore be told of a new size. */
  mayBeOpenElsewhere(ino: number): boolean {
    return this.#locks.mayBeOpenElsewhere(ino);
  }

  /**
   * Resolves when the other mounts that have the file open know the size that was just set here.
   * `cannotWait` resolves if a flush is waiting for our answer (resizing.ts). We then wait only
   * until those mounts have learned of any growth, and they learn of a smaller size later.
   */
  async announceResize(ino: number, cannotWait?: Promise<void>): Promise<void> {
    if (!this.mayBeOpenElsewhere(ino)) return;
    const announced = this.announce(ino, Promise.resolve());
    let isDone = false;
    const raised = cannotWait?.then(() => isDone ? undefined : this.#locks.announceGrowth(ino));
    const known = Promise.race([announced, raised ?? announced]);
    const ended = known.catch(() => {}).then(() => {
      isDone = true;
      if (this.#announcing.get(ino) === ended) this.#announcing.delete(ino);
    });
    this.#announcing.set(ino, ended);
    await known;
  }

  /** Counts a parked request that sets the file's size, until its `answer` settles. */
  whileResizing<T>(ino: number, answer: Promise<T>): Promise<T> {
    this.#resizing.set(ino, (this.#resizing.get(ino) ?? 0) + 1);
    return answer.finally(() => {
      const left = this.#resizing.get(ino)! - 1;
      if (left > 0) return void this.#resizing.set(ino, left);
      this.#resizing.delete(ino);
      // Tell the kernel the size now. Another mount may have changed it while the request was
      // parked, when the kernel would have ignored a lookup.
      void this.#learnNow(ino);
    });
  }

  /**
   * Returns the notification that the reply to a READ or a GETATTR has to wait for. A READ may keep
   * the pages up to byte `locksUpTo` locked, so this function never waits for a cluster lock. It
   * relies on the lock that the request has just used.
   */
  afterRead(ino: number, locksUpTo: number): Promise<void> | undefined {
    if (this.#doubts.has(ino) && readable(this.fs.locks.inode(ino).mode)) void this.#compare(ino);
    const growth = this.#growths.get(ino);
    // Do not wait if this READ has locked the file's last page, because the notification waits for
    // that page. The kernel then already knows that the file is that long.
    return growth !== undefined && growth.size > locksUpTo ? growth.told : undefined;
  }

  /**
   * Lowers the kernel's size before a READ of pages gets a short answer that ends at `end`. Returns
   * null if the kernel's size cannot exceed `end`. The kernel often fails to take a short answer as
   * the end of the file, and then gives programs zeros up to its own size.
   */
  beforeShortFill(ino: number, end: number): Promise<void> | null {
    const mayBeLarger = () => (this.#doubts.get(ino)?.bounds.most ?? 0) > end;
    if (!mayBeLarger()) return null;
    const lower = async () => {
      await this.#lockRoot();
      for (let probes = 0; probes < MAX_PROBES_OF_READ && mayBeLarger(); probes++) {
        if (!await this.#lower(ino)) return;
      }
    };
    return lower();
  }

  /** Returns the promise of the notification that is raising the file's size, if there is one. */
  growthOf(ino: number): Promise<void> | undefined {
    return this.#growths.get(ino)?.told;
  }

  // ---- how it learns ----

  /**
   * Makes the kernel learn the sizes of the `files`, which share one inode lock, and calls `then`.
   * That lock is held while `then` runs, unless no size is in doubt or the mount is ending. Returns
   * true if a size may still be too large because a request is announcing a size for that file.
   */
  async #learn(files: () => number[], then = () => {}): Promise<boolean> {
    const inDoubt = () => files().filter((ino) => this.#doubts.has(ino));
    const hopeless = new Set<number>(), applied = this.late.untilApplied(files());
    if (applied !== null) await applied;
    for (let probes = 0;; probes++) {
      const [first] = inDoubt();
      const pins = first === undefined ? null : await this.#pin(first);
      if (pins === null) {
        then();
        return false;
      }
      const inos = inDoubt(), mayBeLarger = await Promise.all(inos.map((i) => this.#compare(i)));
      const larger = inos.filter((ino, i) => mayBeLarger[i] && !hopeless.has(ino));
      // Skip the files whose size a request is announcing. That request may be waiting for another
      // mount, which in turn waits for us.
      const left = larger.filter((ino) => !this.#announcing.has(ino));
      const isOver = left.length === 0 || probes === MAX_PROBES;
      if (isOver) then();
      this.fs.locks.unpin(pins);
      if (isOver) {
        for (const ino of left) this.probes.warn(ino, "it ignores our replies");
        return left.length < larger.length;
      }
      await this.#lockRoot();
      await Promise.all(left.map(async (ino) => await this.#lower(ino) || hopeless.add(ino)));
    }
  }

  /**
   * Acquires the root directory's lock ahead of a lookup, so that a long wait for that lock is not
   * mistaken for a stuck lookup.
   */
  async #lockRoot(): Promise<void> {
    await this.#run((op) => findInode(op, this.fs, ROOT_INO, LOCK_READ));
  }

  /** Acquires and pins the inode's lock for reading. Returns null when the mount is ending. */
  async #pin(ino: number): Promise<LockSet | null> {
    const wanted = new LockSet();
    wanted.add(this.fs.locks.inode(ino), LOCK_READ);
    try {
      return await this.fs.locks.acquireAll(wanted, false);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      return null;
    }
  }

  /**
   * Raises the kernel's cached size to the file's true size. If the two are then known to be equal,
   * the file is removed from `#doubts`. Returns true if the kernel's size may be too large.
   */
  async #compare(ino: number): Promise<boolean> {
    const doubt = this.#doubts.get(ino)!;
    const first = await this.#withSize(ino, (size) => {
      this.#raise(ino, size);
      return { size, reasons: doubt.reasons, lockStays: !this.fs.locks.inode(ino).working };
    });
    if (first === null) return false;
    await this.growthOf(ino);
    if (!first.lockStays || doubt.reasons !== first.reasons) return doubt.bounds.most > first.size;
    // Read the size again. The kernel has seen any request that grew the file meanwhile, but a
    // truncation may have overtaken our notification.
    return await this.#withSize(ino, (size) => {
      const isLarger = doubt.bounds.most > size;
      const isSame = this.#doubts.get(ino) === doubt && doubt.reasons === first.reasons;
      const isChanging = this.#growths.has(ino) || this.#resizing.has(ino);
      if (!isLarger && isSame && !isChanging) this.#settle(ino);
      return isLarger;
    }) ?? false;
  }

  /**
   * Raises the kernel's size of the file to at least the last committed size. This waits for no
   * cluster lock.
   */
  async #raiseToCommitted(ino: number): Promise<void> {
    const { fs } = this, doubt = this.#doubts.get(ino);
    if (doubt === undefined) return;
    // Do not use the committed size while this mount is giving up the inode lock, since its own
    // last change may not be committed yet.
    const { reasons } = doubt, isLosing = fs.locks.inode(ino).working;
    const size = isLosing ? null : await this.#committedSize(ino);
    if (this.#doubts.get(ino) !== doubt || doubt.reasons !== reasons) {
      return await this.#raiseToCommitted(ino);
    }
    // If this mount holds the inode lock or is just giving it up, it knows a newer size than the
    // committed one.
    const lock = fs.locks.inode(ino);
    if (readable(lock.mode)) await this.#withSize(ino, (now) => this.#raise(ino, now));
    else if (!lock.working && size !== null) this.#raise(ino, size);
    await this.growthOf(ino);
  }

  /**
   * Returns the file's last committed size, or null if the inode is not committed or unreadable.
   */
  async #committedSize(ino: number): Promise<number | null> {
    try {
      const item = await this.fs.committed.item(inodeKey(ino));
      return item === null ? null : Inode.at(item.val).size;
    } catch (e) {
      const error = asCorrupt(e, `inode ${ino}`);
      if (!(error instanceof FsError)) throw error;
      this.fs.reportIoError(error);
      return null;
    }
  }

  /**
   * Calls `act` with the file's size, in an apply phase. The operation may use the inode's lock
   * even while that lock is being revoked. This cannot stall the revocation, because the operation
   * waits for nothing else.
   */
  #withSize<T>(ino: number, act: (size: number) => T): Promise<T | null> {
    return this.#run((op) => {
      op.writeOut = true;
      const found = findInode(op, this.fs, ino, LOCK_READ);
      op.apply();
      if (found?.isReg) return act(found.inode.size);
      this.#settle(ino);
      return null;
    });
  }

  /**
   * Runs `act`, and returns null on any FsError, such as a damaged inode. The size then stays in
   * doubt, and the programs that use the file get the error from their own calls.
   */
  async #run<T>(act: (op: Op) => T): Promise<T | null> {
    try {
      return await this.fs.runner.run(act);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      return null;
    }
  }

  /**
   * Notifies the kernel of `size`, but only if the kernel's size may be smaller. A needless
   * notification would make the kernel ignore the replies that tell it a smaller size.
   */
  #raise(ino: number, size: number): void {
    const doubt = this.#doubts.get(ino);
    if (doubt === undefined || size <= doubt.bounds.least || size > MAX_FILE_SIZE) return;
    doubt.bounds.widen(size);
    doubt.bounds.least = size;
    doubt.probe?.since.widen(size);
    // Ignore a failure here, because the notifier has already ended the mount.
    const told = this.#unlessLocked(ino, this.kernel.growTo(ino, size).catch(() => {})).then(() => {
      if (this.#growths.get(ino)?.told === told) this.#growths.delete(ino);
    });
    this.#growths.set(ino, { size, told });
  }

  /**
   * Lowers the kernel's size by making the kernel look the file up. Returns false if we could not
   * find out which size the kernel has afterwards.
   */
  #lower(ino: number): Promise<boolean> | boolean {
    const doubt = this.#doubts.get(ino);
    if (doubt === undefined) return true;
    if (doubt.probe !== null) return doubt.probe.done;
    const since = new Bounds();
    const done = this.#probe(ino, doubt).then((size) => {
      doubt.probe = null;
      if (size === null) return false;
      since.widen(size);
      doubt.bounds = since;
      doubt.reasons++;
      return true;
    });
    doubt.probe = { since, done };
    return done;
  }

  async #probe(ino: number, doubt: Doubt): Promise<number | null> {
    await this.growthOf(ino);
    if (doubt.hasAppendsBeyondEnd) {
      doubt.hasAppendsBeyondEnd = false;
      await this.#unlessLocked(ino, this.probes.setBetweenWrites(ino));
    }
    const probe = await this.probes.start(ino);
    if (probe === null) return null;
    // If the file has locked pages, start a second lookup. Whichever lookup changes the kernel's
    // size waits for those pages. The other has nothing to change, and reports the size at once.
    const second = this.cache.hasLockedPages(ino) ? await this.probes.start(ino) : null;
    let size: number | null = null;
    const seen = Promise.race([probe.size, (second ?? probe).size]).then((s) => void (size = s));
    if (second === null) await this.#unlessLocked(ino, seen);
    else await waitAtMost(this.fs.clock, MAX_TELL_MS, seen);
    return size;
  }

  /**
   * Waits up to MAX_TELL_MS for `telling`, and stops early if the file has locked pages. The kernel
   * sets the size first and then waits for those pages, which may stay locked for long.
   */
  async #unlessLocked(ino: number, telling: Promise<void>): Promise<void> {
    let isDone = false;
    const done = telling.then(() => void (isDone = true));
    for (let waited = 0; !isDone && waited < MAX_TELL_MS; waited += TELL_MS) {
      await waitAtMost(this.fs.clock, TELL_MS, done);
      if (this.cache.hasLockedPages(ino)) return;
    }
  }
}
