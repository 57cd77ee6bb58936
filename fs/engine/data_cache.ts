/**
 * Caches clean blocks of the data device for the reads of fs/ops. A read is answered with windows
 * (subarrays) of the cache's memory, without a copy. All blocks that the read lacks are requested
 * from the device at once, if the cache has room for them.
 *
 * Blocks are keyed by their number on the device. A *grant* is one period in which this mount holds
 * the file's cluster lock, so that no other node can change the file. It is identified by a number
 * that is never reused (`ClusterLock.refreshGen`). A block is valid only for the grant during which
 * it was read. Once the lock is lost, no reader can match the old number again, so nothing has to
 * be dropped at that moment.
 *
 * Invariants:
 * - A valid block equals the device's, unless DirtyData has a newer version. DirtyData calls
 *   `forget` when a block has been written or freed.
 * - A block that is forgotten while it is being read stays invalid when the read ends.
 * - Memory that the device is reading into is neither evicted nor used otherwise.
 * - Windows are valid until the next `begin`, and only as long as nothing else runs.
 * - No further chunk is assigned to a read while the device is filling a quarter of the memory, so
 *   that arriving data stays cached until its reader has run again.
 *
 * Chunks of 64 KiB are evicted by the clock algorithm. A chunk that was used once is evicted before
 * one that was used again, so that reading a large file once does not push out the chunks in use.
 * *Spent* chunks, which were forgotten or will not be asked for again, are reused before any chunk
 * is evicted and before new memory is touched.
 */

import { SM_SIZE } from "../../format/constants.ts";
import type { Piece } from "../io/device.ts";
import type { DeviceQueue } from "../io/device_queue.ts";
import { assert } from "../io/errors.ts";
import { ChunkIndex, NO_SLOT, SlotQueue } from "./data_slots.ts";
import type { ReadParts } from "./read_parts.ts";

/**
 * The number of blocks in a chunk. The cache allocates and evicts memory in chunks. A *slot* is the
 * memory for one chunk.
 */
const CHUNK_BLOCKS = 16;
const CHUNK_BYTES = CHUNK_BLOCKS * SM_SIZE;
/**
 * This many chunks are allocated as one buffer, so that a large read needs few pieces of memory.
 */
const SLAB_CHUNKS = 16;
/**
 * The minimum size of the cache, in chunks. It must hold one request of 1 MiB, whose 256 blocks can
 * each lie in a different chunk, and the blocks at the request's edges.
 */
const LEAST_CHUNKS = 320;

/**
 * The value in `#used` for a slot that an asynchronous read has filled and no reader has used yet.
 * Other slots have 1 or 0.
 */
const FRESH = 2;
const NO_GRANT = -1;

/** Says whether the data of a request is likely to be read from this cache again. */
export type DataUse = "repeated" | "cachedByReader" | "once";

/** Blocks that are read together. A *place* is a block's index in the memory: slot × 16 + 0…15. */
class Load {
  /** The ranges of consecutive blocks to read. Each range lies within one slot of the cache. */
  readonly runs: { blkno: number; place: number; count: number; grant: number }[] = [];
}

export class DataCache {
  /**
   * `reads` counts the loads that were started for a reader, and `ahead` counts those for
   * read-ahead.
   */
  readonly counts = { reads: 0, ahead: 0 };

  readonly #queue: DeviceQueue;
  /** Maps chunk numbers (block number / 16) to slots. It contains every slot that was created. */
  readonly #index: ChunkIndex;
  readonly #slots: number;
  readonly #slabs: Uint8Array[] = [];
  /**
   * For each cached block, the lock's `refreshGen` at the time of the read, or NO_GRANT if the
   * block is invalid.
   */
  readonly #grants: Float64Array;
  /**
   * For each block of the cache, a promise for the end of the device read that is filling it, or
   * null.
   */
  readonly #coming: (Promise<void> | null)[] = [];
  /** For each slot, the number of block ranges that the device is reading into it. */
  readonly #loading: Uint8Array;
  /** For each slot, nonzero if it was used since eviction last considered it (see also `FRESH`). */
  readonly #used: Uint8Array;
  /** For each slot, the number of the last request that used it. */
  readonly #epochs: Float64Array;
  readonly #spent: SlotQueue;
  /** Promises for the ends of all reads in flight, oldest first. They never reject. */
  readonly #inFlight = new Set<Promise<void>>();
  #runsInFlight = 0;
  #made = 0;
  #blocks = 0;
  #hand = 0;
  #epoch = 0;
  /** The blocks that the current request must read from the device. */
  #missing: Load | null = null;
  /** The device reads in flight that the current request must wait for. */
  #awaited: Promise<void>[] = [];
  /**
   * The slots that the current request reads up to their end, or up to a block that is not cached.
   * They will be reused first, since nobody should need them again. Null if the request's data is
   * to stay cached.
   */
  #finished: number[] | null = null;

