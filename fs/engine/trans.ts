/**
 * The client's transaction (transactions-and-logs §11, §12): one is open at any time after mount; a
 * commit writes it and opens the next. After a commit for a walk (trans_lock.ts) the mount rests in
 * "reopening", until somebody needs a transaction or one is due.
 *
 *   none ─ open() ─► open ─ commit ─► draining ─► writing ─ COMMIT_LOG_TREES ─► reopening ─► open
 *
 * Invariants:
 * - Holds are taken only while open or draining, and an operation applies in the same turn of the
 *   event loop, so everything a commit finds belongs together. Items do not change while "writing"
 *   or "reopening"; reading goes on, and writes are deferred (deferred_writes.ts). A commit whose
 *   data device falls silent goes back to draining (commit_data.ts).
 * - Order on the devices: file data and metadata blocks, a flush of both, then the super write that is
 *   the commit point (transactions-and-logs §2 R3), by the server after COMMIT_LOG_TREES. Both
 *   devices are flushed before that message, unless the server runs in this process
 *   (`ServerLink.ownServer`): that flushes the metadata device itself between receiving the message
 *   and writing the super. No server is told of a commit before its file data is durable and its
 *   blocks are written, so a server never waits for a mount's devices.
 * - The next transaction's blocks are used after GET_LOG_TREES is answered, which an own server
 *   gets together with COMMIT_LOG_TREES, to be done in this order by one server commit
 *   (transactions-and-logs §28 point 8).
 * - A transaction cannot be given up: a step that fails is repeated after 2 s, from where it
 *   stopped, until it succeeds or the mount is aborted (ENOLINK). Where stored structures of its
 *   own (log tree, allocators) are damaged, which no repetition repairs, it is aborted: nothing of
 *   it is stable.
 * - A hold is only given with the space that it needs (trans_space.ts), and not during a pause
 *   (trans_pause.ts).
 */

import { CMD_COMMIT_LOG_TREES, CMD_GET_LOG_TREES, CMD_SYNC_LOG_TREES } from "../../format/wire.ts";
import { FormatError } from "../../format/bytes.ts";
import { EIO, ENOENT, ENOLINK } from "../../format/errno.ts";
import { LogTrees } from "../../format/log_trees.ts";
import { BlockWriter } from "../trees/block_cache.ts";
import { DataAllocator, type DataPiece } from "../trees/data_alloc.ts";
import type { Device } from "../io/device.ts";
import type { DeviceQueue } from "../io/device_queue.ts";
import { sleep, type TimerId } from "../io/env.ts";
import {
  asCorrupt,
  assert,
  AssertionError,
  CorruptError,
  errnoError,
  errnoOf,
  FsError,
  isDamage,
} from "../io/errors.ts";
import { ListAllocator } from "../trees/meta_alloc.ts";
import type { HoldOptions, Op, Transactions } from "./op.ts";
import type { Roots } from "./roots.ts";
import { appendSrch } from "../trees/srch_file.ts";
import { CommitData, type Freezing } from "./commit_data.ts";
import { type CommitEnv, CommitSteps } from "./commit_steps.ts";
import { PoolDiscards } from "./pool_discards.ts";
import { Room } from "./trans_room.ts";
import { DATA_REFILL_BLOCKS, type Opened, type SpaceEnv, TransSpace } from "./trans_space.ts";
import { TransLock } from "./trans_lock.ts";
import { TransPause } from "./trans_pause.ts";
import type { LockClient } from "./lock_client.ts";
import type { DeferredWrites } from "./deferred_writes.ts";

/**
 * How long a transaction without changes stays open, which the cluster relies on; also one with
 * changes, unless the option `commit` says otherwise.
 */
const COMMIT_INTERVAL_MS = 10_000;
/** What others get of the server's time before it opens a transaction that nobody waits for. */
const PAUSE_MS = 2;
const CLEAN_CHUNK_PAGES = 64;
const NO_PAYLOAD = new Uint8Array(0);

export interface TransEnv extends CommitEnv, SpaceEnv {
  readonly meta: Device;
  readonly data: Device;
  readonly dataQueue: DeviceQueue;
  readonly deferred: DeferredWrites;
  readonly roots: Roots;
  readonly locks: LockClient;
  readonly options: { readonly commitSeconds: number };
  /**
   * A commit met something that cannot be, or damage that no repetition gets around; the
   * transaction was aborted.
   */
  readonly onDefect: (e: AssertionError | FsError) => void;
}

