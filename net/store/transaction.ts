/**
 * The transaction of the server (transactions-and-logs §13): dirty and stable super, sequence
 * counter, the two double buffers of metadata space, and commits that many requests share.
 *
 * Invariants:
 * - Nothing that the stable super references is overwritten. Blocks come from the active avail list
 *   only; freed blocks go to the active freed list, or back into that avail list for later
 *   transactions (fs/trees/meta_alloc.ts); lists of clients are spliced onto the idle freed list;
 *   lists are filled from `meta_alloc[A]` and drained into `meta_alloc[F]`.
 *   Roles change only after a super write (§13.2).
 * - Only the super write switches state. Before it every block that it reaches is written and
 *   flushed, and nobody is answered until it is durable itself. A failure
 *   is reported to all who wait; what is dirty stays so and the next commit starts over. Blocks
 *   that were written are clean by then and move again when changed, so that a super that reached
 *   the device in spite of the error stays valid.
 * - While a commit waits for the device the server goes on: locks are granted, and the stable state
 *   is read. No step runs meanwhile, so what is being written does not change. A step that reads
 *   stops the thread.
 * - Steps of work run one after the other; whatever a step leaves behind, also when it throws an
 *   FsError, is consistent, because it will be in the next commit (transactions-and-logs T18).
 *   Anything else that is thrown is a defect: the store stops without writing, and the server with
 *   it. It also does where its structures are found damaged, since no later attempt would fare
 *   better.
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
import { asCorrupt, assert, CorruptError, FsError, isDamage } from "../../fs/io/errors.ts";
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
  /** The device's queue; without it commits stop the thread. */
  queue?: DeviceQueue | undefined;
  /** Block seqs. */
  random: Random;
  /**
   * How many clients share the volume, for reserves; mounted-client items are counted without it.
   */
  clientCount?: () => number;
  /**
   * Sends SYNC_LOG_TREES to a client (transactions-and-logs §16.2); unknown or disconnected ones
   * are ignored.
   */
  sendSync?: (rid: bigint) => void;
  /**
   * Is a log merge to begin with the next transaction, however little there is to merge? Asked
   * whenever one could begin; saying yes uses it up.
   */
  mergeNow?: () => boolean;
  /** Runs `turn` soon, after the requests of this loop turn have arrived. Default: a microtask. */
  schedule?: (turn: () => void) => void;
  /** One line for the administrator. */
  log?: (line: string) => void;
  /**
   * The server's own structures (log trees, allocators, lists) are provably damaged where a
   * client's transaction needs them: it could only ask for ever. Nothing more is written.
   */
  onDamage?: (e: FsError) => void;
  /** Block cache bytes. */
  cacheBytes?: number;
  /** Instead of `metaPolicy` of net/store/reserve.ts: tests that want many small commits. */
  metaPolicy?: (totalBlocks: number, clients: number) => MetaPolicy;
  counters?: Counters;
  /** Bytes of the data device now, for resizing; without it the data device cannot grow. */
  dataDeviceSize?: () => number;
  /** Without it nothing is discarded. */
  discards?: { readonly clock: Pick<Clock, "now">; readonly dataQueue: DeviceQueue };
}

/**
 * Work in steps. Each call changes structures and says whether the work is finished; if not, it is
 * called again after a commit. A step starts with room for `holdBudget` blocks.
 */
export type Step = () => boolean;

/** Who learns of the transactions of clients: net/store/merge_start.ts. */
export interface TransactionWatcher {
  /** `rid` is between two transactions; its log tree may be another one afterwards. */
  arrive(rid: bigint): void;
  opened(lt: LogTrees): void;
}

interface Work {
  readonly step: Step;
  /** Run when the commit after the last step failed. */
  readonly undo: (() => void) | undefined;
  readonly resolve: () => void;
  /** Run and waited for right after that commit has succeeded; never fails. */
  readonly afterCommit?: () => Promise<void>;
  readonly reject: (e: unknown) => void;
}

/** Byte offset of the super block. */
const SUPER_OFFSET = SUPER_BLKNO * SM_SIZE;

/** Commits that one handler may cause only to get room, before it is told ENOSPC. */
const ROOM_COMMITS = 8;

