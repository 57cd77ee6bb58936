/**
 * Metadata blocks in memory (transactions-and-logs §3): a cache of verified clean blocks bounded in
 * bytes, and writers, each a set of dirty blocks that are written together.
 *
 * Invariants:
 * - At most one cached block per number. A clean block never changes: changing copies it to a newly
 *   allocated number with a new random seq (transactions-and-logs §3.3), or, where nobody else
 *   reads it, moves it.
 * - Every block that came from the device was verified when it came (disk-format §5.2); btree
 *   blocks also passed `checkBtreeShape`, so that no walk can leave them or loop.
 * - Dirty blocks stay in memory until written or forgotten. Clean ones leave least recently used
 *   first, but the 64 used last always stay: a block handed out is good until 64 others have been
 *   read or made, and whoever needs it longer copies what it needs or pins it.
 * - Blocks that were replaced by their copies leave before all others, so that a stream of small
 *   commits neither fills the cache nor touches new memory.
 * - A buffer that the device is reading into is neither cached nor listed.
 * - Memory: the limit, or 64 blocks more than were ever dirty at once if that is greater. Buffers
 *   are reused, never returned.
 */

import { BlockRef } from "../../format/block.ts";
import { type BlockBytes } from "../../format/btree_block.ts";
import { checkBtreeShape } from "../../format/btree_verify.ts";
import { LG_SHIFT, LG_SIZE, MAGIC_BTREE } from "../../format/constants.ts";
import { blockCrc, sealBlock, storedCrc } from "../../format/crc32c.ts";
import { getU64, setU64 } from "../../format/bytes.ts";
import { type Device, type Piece, reaches, writePieces } from "../io/device.ts";
import type { Random } from "../io/env.ts";
import { asCorrupt, assert, CorruptError, StaleError } from "../io/errors.ts";
import { type DeviceQueue, DirectQueue } from "../io/device_queue.ts";
import { BlockMiss } from "./block_miss.ts";

/** Clean blocks that are never evicted: more than any one operation looks at. */
const KEPT_BLOCKS = 64;
/** Buffers are allocated this many blocks at a time. */
const SLAB_BLOCKS = 16;
/** Neighbouring blocks that no slice parts. */
const MAX_RUN = 64;
/** Blocks that are sealed and sent between two pauses. */
const SEND_BLOCKS = 16;
/** Nothing is read ahead while so many blocks are being read. */
const MAX_PREFETCHING = 32;
/** Reads that found another block, and whose readers have not come back. */
const MAX_MISMATCHES = 256;
/** Blocks of which is remembered that their shape is right. */
const MAX_SHAPED = 1 << 20;
const DEFAULT_LIMIT = 64 * 1024 * 1024;

// Block header fields (disk-format §4).
const HDR_MAGIC = 4;
const HDR_FSID = 8;
const HDR_SEQ = 16;
const HDR_BLKNO = 24;

const TWO32 = 0x1_0000_0000;

/** Hands out and takes back metadata blocks of one transaction (transactions-and-logs §4.3). */
export interface MetaAllocator {
  /** A free block number; throws ENOSPC. */
  allocMeta(): number;
  /** The block is unreferenced once the transaction is stable. */
  freeMeta(blkno: number): void;
  /** Reads now what the first use would. */
  prepare?(): void;
}

/** A metadata block in memory. Its identity is fixed while it is cached. */
export class Block implements BlockBytes {
  readonly v: DataView;
  blkno = 0;
  seqLo = 0;
  seqHi = 0;
  magic = 0;
  /** The writer in which it is dirty; null if clean. */
  writer: BlockWriter | null = null;
  /** Uses that outlast 64 other blocks; it is not evicted while there are any. */
  pins = 0;
  /** Of a list block: its entries are known to be in the order in which they are to be used. */
  ordered = false;
  /** It was copied to be changed, and not used since. */
  replaced = false;
  /** For leaf_ahead.ts: when it was first used (0: not yet, −1: no matter); what that asked for. */
  firstUse = -1;
  ahead = 0;
  /** Neighbours in the order of last use; both null while dirty. */
  newer: Block | null = null;
  older: Block | null = null;

  constructor(readonly buf: Uint8Array) {
    this.v = new DataView(buf.buffer, buf.byteOffset, LG_SIZE);
  }

  get dirty(): boolean {
    return this.writer !== null;
  }
}

