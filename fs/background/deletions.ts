/**
 * Deleting inodes that have no links (items-and-operations §6): a background queue of those that
 * became unused here, and of those that the scan (orphan_scan.ts) finds.
 *
 * Files with many extents are deleted beside the queue, so that those behind them do not wait, and
 * all of it in steps between which others run. What is queued counts as used in the open map that
 * other mounts see: they leave it to this one.
 */

import { INODE_GROUP_SIZE } from "../../format/constants.ts";
import { ENOLINK } from "../../format/errno.ts";
import { CMD_OPEN_INO_MAP, OpenInoMap, OpenInoMapArgs } from "../../format/wire.ts";
import { mapOfGroup } from "../../format/writer_maps.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { TimeSlice } from "../io/time_slice.ts";
import { type TimerId, waitAtMost } from "../io/env.ts";
import { FsError } from "../io/errors.ts";
import { DeletionSteps } from "./deletion_steps.ts";
import { OrphanScan } from "./orphan_scan.ts";

/** Unlinks wait while so many inodes are to be deleted, those that take long not counted. */
const QUEUE_LIMIT = 16384;
/** Inodes without data and attributes that are deleted in one hold. */
const BATCH = 32;
/** How long the first of them waits for company, in milliseconds. */
const COMPANY_MS = 5;
/** While so many come in each further wait, as from `rm -r`, their caller goes first; not for long. */
const BURST = 8;
const BURST_MS = 25;
const BURST_WAITS = 40;
/** Steps of an inode's deletion for which the ones behind it wait. */
const SHORT_STEPS = 16;
/** Longest wait of others for deletions to free space, in milliseconds. */
const SPACE_WAIT_MS = 3000;
/** How long an unmount deletes before it leaves the rest to others' scans, in milliseconds. */
const STOP_WAIT_MS = 20_000;
/** Freed data blocks (16 MiB) that are committed soon, so that all mounts have them. */
const SHARED_BLOCKS = 4096;
/** How soon, in milliseconds. */
const SHARE_MS = 500;
/** Inodes whose deletion failed that are remembered, so that the log is not filled with them. */
const UNDELETABLE_LIMIT = 1000;

/** The deletions of one mount. */
export class Orphans {
  readonly #queue: number[] = [];
  /**
   * All that are to be deleted: in `#queue`, in `#large`, or in neither because it is their turn.
   */
  readonly #queued = new Set<number>();
  /** Those that take long. */
  readonly #large = new Set<number>();
  readonly #steps: DeletionSteps;
  readonly #scan: OrphanScan;
  #working: Promise<void> | null = null;
  #workingLarge: Promise<void> | null = null;
  /** Ends the wait for company. */
  #begin: () => void = () => {};
  #roomWaiters: (() => void)[] = [];
  #sharing: TimerId | null = null;
  /** Nothing is added any more. */
  #stopped = false;
  /** Deletions end at their next step. */
  #leaving = false;
  /** Inodes of which the log knows. */
  readonly #undeletable = new Set<number>();

  constructor(private readonly fs: Fs) {
    fs.refs.onUnused = (ino, unlinked) => {
      if (unlinked && !this.#stopped) this.enqueue(ino);
    };
    fs.link.setHandler(CMD_OPEN_INO_MAP, (payload, respond) => {
      const { groupNr, reqId } = OpenInoMapArgs.at(payload);
      respond(this.#openMap(groupNr, reqId).bytes);
    });
    this.#steps = new DeletionSteps(fs);
    this.#scan = new OrphanScan(fs, {
      batch: BATCH,
      requestMap: (group) => this.#steps.requestMap(group),
      isBusy: (ino) => fs.refs.isUsed(ino) || this.#queued.has(ino),
      deleteAll: (inos) => this.#deleteFound(inos),
    });
  }

  /** See OrphanScan. */
  reschedule(): void {
    this.#scan.reschedule();
  }