const LAST_NR = 0xffff_ffff_ffff_ffffn;

export class StoreCore {
  readonly cache: BlockCache;
  readonly writer: BlockWriter;
  /** What the next commit will make stable; changed by steps only. */
  readonly dirty: SuperBlock;
  /** The super that is on the device. */
  readonly stable: SuperBlock;
  /** Reads trees of either super; what does not match its reference there is corruption. */
  readonly readTree: Tree;
  /** Mounted-client items in the dirty super. */
  mountedCount = 0;
  /** Server commits written since opening. */
  commits = 0;
  watcher: TransactionWatcher = { arrive() {}, opened() {} };
  /** Why nothing is merged any more; the next server tries again. */
  mergeDamage: FsError | null = null;
  /** Free data blocks that nobody may get at present (discards.ts). */
  dataBeingDiscarded: BlockRange | null = null;
  /** Merged log trees wait to be freed. */
  mergeEnded: () => void = () => {};

  readonly #superBuf: Uint8Array;
  readonly #trees: readonly [AllocTree, AllocTree];
  readonly #availHeads: readonly AllocListHead[];
  readonly #freedHeads: readonly AllocListHead[];
  readonly #metaRoots: readonly AllocRoot[];
  #active: 0 | 1;
  #availRoot: 0 | 1;
  #counterValue: number;
  /** Why nothing is done any more. */
  #refusal: FsError | null = null;
  #queue: Work[] = [];
  #scheduled = false;
  #meta: MetaPolicy;
  #data: DataPolicy;
  #policyClients = -1;
  /** The turn that runs, or ran last. */
  #lastTurn = Promise.resolve();
  readonly #turn = () => void (this.#lastTurn = this.#runTurn());

  /** `superBuf`: the 4 KiB super block, verified by the caller; it becomes the dirty super. */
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
    // transactions-and-logs §14 steps 3 and 4: all lists and both trees hold free blocks only, so
    // any choice is safe.
    this.#active = this.#availHeads[1]!.totalNr > this.#availHeads[0]!.totalNr ? 1 : 0;
    this.#availRoot = this.#metaRoots[1]!.totalLen > this.#metaRoots[0]!.totalLen ? 1 : 0;
    this.#counterValue = dirty.seq;
    this.#meta = metaPolicy(dirty.totalMetaBlocks, 1);
    this.#data = dataPolicy(dirty.totalDataBlocks, 1);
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

  /** The tree context of the transaction: blocks from and to the active lists. */
  get tree(): AllocTree {
    return this.#trees[this.#active];
  }