/** What a reference expects. */
type Identity = Pick<Block, "blkno" | "seqLo" | "seqHi" | "magic">;

const nameOf = (id: Identity): string => `${id.blkno} ${id.seqLo} ${id.seqHi} ${id.magic}`;

/** A read through the queue. */
interface Fetch {
  readonly done: Promise<void>;
  /** Misses that wait for it. */
  readers: number;
}

export interface BlockCacheOptions {
  /** The queue of the device, for an event loop. */
  queue?: DeviceQueue | undefined;
  /** Bytes of buffers; default 64 MiB, at least 64 blocks. */
  limitBytes?: number;
  /** Source of block seqs. */
  random: Random;
}

export class BlockCache {
  /** Blocks that had to be read from the device, and blocks found in memory. */
  misses = 0;
  /** References that led to another block by now. */
  stale = 0;
  hits = 0;
  /** Reads of a slow device that stopped the thread. */
  blockingReads = 0;
  /** The clock of `Block.firstUse`. */
  firstUses = 0;
  /** A miss throws BlockMiss instead of waiting for the device (block_miss.ts). */
  suspends = false;
  readonly queue: DeviceQueue;
  readonly random: Random;
  readonly #fsidLo: number;
  readonly #fsidHi: number;
  readonly #limitBlocks: number;
  /** Marks of blocks whose shape was found right, by block number. */
  readonly #shaped: Float64Array;
  readonly #blocks = new Map<number, Block>();
  /** Both by `nameOf`. Each reader of a mismatch gets its error when it asks again. */
  readonly #fetches = new Map<string, Fetch>();
  readonly #mismatches = new Map<string, { error: StaleError; readers: number }>();
  /** Buffers that have not been used yet. */
  #fresh: Block[] = [];
  /** The last blocks that were `replaced`, oldest first. */
  readonly #replaced = new Set<Block>();
  #allocated = 0;
  #clean = 0;
  #newest: Block | null = null;
  #oldest: Block | null = null;

  constructor(readonly dev: Device, readonly fsid: bigint, options: BlockCacheOptions) {
    this.random = options.random;
    this.queue = options.queue ?? new DirectQueue(dev);
    this.#fsidLo = Number(fsid & 0xffff_ffffn);
    this.#fsidHi = Number(fsid >> 32n);
    const blocks = Math.floor((options.limitBytes ?? DEFAULT_LIMIT) / LG_SIZE);
    this.#limitBlocks = Math.max(blocks, KEPT_BLOCKS);
    this.#shaped = new Float64Array(Math.min(this.#limitBlocks * 32, MAX_SHAPED));
  }

  /** Bytes of buffers held. */
  get memoryBytes(): number {
    return this.#allocated * LG_SIZE;
  }

  /** Whether a read can throw BlockMiss now. */
  get mayMiss(): boolean {
    return this.suspends && !this.queue.readsDirectly;
  }

  /** Blocks of the device. */
  get deviceBlocks(): number {
    return Math.floor(this.dev.size / LG_SIZE);
  }

  /**
   * The block that `ref` refers to. Throws StaleError when what is there is not it, also after
   * reading the device once more; DeviceError; CorruptError for a number that no block has.
   */
  read(ref: BlockRef, magic: number): Block {
    return this.get(blknoOf(ref), ref.seqLo, ref.seqHi, magic);
  }

  /** As `read`, of a reference in its parts. */
  get(blkno: number, seqLo: number, seqHi: number, magic: number): Block {
    const b = this.#blocks.get(blkno);
    if (b !== undefined) {
      if (b.seqLo === seqLo && b.seqHi === seqHi && b.magic === magic) {
        this.hits++;
        if (b.replaced) this.#keep(b);
        if (b !== this.#newest && b.writer === null) {
          this.#unlist(b);
          this.#list(b);
        }
        return b;
      }
      if (b.writer !== null) throw new StaleError(blkno, "is being replaced in this transaction");
      this.#blocks.delete(blkno);
    }
    return this.#miss({ blkno, seqLo, seqHi, magic });
  }

