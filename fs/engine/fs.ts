/**
 * The mounted filesystem of one node: its devices, its connection to the server, and the engine
 * between them. Operations (fs/ops) are functions over it; nothing else is global.
 *
 * A mount begins when its connection greets the server. `MountedFs.start` then reads the root
 * inode, which proves that a server exists and the trees can be read, and opens the first
 * transaction. `MountedFs.stop` commits, and leaves the farewell to the connection. `abort` ends
 * everything without writing.
 */

import { ENOLINK } from "../../format/errno.ts";
import type { SuperBlock } from "../../format/super.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { BlockCache } from "../trees/block_cache.ts";
import { CommittedItems } from "../trees/committed.ts";
import { SrchFilters } from "../trees/srch_filter.ts";
import { type CallerFiles, noCallerFiles } from "../io/caller_files.ts";
import { type CallerMemory, noCallerMemory } from "../io/caller_memory.ts";
import { type Caller, type Credentials, plainCredentials } from "./caller.ts";
import { Claims } from "./claims.ts";
import { DamageLog } from "./damage_log.ts";
import { DataCache } from "./data_cache.ts";
import { Counters } from "../io/counters.ts";
import type { Device } from "../io/device.ts";
import { DirtyData } from "./dirty_data.ts";
import type { Random, Timers } from "../io/env.ts";
import { AssertionError, CorruptError, errnoError, type FsError } from "../io/errors.ts";
import { FileLocks } from "./file_locks.ts";
import { Inos } from "./inos.ts";
import { ItemCache } from "./item_cache.ts";
import type { ServerLink } from "../io/link.ts";
import { LockClient, type LockHooks } from "./lock_client.ts";
import { News } from "./news.ts";
import { type Op, OpRunner, type ParanoidOptions } from "./op.ts";
import { OpenWriters } from "./open_writers.ts";
import { Quota } from "./quota.ts";
import { CommittedVersions } from "./committed_versions.ts";
import { DataWaiters } from "./data_waiters.ts";
import { DEFAULT_ENGINE_LIMITS, type EngineLimits, type MountOptions } from "./options.ts";
import { ReadMemos } from "./read_memos.ts";
import { InodeRefs } from "./refs.ts";
import { PageBlocks } from "./page_blocks.ts";
import type { Reservation } from "./reservations.ts";
import { Roots } from "./roots.ts";
import { Scratch } from "./scratch.ts";
import { Trans } from "./trans.ts";
import { type DeviceQueue, DirectQueue } from "../io/device_queue.ts";
import { DeferredWrites } from "./deferred_writes.ts";
import { ReadStreams } from "./read_streams.ts";
import type { WriteThrottle } from "./write_throttle.ts";

export type { ServerLink } from "../io/link.ts";
export type { MountOptions } from "./options.ts";

/** At most this many distinct I/O errors are logged. */
const MAX_IO_ERRORS = 1000;
/** The metadata blocks that the reference's server reserves for one client (interfaces §9.10). */
const REFERENCE_RESERVED_BLOCKS = 16370 + 18311;

/** The devices, connection, options and services from which an `Fs` is built. */
export interface FsParts {
  readonly meta: Device;
  readonly data: Device;
  /** The queues of the two devices. Without them, each device call blocks the thread. */
  readonly metaQueue?: DeviceQueue;
  readonly dataQueue?: DeviceQueue;
  /** The super block of the metadata device, as it was read and checked at mount time. */
  readonly superBlock: SuperBlock;
  /** Random identity of this mount. */
  readonly rid: bigint;
  /** This node's host name, which appears in its reports of waiting writers and of damage. */
  readonly host?: string;
  readonly link: ServerLink;
  readonly clock: Timers;
  readonly random: Random;
  readonly options: MountOptions;
  readonly limits?: EngineLimits;
  readonly log?: (line: string) => void;
  readonly paranoid?: ParanoidOptions | null;
  readonly counters?: Counters;
  /** Looks up the permissions of calling processes. */
  readonly credentials?: Credentials;
  /** Reads and writes the memory of calling processes. */
  readonly callerMemory?: CallerMemory;
  /** Looks up the file descriptors of calling processes. */
  readonly callerFiles?: CallerFiles;
  /** Computes how many metadata blocks the server reserves, for STATFS_MORE (interfaces §9.10). */
  readonly reservedMetaBlocks?: (totalMetaBlocks: number, mounts: number) => number;
  /**
   * Called after `abort`, when a defect has left memory inconsistent or the structures that every
   * commit needs are damaged. Nothing more may be written.
   */
  readonly onDefect?: (e: AssertionError | FsError) => void;
}

/** The queue of inodes that have lost their last link. background/deletions.ts implements it. */
export interface DeletionQueue {
  awaitRoom(op: Op): void;
  enqueue(ino: number): void;
  /** Resolves when no deletion is pending, or after `ms`. */
  drainFor(ms: number): Promise<void>;
  /** Like `drainFor`, with the time limit for an operation that has run out of space. */
  makeSpace(): Promise<void>;
}