type State = "none" | "open" | "draining" | "writing" | "reopening" | "dead";

/** A point that a commit reaches, or fails to reach. */
class Milestone {
  readonly promise: Promise<void>;
  pass: () => void = () => {};
  fail: (e: FsError) => void = () => {};

  constructor() {
    this.promise = new Promise((resolve, reject) => {
      this.pass = resolve;
      this.fail = reject;
    });
    this.promise.catch(() => {});
  }
}

/** One commit under way. */
interface Cycle {
  /** The server has it: fsync is answered. */
  readonly durable: Milestone;
  /** Items are clean: locks may go. */
  readonly itemsClean: Milestone;
  /** The next transaction is open. */
  readonly opened: Milestone;
  /** Items can change again: in the next transaction, or in this one. */
  thawed: Milestone;
  /** Somebody waits for the next transaction. */
  wanted: boolean;
}

interface SrchEntry {
  hash: bigint;
  ino: number;
  id: number;
}

export class Trans implements Transactions {
  /** This mount got another log tree: there may be something to merge. */
  onNewLogTree: () => void = () => {};
  /** An operation is about to change something, or changes were committed. */
  onChange: () => void = () => {};
  /** Holds that were asked for: while it stays the same no operation changed an item. */
  holds = 0;
  /** Data blocks that were allocated since the mount began, and those of them that are committed. */
  dataTaken = 0;
  dataCommitted = 0;
  readonly lock: TransLock;
  readonly discards: PoolDiscards;
  readonly pauses: TransPause;
  #state: State = "none";
  #open: Opened | null = null;
  #seq = 0;
  #cycle: Cycle | null = null;
  #commits = 0;
  #srch: SrchEntry[] = [];
  #inodeDelta = 0;
  #deadline: TimerId | null = null;
  #openedAt = 0;
  #closing = false;
  #isLast = false;
  /** The next transaction was asked for and is not open yet. */
  #nextAsked = false;
  /** The server has asked for the commit of the transaction that is about to open. */
  #syncAsked = false;
  /** The first transaction is open, or will never be. */
  #began: Promise<unknown> = Promise.resolve();
  /** The transaction ends, or has ended, for a walk. */
  #resting = false;
  /** While the lock of open transactions is being given up, the next one is not asked for. */
  #barred: Promise<void> | null = null;
  #endPause: () => void = () => {};
  readonly #writer: BlockWriter;
  readonly #steps: CommitSteps;
  readonly #data: CommitData;
  readonly #space: TransSpace;

