/**
 * Runs this mount's transactions (transactions-and-logs §11, §12). A commit writes the open
 * transaction and opens the next one. The last commit of an unmount opens none. After a commit for
 * a walk of an inode index (trans_lock.ts), the mount *rests* in the state "reopening", until a
 * transaction is needed or the commit interval has passed.
 *
 *   none ─ open() ─► open ─ commit ─► draining ─► writing ─ COMMIT_LOG_TREES ─► reopening ─► open
 *
 * Invariants:
 * - Holds are taken only while open or draining, and an operation applies in the same turn of the
 *   event loop, so a commit never contains half an operation. Items do not change while "writing"
 *   or "reopening"; reading goes on, and writes wait or are deferred (deferred_writes.ts). If the
 *   data device stops answering, the commit goes back to draining (commit_data.ts).
 * - File data and metadata blocks are written and flushed first. Then, after COMMIT_LOG_TREES, the
 *   server writes the super block, which is the commit point (transactions-and-logs §2 R3). The
 *   mount flushes the data device before that message, and also the metadata device unless the
 *   server runs in this process (`ServerLink.ownServer`). Such a server flushes the metadata device
 *   itself between receiving the message and writing the super. No server is told of a commit
 *   before its file data is durable and its blocks are written, so a server never waits for a
 *   mount's devices.
 * - The next transaction's blocks are used only after GET_LOG_TREES is answered. A server in this
 *   process gets that request together with COMMIT_LOG_TREES, and handles both in order in one
 *   server commit (transactions-and-logs §28 point 8).
 * - A transaction cannot be abandoned: a step that fails is repeated after 2 s, from where it
 *   stopped, until it succeeds or the mount is aborted (ENOLINK). If its own stored structures (log
 *   tree, allocators) are damaged, no retry can help. It is then aborted, and none of it becomes
 *   stable.
 * - A hold is granted only with the space that it needs (trans_space.ts), and not during a pause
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
import { type Opened, type SpaceEnv, TransSpace } from "./trans_space.ts";
import { TransLock } from "./trans_lock.ts";
import { TransPause } from "./trans_pause.ts";
import type { LockClient } from "./lock_client.ts";
import type { DeferredWrites } from "./deferred_writes.ts";

/**
 * The longest time that an empty transaction stays open. The cluster relies on this limit. It also
 * applies to a transaction with changes, unless the option `commit` sets another.
 */
const COMMIT_INTERVAL_MS = 10_000;
/**
 * If nothing waits for the next transaction, it is requested after this pause, so that the server
 * can serve other mounts first.
 */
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
  readonly options: SpaceEnv["options"] & { readonly commitSeconds: number };
  /**
   * Called after the transaction was aborted, because a commit met an impossible state, or damage
   * that no retry can get around.
   */
  readonly onDefect: (e: AssertionError | FsError) => void;
}

/** A data pool that the server cannot refill to this size (64 MiB) is about to run out. */
const SCARCE_DATA_BLOCKS = 16384;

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
  /** Passed when the server has made the commit durable, so that fsync can return. */
  readonly durable: Milestone;
  /** Passed when the items are marked clean, so that their locks can be given up. */
  readonly itemsClean: Milestone;
  /** Passed when the next transaction is open. */
  readonly opened: Milestone;
  /**
   * Passed when items can change again. That is when the next transaction opens, or when a slow
   * data device makes this commit allow changes again (commit_data.ts).
   */
  thawed: Milestone;
  /** True if something is waiting for the next transaction. */
  wanted: boolean;
}

interface SrchEntry {
  hash: bigint;
  ino: number;
  id: number;
}

