/**
 * Work that the server hands out and that needs nothing of the mount but its device and its
 * connection (transactions-and-logs §18, §20.5): how it is asked for, cut into slices, written and
 * given up.
 *
 * - A piece of work changes only blocks of the list that came with it. Given up at any moment it
 *   leaves nothing: the server still has that list.
 * - Memory: a small cache of blocks for all such work, and few dirty ones, which are written while the
 *   work goes on.
 * - Between two slices of a millisecond everybody else is served.
 */

import type { AllocListHead } from "../../format/alloc.ts";
import { LG_SIZE } from "../../format/constants.ts";
import { ENOLINK } from "../../format/errno.ts";
import { sleep, type TimerId } from "../io/env.ts";
import { asCorrupt, errnoError, errnoOf, FsError, StaleError } from "../io/errors.ts";
import type { Fs } from "../engine/fs.ts";
import { type Block, BlockCache, BlockWriter } from "../trees/block_cache.ts";
import { type AllocTree, ListAllocator } from "../trees/meta_alloc.ts";
import { type Steps, whenLoaded } from "../trees/block_miss.ts";

/** A slice, and the pause behind it, in milliseconds: others get at least as much of the thread. */
const SLICE_MS = 1;
const PAUSE_MS = 1;
/** Dirty blocks that are written at once: some 2 ms. */
const WRITE_AT = 24;
/** Each piece of work comes with new roots: a reference that fails so often is no old one. */
const STALE_TRIES = 3, MAX_STALE = 256;
/** Clean blocks kept. */
const CACHE_BYTES = 8 << 20;

/** The devices' side of all work of one mount. */
export class WorkBench {
  readonly cache: BlockCache;
  #stopped = false;
  /** When the slice ends. */
  #until = 0;

  constructor(readonly fs: Fs) {
    this.cache = new BlockCache(fs.meta, fs.fsid, {
      queue: fs.cache.queue,
      random: fs.random,
      limitBytes: CACHE_BYTES,
    });
  }

  /** Whatever is being done is given up at its next slice. */
  stop(): void {
    this.#stopped = true;
  }

  get stopped(): boolean {
    return this.#stopped;
  }

  /**
   * Runs `work` on a tree context over the lists `avail` and `freed`, then makes durable what it
   * changed. `isOpen`: will this block, dirty since some slices, be changed again?
   */
  async run<T>(
    avail: AllocListHead,
    freed: AllocListHead,
    isOpen: (b: Block) => boolean,
    work: (t: AllocTree) => Steps<T>,
  ): Promise<T> {
    const { fs, cache } = this;
    const writer = new BlockWriter(cache);
    // The blocks that came may be of a part that the device has since shortly.
    fs.meta.grow?.();
    const deviceBlocks = Math.floor(fs.meta.size / LG_SIZE);
    const alloc = new ListAllocator({ cache, writer }, avail, freed, { deviceBlocks });
    try {
      await whenLoaded(cache, () => alloc.load());
      const result = await this.#steps(work({ cache, writer, alloc }), writer, isOpen);
      alloc.finish();
      await writer.send(() => this.#pace());
      if (!fs.link.ownServer) await cache.queue.flush();
      return result;
    } finally {
      writer.forgetAll();
    }
  }

  async #steps<T>(
    steps: Steps<T>,
    writer: BlockWriter,
    isOpen: (b: Block) => boolean,
  ): Promise<T> {
    for (;;) {
      const step = steps.next();
      if (step.done === true) return step.value;
      if (step.value !== undefined) await step.value;
      else if (writer.dirtyCount >= WRITE_AT) await writer.send(() => this.#pace(), isOpen);
      await this.#pace();
    }
  }

  /** Lets others be served when the slice is over. */
  async #pace(): Promise<void> {
    const { clock } = this.fs;
    if (this.#stopped) throw errnoError(ENOLINK);
    if (clock.now() < this.#until) return;
    await sleep(clock, PAUSE_MS);
    this.#until = clock.now() + SLICE_MS;
  }
}

/** Asks for one kind of work again and again, at once after a piece was done. */
export class Worker {
  #timer: TimerId | null = null;
  #working: Promise<void> | null = null;
  #lastError = "";
  /** How often each wrong block was met, by its message. */
  readonly #stale = new Map<string, number>();

  /** `piece` does one piece of work; false: there was none. */
  constructor(
    private readonly bench: WorkBench,
    private readonly what: string,
    private readonly idleMs: () => number,
    private readonly piece: () => Promise<boolean>,
  ) {}

  /** Looks for work in `ms`, then again and again. */
  start(ms = this.idleMs()): void {
    const { clock } = this.bench.fs;
    if (this.#working !== null || this.bench.stopped) return;
    if (this.#timer !== null) clock.clearTimer(this.#timer);
    this.#timer = clock.setTimer(ms, () => {
      this.#timer = null;
      this.#working = this.#work().finally(() => {
        this.#working = null;
        this.start();
      });
    });
  }

  /** Resolves when nothing is being done any more; the bench was stopped before. */
  async stop(): Promise<void> {
    if (this.#timer !== null) this.bench.fs.clock.clearTimer(this.#timer);
    this.#timer = null;
    await this.#working;
  }

  async #work(): Promise<void> {
    try {
      while (!this.bench.stopped && await this.piece()) this.#lastError = "";
    } catch (e) {
      this.report(e);
    }
  }

  /** Logs why a piece of work was not done, once until it changes. Throws defects. */
  report(failure: unknown): void {
    const e = failure instanceof StaleError ? this.#judged(failure) : asCorrupt(failure, this.what);
    if (!(e instanceof FsError)) throw e;
    this.bench.fs.damage.note(e, "merging");
    // Blocks that were reused meanwhile, and the end of the mount, are ordinary.
    if (e instanceof StaleError || errnoOf(e) === ENOLINK || e.message === this.#lastError) return;
    this.#lastError = e.message;
    this.bench.fs.log(`${this.what}: ${e.message}; trying again`);
  }

  #judged(e: StaleError): FsError {
    if (this.#stale.size >= MAX_STALE) this.#stale.clear();
    const tries = (this.#stale.get(e.message) ?? 0) + 1;
    this.#stale.set(e.message, tries);
    return tries < STALE_TRIES ? e : e.asDamage;
  }
}