  #openMap(group: number, reqId: number): OpenInoMap {
    const map = OpenInoMap.alloc();
    map.args.groupNr = group;
    map.args.reqId = reqId;
    const ofWriters = mapOfGroup(group);
    if (ofWriters !== null) {
      this.fs.writers.addOwn(ofWriters, map);
      return map;
    }
    this.fs.refs.openMap(group, map.bits);
    for (const ino of this.#queued) {
      if (Math.floor(ino / INODE_GROUP_SIZE) === group) map.setBit(ino % INODE_GROUP_SIZE);
    }
    return map;
  }

  /** Inodes waiting to be deleted, with those that are being deleted. */
  get pending(): number {
    return this.#queued.size;
  }

  get #waiting(): number {
    return this.#queued.size - this.#large.size;
  }

  /** Gather of an operation that makes an orphan: waits while too many are pending. */
  awaitRoom(op: Op): void {
    if (this.#waiting < QUEUE_LIMIT || this.#stopped) return;
    op.wait(new Promise<void>((resolve) => this.#roomWaiters.push(resolve)));
  }

  /** Deletes `ino` in the background if nobody uses it. */
  enqueue(ino: number): void {
    if (this.#queued.has(ino)) return;
    this.#queued.add(ino);
    this.#queue.push(ino);
    if (this.#working === null) this.#working = this.#work();
    else if (this.#queue.length >= QUEUE_LIMIT) this.#begin();
  }

  /** Resolves when nothing is pending. */
  async drain(): Promise<void> {
    while (this.#working !== null || this.#workingLarge !== null) {
      this.#begin();
      await this.#working;
      await this.#workingLarge;
    }
  }

  /**
   * Lets pending deletions free space, for whoever found none. Not without end: a deletion can need
   * space itself, and then waits for the one who waits here.
   */
  makeSpace(): Promise<void> {
    return this.drainFor(SPACE_WAIT_MS);
  }

  /** Resolves when nothing is pending, or after `ms`. */
  async drainFor(ms: number): Promise<void> {
    if (this.#queued.size > 0) await waitAtMost(this.fs.clock, ms, this.drain());
  }

  async #work(): Promise<void> {
    await this.#company();
    const slice = new TimeSlice(this.fs.clock);
    while (this.#queue.length > 0) {
      await this.#deleteAll(this.#take());
      if (this.#waiting < QUEUE_LIMIT) this.#wakeRoomWaiters();
      this.#share();
      await slice.pause();
    }
    this.#working = null;
  }

  /** Large files, one after the other. */
  async #workLarge(): Promise<void> {
    for (const ino of this.#large) {
      await this.#deleteOne(ino, Infinity);
      this.#large.delete(ino);
      this.#queued.delete(ino);
    }
    this.#workingLarge = null;
  }

  /** Much was freed: other mounts, and `df` on them, need not wait for the commit's deadline. */
  #share(): void {
    const { clock, trans } = this.fs;
    if (this.#sharing !== null || this.#stopped || trans.dataFreed < SHARED_BLOCKS) return;
    this.#sharing = clock.setTimer(SHARE_MS, () => {
      this.#sharing = null;
      trans.sync().catch(() => {}); // Only an abort rejects it.
    });
  }

  /** Waits for more to delete, for a moment; at least until the operation that brought one ends. */
  async #company(): Promise<void> {
    const { clock } = this.fs;
    await new Promise<void>((resolve) => {
      let seen = 0, waits = 0;
      const look = (): void => {
        if (this.#queue.length - seen < BURST || waits++ === BURST_WAITS) return resolve();
        seen = this.#queue.length;
        timer = clock.setTimer(BURST_MS, look);
      };
      let timer = clock.setTimer(COMPANY_MS, look);
      this.#begin = () => {
        clock.clearTimer(timer);
        resolve();
      };
    });
    this.#begin = () => {};
  }

  /** The next of the queue, under one lock. */
  #take(): number[] {
    const queue = this.#queue;
    const group = Math.floor(queue[0]! / INODE_GROUP_SIZE);
    let n = 1;
    while (n < BATCH && n < queue.length && Math.floor(queue[n]! / INODE_GROUP_SIZE) === group) n++;
    return queue.splice(0, n);
  }

  /** Deletes what the scan found, as if it had been queued. */
  async #deleteFound(inos: readonly number[]): Promise<void> {
    const found = inos.filter((ino) => !this.#queued.has(ino));
    if (found.length === 0 || this.#stopped) return;
    for (const ino of found) this.#queued.add(ino);
    await this.#deleteAll(found);
    this.#share();
  }

  /** Tries to delete queued inodes of one group; the large ones go on by themselves. */
  async #deleteAll(inos: readonly number[]): Promise<void> {
    let rest = inos;
    try {
      const ran = this.fs.runner.run((op) => this.#steps.deleteBare(op, inos));
      rest = ran instanceof Promise ? await ran : ran;
    } catch (e) {
      // Each by itself shows which one it is.
      if (!(e instanceof FsError)) throw e;
    }
    for (const ino of rest) {
      if (!await this.#deleteOne(ino, SHORT_STEPS)) this.#large.add(ino);
    }
    for (const ino of inos) if (!this.#large.has(ino)) this.#queued.delete(ino);
    if (this.#large.size > 0) this.#workingLarge ??= this.#workLarge();
  }

  /**
   * Tries to delete one inode in at most so many steps; false: it takes more. What cannot be
   * deleted is left to a later scan.
   */
  async #deleteOne(ino: number, steps: number): Promise<boolean> {
    const slice = new TimeSlice(this.fs.clock);
    try {
      for (let step = 0; step < steps && !this.#leaving; step++) {
        const ran = this.fs.runner.run((op) => this.#steps.step(op, ino));
        if (ran instanceof Promise ? await ran : ran) return true;
        await slice.pause();
        this.#share();
      }
      return this.#leaving;
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      if (e.errno === ENOLINK) this.#giveUp();
      else this.#notDeleted(ino, e);
      return true;
    }
  }

  /** Logs what keeps an inode from being deleted, once for each inode as long as they are few. */
  #notDeleted(ino: number, e: FsError): void {
    if (this.#undeletable.has(ino) || this.#undeletable.size === UNDELETABLE_LIMIT) return;
    this.#undeletable.add(ino);
    this.fs.log(`inode ${ino} could not be deleted, will be tried again: ${e.message}`);
  }

  /** The mount was aborted: nothing will be deleted any more. */
  #giveUp(): void {
    this.#stopped = this.#leaving = true;
    this.#queue.length = 0;
    this.#large.clear();
    this.#queued.clear();
    this.#wakeRoomWaiters();
  }

  #wakeRoomWaiters(): void {
    const waiters = this.#roomWaiters;
    if (waiters.length === 0) return;
    this.#roomWaiters = [];
    for (const wake of waiters) wake();
  }

  /** Begins the endless scans. */
  start(): void {
    this.#scan.start();
  }

  /** One scan for orphans; large files that it finds may still be pending after it. */
  scan(): Promise<void> {
    return this.#scan.scan();
  }

  /**
   * Ends scanning and finishes what is pending, before the last commit. What takes long stays an
   * orphan: another mount goes on with it, or the next one.
   */
  async stop(): Promise<void> {
    const scanned = this.#scan.stop();
    this.#stopped = true;
    if (this.#sharing !== null) this.fs.clock.clearTimer(this.#sharing);
    this.#wakeRoomWaiters();
    await this.drainFor(STOP_WAIT_MS);
    if (this.#queued.size > 0) {
      this.fs.log(`${this.#queued.size} unlinked files are left for the next mount to delete`);
      this.#leaving = true;
      this.#queue.length = 0;
    }
    await this.drain();
    await scanned;
  }
}
