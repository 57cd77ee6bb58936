/**
 * The write-behind cache: holds file data that programs have written and that is not yet on the
 * data device, by block number (items-and-operations §15.5). Reads look here first. When enough
 * data has accumulated, it is written in the background, neighbouring blocks together. A commit
 * writes all of it.
 *
 * Invariants:
 * - A block stays here until its newest contents are written, or it is freed. If its write fails,
 *   the block is dirty again, and the next commit repeats the write.
 * - Memory that the device is reading does not change. A chunk that is modified meanwhile gets a
 *   copy, which is sent only after the first write has ended.
 * - `write` also waits for the writes of blocks that have been freed since. The mount commits
 *   before it reuses those blocks or gives up a lock under which it has made changes, so their
 *   writes have ended by then.
 * - Memory is bounded: writers wait while the cache is `full`. Deferred writes do not wait, but
 *   have a limit of their own (deferred_writes.ts).
 */

import { SM_SIZE } from "../../format/constants.ts";
import type { Piece } from "../io/device.ts";
import { addPiece, allEnded, type DeviceQueue } from "../io/device_queue.ts";
import { DeviceError, FsError } from "../io/errors.ts";

/** The number of blocks in a chunk. The cache allocates memory in chunks. */
const CHUNK_BLOCKS = 16;
export const CHUNK_BYTES = CHUNK_BLOCKS * SM_SIZE;
const SLAB_CHUNKS = 32;
/** Chunks are sent in batches of 4 MiB, so that requests stay large even with several writers. */
const BATCH_CHUNKS = 64;
/** The chunks in one batch (1 MiB) on a device whose writes block the thread. */
const DIRECT_BATCH_CHUNKS = 16;
/**
 * On a device whose writes block the thread, a batch is sent once this many chunks (16 MiB) have
 * accumulated, or half of the cache's limit if that is less.
 */
const DIRECT_KEPT_CHUNKS = 256;

/** The cache of clean data. */
export interface CleanData {
  forget(blkno: number, len: number): void;
  put(blkno: number, grant: number, page: Uint8Array): void;
}

const never = (): boolean => false;

/**
 * The memory of sixteen neighbouring blocks. The masks `held` and `dirty` have one bit for each
 * block.
 */
class Chunk {
  /** A mask of the blocks whose contents are stored in this chunk. */
  held = 0;
  /** A mask of the blocks whose newest contents have not been sent to the device. */
  dirty = 0;
  /** The buffer that is being written to the device, or null if no write is in flight. */
  writing: Uint8Array | null = null;
  /** The index of the block that moves to the clean cache once it is written, or −1 for none. */
  kept = -1;
  /**
   * The `refreshGen` of the file's lock, with which the block `kept` is tagged in the clean cache.
   */
  keptGrant = 0;
  /** Says whether the block `kept` is still worth caching when it has been written. */
  isKeptWanted: () => boolean = never;

  constructor(readonly first: number, public memory: Uint8Array) {}

  pages(from: number, count: number): Uint8Array {
    return this.memory.subarray(from * SM_SIZE, (from + count) * SM_SIZE);
  }
}

export class DirtyData {
  readonly #queue: DeviceQueue;
  readonly #clean: CleanData;
  readonly #limitChunks: number;
  /** The chunks, keyed by block number / 16. */
  readonly #chunks = new Map<number, Chunk>();
  /** The chunks that are dirty and not being written, oldest first. */
  readonly #ready = new Set<Chunk>();
  readonly #inFlight = new Set<Promise<void>>();
  readonly #free: Uint8Array[] = [];
  #chunksInUse = 0;
  /**
   * True after a write has failed. Background writing then stops until a commit retries the write
   * and reports any error.
   */
  #failing = false;
  /** The number of device writes that have succeeded. */
  #written = 0;
  /** The number of successful device writes that a flush has made durable. */
  #flushed = 0;

  constructor(queue: DeviceQueue, clean: CleanData, limitBytes: number) {
    this.#queue = queue;
    this.#clean = clean;
    this.#limitChunks = Math.max(2 * BATCH_CHUNKS, Math.floor(limitBytes / CHUNK_BYTES));
  }