  constructor(private readonly env: TransEnv) {
    this.#writer = new BlockWriter(env.cache);
    this.#steps = new CommitSteps(env, this);
    const { clock, dataQueue, cache: { queue: metaQueue } } = env;
    this.discards = new PoolDiscards({ clock, metaQueue, dataQueue, opened: () => this.#opened() });
    this.#data = new CommitData(env, this.#steps, this.discards);
    this.#space = new TransSpace(env, {
      opened: () => this.#opened(),
      isEmpty: () => this.#isEmpty,
      commit: () => this.commit(),
    });
    this.pauses = new TransPause(env.clock, env.log);
    this.lock = new TransLock(env.locks, env.clock);
    env.locks.onLoseTransactions = (release) => this.#endForWalk(release);
    env.link.setHandler(CMD_SYNC_LOG_TREES, (_payload, respond) => {
      respond(NO_PAYLOAD);
      if (this.#state === "open" && !this.#closing) this.#start();
      // A commit that has not asked for the next transaction yet is what the server wants.
      else this.#syncAsked = this.#nextAsked;
      if (this.#resting && this.#cycle !== null) this.#want(this.#cycle);
    });
  }

  // ---- what others may ask ----

  /** "T": the number of the transaction that is or was open last. */
  get seq(): number {
    return this.#seq;
  }
  /** Commits since mount. */
  get commits(): number {
    return this.#commits;
  }
  /** The number of the commit that is under way, from 1; 0: there is none. Reopening is its last step. */
  get commitUnderWay(): number {
    if (this.#cycle === null) return 0;
    if (this.#state !== "reopening") return this.#commits + 1;
    return this.#nextAsked ? this.#commits : 0;
  }
  get state(): State {
    return this.#state;
  }
  /** Data blocks that `allocData` can give without another hold. */
  get dataReserved(): number {
    return this.#open === null ? 0 : this.#open.data.reserved;
  }
  /** Data blocks that the next commit makes reusable. */
  get dataFreed(): number {
    return this.#open === null ? 0 : this.#open.data.freedBlocks;
  }

  /** A commit is being written: no item can change. */
  get isFrozen(): boolean {
    return this.#state === "writing" || this.#state === "reopening";
  }

  /** No transaction will be opened before one is needed. */
  get isResting(): boolean {
    return this.#resting;
  }

  /** Whether the next transaction can be counted on to have so many data blocks, and metadata. */
  expectsSpace(dataBlocks: number): boolean {
    const { lt, data } = this.#opened();
    return !lt.metaAvail.isLow && !lt.dataAvail.isLow && data.available >= 4 * dataBlocks;
  }

  /** What may free space when there is none: resolves when pending deletions are done. */
  onNoSpace(drain: () => Promise<void>): void {
    this.#space.drain = drain;
  }

  // ---- gathering ----

  /** @internal Op.transSeq. */
  openSeq(op: Op): number {
    if (this.#state !== "open" && this.#state !== "draining") {
      if (this.#state === "dead") throw errnoError(ENOLINK);
      assert(this.#cycle !== null, "a hold before the first transaction is open");
      this.#want(this.#cycle);
      op.waitPinned(this.#cycle.thawed.promise);
    }
    const { applied } = this.env.deferred;
    if (applied !== null && !op.passesDeferred) op.wait(applied);
    return this.#seq;
  }

  /** @internal Op.hold. */
  hold(op: Op, options: HoldOptions): number {
    const { ended } = this.pauses;
    if (ended !== null && !op.passesDeferred) op.wait(ended);
    this.holds++;
    this.onChange();
    const seq = this.openSeq(op);
    if (options.dataBlocks && this.discards.inFlight !== null) {
      op.waitPinned(this.discards.inFlight);
    }
    this.#space.reserve(op, options, this.#srch.length);
    return seq;
  }

  // ---- applying ----

  /**
   * Up to `count` neighbouring blocks, within what the hold's `dataBlocks` promised; from `after`
   * on if they are free.
   */
  allocData(op: Op, count: number, after = 0): DataPiece {
    op.assertHolding();
    const piece = this.#opened().data.alloc(count, after);
    this.dataTaken += piece.len;
    return piece;
  }

  /** Gives data blocks back; reusable after the next commit. */
  freeData(op: Op, blkno: number, len: number): void {
    op.assertHolding();
    this.#opened().data.free(blkno, len);
  }

  /** Inodes created (1) or deleted (−1). */
  addInodes(op: Op, n: number): void {
    op.assertHolding();
    this.#inodeDelta += n;
  }

  /** Records an entry of the search log (items-and-operations §12.8). */
  appendSrch(op: Op, hash: bigint, ino: number, id: number): void {
    op.assertHolding();
    this.#srch.push({ hash, ino, id });
  }

  // ---- commits ----

  /** See Pausing. */
  pause(): Promise<void> {
    return this.pauses.begin(() => this.sync());
  }

  resume(): void {
    this.pauses.end();
  }

  /** Everything is committed, and stays so. */
  get isPaused(): boolean {
    return this.pauses.isComplete;
  }

  /** Nothing would be lost without a commit. */
  get nothingToCommit(): boolean {
    return this.isPaused || (this.#isEmpty && this.env.deferred.applied === null);
  }

  get #isEmpty(): boolean {
    return this.env.items.dirtyItems === 0 && this.#srch.length === 0 && this.#inodeDelta === 0 &&
      (this.#open === null || !this.#open.data.used) && !this.env.dirtyData.isDirty;
  }

  /**
   * Resolves when everything done up to now is durable; at once when nothing was. Rejects with
   * ENOLINK, and only after an abort.
   */
  sync(): Promise<void> {
    return this.env.deferred.applied?.then(() => this.#sync()) ?? this.#sync();
  }

  #sync(): Promise<void> {
    if (this.#state === "dead") return Promise.reject(errnoError(ENOLINK));
    // An empty commit may be waiting for a server.
    if (this.isPaused) return Promise.resolve();
    if (this.#state === "draining") this.env.dirtyData.hurry();
    if (this.#cycle !== null) return this.#cycle.durable.promise;
    if (this.#isEmpty || this.#state === "none") return Promise.resolve();
    return this.#start().durable.promise;
  }

  /** A whole commit, dirty or not: resolves when the next transaction is open. */
  commit(): Promise<void> {
    if (this.#state === "dead") return Promise.reject(errnoError(ENOLINK));
    return this.#want(this.#cycle ?? this.#start()).opened.promise;
  }

  /** @internal For a lock that goes: resolves when its items are clean. */
  makeClean(): Promise<void> {
    if (this.#state === "dead") return Promise.reject(errnoError(ENOLINK));
    // Closed: the last commit left nothing.
    if (this.#cycle === null && this.#state === "none") return Promise.resolve();
    return (this.#cycle ?? this.#start()).itemsClean.promise;
  }

  /** Opens the first transaction; an error fails the mount. */
  open(): Promise<void> {
    const opened = this.#openFirst();
    this.#began = opened.catch(() => {});
    return opened;
  }

  async #openFirst(): Promise<void> {
    assert(this.#state === "none", "a transaction is opened twice");
    const lt = await this.#getLogTrees();
    try {
      this.#install(lt);
    } catch (e) {
      throw asCorrupt(e, "the log tree that the server gave");
    }
  }

  /**
   * Unmount: one last commit; no operations any more. It opens no transaction, which would hold the
   * indexes back for as long as a member has to stay for the quorum.
   */
  async close(): Promise<void> {
    this.#closing = true;
    if (this.#state === "none" || this.#state === "dead") return;
    // One that is under way may have begun before the last change.
    while (this.#cycle !== null) await this.#want(this.#cycle).opened.promise;
    this.#isLast = true;
    await this.#start().opened.promise;
  }

  /** Forced unmount: nothing is written any more, everything that waits fails. */
  abort(): void {
    if (this.#state === "dead") return;
    this.#state = "dead";
    this.#clearDeadline();
    this.#endPause();
    const error = errnoError(ENOLINK);
    const cycle = this.#cycle;
    if (cycle !== null) {
      for (const g of [cycle.durable, cycle.itemsClean, cycle.opened, cycle.thawed]) {
        g.fail(error);
      }
    }
  }

  /** Commits all that was done up to now, and calls `release` while no transaction is open. */
  async #endForWalk(release: () => void): Promise<void> {
    await this.#began;
    await this.env.deferred.applied;
    const barred = Promise.withResolvers<void>();
    this.#barred = barred.promise;
    try {
      if (this.#nextAsked) await this.#cycle?.opened.promise;
      this.checkAlive();
      if (this.#state !== "none") {
        this.#resting = true;
        await (this.#cycle ?? this.#start()).durable.promise;
      }
      release();
    } finally {
      this.#barred = null;
      barred.resolve();
    }
  }

  #opened(): Opened {
    assert(this.#open !== null, "no transaction was ever open");
    return this.#open;
  }

  #start(): Cycle {
    assert(this.#state === "open" && this.#cycle === null, `a commit starts while ${this.#state}`);
    const cycle: Cycle = {
      durable: new Milestone(),
      itemsClean: new Milestone(),
      opened: new Milestone(),
      thawed: new Milestone(),
      wanted: false,
    };
    this.#cycle = cycle;
    this.#state = this.#data.mayWait ? "draining" : "writing";
    this.#clearDeadline();
    this.#run(cycle).catch((e: unknown) => {
      if (this.#state === "dead" && e instanceof FsError) return;
      this.abort();
      if (isDamage(e)) {
        const what = `commit of transaction ${this.#seq}: ${e.message}; run fsck`;
        this.env.onDefect(new CorruptError(what, true));
        return;
      }
      const defect = new AssertionError(`commit of transaction ${this.#seq} is broken: ${e}`);
      defect.cause = e;
      this.env.onDefect(defect);
    });
    return cycle;
  }

  /** transactions-and-logs §11.6, with the steps that may fail each repeated on its own. */
  async #run(cycle: Cycle): Promise<void> {
    const { env } = this;
    const { lt } = this.#opened();
    const { items } = env;
    // The operation that asked may still be running.
    await null;
    this.#steps.beginSlice();
    await this.#data.drain(this.#freezing(cycle));
    const wrote = await this.#writeMetadata();
    if (wrote && !env.link.ownServer) {
      await this.#steps.run("flushing the metadata device", () => env.cache.queue.flush());
    }
    const { opened } = await this.#steps.run("COMMIT_LOG_TREES", () => this.#commitLogTrees(lt));
    // Whatever was read before may lack what is evicted from now on.
    env.roots.forget();
    this.dataCommitted = this.dataTaken;
    cycle.durable.pass();
    this.#commits++;
    if (items.dirtyItems > 0) this.onChange();
    while (!items.markClean(CLEAN_CHUNK_PAGES)) await this.#steps.slice();
    this.#state = "reopening";
    cycle.itemsClean.pass();
    const next = this.#isLast ? null : await this.#getNext(cycle, opened);
    if (next === null) this.#state = "none";
    else this.#install(next);
    this.#cycle = null;
    cycle.opened.pass();
    cycle.thawed.pass();
  }

  /** `opened`: the answer to a request that went with the commit. */
  async #getNext(cycle: Cycle, opened: Promise<LogTrees> | null): Promise<LogTrees> {
    if (opened === null) await this.#pause(cycle);
    return await this.#steps.run("GET_LOG_TREES", async () => {
      const asked = opened ?? this.#getLogTrees();
      opened = null;
      const lt = await asked;
      // A server that took the two requests in the other order told of the transaction that ends.
      return this.#follows(lt) ? lt : await this.#getLogTrees();
    });
  }

  #freezing(cycle: Cycle): Freezing {
    return {
      freeze: () => {
        this.checkAlive();
        this.#state = "writing";
      },
      thaw: () => {
        if (this.#state === "dead") return;
        this.#state = "draining";
        cycle.thawed.pass();
        cycle.thawed = new Milestone();
      },
    };
  }

  /** Whether there was any block to write. */
  async #writeMetadata(): Promise<boolean> {
    const { lt, tree, data } = this.#opened();
    await this.#steps.insertItems(lt, tree);
    await this.#steps.change("writing allocators", () => {
      for (let e = this.#srch.at(-1); e !== undefined; e = this.#srch.at(-1)) {
        appendSrch(tree, lt.srchFile, e.hash, e.ino, e.id);
        this.#srch.pop();
      }
      data.finish();
      tree.alloc.finish();
    });
    lt.inodeCountDelta += this.#inodeDelta;
    this.#inodeDelta = 0;
    if (this.#writer.dirtyCount === 0) return false;
    await this.#steps.run("writing metadata", () => this.#writer.send(() => this.#steps.slice()));
    return true;
  }

  /**
   * Opening a transaction takes another server a commit. Where nobody waits for it here, those go
   * first who waited for this commit elsewhere: they get their lock and read what is under it.
   */
  async #pause(cycle: Cycle): Promise<void> {
    if (cycle.wanted || this.#closing) await sleep(this.env.clock, 0);
    else await this.#untilWanted(PAUSE_MS);
    if (this.#resting && !cycle.wanted && !this.#closing) {
      await this.#untilWanted(COMMIT_INTERVAL_MS - PAUSE_MS);
    }
    while (this.#barred !== null) await this.#barred;
    this.#resting = false;
    // At once: nothing may take the lock away between the bar and the request.
    this.#nextAsked = true;
  }

  async #untilWanted(ms: number): Promise<void> {
    await new Promise<void>((resolve) => {
      const timer = this.env.clock.setTimer(ms, resolve);
      this.#endPause = () => {
        this.env.clock.clearTimer(timer);
        resolve();
      };
    });
    this.#endPause = () => {};
  }

  #want(cycle: Cycle): Cycle {
    cycle.wanted = true;
    this.#endPause();
    return cycle;
  }

  /** @internal Throws ENOLINK after an abort. */
  checkAlive(): void {
    if (this.#state === "dead") throw errnoError(ENOLINK);
  }

  /**
   * COMMIT_LOG_TREES; resolves when the commit is durable. An own server gets GET_LOG_TREES right
   * behind it and makes both stable in one commit; `opened` is the promise of its answer. Not when
   * space is low: then the server's commit between the two brings freed blocks nearer to reuse.
   */
  async #commitLogTrees(lt: LogTrees): Promise<{ opened: Promise<LogTrees> | null }> {
    const { link } = this.env;
    // On small devices a pool is flagged long before it runs out.
    const lacksData = lt.dataAvail.isLow && lt.dataAvail.totalLen < DATA_REFILL_BLOCKS / 4;
    // A repetition stays paired, whoever leads now: it may need the second answer as its proof.
    const goesOn = !this.#resting && !this.#isLast;
    const paired = this.#nextAsked ||
      (link.ownServer && goesOn && !lt.metaAvail.isLow && !lacksData);
    const committed = link.request(CMD_COMMIT_LOG_TREES, lt.bytes);
    committed.catch(() => {}); // Looked at below.
    const opened = paired ? this.#getLogTrees() : null;
    opened?.catch(() => {}); // Looked at below, or in the next step.
    if (opened === null) {
      await committed;
      return { opened };
    }
    try {
      await committed;
    } catch (e) {
      // Sent again, it is refused once the transaction behind it was opened (transactions-and-logs
      // §15.3). The other answer then shows the tree as it is stable, or the one that follows it: a
      // finalized tree hands its numbers on (§16.3), and is gone once it is merged.
      if (errnoOf(e) !== EIO && errnoOf(e) !== ENOENT) throw e;
      const next = await opened;
      if (next.nr < lt.nr || next.commitTransSeq !== lt.getTransSeq) throw e;
    }
    return { opened };
  }

  /** Does the server's answer open a transaction behind the one that ends? */
  #follows(next: LogTrees): boolean {
    return next.getTransSeq > this.#seq;
  }

  async #getLogTrees(): Promise<LogTrees> {
    this.#nextAsked = true;
    this.lock.cover();
    const payload = await this.env.link.request(CMD_GET_LOG_TREES, NO_PAYLOAD);
    if (payload.length !== LogTrees.SIZE) throw new FormatError("a log tree of a wrong size");
    return LogTrees.at(payload);
  }

  /** The received transaction is the open one from now on. */
  #install(lt: LogTrees): void {
    const { env } = this;
    this.checkAlive();
    // The blocks that came may be of a part that the device has since shortly.
    env.meta.grow?.();
    const alloc = new ListAllocator(
      { cache: env.cache, writer: this.#writer },
      lt.metaAvail,
      lt.metaFreed,
      { deviceBlocks: env.cache.deviceBlocks, circular: true },
    );
    const tree = { cache: env.cache, writer: this.#writer, alloc };
    const isNew = lt.nr !== this.#open?.lt.nr;
    this.#open = {
      lt,
      tree,
      data: new DataAllocator(lt, tree, env.data),
      room: new Room(tree, lt, env.items),
    };
    assert(lt.getTransSeq > this.#seq, "transaction numbers do not grow");
    this.#seq = lt.getTransSeq;
    env.items.beginTransaction(this.#seq, lt.nr);
    this.#state = "open";
    this.#openedAt = env.clock.now();
    if (this.#syncAsked) this.#deadline = env.clock.setTimer(0, () => this.#start());
    else this.#commitWhenDue();
    this.#nextAsked = this.#syncAsked = false;
    if (isNew) this.onNewLogTree();
  }

  /** The option `commit` has changed. */
  reschedule(): void {
    if (this.#state !== "open") return;
    this.#clearDeadline();
    this.#commitWhenDue();
  }

  #commitWhenDue(): void {
    const { clock, options } = this.env, age = clock.now() - this.#openedAt;
    const chosen = options.commitSeconds * 1000 || COMMIT_INTERVAL_MS, isEmpty = this.#isEmpty;
    const left = (isEmpty ? COMMIT_INTERVAL_MS : chosen) - age;
    // An empty one may get a change at any moment.
    // Rounded up: a remainder too small for the clock to add would never pass.
    const ms = Math.ceil(Math.max(0, Math.min(left, chosen)));
    this.#deadline = clock.setTimer(ms, () => left <= 0 ? this.#start() : this.#commitWhenDue());
  }

  #clearDeadline(): void {
    if (this.#deadline !== null) this.env.clock.clearTimer(this.#deadline);
    this.#deadline = null;
  }
}
