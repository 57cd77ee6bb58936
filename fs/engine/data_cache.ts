/**
 * Clean file data in memory: blocks of the data device as they were read. Reads are answered with
 * windows of this memory, without a copy; what is missing is asked of the device all at once.
 *
 * What is cached is keyed by the device's block, and valid for one *grant* of the cluster lock that
 * the reader holds (`ClusterLock.refreshGen`): a number that never comes again. While the grant
 * lasts no other node can change the file; once it is lost nothing read under it is ever found
 * again. So nothing has to be dropped when a lock goes, and nothing stale can survive it.
 *
 * Invariants:
 * - A valid block equals the device's, unless DirtyData has a newer one. That calls `forget` when a
 *   block leaves it, written or freed.
 * - A block that is forgotten while it is being read does not become valid by that.
 * - Memory that the device is reading into is neither evicted nor used otherwise.
 * - Windows are good until the next `begin`, and as long as nothing else runs.
 * - No read begins while a quarter of the memory is being read into, so that what arrives stays
 *   until its reader has run again.
 *
 * Chunks of 64 KiB are evicted by a clock: what was used once goes before what was used again, so
 * that one large file read once does not push out what is in use. Before that, and before new memory
 * is touched, go the *spent* ones: those that were forgotten, or that will not be asked for again.
 */

import { SM_SIZE } from "../../format/constants.ts";
import type { Piece } from "../io/device.ts";
import type { DeviceQueue } from "../io/device_queue.ts";
import { assert } from "../io/errors.ts";
import { ChunkIndex, NO_SLOT, SlotQueue } from "./data_slots.ts";
import type { ReadParts } from "./read_parts.ts";

/** Blocks of a chunk, the unit of memory. */
const CHUNK_BLOCKS = 16;
const CHUNK_BYTES = CHUNK_BLOCKS * SM_SIZE;
/** Chunks whose memory is one piece, so that large reads need few. */
const SLAB_CHUNKS = 16;
/** One request may touch so many chunks at most: every block of 1 MiB in another one, and edges. */
const LEAST_CHUNKS = 320;

/** Read through the queue and not used yet; otherwise "used" is 1 or 0. */
const FRESH = 2;
const NO_GRANT = -1;

/** Blocks that are read together. A *place* is a block's index in the memory: slot × 16 + 0…15. */
class Load {
  /** Each within one slot. */
  readonly runs: { blkno: number; place: number; count: number; grant: number }[] = [];
}

export class DataCache {
  /** Reads of the device that readers waited for, and that went ahead of them. */
  readonly counts = { reads: 0, ahead: 0 };

  readonly #queue: DeviceQueue;
  /** A chunk's number is its first block's / 16. All slots that were made are in it. */
  readonly #index: ChunkIndex;
  readonly #slots: number;
  readonly #slabs: Uint8Array[] = [];
  /** Per place: the grant under which it was read, and the end of the read that fills it. */
  readonly #grants: Float64Array;
  readonly #coming: (Promise<void> | null)[] = [];
  /** Per slot: runs being read, use since the clock's hand passed, the last request. */
  readonly #loading: Uint8Array;
  readonly #used: Uint8Array;
  readonly #epochs: Float64Array;
  readonly #spent: SlotQueue;
  /** The ends of all reads in flight, oldest first; they do not reject. */
  readonly #inFlight = new Set<Promise<void>>();
  #runsInFlight = 0;
  #made = 0;
  #blocks = 0;
  #hand = 0;
  #epoch = 0;
  /** Of the present request: what it has to read, and the reads of others that it waits for. */
  #missing: Load | null = null;
  #awaited: Promise<void>[] = [];
  /** The slots whose last block it reads, if they are spent by that. */
  #finished: number[] | null = null;

  /** `limitBytes` of memory at most, taken as it is needed. */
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

  /** The device answers in microseconds. */
  get readsDirectly(): boolean {
    return this.#queue.readsDirectly;
  }

  /** Blocks that it can hold. */
  get capacity(): number {
    return this.#grants.length;
  }

  /** Blocks that are here or coming, whatever their grant. */
  get blocks(): number {
    return this.#blocks;
  }

  // ---- a request: `begin`, any number of `read`s, `finish` ----

  /** Windows given before are not used any more. `isKept`: the reader caches what it reads. */
  begin(isKept = false): void {
    // A slow device needs the memory for reading ahead.
    this.#finished = isKept && !this.#queue.isQuick ? [] : null;
    this.#epoch++;
    this.#missing = null;
    if (this.#awaited.length > 0) this.#awaited = [];
  }

  /** Appends the memory of `len` blocks from `blkno` on to `parts`, for a reader under `grant`. */
  read(blkno: number, len: number, grant: number, parts: ReadParts): void {
    // Places that follow each other become one window: making one costs more than the rest.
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
   * Null: the parts hold the data. Otherwise the request is to be made again once the promise has
   * resolved. Throws or rejects with DeviceError.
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

  /** Whether any of the places has to be read; notes the reads that bring others. */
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
   * Begins to read what is neither here nor coming; false when the device has enough to do. A read
   * that fails leaves nothing: the reader meets the error itself.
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

  /** A block that was just written, if there is room for it. */
  put(blkno: number, grant: number, page: Uint8Array): void {
    const place = this.#placeOf(blkno);
    if (place === null || this.#coming[place] !== null) return;
    this.#memory(place, 1).set(page);
    this.#setGrants(place, 1, grant);
  }

  /** Blocks that change: what is cached of them is not valid any more. */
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

  /** Whether more than this share of the memory is being read into. */
  #isBusy(share: number): boolean {
    return this.#runsInFlight > this.#slots * share;
  }

  /** Adds to `load` those of `len` blocks of one chunk that are neither valid nor coming. */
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

  /** Runs that are neighbours on the device and in memory are one piece. */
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
    // Already now, so that a `forget` from here on counts.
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

  /** Null when there is no room. */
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

  /** An empty slot for a chunk that has none. */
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

/** Whether `place` is the one at `end`, and in the same slab as the one before. */
const continues = (end: number, place: number): boolean =>
  place === end && place % (SLAB_CHUNKS * CHUNK_BLOCKS) !== 0;

const slotOf = (place: number): number => Math.floor(place / CHUNK_BLOCKS);