export class Trans implements Transactions {
  /** Called when this mount gets a new log tree, after which there may be something to merge. */
  onNewLogTree: () => void = () => {};
  /**
   * Called when an operation is about to change something, and when changes have been committed.
   */
  onChange: () => void = () => {};
  /**
   * Counts the requests for holds. As long as it stays the same, no operation has changed an item.
   */
  holds = 0;
  /** The number of data blocks allocated since the mount began. */
  dataTaken = 0;
  /** The value of `dataTaken` at the last commit. */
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
  /** True if the next transaction has been requested from the server and is not open yet. */
  #nextAsked = false;
  /** True if the server has asked us to commit the transaction that is about to open. */
  #syncAsked = false;
  /** Resolves when the first transaction is open, or has failed to open. */
  #began: Promise<unknown> = Promise.resolve();
  /**
   * True if the transaction is being committed, or was committed, because a walk of an inode index
   * asked for that (trans_lock.ts). The next transaction is then postponed.
   */
  #resting = false;
  /**
   * Set while the lock of open transactions is being given up. The next transaction is not
   * requested until it resolves.
   */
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
      // Commit the next transaction too, but only if it has been requested already. Otherwise the
      // commit under way satisfies the server.
      else this.#syncAsked = this.#nextAsked;
      if (this.#resting && this.#cycle !== null) this.#want(this.#cycle);
    });
  }

  // ---- state ----

  /**
   * The number of the open transaction ("T" in the specification), or of the last one if none is
   * open.
   */
  get seq(): number {
    return this.#seq;
  }
  /** The number of commits since the mount began. */
  get commits(): number {
    return this.#commits;
  }
  /**
   * The ordinal of the commit under way, counting from 1, or 0 if there is none. Opening the next
   * transaction counts as part of the commit, but the pause before requesting it does not.
   */
  get commitUnderWay(): number {
    if (this.#cycle === null) return 0;
    if (this.#state !== "reopening") return this.#commits + 1;
    return this.#nextAsked ? this.#commits : 0;
  }
  get state(): State {
    return this.#state;
  }
  /** The number of data blocks that `allocData` can allocate without another hold. */
  get dataReserved(): number {
    return this.#open === null ? 0 : this.#open.data.reserved;
  }
  /** The number of freed data blocks that the next commit makes reusable. */
  get dataFreed(): number {
    return this.#open === null ? 0 : this.#open.data.freedBlocks;
  }

  /**
   * True while no item can change, because a commit is being written or the next transaction is not
   * open yet.
   */
  get isFrozen(): boolean {
    return this.#state === "writing" || this.#state === "reopening";
  }

  /**
   * True if this mount has committed for a walk of an inode index, and postpones the next
   * transaction until one is needed.
   */
  get isResting(): boolean {
    return this.#resting;
  }

  /**
   * Whether the next transaction can be expected to have `dataBlocks` data blocks and enough
   * metadata space.
   */
  expectsSpace(dataBlocks: number): boolean {
    const { lt, data } = this.#opened();
    return !lt.metaAvail.isLow && !lt.dataAvail.isLow && data.available >= 4 * dataBlocks;
  }

  /** Whether this mount has fewer than `blocks` free data blocks, and the server is low too. */
  isShortOfData(blocks: number): boolean {
    const { lt, data } = this.#opened();
    return lt.dataAvail.isLow && data.available < blocks;
  }

  /**
   * Sets the function that is called when an operation runs out of space. That function should wait
   * a limited time for pending deletions to free some.
   */
  onNoSpace(drain: () => Promise<void>): void {
    this.#space.drain = drain;
  }

  // ---- gathering ----

  /** @internal Implements `Op.transSeq`. */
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

  /** @internal Implements `Op.hold`. */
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
   * Allocates up to `count` contiguous blocks out of those that the hold reserved (`dataBlocks`).
   * They begin at `after` if a reserved extent starts there.
   */
  allocData(op: Op, count: number, after = 0): DataPiece {
    op.assertHolding();
    const piece = this.#opened().data.alloc(count, after);
    this.dataTaken += piece.len;
    return piece;
  }

  /** Frees data blocks. They become reusable after the next commit. */
  freeData(op: Op, blkno: number, len: number): void {
    op.assertHolding();
    this.#opened().data.free(blkno, len);
  }

  /** Adds `n` to the volume's inode count: 1 for a created inode, −1 for a deleted one. */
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

  /** Commits, and blocks further changes until `resume` (trans_pause.ts). */
  pause(): Promise<void> {
    return this.pauses.begin(() => this.sync());
  }

  resume(): void {
    this.pauses.end();
  }

  /** Whether a pause has committed everything, and blocks further changes. */
  get isPaused(): boolean {
    return this.pauses.isComplete;
  }

  /** True if there are no uncommitted changes. */
  get nothingToCommit(): boolean {
    return this.isPaused || (this.#isEmpty && this.env.deferred.applied === null);
  }

  get #isEmpty(): boolean {
    return this.env.items.dirtyItems === 0 && this.#srch.length === 0 && this.#inodeDelta === 0 &&
      (this.#open === null || !this.#open.data.used) && !this.env.dirtyData.isDirty;
  }

  /**
   * Resolves when everything done up to now is durable; at once if nothing has changed and no
   * commit is under way. Rejects with ENOLINK, and only after an abort.
   */
  sync(): Promise<void> {
    return this.env.deferred.applied?.then(() => this.#sync()) ?? this.#sync();
  }

  #sync(): Promise<void> {
    if (this.#state === "dead") return Promise.reject(errnoError(ENOLINK));
    // A paused mount has nothing to commit. Do not join an empty commit, which may be waiting for a
    // server.
    if (this.isPaused) return Promise.resolve();
    if (this.#state === "draining") this.env.dirtyData.hurry();
    if (this.#cycle !== null) return this.#cycle.durable.promise;
    if (this.#isEmpty || this.#state === "none") return Promise.resolve();
    return this.#start().durable.promise;
  }

  /**
   * Joins the commit under way, or else commits even if nothing is dirty. Resolves when the next
   * transaction is open.
   */
  commit(): Promise<void> {
    if (this.#state === "dead") return Promise.reject(errnoError(ENOLINK));
    return this.#want(this.#cycle ?? this.#start()).opened.promise;
  }

  /** @internal Commits for a lock that is being given up. Resolves when the items are clean. */
  makeClean(): Promise<void> {
    if (this.#state === "dead") return Promise.reject(errnoError(ENOLINK));
    // After the unmount's last commit nothing is dirty, so there is nothing to do.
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
   * Makes the last commit of an unmount, after the last operation. It opens no further transaction.
   * The node may have to keep running for the quorum, and an open transaction would hide all newer
   * changes from walks of the inode indexes during that time.
   */
  async close(): Promise<void> {
    this.#closing = true;
    if (this.#state === "none" || this.#state === "dead") return;
    // A commit that is under way may have begun before the last change, so another one follows it.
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

  /**
   * Commits everything done so far, for a mount that wants to walk an inode index. Calls `release`
   * while no transaction is open.
   */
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

  /**
   * Runs one commit (transactions-and-logs §11.6). Each step that can fail is retried on its own.
   */
  async #run(cycle: Cycle): Promise<void> {
    const { env } = this;
    const { lt } = this.#opened();
    const { items } = env;
    // Let the operation that started the commit finish first.
    await null;
    this.#steps.beginSlice();
    await this.#data.drain(this.#freezing(cycle));
    const wrote = await this.#writeMetadata();
    if (wrote && !env.link.ownServer) {
      await this.#steps.run("flushing the metadata device", () => env.cache.queue.flush());
    }
    const { opened } = await this.#steps.run("COMMIT_LOG_TREES", () => this.#commitLogTrees(lt));
    // Drop the cached roots. They lack the items just committed, which may be evicted and read
    // again from now on.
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

  /**
   * Gets the next transaction. `opened` is the reply to a GET_LOG_TREES that was sent with the
   * commit, if any.
   */
  async #getNext(cycle: Cycle, opened: Promise<LogTrees> | null): Promise<LogTrees> {
    if (opened === null) await this.#pause(cycle);
    return await this.#steps.run("GET_LOG_TREES", async () => {
      const asked = opened ?? this.#getLogTrees();
      opened = null;
      const lt = await asked;
      // Ask again if the reply is the old transaction. That happens when the server handled
      // GET_LOG_TREES before the commit.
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

  /** Writes the transaction's metadata, and returns whether there was any block to write. */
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
   * Delays the request for the next transaction, unless something here is waiting for it. That
   * request costs a remote server a commit. The delay lets other mounts that waited for our commit
   * first get their lock and read its items.
   */
  async #pause(cycle: Cycle): Promise<void> {
    if (cycle.wanted || this.#closing) await sleep(this.env.clock, 0);
    else await this.#untilWanted(PAUSE_MS);
    if (this.#resting && !cycle.wanted && !this.#closing) {
      await this.#untilWanted(COMMIT_INTERVAL_MS - PAUSE_MS);
    }
    while (this.#barred !== null) await this.#barred;
    this.#resting = false;
    // Set this without a further await, so that the lock cannot be given up between the check of
    // `#barred` and the request.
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
   * Sends COMMIT_LOG_TREES, and resolves when the commit is durable. A server in this process gets
   * GET_LOG_TREES right behind it, and makes both stable in one commit. `opened` is the promise of
   * that second reply. The requests are not paired if the mount is about to rest or unmount. Nor
   * are they paired when space is low, because a server commit between the two makes freed blocks
   * reusable sooner.
   */
  async #commitLogTrees(lt: LogTrees): Promise<{ opened: Promise<LogTrees> | null }> {
    const { link } = this.env;
    // Check the data pool's size as well as its flag `isLow`, since on small devices the flag is
    // set long before the pool runs out.
    const lacksData = lt.dataAvail.isLow && lt.dataAvail.totalLen < SCARCE_DATA_BLOCKS;
    const goesOn = !this.#resting && !this.#isLast;
    // `#nextAsked` means that an earlier attempt sent both requests together. The retry does so
    // too, even to another server, because the reply to GET_LOG_TREES may be needed to prove that
    // the commit succeeded.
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
      // The commit may have succeeded despite the error, because the server refuses a resent commit
      // once the following transaction is open (transactions-and-logs §15.3). Check the reply to
      // GET_LOG_TREES. It holds either our committed log tree or its successor, which inherits the
      // sequence numbers of a finalized tree (§16.3). We cannot check the finalized tree itself,
      // since it is gone once it is merged.
      if (errnoOf(e) !== EIO && errnoOf(e) !== ENOENT) throw e;
      const next = await opened;
      if (next.nr < lt.nr || next.commitTransSeq !== lt.getTransSeq) throw e;
    }
    return { opened };
  }

  /** Whether the server's reply opens a later transaction than the one that is ending. */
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

  /** Makes `lt`, which the server has just sent, the open transaction. */
  #install(lt: LogTrees): void {
    const { env } = this;
    this.checkAlive();
    // Update the device's size, since the new free blocks may lie in a part that was added a moment
    // ago.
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

  /** Resets the commit timer after the option `commit` has changed. */
  reschedule(): void {
    if (this.#state !== "open") return;
    this.#clearDeadline();
    this.#commitWhenDue();
  }

  #commitWhenDue(): void {
    const { clock, options } = this.env, age = clock.now() - this.#openedAt;
    const chosen = options.commitSeconds * 1000 || COMMIT_INTERVAL_MS, isEmpty = this.#isEmpty;
    const left = (isEmpty ? COMMIT_INTERVAL_MS : chosen) - age;
    // Wake up after at most `chosen` ms even if the transaction is empty, since it may get a change
    // at any moment. Round up, because a tiny fraction of a millisecond might never advance the
    // clock.
    const ms = Math.ceil(Math.max(0, Math.min(left, chosen)));
    this.#deadline = clock.setTimer(ms, () => left <= 0 ? this.#start() : this.#commitWhenDue());
  }

  #clearDeadline(): void {
    if (this.#deadline !== null) this.env.clock.clearTimer(this.#deadline);
    this.#deadline = null;
  }
}