export abstract class Fs {
  abstract readonly orphans: DeletionQueue;
  abstract readonly throttle: WriteThrottle;
  readonly meta: Device;
  readonly data: Device;
  readonly superBlock: SuperBlock;
  readonly fsid: bigint;
  /** The volume's format version: 1 or 2. */
  readonly fmtVers: number;
  readonly rid: bigint;
  readonly link: ServerLink;
  readonly clock: Timers;
  readonly random: Random;
  readonly options: MountOptions;
  readonly limits: EngineLimits;
  readonly log: (line: string) => void;

  readonly cache: BlockCache;
  readonly locks: LockClient;
  readonly fileLocks: FileLocks;
  readonly roots: Roots;
  readonly items: ItemCache;
  readonly trans: Trans;
  readonly inos: Inos;
  readonly runner: OpRunner;
  readonly claims = new Claims();
  readonly news: News;
  readonly waiters: DataWaiters;
  readonly dirtyData: DirtyData;
  readonly deferred: DeferredWrites;
  readonly dataCache: DataCache;
  readonly damage: DamageLog;
  readonly readStreams: ReadStreams;
  readonly readMemos = new ReadMemos();
  readonly committedVersions = new CommittedVersions();
  readonly refs = new InodeRefs();
  /**
   * The blocks that programs have reserved with fallocate(2), keyed by inode number. The FUSE layer
   * removes an entry when the kernel forgets the inode.
   */
  readonly reservations = new Map<number, Reservation>();
  readonly pageBlocks = new PageBlocks();
  readonly writers: OpenWriters;
  readonly scratch = new Scratch();
  readonly quota: Quota;
  /**
   * Reads the committed trees without cluster locks, for example for xattr totals and the xattr
   * index.
   */
  readonly committed: CommittedItems;
  readonly srchFilters = new SrchFilters();

  readonly counters: Counters;
  readonly credentials: Credentials;
  /**
   * Reads and writes the memory of calling processes. The FUSE layer installs its own
   * implementation.
   */
  callerMemory: CallerMemory;
  readonly callerFiles: CallerFiles;
  readonly reservedMetaBlocks: (totalMetaBlocks: number, mounts: number) => number;
  readonly #onDefect: (e: AssertionError | FsError) => void;
  /** Invalidates the kernel's caches (see LockHooks). The FUSE session sets it when it begins. */
  onInvalidateInodes: LockHooks["onInvalidateInodes"] = () => {};
  recallNames: LockHooks["recallNames"] = () => null;
  /**
   * Called when the orphan scan finds an inode that this mount still uses, or has already queued
   * for deletion. Set by the FUSE layer.
   */
  onOrphanInUse: (ino: number) => void = () => {};
  /**
   * Called when a change of contents clears set-id bits that the kernel still caches. Set by the
   * FUSE layer.
   */
  onSetIdLost: (ino: number) => void = () => {};
  /** Called in the apply phase when a regular file's size changes. Set by the FUSE layer. */
  onResize: (ino: number, oldSize: number, caller: Caller | null) => void = () => {};
  /** Called at unmount, so that the FUSE layer can make its last changes. Set by the FUSE layer. */
  beforeStop: () => void | Promise<void> = () => {};
  /** The messages of the I/O errors that have been logged. */
  readonly #ioErrors = new Set<string>();
  /** The number of corruption reports from each source (see `reportCorruption`). */
  readonly #corruptions = new Map<string, number>();

