/**
 * The server's transaction (transactions-and-logs §13), in which every handler of the store makes
 * its changes. Many requests share one commit. The _stable_ super block is the one on the device,
 * and the _dirty_ super block is the one that the next commit will write.
 *
 * Free metadata blocks are double-buffered. There are two pairs of avail and freed lists, one
 * _active_ and one _idle_. There are also two extent trees: `meta_alloc[A]` supplies blocks, and
 * `meta_alloc[F]` collects freed blocks.
 *
 * Invariants:
 * - Nothing that the stable super refers to is overwritten. Blocks are allocated only from the
 *   active avail list. Freed blocks go to the active freed list, or back into the avail list for
 *   later transactions (fs/trees/meta_alloc.ts). The lists that clients return are joined to the
 *   idle freed list. Lists and trees swap roles only after a super block is written (§13.2).
 * - Only the write of the super block changes the stable state. All blocks that it refers to are
 *   written and flushed first, and a request that changes anything succeeds only once the super
 *   block is durable.
 * - A failed commit is reported to all waiting requests. The changes stay dirty, and the next
 *   commit starts over. The super block may have reached the device despite the error. It then
 *   stays valid, because the blocks that were already written are not overwritten, but are copied
 *   when they change again.
 * - While a commit waits for the device, the server keeps granting locks and reading the stable
 *   state. No step runs in that time, so the blocks being written do not change. A step's own reads
 *   block the thread.
 * - Handlers work in _steps_ (`Step`), which run one at a time. Each step leaves a consistent
 *   state, even when it throws an FsError, because that state goes into the next commit
 *   (transactions-and-logs T18).
 * - Any other exception from a step is a bug, and stops the store and the server without a further
 *   write. Damage in the server's own structures stops them too, since a retry could not succeed.
 */

import type { AllocListHead, AllocRoot } from "../../format/alloc.ts";
import type { BtreeRoot } from "../../format/btree.ts";
import { sameView } from "../../format/bytes.ts";
import { LG_SIZE, SM_SIZE, SUPER_BLKNO, ZONE_LOG_TREES } from "../../format/constants.ts";
import { sealBlock } from "../../format/crc32c.ts";
import { ENOLINK, ENOSPC } from "../../format/errno.ts";
import { Key } from "../../format/key.ts";
import { LogTrees } from "../../format/log_trees.ts";
import { SuperBlock } from "../../format/super.ts";
import { BlockCache, BlockWriter } from "../../fs/trees/block_cache.ts";
import { forEachItem, prev, type Tree } from "../../fs/trees/btree.ts";
import type { Counters } from "../../fs/io/counters.ts";
import type { Device } from "../../fs/io/device.ts";
import type { Clock, Random } from "../../fs/io/env.ts";
import {
  asCorrupt,
  assert,
  CorruptError,
  DeviceError,
  FsError,
  isDamage,
} from "../../fs/io/errors.ts";
import { moveExtents, type Zones } from "../../fs/trees/extent_moves.ts";
import type { BlockRange } from "../../fs/trees/free_batch.ts";
import { extentCost } from "../../fs/trees/extent_alloc.ts";
import {
  absorbList,
  type AllocTree,
  emptyList,
  fillList,
  ListAllocator,
  recycleList,
} from "../../fs/trees/meta_alloc.ts";
import { type DataPolicy, dataPolicy, type MetaPolicy, metaPolicy } from "./reserve.ts";
import type { DeviceQueue } from "../../fs/io/device_queue.ts";