  /** Where lists given back by clients are spliced. */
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
    return this.#data;
  }

  /** After the device totals changed. */
  totalsChanged(): void {
    this.#policyClients = -1;
  }

  #refreshPolicy(): void {
    const clients = this.options.clientCount?.() ?? this.mountedCount;
    if (clients === this.#policyClients) return;
    this.#policyClients = clients;
    this.#meta = (this.options.metaPolicy ?? metaPolicy)(this.dirty.totalMetaBlocks, clients);
    this.#data = dataPolicy(this.dirty.totalDataBlocks, clients);
  }

  /** Gives back a client's list. */
  splice(list: AllocListHead): void {
    absorbList(this.tree, this.idleFreed, list);
  }

  /**
   * Makes what a client freed available, to itself as far as its list has room. What it freed in a
   * transaction that becomes stable with this one may be given back at once: it is used behind
   * both.
   */
  takeFreed(avail: AllocListHead, freed: AllocListHead): void {
    const { clientKeeps, clientLow, clientTarget } = this.metaPolicy;
    const wanted = avail.firstNr < clientLow || this.isShort;
    if (!wanted && freed.totalNr <= clientKeeps) return;
    recycleList(this.tree, avail, freed, clientTarget);
    if (freed.totalNr > clientKeeps || this.isShort) this.splice(freed);
  }

  /** Refills a client's list as far as the reserve allows (see net/store/reserve.ts). */
  refillClientList(list: AllocListHead): void {
    const { clientLow, clientTarget, floor, merging } = this.metaPolicy;
    if (list.firstNr >= clientLow) return;
    const spare = this.metaAvail.totalLen - floor - merging;
    if (spare <= 0) return;
    const target = Math.min(clientTarget, list.firstNr + spare);
    fillList(this.tree, list, this.metaAvail, target, target);
  }

  /**
   * Moves up to `total` blocks of free extents, within what this transaction can afford. False:
   * call again after a commit. True: done, or `src` is empty.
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
   * Reads all of a small tree. Changes of its items that follow in this step, with room for them,
   * need nothing of the device: they are done all or, where this throws, none.
   */
  prepare(root: BtreeRoot): void {
    this.tree.alloc.prepare();
    forEachItem(this.readTree, root, Key.ZEROS, () => {});
  }

  /**
   * Can a step that has begun still allocate and free so many blocks and leave the commit its own?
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

  /** The log_trees item of `rid` with the greatest nr, its value a copy. */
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
   * Runs `step` until it is finished; resolves when a commit with all its effects is durable.
   * `undo` takes back what must not stay in effect when that commit fails; most effects may
   * (transactions-and-logs §15).
   */
  run(step: Step, undo?: () => void): Promise<void> {
    return new Promise((resolve, reject) => this.#enqueue({ step, undo, resolve, reject }));
  }

  /** Commits, and then calls `use`. Until that ends no step runs: the dirty super is the stable one. */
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

  /** What is stored cannot be worked on. */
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

  /** One batch: a step of every queued work, one commit, the answers. */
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
        else if (!(error instanceof FsError)) this.stop(); // a defect: what it touched stays unwritten
      }
    }
    if (finished.length + unfinished.length > 0) await this.#commitFor(finished, unfinished);
    this.#queue.unshift(...unfinished);
    this.#scheduled = false;
    if (this.#refusal !== null) this.#refuse(this.#refusal);
    else if (this.#queue.length > 0) this.#schedule();
  }

  /**
   * Commits and answers. On failure every work of the batch learns of it; the error is returned.
   */
  async #commitFor(finished: Work[], unfinished: Work[]): Promise<{ error: unknown } | null> {
    try {
      await this.#commit(unfinished.length > 0);
    } catch (e) {
      const error = asCorrupt(e, "the server's structures");
      if (isDamage(error)) this.#damaged(error);
      for (const work of finished.splice(0)) {
        work.undo?.();
        work.reject(error);
      }
      for (const work of unfinished.splice(0)) work.reject(error);
      return { error };
    }
    for (const work of finished) work.resolve();
    for (const { afterCommit } of finished.splice(0)) if (afterCommit) await afterCommit();
    return null;
  }

  get #hasRoomForStep(): boolean {
    return this.hasRoom(this.metaPolicy.holdBudget);
  }

  /**
   * Commits until a step may begin (transactions-and-logs §13.3): each swaps lists and brings freed
   * blocks nearer.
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
   * transactions-and-logs §13.4. Throws with everything dirty kept. `wantsRoom`: work goes on behind
   * this commit, and may wait for a full list.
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
    // A list that got back what it gave goes on: its blocks stay neighbours, written by one call.
    const goesOn = alloc.committed() && !wantsRoom && !this.isShort && this.#hasRoomForStep;
    if (!goesOn) this.#active = this.#active === 0 ? 1 : 0;
    const avail = this.metaAvail.totalLen, freed = this.metaFreed.totalLen;
    if (avail < 2 * this.metaPolicy.reserved && freed > avail) {
      this.#availRoot = this.#availRoot === 0 ? 1 : 0;
    }
  }

  /** Brings freed blocks back, when there are enough of them or space is short. */
  #drainIdle(): void {
    if (this.isShort || this.idleFreed.totalNr >= this.metaPolicy.drainAt) {
      emptyList(this.tree, this.metaFreed, this.idleFreed);
    }
  }

  /** Freed blocks are wanted, wherever they are. */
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

/** `val`, checked to have the one length that server items of its kind have (disk-format §19.1). */
export function exactly(val: Uint8Array, size: number, key: Key): Uint8Array {
  if (val.length !== size) {
    throw new CorruptError(`item ${key} has ${val.length} bytes instead of ${size}`);
  }
  return val;
}