  constructor(parts: FsParts) {
    const { meta, data, link } = parts;
    this.meta = meta;
    this.data = data;
    this.superBlock = parts.superBlock;
    this.fsid = parts.superBlock.hdr.fsid;
    this.fmtVers = parts.superBlock.fmtVers;
    this.rid = parts.rid;
    this.link = link;
    this.writers = new OpenWriters(link);
    this.clock = parts.clock;
    this.news = new News(parts.clock);
    this.waiters = new DataWaiters(parts.clock, this.news);
    this.random = parts.random;
    this.options = parts.options;
    this.limits = parts.limits ?? { ...DEFAULT_ENGINE_LIMITS };
    this.log = parts.log ?? (() => {});
    this.counters = parts.counters ?? new Counters();
    this.credentials = parts.credentials ?? plainCredentials;
    this.callerMemory = parts.callerMemory ?? noCallerMemory;
    this.callerFiles = parts.callerFiles ?? noCallerFiles;
    this.reservedMetaBlocks = parts.reservedMetaBlocks ??
      ((total) => Math.min(REFERENCE_RESERVED_BLOCKS, Math.floor(total / 8)));
    this.#onDefect = parts.onDefect ?? (() => {});

    const dataQueue = parts.dataQueue ?? new DirectQueue(data);
    const { dataCacheBytes, writeBehindBytes } = this.limits;
    const { fsid, clock, log } = this;
    this.damage = new DamageLog({ dataQueue, fsid, host: parts.host ?? "localhost", clock, log });
    this.dataCache = new DataCache(dataQueue, dataCacheBytes);
    this.readStreams = new ReadStreams(this.dataCache.capacity / 4);
    this.dirtyData = new DirtyData(dataQueue, this.dataCache, writeBehindBytes / 2);
    // Give deferred writes only a quarter of the write-behind memory. They need their size twice,
    // because they are copied into `dirtyData` even when that is full.
    this.deferred = new DeferredWrites(data, writeBehindBytes / 4);
    this.cache = new BlockCache(meta, this.fsid, {
      queue: parts.metaQueue,
      limitBytes: this.limits.blockCacheBytes,
      random: parts.random,
    });
    this.locks = new LockClient(
      link,
      {
        openSeq: () => this.trans.seq,
        makeDurable: () => this.trans.makeClean(),
        dropItems: (lock) => this.items.dropItems(lock),
        onInvalidateQuota: () => this.quota.drop(),
        onInvalidateInodes: (first, last, mode) => {
          if (mode !== LOCK_READ) {
            this.waiters.lockLost(first);
            this.news.noteChange();
          }
          const takeBack = () => this.onInvalidateInodes(first, last, mode);
          return this.deferred.touches(first, last)
            ? this.deferred.applied!.then(takeBack)
            : takeBack();
        },
        recallNames: (first) => this.recallNames(first),
      },
      this.options,
      this.clock,
    );
    this.fileLocks = new FileLocks({
      link: this.options.localLocks ? null : link.fileLocks ?? null,
      clock: this.clock,
      limits: this.options,
      log: this.log,
    });
    this.roots = new Roots(link, this.locks);
    this.items = new ItemCache(this.cache, this.roots, this.limits);
    this.trans = new Trans({
      link,
      cache: this.cache,
      meta,
      data,
      dataQueue,
      dirtyData: this.dirtyData,
      deferred: this.deferred,
      clock: parts.clock,
      items: this.items,
      roots: this.roots,
      locks: this.locks,
      options: this.options,
      limits: this.limits,
      log: this.log,
      onDefect: (e) => this.#defect(e),
    });
    this.trans.onChange = () => this.news.noteChange();
    this.inos = new Inos(link, parts.clock, this.options);
    this.runner = new OpRunner(this.locks, this.trans, () => this.items.trim(), {
      blocks: this.cache,
      paranoid: parts.paranoid ?? null,
      onDefect: (e) => this.#defect(e),
      onIoError: (e) => this.reportIoError(e),
    });
    this.committed = new CommittedItems(this.cache);
    this.quota = new Quota(this);
  }

  #defect(e: AssertionError | FsError): void {
    this.log(`${e instanceof AssertionError ? "defect" : "the mount cannot go on"}: ${e.message}`);
    this.abort();
    this.#onDefect(e);
  }

  /**
   * Implements fsync(2) of the inode `ino`, or syncfs(2) if `ino` is null. Both commit all of this
   * mount's changes. `ino` only selects which failures of deferred writes are reported.
   */
  async sync(ino: number | null): Promise<void> {
    // Do not join an empty commit, which may be waiting for a server.
    if (this.trans.nothingToCommit) this.trans.checkAlive();
    else await this.trans.sync();
    this.deferred.report(ino);
  }

  /** Aborts the mount because the FUSE layer cannot continue. */
  fail(e: FsError): void {
    this.#defect(e);
  }

  /** Forced unmount: nothing is written any more; whatever waits fails with ENOLINK. */
  abort(): void {
    this.trans.abort();
    this.locks.fail(errnoError(ENOLINK));
    this.fileLocks.fail(errnoError(ENOLINK));
    this.waiters.close(ENOLINK);
    this.news.noteChange();
  }

  /**
   * Records why a request failed with EIO. Logs each distinct message once, up to `MAX_IO_ERRORS`.
   */
  reportIoError(e: FsError): void {
    if (e instanceof CorruptError && e.reported) return;
    this.damage.note(e);
    if (this.#ioErrors.size >= MAX_IO_ERRORS || this.#ioErrors.has(e.message)) return;
    this.#ioErrors.add(e.message);
    this.log(`I/O error: ${e.message}`);
    if (this.#ioErrors.size === MAX_IO_ERRORS) this.log("further I/O errors are not logged");
  }

  /**
   * Counts and records a contradiction in the stored structures (items-and-operations §23). Only
   * the first from each source is logged.
   */
  reportCorruption(source: string, details: string): void {
    const seen = this.#corruptions.get(source) ?? 0;
    this.#corruptions.set(source, seen + 1);
    this.damage.note(new CorruptError(`${source}: ${details}`));
    if (seen === 0) this.log(`corruption, ${source}: ${details}`);
  }

  /** The number of corruption reports so far from each source. */
  get corruptions(): ReadonlyMap<string, number> {
    return this.#corruptions;
  }
}