export interface StoreOptions {
  /** The device's queue. Without a queue, commits block the thread. */
  queue?: DeviceQueue | undefined;
  /** The source of random seqs for new blocks. */
  random: Random;
  /**
   * Returns the number of clients, which determines the reserves. The default is the number of
   * mounted-client items.
   */
  clientCount?: () => number;
  /** Returns the mount option `server_data_fill_target`, which can change while the store runs. */
  dataFillTarget?: () => number;
  /**
   * Asks a client to commit, by sending SYNC_LOG_TREES (transactions-and-logs §16.2). Does nothing
   * if the client is unknown, or if the server has destroyed its connection.
   */
  sendSync?: (rid: bigint) => void;
  /**
   * Returns true to force a log merge, however little there is to merge. The store calls it each
   * time that it considers a merge, so it should return true only once for each forced merge.
   */
  mergeNow?: () => boolean;
  /**
   * Runs the callback soon, but after the other requests that arrive in this iteration of the event
   * loop, so that they share one commit. The default is a microtask.
   */
  schedule?: (turn: () => void) => void;
  /** Logs a line for the administrator. */
  log?: (line: string) => void;
  /**
   * Called when the server's own structures, such as the log_trees items, extent trees or block
   * lists, are found to be damaged. The store writes nothing afterwards. Unless the callback stops
   * the server, a client that needs these structures retries for ever.
   */
  onDamage?: (e: FsError) => void;
  /** Block cache bytes. */
  cacheBytes?: number;
  /** Replaces `metaPolicy` of net/store/reserve.ts, for tests that want many small commits. */
  metaPolicy?: (totalBlocks: number, clients: number) => MetaPolicy;
  counters?: Counters;
  /** Returns the data device's current size in bytes. Without it, the data device cannot grow. */
  dataDeviceSize?: () => number;
  /** The clock and the data device's queue, for TRIM. Without them, nothing is discarded. */
  discards?: { readonly clock: Pick<Clock, "now">; readonly dataQueue: DeviceQueue };
}

/**
 * One step of a handler's work. It changes the structures, and returns whether the work is
 * finished. If the work is not finished, the step is called again after a commit. Each call starts
 * with room for `holdBudget` blocks.
 */
export type Step = () => boolean;

/** Observes the clients' transactions. net/store/merge_start.ts implements it. */
export interface TransactionWatcher {
  /** Called while `rid` is between two transactions. It may give the mount a new log tree. */
  arrive(rid: bigint): void;
  opened(lt: LogTrees): void;
}

interface Work {
  readonly step: Step;
  /** Called if the commit that follows the last step fails. */
  readonly undo: (() => void) | undefined;
  readonly resolve: () => void;
  /**
   * Called right after the final commit has succeeded. No step runs until it ends. It must not
   * fail.
   */
  readonly afterCommit?: () => Promise<void>;
  readonly reject: (e: unknown) => void;
}

/** Byte offset of the super block. */
const SUPER_OFFSET = SUPER_BLKNO * SM_SIZE;

/** How many commits may be forced to make room for one step, before the step fails with ENOSPC. */
const ROOM_COMMITS = 8;

const LAST_NR = 0xffff_ffff_ffff_ffffn;

export class StoreCore {
  readonly cache: BlockCache;
  readonly writer: BlockWriter;
  /** The super block that the next commit will write. Only steps and the commit may change it. */
  readonly dirty: SuperBlock;
  /** The super that is on the device. */
  readonly stable: SuperBlock;
  /**
   * The context for reading trees of either super. Only this server frees their blocks, so a block
   * that does not match its reference is damaged, not merely reused.
   */
  readonly readTree: Tree;
  /** Mounted-client items in the dirty super. */
  mountedCount = 0;
  /** Server commits written since opening. */
  commits = 0;
  /** Whether the latest commit has failed with a device error. */
  hasCommitFailed = false;
  watcher: TransactionWatcher = { arrive() {}, opened() {} };
  /** The damage that has stopped merging, or null. The next server tries to merge again. */
  mergeDamage: FsError | null = null;
  /** The free data blocks that are being discarded, and must not be handed out (discards.ts). */
  dataBeingDiscarded: BlockRange | null = null;
  /** Called when a merge has ended, so that its log trees are freed. */
  mergeEnded: () => void = () => {};