  /** Begins to read a block that will be needed, if the device is slow. Errors are its reader's. */
  prefetch(ref: BlockRef, magic: number): void {
    if (!this.mayMiss || this.#fetches.size >= MAX_PREFETCHING) return;
    const { rawBlkno: blkno, seqLo, seqHi } = ref, cached = this.#blocks.get(blkno);
    if (blkno < 2 || blkno >= this.deviceBlocks) return;
    if (cached?.dirty || cached?.seqLo === seqLo) return;
    this.#fetch({ blkno, seqLo, seqHi, magic });
  }

  /**
   * As `get`, of structures that only we change: what does not match there is corruption, not an
   * old reference (transactions-and-logs §3.5).
   */
  getOwned(blkno: number, seqLo: number, seqHi: number, magic: number): Block {
    try {
      return this.get(blkno, seqLo, seqHi, magic);
    } catch (e) {
      if (e instanceof StaleError) throw new CorruptError(e.message);
      throw e;
    }
  }

  /** As `read`, of structures that only we change. */
  readOwned(ref: BlockRef, magic: number): Block {
    return this.getOwned(blknoOf(ref), ref.seqLo, ref.seqHi, magic);
  }

  /** The cached block of that number, dirty or clean, or null. */
  peek(blkno: number): Block | null {
    return this.#blocks.get(blkno) ?? null;
  }

  /** Forgets a clean block, so that the next read asks the device. */
  drop(blkno: number): void {
    const b = this.#blocks.get(blkno);
    if (b === undefined) return;
    assert(b.writer === null, `block ${blkno} is dirty and cannot be dropped`);
    this.#blocks.delete(blkno);
  }

  /** A zeroed or copied block under a new number and seq, dirty in `writer`. */
  make(writer: BlockWriter, blkno: number, magic: number, from: Block | null): Block {
    this.checkFree(blkno);
    const b = this.#take();
    if (from === null) b.buf.fill(0);
    else {
      b.buf.set(from.buf);
      from.replaced = true;
      this.#replaced.add(from);
    }
    b.ordered = false;
    // A merge replaces the leaves that it has passed; its streak goes on.
    b.firstUse = from?.firstUse || -1;
    b.ahead = from?.ahead ?? 0;
    return this.#begin(b, writer, blkno, magic);
  }

  /**
   * As `make` from `from`, a clean block that is not cached any more: its memory becomes the new
   * one's.
   */
  move(writer: BlockWriter, blkno: number, magic: number, from: Block): Block {
    if (from.pins > 0) return this.make(writer, blkno, magic, from);
    this.checkFree(blkno);
    if (this.#blocks.get(from.blkno) === from) this.#blocks.delete(from.blkno);
    this.#unlist(from);
    return this.#begin(from, writer, blkno, magic);
  }

  /**
   * @internal Throws CorruptError unless a number that was just allocated is that of no dirty
   * block.
   */
  checkFree(blkno: number): void {
    const old = this.#blocks.get(blkno);
    // An allocator whose stored lists name a block twice.
    if (old !== undefined && old.writer !== null) {
      throw new CorruptError(`metadata block ${blkno} is in use, but was said to be free`);
    }
    assert(
      blkno > 1 && reaches(this.dev, (blkno + 1) * LG_SIZE),
      `block ${blkno} is outside the device`,
    );
  }

  #begin(b: Block, writer: BlockWriter, blkno: number, magic: number): Block {
    b.blkno = blkno;
    b.seqLo = this.random.u32() >>> 0;
    b.seqHi = this.random.u32() >>> 0;
    b.magic = magic;
    b.writer = writer;
    const v = b.v;
    v.setUint32(HDR_MAGIC, magic, true);
    v.setUint32(HDR_FSID, this.#fsidLo, true);
    v.setUint32(HDR_FSID + 4, this.#fsidHi, true);
    v.setUint32(HDR_SEQ, b.seqLo, true);
    v.setUint32(HDR_SEQ + 4, b.seqHi, true);
    setU64(v, HDR_BLKNO, blkno);
    this.#blocks.set(blkno, b);
    return b;
  }

  /** A dirty block was written. */
  cleaned(b: Block): void {
    b.writer = null;
    this.#list(b);
  }

  /** A dirty block will never be written: its content is gone for everyone who looks it up. */
  forget(b: Block): void {
    if (this.#blocks.get(b.blkno) === b) this.#blocks.delete(b.blkno);
    this.cleaned(b);
  }

  #miss(id: Identity): Block {
    const { blkno } = id;
    if (blkno < 2 || !reaches(this.dev, (blkno + 1) * LG_SIZE)) {
      throw new CorruptError(`reference to metadata block ${blkno} of ${this.deviceBlocks}`);
    }
    if (!this.mayMiss) return this.#readNow(id);
    const mismatch = this.#mismatches.get(nameOf(id));
    if (mismatch !== undefined) {
      if (--mismatch.readers === 0) this.#mismatches.delete(nameOf(id));
      throw mismatch.error;
    }
    const fetch = this.#fetch(id);
    fetch.readers++;
    throw new BlockMiss(blkno, fetch.done);
  }

  #readNow(id: Identity): Block {
    this.misses++;
    const b = this.#take(), off = id.blkno * LG_SIZE;
    try {
      for (let tries = 1;; tries++) {
        if (!this.queue.readNow([{ buf: b.buf, off }])) {
          this.blockingReads++;
          this.dev.read(b.buf, off);
        }
        if (this.#verify(b, id, tries)) return this.#enter(b, id, -1);
      }
    } catch (e) {
      this.#fresh.push(b);
      throw e;
    }
  }

  #fetch(id: Identity): Fetch {
    const name = nameOf(id), known = this.#fetches.get(name);
    if (known !== undefined) return known;
    const done = this.#readQueued(id).finally(() => this.#fetches.delete(name)).catch((error) => {
      // What a mismatch means only the reader knows: newer roots, or damage.
      if (!(error instanceof StaleError)) throw error;
      if (this.#mismatches.size >= MAX_MISMATCHES) this.#mismatches.clear();
      if (fetch.readers > 0) this.#mismatches.set(name, { error, readers: fetch.readers });
    });
    done.catch(() => {}); // It may have no reader.
    const fetch: Fetch = { done, readers: 0 };
    this.#fetches.set(name, fetch);
    return fetch;
  }

  async #readQueued(id: Identity): Promise<void> {
    this.misses++;
    const b = this.#take();
    try {
      let tries = 0;
      do await this.queue.read([{ buf: b.buf, off: id.blkno * LG_SIZE }]); while (
        !this.#verify(b, id, ++tries)
      );
    } catch (e) {
      this.#fresh.push(b);
      throw e;
    }
    // Its number may have been given to a new block meanwhile.
    if (this.#blocks.get(id.blkno)?.dirty) this.#fresh.push(b);
    else this.#enter(b, id, 0);
  }

  /** False: read it once more, since a write by another node may have been under way. */
  #verify(b: Block, id: Identity, tries: number): boolean {
    const why = this.#mismatch(b, id);
    if (why !== null) {
      if (tries === 1) return false;
      this.stale++;
      throw new StaleError(id.blkno, why);
    }
    if (id.magic === MAGIC_BTREE) this.#checkShape(b, id);
    return true;
  }