  /** The number of blocks in this cache. */
  get pages(): number {
    let n = 0;
    for (const { held } of this.#chunks.values()) forEachRun(held, (_, count) => n += count);
    return n;
  }

  /** True if any data is unwritten or being written. */
  get isDirty(): boolean {
    return this.#chunks.size > 0;
  }

  get isUnflushed(): boolean {
    return this.#flushed < this.#written;
  }

  /** The number of device writes that have succeeded. */
  get written(): number {
    return this.#written;
  }

  get writesDirectly(): boolean {
    return this.#queue.writesDirectly;
  }

  /**
   * True if the cache has reached its memory limit. Writers must then wait for `nextEnd` or for a
   * commit.
   */
  get full(): boolean {
    return this.#chunksInUse >= this.#limitChunks;
  }

  /** Resolves when the oldest write in flight has succeeded or failed. Null if there is none. */
  nextEnd(): Promise<unknown> | null {
    const [oldest] = this.#inFlight;
    return oldest === undefined ? null : Promise.allSettled([oldest]);
  }

  // ---- contents ----

  has(blkno: number): boolean {
    const chunk = this.#chunks.get(Math.floor(blkno / CHUNK_BLOCKS));
    return chunk !== undefined && (chunk.held >> blkno - chunk.first & 1) !== 0;
  }

  /** The contents of a block, for reading only. Null if the block is not in this cache. */
  page(blkno: number): Uint8Array | null {
    return this.has(blkno) ? this.#chunkOf(blkno).pages(blkno % CHUNK_BLOCKS, 1) : null;
  }

  /**
   * Marks a block dirty and returns its memory, which the caller must change before it yields. The
   * contents are arbitrary unless the block was in this cache.
   */
  edit(blkno: number): Uint8Array {
    return this.#edit(blkno, 1);
  }

  /** Replaces whole blocks with a copy of `data`. */
  store(blkno: number, data: Uint8Array): void {
    for (let at = 0, b = blkno; at < data.length;) {
      const count = Math.min(CHUNK_BLOCKS - b % CHUNK_BLOCKS, (data.length - at) / SM_SIZE);
      this.#edit(b, count).set(data.subarray(at, at += count * SM_SIZE));
      b += count;
    }
  }

  /**
   * Writes page-aligned `data` to the device without a copy. Returns false if the device cannot do
   * that at once.
   */
  writeThrough(blkno: number, data: Uint8Array): boolean {
    if (this.#inFlight.size > 0) return false;
    try {
      if (!this.#queue.writeNow([{ buf: data, off: blkno * SM_SIZE }])) return false;
    } catch (e) {
      if (e instanceof DeviceError) return false;
      throw e;
    }
    this.#written++;
    this.drop(blkno, data.length / SM_SIZE);
    return true;
  }

  /**
   * Asks for a dirty block to move to the clean cache once it is written, because it will probably
   * be changed again. The block moves only if `isWanted` returns true at that time.
   */
  keep(blkno: number, grant: number, isWanted: () => boolean): void {
    const chunk = this.#chunkOf(blkno);
    chunk.kept = blkno - chunk.first;
    chunk.keptGrant = grant;
    chunk.isKeptWanted = isWanted;
  }

  /** Undoes `keep`, when a write has extended the file to the block's end or beyond. */
  unkeep(blkno: number): void {
    const chunk = this.#chunkOf(blkno);
    if (chunk.kept === blkno - chunk.first) chunk.kept = -1;
  }

  /**
   * Call this when blocks move to a file under another lock. It keeps them out of the clean cache,
   * where they would be tagged with the old file's lock.
   */
  handOver(blkno: number, len: number): void {
    this.#clean.forget(blkno, len);
    for (const chunk of this.#chunks.values()) chunk.kept = -1;
  }

  /** Forgets blocks that were freed. */
  drop(blkno: number, len: number): void {
    this.#clean.forget(blkno, len);
    const end = blkno + len;
    if (len / CHUNK_BLOCKS > this.#chunks.size) {
      for (const chunk of this.#chunks.values()) this.#dropIn(chunk, blkno, end);
      return;
    }
    for (let nr = Math.floor(blkno / CHUNK_BLOCKS); nr * CHUNK_BLOCKS < end; nr++) {
      const chunk = this.#chunks.get(nr);
      if (chunk !== undefined) this.#dropIn(chunk, blkno, end);
    }
  }

  #dropIn(chunk: Chunk, blkno: number, end: number): void {
    const from = Math.max(blkno - chunk.first, 0), to = Math.min(end - chunk.first, CHUNK_BLOCKS);
    if (from >= to) return;
    chunk.held &= ~maskOf(from, to - from);
    chunk.dirty &= chunk.held;
    if (chunk.held === 0 && chunk.writing === null) this.#remove(chunk);
  }

  #edit(blkno: number, count: number): Uint8Array {
    const chunk = this.#chunkOf(blkno), from = blkno - chunk.first;
    if (chunk.writing === null) this.#ready.add(chunk);
    else if (chunk.writing === chunk.memory) (chunk.memory = this.#takeMemory()).set(chunk.writing);
    chunk.dirty |= maskOf(from, count);
    chunk.held |= chunk.dirty;
    return chunk.pages(from, count);
  }

  // ---- writing ----

  /** Sends the oldest chunks if enough have accumulated. Writers call this after storing blocks. */
  writeBehind(): void {
    const kept = this.writesDirectly ? DIRECT_KEPT_CHUNKS : BATCH_CHUNKS;
    const enough = Math.min(kept, this.#limitChunks / 2);
    while (this.#ready.size >= enough && !this.#failing) this.#sendBatch();
  }

  /** Sends the `#ready` chunks now, for a commit that will need them, unless a write has failed. */
  hurry(): void {
    while (this.#ready.size > 0 && !this.#failing) this.#sendBatch();
  }

  /**
   * Sends all chunks that are ready, and waits for all writes in flight. After a DeviceError, the
   * unwritten blocks stay dirty. If writes block the thread, `slice` is called between batches to
   * yield to the event loop.
   */
  async write(slice: () => Promise<void>): Promise<void> {
    this.#failing = false;
    while (this.#ready.size > 0 && this.writesDirectly) {
      await this.#sendBatch();
      if (this.#ready.size > 0) await slice();
    }
    while (this.#ready.size > 0) this.#sendBatch();
    if (this.#inFlight.size > 0) await allEnded(this.#inFlight);
  }

  /** Makes durable what has been written. */
  async flush(): Promise<void> {
    const written = this.#written;
    await this.#queue.flush();
    this.#flushed = Math.max(this.#flushed, written);
  }

  #sendBatch(): Promise<void> {
    const most = this.writesDirectly ? DIRECT_BATCH_CHUNKS : BATCH_CHUNKS;
    const batch: Chunk[] = [];
    for (const chunk of this.#ready) if (batch.push(chunk) === most) break;
    batch.sort((a, b) => a.first - b.first);
    const pieces: Piece[] = [];
    for (const chunk of batch) {
      forEachRun(chunk.dirty, (from, count) => {
        addPiece(pieces, chunk.pages(from, count), (chunk.first + from) * SM_SIZE);
      });
      this.#ready.delete(chunk);
      chunk.writing = chunk.memory;
      chunk.dirty = 0;
    }
    const write = this.#queue.write(pieces);
    this.#inFlight.add(write);
    write.then(() => this.#ended(write, batch, true), (e: unknown) => {
      if (!(e instanceof FsError)) throw e;
      this.#ended(write, batch, false);
    });
    return write;
  }

  #ended(write: Promise<void>, batch: Chunk[], isWritten: boolean): void {
    this.#inFlight.delete(write);
    if (isWritten) this.#written++;
    else this.#failing = true;
    // Free the memory in reverse order, so that the next writer gets adjacent chunks in ascending
    // order.
    for (const chunk of batch.reverse()) {
      if (chunk.writing !== chunk.memory) this.#giveMemory(chunk.writing!);
      chunk.writing = null;
      if (isWritten) this.#letGo(chunk, chunk.held & ~chunk.dirty);
      else chunk.dirty = chunk.held;
      if (chunk.held === 0) this.#remove(chunk);
      else this.#ready.add(chunk);
    }
  }

  /**
   * Removes the written blocks in `mask` from this cache. Also invalidates them in the clean cache,
   * where any copy is outdated, even one that is still being read.
   */
  #letGo(chunk: Chunk, mask: number): void {
    const { first, kept } = chunk;
    forEachRun(mask, (from, count) => this.#clean.forget(first + from, count));
    chunk.held &= ~mask;
    if (kept < 0 || (mask >> kept & 1) === 0) return;
    if (chunk.isKeptWanted()) this.#clean.put(first + kept, chunk.keptGrant, chunk.pages(kept, 1));
    chunk.kept = -1;
  }

  // ---- memory ----

  #chunkOf(blkno: number): Chunk {
    const nr = Math.floor(blkno / CHUNK_BLOCKS);
    let chunk = this.#chunks.get(nr);
    if (chunk === undefined) {
      this.#chunks.set(nr, chunk = new Chunk(nr * CHUNK_BLOCKS, this.#takeMemory()));
    }
    return chunk;
  }

  #remove(chunk: Chunk): void {
    this.#chunks.delete(chunk.first / CHUNK_BLOCKS);
    this.#ready.delete(chunk);
    this.#giveMemory(chunk.memory);
  }

  #takeMemory(): Uint8Array {
    if (this.#free.length === 0) {
      const slab = this.#queue.dev.allocBuffer(SLAB_CHUNKS * CHUNK_BYTES);
      for (let i = SLAB_CHUNKS; i > 0; i--) {
        this.#free.push(slab.subarray((i - 1) * CHUNK_BYTES, i * CHUNK_BYTES));
      }
    }
    this.#chunksInUse++;
    return this.#free.pop()!;
  }

  #giveMemory(memory: Uint8Array): void {
    this.#chunksInUse--;
    this.#free.push(memory);
  }
}

const maskOf = (from: number, count: number): number => ((1 << count) - 1) << from;
const lowestBit = (mask: number): number => 31 - Math.clz32(mask & -mask);

/** Visits the runs of set bits, lowest first. */
function forEachRun(mask: number, visit: (from: number, count: number) => void): void {
  while (mask !== 0) {
    const from = lowestBit(mask), count = lowestBit(~(mask >> from));
    visit(from, count);
    mask &= ~maskOf(from, count);
  }
}