  /** Allocates memory on demand, up to `limitBytes` or `LEAST_CHUNKS`, whichever is more. */
  constructor(queue: DeviceQueue, limitBytes: number) {
    this.#queue = queue;
    const chunks = Math.max(LEAST_CHUNKS, Math.floor(limitBytes / CHUNK_BYTES));
    this.#grants = new Float64Array(chunks * CHUNK_BLOCKS).fill(NO_GRANT);
    this.#slots = chunks;
    this.#index = new ChunkIndex(chunks);
    this.#spent = new SlotQueue(chunks);
    this.#loading = new Uint8Array(chunks);
    this.#used = new Uint8Array(chunks);
    this.#epochs = new Float64Array(chunks);
  }

  /** Whether the device is read synchronously, because it answers in microseconds. */
  get readsDirectly(): boolean {
    return this.#queue.readsDirectly;
  }

  /** The number of blocks that the cache can hold. */
  get capacity(): number {
    return this.#grants.length;
  }

  /**
   * The number of blocks that are cached or being read. It includes outdated blocks whose lock was
   * lost.
   */
  get blocks(): number {
    return this.#blocks;
  }

  // ---- a request: `begin`, any number of `read`s, `finish` ----

  /**
   * Begins a request, after which earlier windows must not be used. If the request's data is read
   * only once, its chunks will be reused before others. That also holds if the reader caches the
   * data itself, but only on a slow device, which needs the memory for reading ahead.
   */
  begin(use: DataUse = "repeated"): void {
    const isSpent = use === "once" || use === "cachedByReader" && !this.#queue.isQuick;
    this.#finished = isSpent ? [] : null;
    this.#epoch++;
    this.#missing = null;
    if (this.#awaited.length > 0) this.#awaited = [];
  }

  /**
   * Appends to `parts` the cache's memory for the `len` blocks that start at `blkno`. `grant` is
   * the current `refreshGen` of the file's lock. `parts` is complete and holds the data only if
   * `finish` then returns null.
   */
  read(blkno: number, len: number, grant: number, parts: ReadParts): void {
    // Collect adjacent blocks into one subarray, since creating a subarray costs more than the rest
    // of this loop.
    let first = 0, gathered = 0;
    for (let b = blkno, end = blkno + len; b < end;) {
      const from = b % CHUNK_BLOCKS, count = Math.min(end - b, CHUNK_BLOCKS - from);
      const chunk = (b - from) / CHUNK_BLOCKS;
      let slot = this.#index.slotOf(chunk);
      if (slot !== NO_SLOT) this.#used[slot] = this.#used[slot] === FRESH ? 0 : 1;
      else slot = this.#isBusy(1 / 4) ? NO_SLOT : this.#takeSlot(chunk);
      if (slot === NO_SLOT) return this.#awaitRoom();
      this.#use(slot);
      const place = slot * CHUNK_BLOCKS + from;
      if (
        this.#finished !== null &&
        (from + count === CHUNK_BLOCKS || this.#grants[place + count] === NO_GRANT)
      ) this.#finished.push(slot);
      if (this.#lacks(place, count, grant)) {
        this.#plan(this.#missing ??= new Load(), b, place, count, grant);
      }
      if (!continues(first + gathered, place)) {
        if (gathered > 0) parts.add(this.#memory(first, gathered));
        first = place;
        gathered = 0;
      }
      gathered += count;
      b += count;
    }
    if (gathered > 0) parts.add(this.#memory(first, gathered));
  }

  /**
   * Ends the request. Returns null if the parts hold the data. Otherwise the caller must repeat the
   * request when the returned promise has resolved. Throws or rejects with DeviceError.
   */
  finish(): Promise<unknown> | null {
    const load = this.#missing, awaited = this.#awaited;
    if (load !== null) {
      this.counts.reads++;
      const pieces = this.#piecesOf(load);
      if (this.#queue.readNow(pieces)) this.#validate(load);
      else awaited.push(this.#start(load, pieces));
    }
    if (awaited.length > 0) return awaited.length === 1 ? awaited[0]! : Promise.all(awaited);
    this.#finished?.forEach((slot) => this.#spent.add(slot));
    return null;
  }

  /**
   * Whether any of the `count` blocks at cache index `first` has to be read from the device. If
   * some are already being read, those reads are added to `#awaited`.
   */
  #lacks(first: number, count: number, grant: number): boolean {
    let lacks = false;
    for (let place = first; place < first + count; place++) {
      const coming = this.#runsInFlight === 0 ? null : this.#coming[place]!;
      if (coming === null) lacks ||= this.#grants[place] !== grant;
      else if (this.#awaited.at(-1) !== coming) this.#awaited.push(coming);
    }
    return lacks;
  }

  #awaitRoom(): void {
    const [oldest] = this.#inFlight;
    assert(oldest !== undefined, "one request uses all cached data");
    this.#awaited.push(oldest);
  }

  // ---- without a reader ----

  /**
   * Starts reading the blocks that are neither cached nor being read. Returns false if too many
   * reads are in flight or no slot can be freed. A failure is ignored, since the reader will meet
   * the error itself.
   */
  readAhead(blkno: number, len: number, grant: number): boolean {
    if (this.#isBusy(3 / 16)) return false;
    const load = new Load();
    for (let b = blkno, end = blkno + len; b < end;) {
      const count = Math.min(end - b, CHUNK_BLOCKS - b % CHUNK_BLOCKS), place = this.#placeOf(b);
      if (place === null) return false;
      this.#plan(load, b, place, count, grant);
      b += count;
    }
    if (load.runs.length === 0) return true;
    this.counts.ahead++;
    this.#start(load, this.#piecesOf(load));
    return true;
  }

  /** Caches a block that was just written, if there is room for it. */
  put(blkno: number, grant: number, page: Uint8Array): void {
    const place = this.#placeOf(blkno);
    if (place === null || this.#coming[place] !== null) return;
    this.#memory(place, 1).set(page);
    this.#setGrants(place, 1, grant);
  }

  /** Invalidates the cached contents of blocks that have changed or were freed. */
  forget(blkno: number, len: number): void {
    if (this.#made === 0) return;
    const first = Math.floor(blkno / CHUNK_BLOCKS);
    const last = Math.floor((blkno + len - 1) / CHUNK_BLOCKS);
    if (last - first > this.#made) {
      for (let slot = 0; slot < this.#made; slot++) {
        const chunk = this.#index.chunkOf(slot);
        if (chunk >= first && chunk <= last) this.#forgetIn(slot, blkno, len);
      }
      return;
    }
    for (let chunk = first; chunk <= last; chunk++) {
      const slot = this.#index.slotOf(chunk);
      if (slot !== NO_SLOT) this.#forgetIn(slot, blkno, len);
    }
  }

  #forgetIn(slot: number, blkno: number, len: number): void {
    const base = this.#index.chunkOf(slot) * CHUNK_BLOCKS;
    const from = Math.max(blkno - base, 0), to = Math.min(blkno + len - base, CHUNK_BLOCKS);
    this.#setGrants(slot * CHUNK_BLOCKS + from, to - from, NO_GRANT);
    if (to - from === CHUNK_BLOCKS) this.#spent.add(slot);
  }

  // ---- reading the device ----

  /**
   * Whether the device is currently reading into more than the fraction `share` of the cache. Each
   * range of blocks counts as a whole slot.
   */
  #isBusy(share: number): boolean {
    return this.#runsInFlight > this.#slots * share;
  }

  /** Adds to `load` the blocks of one chunk that are neither valid nor being read. */
  #plan(load: Load, blkno: number, first: number, len: number, grant: number): void {
    for (let place = first, end = first + len; place < end; place++) {
      let to = place;
      while (to < end && this.#grants[to] !== grant && this.#coming[to] === null) {
        this.#setGrants(to++, 1, NO_GRANT);
      }
      if (to === place) continue;
      load.runs.push({ blkno: blkno + place - first, place, count: to - place, grant });
      place = to;
    }
  }

  /**
   * Converts a load into device requests. Block ranges that are adjacent both on the device and in
   * memory become one request.
   */
  #piecesOf({ runs }: Load): Piece[] {
    const pieces: Piece[] = [];
    for (let i = 0; i < runs.length;) {
      const { blkno, place } = runs[i]!;
      let count = runs[i++]!.count;
      while (runs[i]?.blkno === blkno + count && continues(place + count, runs[i]!.place)) {
        count += runs[i++]!.count;
      }
      pieces.push({ buf: this.#memory(place, count), off: blkno * SM_SIZE });
    }
    return pieces;
  }

  #validate(load: Load): void {
    for (const { place, count, grant } of load.runs) this.#setGrants(place, count, grant);
  }

  #setGrants(first: number, count: number, grant: number): void {
    for (let place = first; place < first + count; place++) {
      this.#blocks += Number(grant !== NO_GRANT) - Number(this.#grants[place] !== NO_GRANT);
      this.#grants[place] = grant;
    }
  }

  #setComing(first: number, count: number, ended: Promise<void> | null): void {
    for (let place = first; place < first + count; place++) this.#coming[place] = ended;
  }

  #start(load: Load, pieces: Piece[]): Promise<void> {
    const read = this.#queue.read(pieces);
    const ended: Promise<void> = read.then(
      () => this.#ended(load, ended, true),
      () => this.#ended(load, ended, false),
    );
    // Mark the blocks valid now rather than when the read ends, so that a `forget` during the read
    // is not undone.
    this.#validate(load);
    for (const { place, count } of load.runs) {
      this.#setComing(place, count, ended);
      this.#loading[slotOf(place)]!++;
      this.#used[slotOf(place)] ||= FRESH;
    }
    this.#runsInFlight += load.runs.length;
    this.#inFlight.add(ended);
    return read;
  }

  #ended(load: Load, ended: Promise<void>, isRead: boolean): void {
    for (const { place, count } of load.runs) {
      this.#setComing(place, count, null);
      this.#loading[slotOf(place)]!--;
      if (!isRead) this.#setGrants(place, count, NO_GRANT);
    }
    this.#runsInFlight -= load.runs.length;
    this.#inFlight.delete(ended);
  }

  // ---- memory ----

  #memory(place: number, count: number): Uint8Array {
    const at = place % (SLAB_CHUNKS * CHUNK_BLOCKS) * SM_SIZE;
    return this.#slabs[Math.floor(slotOf(place) / SLAB_CHUNKS)]!.subarray(at, at + count * SM_SIZE);
  }