  /** Costs more than the read: not repeated for a block that comes back with the same seq and crc. */
  #checkShape(b: Block, { blkno, seqLo }: Identity): void {
    const slot = blkno % this.#shaped.length,
      mark = (1 + (seqLo >>> 12)) * TWO32 + storedCrc(b.buf);
    if (this.#shaped[slot] === mark) return;
    const wrong = checkBtreeShape(b);
    if (wrong !== null) throw new CorruptError(`btree block ${blkno}: ${wrong}`);
    this.#shaped[slot] = mark;
  }

  #enter(b: Block, id: Identity, firstUse: number): Block {
    Object.assign(b, id);
    b.ordered = false;
    b.firstUse = firstUse;
    this.#blocks.set(id.blkno, b);
    this.#list(b);
    return b;
  }

  /** Why the block read is not the one wanted (disk-format §5.2); null if it is. */
  #mismatch(b: Block, { blkno, seqLo, seqHi, magic }: Identity): string | null {
    const v = b.v;
    const crc = blockCrc(b.buf);
    if (storedCrc(b.buf) !== crc) return `crc ${hex(storedCrc(b.buf))}, computed ${hex(crc)}`;
    const foundMagic = v.getUint32(HDR_MAGIC, true);
    if (foundMagic !== magic) return `magic ${hex(foundMagic)}, expected ${hex(magic)}`;
    const fsidLo = v.getUint32(HDR_FSID, true), fsidHi = v.getUint32(HDR_FSID + 4, true);
    if (fsidLo !== this.#fsidLo || fsidHi !== this.#fsidHi) {
      return `fsid ${hex(fsidHi)}${hex(fsidLo)}, expected ${hex(this.#fsidHi)}${hex(this.#fsidLo)}`;
    }
    const numberHi = v.getUint32(HDR_BLKNO + 4, true), numberLo = v.getUint32(HDR_BLKNO, true);
    if (numberHi * TWO32 + numberLo !== blkno) return `blkno ${numberHi * TWO32 + numberLo}`;
    const lo = v.getUint32(HDR_SEQ, true), hi = v.getUint32(HDR_SEQ + 4, true);
    if (lo !== seqLo || hi !== seqHi) {
      return `seq ${hex(hi)}${hex(lo)}, expected ${hex(seqHi)}${hex(seqLo)}`;
    }
    return null;
  }

  /** A buffer of unspecified content that is neither listed nor cached. */
  #take(): Block {
    const b = this.#takeReplaced() ?? this.#fresh.pop();
    if (b !== undefined) return b;
    if (this.#allocated >= this.#limitBlocks) {
      const oldest = this.#evict();
      if (oldest !== null) return oldest;
    }
    const slab = this.dev.allocBuffer(SLAB_BLOCKS << LG_SHIFT);
    for (let i = SLAB_BLOCKS - 1; i > 0; i--) {
      this.#fresh.push(new Block(slab.subarray(i * LG_SIZE, (i + 1) * LG_SIZE)));
    }
    this.#allocated += SLAB_BLOCKS;
    return new Block(slab.subarray(0, LG_SIZE));
  }

  /** The buffer of a replaced block since whose last use the kept number of others were made. */
  #takeReplaced(): Block | undefined {
    while (this.#replaced.size > KEPT_BLOCKS) {
      const b = this.#replaced.values().next().value!;
      this.#keep(b);
      if (b.pins > 0) continue;
      this.#unlist(b);
      if (this.#blocks.get(b.blkno) === b) this.#blocks.delete(b.blkno);
      return b;
    }
    return undefined;
  }

  /** A replaced block is like any other again. */
  #keep(b: Block): void {
    b.replaced = false;
    this.#replaced.delete(b);
  }

  /**
   * Takes the buffer of the clean block that was used longest ago, if more than the kept ones are.
   */
  #evict(): Block | null {
    for (let left = this.#clean - KEPT_BLOCKS; left > 0; left--) {
      const b = this.#oldest!;
      this.#unlist(b);
      if (b.pins === 0) {
        if (this.#blocks.get(b.blkno) === b) this.#blocks.delete(b.blkno);
        return b;
      }
      this.#list(b);
    }
    return null;
  }

  /** Lists a clean block, cached or replaced, as the one used last. */
  #list(b: Block): void {
    b.older = this.#newest;
    if (this.#newest !== null) this.#newest.newer = b;
    else this.#oldest = b;
    this.#newest = b;
    this.#clean++;
  }

  #unlist(b: Block): void {
    if (b.replaced) this.#keep(b);
    if (b.newer !== null) b.newer.older = b.older;
    else this.#newest = b.older;
    if (b.older !== null) b.older.newer = b.newer;
    else this.#oldest = b.newer;
    b.newer = b.older = null;
    this.#clean--;
  }
}