  readonly #superBuf: Uint8Array;
  readonly #trees: readonly [AllocTree, AllocTree];
  readonly #availHeads: readonly AllocListHead[];
  readonly #freedHeads: readonly AllocListHead[];
  readonly #metaRoots: readonly AllocRoot[];
  #active: 0 | 1;
  #availRoot: 0 | 1;
  #counterValue: number;
  /**
   * The error with which all work is rejected once the store has stopped. Null while it is running.
   */
  #refusal: FsError | null = null;
  #queue: Work[] = [];
  #scheduled = false;
  #meta: MetaPolicy;
  #policyClients = -1;
  /** The current or most recent call of `#runTurn`. */
  #lastTurn = Promise.resolve();
  readonly #turn = () => void (this.#lastTurn = this.#runTurn());

  /**
   * `superBuf` is the 4 KiB super block, which the caller has verified. A copy of it becomes the
   * dirty super.
   */
  constructor(readonly dev: Device, superBuf: Uint8Array, readonly options: StoreOptions) {
    assert(superBuf.length === SM_SIZE, `super block of ${superBuf.length} bytes`);
    this.#superBuf = dev.allocBuffer(SM_SIZE);
    this.#superBuf.set(superBuf);
    const dirty = this.dirty = SuperBlock.at(this.#superBuf);
    this.stable = SuperBlock.alloc();
    this.stable.copyFrom(dirty);
    this.cache = new BlockCache(dev, dirty.hdr.fsid, {
      queue: options.queue,
      random: options.random,
      ...(options.cacheBytes === undefined ? {} : { limitBytes: options.cacheBytes }),
    });
    this.writer = new BlockWriter(this.cache);
    this.readTree = { cache: this.cache, writer: this.writer };
    this.#availHeads = [dirty.serverMetaAvail(0), dirty.serverMetaAvail(1)];
    this.#freedHeads = [dirty.serverMetaFreed(0), dirty.serverMetaFreed(1)];
    this.#metaRoots = [dirty.metaAlloc(0), dirty.metaAlloc(1)];
    const space = {
      circular: true,
      get deviceBlocks(): number {
        return Math.floor(dev.size / LG_SIZE);
      },
    };
    const allocTree = (i: number): AllocTree => ({
      cache: this.cache,
      writer: this.writer,
      alloc: new ListAllocator(
        { cache: this.cache, writer: this.writer },
        this.#availHeads[i]!,
        this.#freedHeads[i]!,
        space,
      ),
    });
    this.#trees = [allocTree(0), allocTree(1)];
    // Start with the fuller list as the active one, and the fuller tree as `meta_alloc[A]`. Any
    // choice is safe, because all their blocks are free in the stable super
    // (transactions-and-logs §14 steps 3 and 4).
    this.#active = this.#availHeads[1]!.totalNr > this.#availHeads[0]!.totalNr ? 1 : 0;
    this.#availRoot = this.#metaRoots[1]!.totalLen > this.#metaRoots[0]!.totalLen ? 1 : 0;
    this.#counterValue = dirty.seq;
    this.#meta = metaPolicy(dirty.totalMetaBlocks, 1);
  }

  // Counter, transactions-and-logs §7

  get counter(): number {
    return this.#counterValue;
  }

  counterNext(): number {
    return ++this.#counterValue;
  }

  counterRaise(n: number): void {
    if (n > this.#counterValue) this.#counterValue = n;
  }

  // Space

  /**
   * The context for changing trees in this transaction. It allocates and frees with the active
   * lists.
   */
  get tree(): AllocTree {
    return this.#trees[this.#active];
  }

  /** The idle freed list, onto which the lists that clients return are spliced. */
  get idleFreed(): AllocListHead {
    return this.#freedHeads[1 - this.#active]!;
  }

  /** `meta_alloc[A]`: the tree that blocks are taken from. */
  get metaAvail(): AllocRoot {
    return this.#metaRoots[this.#availRoot]!;
  }

  /** `meta_alloc[F]`: the tree that freed blocks return to. */
  get metaFreed(): AllocRoot {
    return this.#metaRoots[1 - this.#availRoot]!;
  }

  get metaPolicy(): MetaPolicy {
    this.#refreshPolicy();
    return this.#meta;
  }

  get dataPolicy(): DataPolicy {
    this.#refreshPolicy();
    const { totalDataBlocks } = this.dirty;
    return dataPolicy(totalDataBlocks, this.#policyClients, this.options.dataFillTarget?.());
  }

  /** Marks the policies for recomputation. Call it after a device's size has changed. */
  totalsChanged(): void {
    this.#policyClients = -1;
  }

  #refreshPolicy(): void {
    const clients = this.options.clientCount?.() ?? this.mountedCount;
    if (clients === this.#policyClients) return;
    this.#policyClients = clients;
    this.#meta = (this.options.metaPolicy ?? metaPolicy)(this.dirty.totalMetaBlocks, clients);
  }

  /** Takes back all blocks of a client's list, by moving them to the idle freed list. */
  splice(list: AllocListHead): void {
    absorbList(this.tree, this.idleFreed, list);
  }

  /**
   * Moves the blocks that a client has freed into the client's own avail list, as far as they fit,
   * and takes back a large remainder. Does nothing if there are few and they are not needed yet.
   * The stable super may still refer to these blocks, if the client transaction that freed them
   * becomes durable only in this commit. Reusing them is safe even so, because the client receives
   * its list only after the commit.
   */
  takeFreed(avail: AllocListHead, freed: AllocListHead): void {
    const { clientKeeps, clientLow, clientTarget } = this.metaPolicy;
    const wanted = avail.firstNr < clientLow || this.isShort;
    if (!wanted && freed.totalNr <= clientKeeps) return;
    recycleList(this.tree, avail, freed, clientTarget);
    if (freed.totalNr > clientKeeps || this.isShort) this.splice(freed);
  }

  /**
   * Refills a client's avail list if it is low, but leaves the blocks that the server needs for its
   * own lists and for merging (reserve.ts).
   */
  refillClientList(list: AllocListHead): void {
    const { clientLow, clientTarget, floor, merging } = this.metaPolicy;
    if (list.firstNr >= clientLow) return;
    const spare = this.metaAvail.totalLen - floor - merging;
    if (spare <= 0) return;
    const target = Math.min(clientTarget, list.firstNr + spare);
    fillList(this.tree, list, this.metaAvail, target, target);
  }

  /**
   * Moves up to `total` blocks of free extents, within this transaction's budget. Returns true if
   * all were moved or `src` is empty, and false if the caller must commit and call again.
   */
  moveExtents(dst: AllocRoot, src: AllocRoot, total: number, zones?: Zones): boolean {
    if (total <= 0) return true;
    const { moveBudget, commitBudget } = this.metaPolicy;
    const one = extentCost(dst.root.height) + extentCost(src.root.height);
    const budget = Math.min(Math.max(moveBudget, one), this.#room() - commitBudget);
    const except = sameView(src, this.dirty.dataAlloc) ? this.dataBeingDiscarded : null;
    const r = moveExtents(this.tree, dst, src, total, { budget, except, ...zones && { zones } });
    return r.why === "complete" || r.why === "empty";
  }

  /**
   * Reads a small tree into the cache. Later changes to the tree in this step then need no device
   * reads, so they cannot fail halfway unless they run out of blocks. If this call throws, nothing
   * has changed.
   */
  prepare(root: BtreeRoot): void {
    this.tree.alloc.prepare();
    forEachItem(this.readTree, root, Key.ZEROS, () => {});
  }

  /**
   * Whether the current step can allocate and free this many blocks, and leave enough for the
   * commit.
   */
  hasRoom(allocated: number, freed = allocated): boolean {
    const left = this.tree.alloc.remaining(), { commitBudget } = this.metaPolicy;
    return left.avail - commitBudget >= allocated && left.freed - commitBudget >= freed;
  }

  /** The smaller of the blocks that can still be allocated and freed in this transaction. */
  #room(): number {
    const { avail, freed } = this.tree.alloc.remaining();
    return Math.min(avail, freed);
  }

  // Items that several handlers look at

  /** Returns the key and a copy of the value of the newest log_trees item of `rid`, or null. */
  newestLogTrees(rid: bigint): { key: Key; lt: LogTrees } | null {
    const item = prev(this.readTree, this.dirty.logsRoot, Key.of(ZONE_LOG_TREES, rid, 0, LAST_NR));
    if (item === null || item.key.zone !== ZONE_LOG_TREES || item.key.firstBig !== rid) return null;
    const lt = LogTrees.alloc();
    lt.bytes.set(exactly(item.val, LogTrees.SIZE, item.key));
    return { key: item.key, lt };
  }

  /**
   * Visits the log_trees items of a super in key order; the view is only valid in the call.
   */
  forEachLogTrees(visit: (lt: LogTrees, key: Key) => void, sb = this.dirty): void {
    forEachItem(this.readTree, sb.logsRoot, Key.ZEROS, (item) => {
      visit(LogTrees.at(exactly(item.val, LogTrees.SIZE, item.key)), item.key);
    });
  }

  // Work and commits

  /**
   * Runs `step` until it is finished, and resolves when a commit with all its changes is durable.
   * If the last commit fails, the changes stay in the dirty super, and a later commit writes them.
   * That is harmless for most requests, and the others pass `undo` to revert their changes
   * (transactions-and-logs §15).
   */
  run(step: Step, undo?: () => void): Promise<void> {
    return new Promise((resolve, reject) => this.#enqueue({ step, undo, resolve, reject }));
  }

  /**
   * Commits, and then calls `use`. No step runs until `use` ends, so until then the dirty super
   * equals the stable one.
   */
  whileStable<T>(use: () => T | Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const afterCommit = () => Promise.try(use).then(resolve, reject);
      this.#enqueue({ step: () => true, undo: undefined, resolve() {}, afterCommit, reject });
    });
  }

  #enqueue(work: Work): void {
    if (this.#refusal !== null) return work.reject(this.#refusal);
    this.#queue.push(work);
    this.#schedule();
  }

  /** Refuses everything from now on; resolves when no write is in flight. */
  stop(): Promise<void> {
    this.#refuse(new FsError(ENOLINK, "the server is stopping"));
    return this.#lastTurn;
  }

  #refuse(why: FsError): void {
    this.#refusal ??= why;
    for (const work of this.#queue.splice(0)) work.reject(this.#refusal);
  }

  /** Stops the store because its structures are damaged, and reports the damage. */
  #damaged(e: FsError): void {
    if (this.#refusal !== null) return;
    this.#refuse(e);
    this.options.onDamage?.(e);
  }

  #schedule(): void {
    if (this.#scheduled) return;
    this.#scheduled = true;
    (this.options.schedule ?? queueMicrotask)(this.#turn);
  }

  /**
   * Runs one step of each queued `Work`, commits once, and resolves each `Work` that has finished.
   */
  async #runTurn(): Promise<void> {
    const finished: Work[] = [];
    const unfinished: Work[] = [];
    for (const work of this.#queue.splice(0)) {
      try {
        if (!this.#hasRoomForStep) await this.#makeRoom(finished, unfinished);
        (work.step() ? finished : unfinished).push(work);
      } catch (e) {
        const error = asCorrupt(e, "the server's structures");
        work.reject(error);
        if (isDamage(error)) this.#damaged(error);
        else if (!(error instanceof FsError)) this.stop(); // a bug: commit nothing more
      }
    }
    if (finished.length + unfinished.length > 0) await this.#commitFor(finished, unfinished);
    this.#queue.unshift(...unfinished);
    this.#scheduled = false;
    if (this.#refusal !== null) this.#refuse(this.#refusal);
    else if (this.#queue.length > 0) this.#schedule();
  }

  /**
   * Commits, and resolves the entries of `finished`. If the commit fails, rejects the entries of
   * both lists and returns the error.
   */
  async #commitFor(finished: Work[], unfinished: Work[]): Promise<{ error: unknown } | null> {
    try {
      await this.#commit(unfinished.length > 0);
    } catch (e) {
      const error = asCorrupt(e, "the server's structures");
      if (isDamage(error)) this.#damaged(error);
      this.hasCommitFailed = error instanceof DeviceError;
      for (const work of finished.splice(0)) {
        work.undo?.();
        work.reject(error);
      }
      for (const work of unfinished.splice(0)) work.reject(error);
      return { error };
    }
    this.hasCommitFailed = false;
    for (const work of finished) work.resolve();
    for (const { afterCommit } of finished.splice(0)) if (afterCommit) await afterCommit();
    return null;
  }

  get #hasRoomForStep(): boolean {
    return this.hasRoom(this.metaPolicy.holdBudget);
  }

  /**
   * Commits until there is room for a step (transactions-and-logs §13.3). A commit refills the idle
   * list and makes freed blocks reusable, and the lists are swapped if the active ones still lack
   * room.
   */
  async #makeRoom(finished: Work[], unfinished: Work[]): Promise<void> {
    for (let tries = 0; !this.#hasRoomForStep; tries++) {
      if (tries === ROOM_COMMITS) {
        throw new FsError(ENOSPC, `${this.dev.name}: no metadata blocks left for the server`);
      }
      const failed = await this.#commitFor(finished, unfinished);
      if (failed !== null) throw failed.error;
    }
  }

  /**
   * Writes the dirty blocks and then the super block (transactions-and-logs §13.4). If it throws,
   * all changes stay dirty. Set `wantsRoom` if unfinished work follows. The next transaction then
   * uses the other avail list, which has been refilled.
   */
  async #commit(wantsRoom: boolean): Promise<void> {
    if (this.#refusal !== null) throw this.#refusal;
    const { alloc } = this.tree;
    this.#refillIdle();
    this.#drainIdle();
    alloc.finish();
    await this.writer.send(() => {});
    await this.cache.queue.flush();
    if (this.#refusal !== null) throw this.#refusal;
    this.dirty.seq = this.#counterValue;
    this.dirty.hdr.seq = this.stable.hdr.seq + 1n;
    sealBlock(this.#superBuf);
    await this.cache.queue.writeDurably({ buf: this.#superBuf, off: SUPER_OFFSET });
    this.stable.copyFrom(this.dirty);
    this.commits++;
    this.options.counters?.add("server_commit_worker");
    // If the freed blocks went back into the active avail list, keep using that list, unless room
    // is needed or space is short. The blocks that it hands out are adjacent, so the next commit
    // can write them in one call.
    const goesOn = alloc.committed() && !wantsRoom && !this.isShort && this.#hasRoomForStep;
    if (!goesOn) this.#active = this.#active === 0 ? 1 : 0;
    const avail = this.metaAvail.totalLen, freed = this.metaFreed.totalLen;
    if (avail < 2 * this.metaPolicy.reserved && freed > avail) {
      this.#availRoot = this.#availRoot === 0 ? 1 : 0;
    }
  }

  /**
   * Returns the idle freed list's blocks to `meta_alloc[F]`, if there are many or space is short.
   */
  #drainIdle(): void {
    if (this.isShort || this.idleFreed.totalNr >= this.metaPolicy.drainAt) {
      emptyList(this.tree, this.metaFreed, this.idleFreed);
    }
  }

  /**
   * Whether metadata space is so short that all freed blocks should be reused as soon as possible.
   */
  get isShort(): boolean {
    const { drainAt, reserved } = this.metaPolicy;
    return this.metaAvail.totalLen < reserved + drainAt;
  }

  #refillIdle(): void {
    const idle = this.#availHeads[1 - this.#active]!;
    const { serverLow, serverTarget, commitMinimum } = this.metaPolicy;
    try {
      fillList(this.tree, idle, this.metaAvail, serverLow, serverTarget);
    } catch (e) {
      const short = e instanceof FsError && e.errno === ENOSPC && idle.firstNr >= commitMinimum;
      if (!short) throw e;
    }
  }
}

/** Returns `val`, or throws CorruptError unless it has exactly `size` bytes (disk-format §19.1). */
export function exactly(val: Uint8Array, size: number, key: Key): Uint8Array {
  if (val.length !== size) {
    throw new CorruptError(`item ${key} has ${val.length} bytes instead of ${size}`);
  }
  return val;
}