  /**
   * Returns the block's index in the cache's memory, and assigns a slot if its chunk has none.
   * Returns null if no slot can be freed.
   */
  #placeOf(blkno: number): number | null {
    const chunk = Math.floor(blkno / CHUNK_BLOCKS);
    let slot = this.#index.slotOf(chunk);
    if (slot === NO_SLOT) slot = this.#takeSlot(chunk);
    if (slot === NO_SLOT) return null;
    this.#use(slot);
    return slot * CHUNK_BLOCKS + blkno % CHUNK_BLOCKS;
  }

  #use(slot: number): void {
    this.#epochs[slot] = this.#epoch;
    this.#spent.delete(slot);
  }

  /** Assigns an empty slot to a chunk that has none. Returns NO_SLOT if no slot can be freed. */
  #takeSlot(chunk: number): number {
    const slot = this.#takeSpent() ??
      (this.#made < this.#slots ? this.#newSlot() : this.#evict());
    if (slot === NO_SLOT) return slot;
    this.#index.add(slot, chunk);
    this.#used[slot] = 0;
    this.#setGrants(slot * CHUNK_BLOCKS, CHUNK_BLOCKS, NO_GRANT);
    return slot;
  }

  #takeSpent(): number | null {
    for (let slot = this.#spent.oldest; slot !== NO_SLOT; slot = this.#spent.oldest) {
      if (this.#epochs[slot] === this.#epoch) break;
      this.#spent.delete(slot);
      if (this.#loading[slot] !== 0) continue;
      this.#index.remove(slot);
      return slot;
    }
    return null;
  }

  #newSlot(): number {
    if (this.#made % SLAB_CHUNKS === 0) {
      this.#slabs.push(this.#queue.dev.allocBuffer(SLAB_CHUNKS * CHUNK_BYTES));
    }
    for (let i = 0; i < CHUNK_BLOCKS; i++) this.#coming.push(null);
    return this.#made++;
  }

  #evict(): number {
    for (let looks = 2 * this.#made; looks > 0; looks--) {
      const slot = this.#hand;
      this.#hand = (slot + 1) % this.#made;
      if (this.#loading[slot] !== 0 || this.#epochs[slot] === this.#epoch) continue;
      if (this.#used[slot] === 0) {
        this.#index.remove(slot);
        return slot;
      }
      this.#used[slot] = 0;
    }
    return NO_SLOT;
  }
}

/**
 * Whether the cache index `place` directly follows a range that ends just before `end`, and lies in
 * the same buffer (slab).
 */
const continues = (end: number, place: number): boolean =>
  place === end && place % (SLAB_CHUNKS * CHUNK_BLOCKS) !== 0;

const slotOf = (place: number): number => Math.floor(place / CHUNK_BLOCKS);