/** Dirty blocks that are written together. */
export class BlockWriter {
  #blocks: Block[] = [];
  #isWriting = false;

  constructor(readonly cache: BlockCache) {}

  get dirtyCount(): number {
    return this.#blocks.length;
  }

  get dirtyBytes(): number {
    return this.#blocks.length * LG_SIZE;
  }

  /**
   * Makes the referenced block writable (transactions-and-logs §3.3): if it is not yet dirty here,
   * copies it to a newly allocated number, frees the old one and updates `ref` in place. An empty
   * reference gets a zeroed block. Throws what reading and allocating throw; then nothing has
   * changed but what the allocator's lists say about the one block.
   */
  dirty(ref: BlockRef, magic: number, alloc: MetaAllocator): Block {
    const old = blknoOf(ref);
    if (old === 0) return this.#place(ref, magic, alloc.allocMeta(), null);
    const b = this.cache.readOwned(ref, magic);
    if (b.writer === this) return b;
    assert(b.writer === null, `block ${old} is dirty in another transaction`);
    const blkno = alloc.allocMeta();
    this.cache.checkFree(blkno);
    try {
      alloc.freeMeta(old);
    } catch (e) {
      alloc.freeMeta(blkno);
      throw e;
    }
    return this.#place(ref, magic, blkno, b);
  }

  /**
   * As `dirty`, to a number that the caller took and with the old one left to the caller. The old
   * block leaves memory, so that nothing is copied: for blocks that only their owner reads, whoever
   * else comes asks the device.
   */
  moveTo(ref: BlockRef, magic: number, blkno: number): Block {
    const old = blknoOf(ref);
    if (old === 0) return this.#place(ref, magic, blkno, null);
    const b = this.cache.readOwned(ref, magic);
    // Its owner has it for itself, unless something else that is stored refers to it too.
    if (b.writer !== null) throw new CorruptError(`metadata block ${old} is in use twice`);
    this.#checkIdle();
    return this.#add(ref, this.cache.move(this, blkno, magic, b));
  }

  /**
   * Writes everything: crcs, then the blocks, neighbours together. Does not flush the device. Throws
   * DeviceError; then all blocks are still dirty and the write may be repeated.
   */
  write(): void {
    this.writeBut(new Set());
  }

  /** As `write`, of all blocks but those of `kept`, which stay dirty. */
  writeBut(kept: ReadonlySet<Block>): void {
    const blocks = this.#sortedUnless((b) => kept.has(b));
    for (let done = 0; done < blocks.length;) {
      const pieces = sealSlice(blocks, done, MAX_RUN);
      writePieces(this.cache.dev, pieces);
      done += pieces.length;
    }
    this.#cleaned(blocks);
  }

  /**
   * As `write`, through the queue and all at once, but for the blocks that are to be kept. `pause` is
   * awaited between slices of the work. Nothing may be dirtied until it settles, and no write is in
   * flight then.
   */
  async send(pause: () => Promise<void> | void, isKept = (_: Block) => false): Promise<void> {
    const blocks = this.#sortedUnless(isKept), writes: Promise<void>[] = [];
    this.#isWriting = true;
    try {
      for (let done = 0; done < blocks.length;) {
        if (done > 0) await pause();
        const pieces = sealSlice(blocks, done, SEND_BLOCKS);
        done += pieces.length;
        if (this.cache.queue.writeNow(pieces)) continue;
        const write = this.cache.queue.write(pieces);
        write.catch(() => {}); // Looked at below.
        writes.push(write);
      }
    } finally {
      if (writes.length > 0) await Promise.allSettled(writes);
      this.#isWriting = false;
    }
    for (const write of writes) await write;
    this.#cleaned(blocks);
  }

  #sortedUnless(isKept: (b: Block) => boolean): Block[] {
    this.#checkIdle();
    return this.#blocks.filter((b) => !isKept(b)).sort((a, b) => a.blkno - b.blkno);
  }

  #cleaned(written: readonly Block[]): void {
    for (const b of written) this.cache.cleaned(b);
    this.#blocks = this.#blocks.filter((b) => b.dirty);
  }

  /** Gives up everything dirty, as if the transaction had never been. */
  forgetAll(): void {
    for (const b of this.#blocks) this.cache.forget(b);
    this.#blocks = [];
  }

  #place(ref: BlockRef, magic: number, blkno: number, from: Block | null): Block {
    this.#checkIdle();
    return this.#add(ref, this.cache.make(this, blkno, magic, from));
  }

  #checkIdle(): void {
    assert(!this.#isWriting, "a block was dirtied while its writer is being written");
  }

  #add(ref: BlockRef, b: Block): Block {
    this.#blocks.push(b);
    ref.set(b.blkno, b.seqHi, b.seqLo);
    return b;
  }
}

/** Seals sorted blocks from index `from` on, `least` or a few more: up to where neighbours end. */
function sealSlice(blocks: readonly Block[], from: number, least: number): Piece[] {
  const pieces: Piece[] = [];
  for (let i = from, run = 1; i < blocks.length; i++, run++) {
    const { buf, blkno, v } = blocks[i]!;
    assert(getU64(v, HDR_BLKNO) === blkno, `block ${blkno} lost its header`);
    sealBlock(buf);
    pieces.push({ buf, off: blkno * LG_SIZE });
    if (run < MAX_RUN && blocks[i + 1]?.blkno === blkno + 1) continue;
    if (pieces.length >= least) break;
    run = 0;
  }
  return pieces;
}

/** The block number of a stored reference. */
function blknoOf(ref: BlockRef): number {
  try {
    return ref.blkno;
  } catch (e) {
    throw asCorrupt(e, "block reference");
  }
}

function hex(n: number): string {
  return n.toString(16).padStart(8, "0");
}
