/**
 * Allocates metadata blocks from lists of block numbers (transactions-and-logs §4,
 * disk-format §11.2). Each transaction of a mount or of the server has a `ListAllocator`, which
 * allocates from an avail list and adds freed blocks to a freed list. This file also has the
 * server's operations that fill, empty and join lists. A list is a chain of blocks that hold block
 * numbers.
 *
 * Invariants:
 * - A list head's `total_nr` counts the numbers in the whole chain, and `first_nr` those in the
 *   first block.
 * - A `ListAllocator` uses only the first block of each of its two lists.
 * - A transaction never allocates a block that it has freed.
 *
 * A *circular* allocator saves a small transaction from writing the freed list's block. At the end
 * of the transaction, it puts the few freed numbers back into the avail list, behind the numbers
 * that will be allocated next. The previous commit still refers to the freed blocks. Putting them
 * back is safe nevertheless, because they are not allocated until the transaction is committed, and
 * from then on nothing refers to them.
 */

import { AllocListBlock, type AllocListHead, type AllocRoot } from "../../format/alloc.ts";
import { BlockRef } from "../../format/block.ts";
import { sameView } from "../../format/bytes.ts";
import {
  ALLOC_LIST_MAX_BLOCKS,
  MAGIC_ALLOC_LIST,
  META_DEV_START_BLKNO,
} from "../../format/constants.ts";
import { EIO } from "../../format/errno.ts";
import type { Block, BlockCache, BlockWriter, MetaAllocator } from "./block_cache.ts";
import type { WriteTree } from "./btree.ts";
import { asCorrupt, assert, AssertionError, CorruptError, FsError, noSpace } from "../io/errors.ts";
import { extentCost, insertExtent, takeFront } from "./extent_alloc.ts";

/**
 * If a freed list's first block has fewer free slots than this, a transaction starts a new first
 * block (transactions-and-logs §4.2).
 */
const LIST_ROTATE = 2046;

/** A transaction counts as small if it frees at most this many blocks. */
const SMALL = 16;
/**
 * A number that is put back into the avail list is placed behind up to this many others, to delay
 * its reuse. A reader of older roots must start over if it hits a reused block, and the delay gives
 * it time to finish first.
 */
const CIRCLE = 256;

/** What a transaction can still allocate and free. */
export interface Remaining {
  readonly avail: number;
  readonly freed: number;
}

export interface ListAllocatorOptions {
  /** The size of the metadata device in blocks. Block numbers must be below this. */
  readonly deviceBlocks: number;
  /** Remember every block of the transaction and refuse to allocate or free one twice. */
  paranoid?: boolean;
  /**
   * If true, a small transaction puts its freed blocks back into the avail list, and so need not
   * write a block of the freed list.
   */
  readonly circular?: boolean;
}

/** A tree context whose blocks come from lists. */
export interface AllocTree extends WriteTree {
  readonly writer: BlockWriter;
  readonly alloc: ListAllocator;
}

/**
 * A transaction's allocator. It changes the two list heads in place. No block is dirtied until the
 * first allocation or free, which takes up to two blocks to copy the lists' own first blocks.
 */
export class ListAllocator implements MetaAllocator {
  #availBlock: AllocListBlock | null = null;
  #freedBlock: AllocListBlock | null = null;
  /** Freed blocks that are in no list yet. A circular allocator keeps them here until `finish`. */
  #held: number[] = [];
  /**
   * The blocks that `finish` put back into the avail list. The previous commit still uses them, so
   * they cannot be allocated until `committed` is called.
   */
  #returned: number[] = [];
  readonly #paranoid: { given: Set<number>; returned: Set<number> } | null;

  constructor(
    private readonly t: { readonly cache: BlockCache; readonly writer: BlockWriter },
    readonly avail: AllocListHead,
    readonly freed: AllocListHead,
    private readonly options: ListAllocatorOptions,
  ) {
    this.#paranoid = options.paranoid === true ? { given: new Set(), returned: new Set() } : null;
  }

  /** The limit for block numbers. The server's limit increases when the device grows. */
  get deviceBlocks(): number {
    return this.options.deviceBlocks;
  }

  allocMeta(): number {
    if (this.#availBlock === null) this.#begin();
    const list = this.#availBlock!;
    if (this.#allocatable <= 0) throw noSpace();
    const blkno = entryOf(list, list.start);
    this.#checkRange(blkno);
    consume(list, this.avail, 1);
    const seen = this.#paranoid;
    if (seen !== null) {
      if (seen.given.has(blkno) || seen.returned.has(blkno)) {
        throw new AssertionError(`block ${blkno} is allocated twice`);
      }
      seen.given.add(blkno);
    }
    return blkno;
  }

  freeMeta(blkno: number): void {
    this.#checkRange(blkno);
    this.prepare();
    if (this.#freeable <= 0) throw new FsError(EIO, "the freed list is full");
    if (this.#paranoid !== null) {
      if (this.#paranoid.returned.has(blkno)) {
        throw new AssertionError(`block ${blkno} is freed twice`);
      }
      this.#paranoid.returned.add(blkno);
    }
    if (this.#freedBlock === null) this.#held.push(blkno);
    else push(this.#freedBlock, this.freed, blkno);
  }

  /** Reads the first block of each list into the cache, and changes nothing. */
  load(): void {
    for (const head of [this.avail, this.freed]) {
      if (!head.ref.isNull) readFirst(this.t.cache, head);
    }
  }

  /**
   * Reads the first block of each list now, so that later allocations and frees read nothing. Also
   * dirties the avail list's block and, unless the allocator is circular, the freed list's block.
   */
  prepare(): void {
    if (this.#availBlock === null) this.#begin();
  }

  /** Whether fewer than `n` allocations or frees are left (transactions-and-logs §4.4). */
  low(n: number): boolean {
    const isUnused = this.#availBlock === null;
    const slots = isUnused ? ALLOC_LIST_MAX_BLOCKS - this.freed.firstNr : this.#freeable;
    return this.#allocatable < n || slots < n;
  }

  /**
   * Returns how many allocations and frees are left. Unlike `low`, this takes into account that the
   * first use may start a new first block in the freed list.
   */
  remaining(): Remaining {
    return { avail: this.#allocatable, freed: this.#freeable };
  }

  /**
   * The number of blocks that can still be allocated. While `#held` has numbers, one block is set
   * aside, because adding those numbers to the freed list would need a new list block.
   */
  get #allocatable(): number {
    return this.avail.firstNr - this.#returned.length - Math.min(1, this.#held.length);
  }

  get #freeable(): number {
    const slots = ALLOC_LIST_MAX_BLOCKS - this.freed.firstNr;
    if (this.#freedBlock !== null) return slots;
    const waiting = this.#held.length + this.#returned.length;
    if (slots < LIST_ROTATE) return ALLOC_LIST_MAX_BLOCKS - Math.max(2, waiting);
    // Adding the `waiting` numbers to the freed list copies that list's first block. The original
    // of that block is then freed too, and its number takes one more slot.
    return waiting === 0 ? slots : slots - waiting - 1;
  }

  /**
   * Whether `n` more allocations or frees would exceed `budget`. The budget counts from `before`,
   * which is an earlier result of `remaining`.
   */
  usedSince(before: Remaining, n: number, budget: number): boolean {
    const { avail, freed } = this.remaining();
    return before.avail - avail + n > budget || before.freed - freed + n > budget;
  }

  /**
   * Whether enough allocations and frees are left to change `extents` extents in the tree `root`,
   * and `extra` other blocks.
   */
  hasRoom(root: AllocRoot, extents: number, extra: number): boolean {
    const need = 1 + extentCost(root.root.height) * extents + extra;
    const { avail, freed } = this.remaining();
    return avail >= need && freed >= need;
  }

  /**
   * Ends the transaction. Call this right before writing the transaction's dirty blocks. The next
   * allocation begins a new transaction, or continues this one if the write failed. After a
   * failure, `finish` can be called again.
   */
  finish(): void {
    if (this.#held.length > 0) this.#listHeld(this.#availBlock!);
    this.#availBlock = this.#freedBlock = null;
    this.#paranoid?.given.clear();
    this.#paranoid?.returned.clear();
  }

  /**
   * Call this once the finished transaction is committed. Returns true if its freed blocks were put
   * back into the avail list.
   */
  committed(): boolean {
    return this.#returned.splice(0).length > 0;
  }

  /** Whether `head` is this allocator's avail list or its freed list. */
  uses(head: AllocListHead): boolean {
    return sameView(head, this.avail) || sameView(head, this.freed);
  }

  /** Dirties the list blocks at a transaction's first use (transactions-and-logs §4.2). */
  #begin(): void {
    const { t: { cache, writer }, avail, freed } = this;
    const isDirty = ({ ref }: AllocListHead) =>
      !ref.isNull && cache.peek(ref.blkno)?.writer === writer;
    if (isDirty(avail)) {
      // The write after `finish` failed, so continue with the list blocks that are already dirty.
      this.#useAvail(readFirst(cache, avail));
      if (isDirty(freed)) this.#freedBlock = readFirst(cache, freed);
      return;
    }
    if (avail.ref.isNull || avail.firstNr < 2) throw noSpace();
    // Do everything that can fail before the first change.
    const old = readFirst(cache, avail);
    const availOld = avail.ref.blkno, availNew = entryOf(old, old.start);
    this.#checkRange(availNew);
    this.#checkRange(entryOf(old, old.start + 1));
    if (!freed.ref.isNull) readFirst(cache, freed);

    const block = writer.moveTo(avail.ref, MAGIC_ALLOC_LIST, availNew);
    const list = listOf(block);
    consume(list, avail, 1);
    this.#useAvail(list);
    this.freeMeta(availOld);
    if (this.options.circular !== true) this.#openFreed(list);
    if (!block.ordered) sortEntries(list);
    block.ordered = true;
  }

  /**
   * Starts allocating from `list`. First removes the numbers that a failed commit had put back,
   * because the last successful commit still uses those blocks.
   */
  #useAvail(list: AllocListBlock): void {
    this.#availBlock = list;
    this.#held = this.#returned.splice(0);
    for (const blkno of this.#held) takeOut(list, this.avail, blkno);
  }

  /**
   * Makes the freed list's first block writable, and adds the `#held` numbers to it. The writable
   * block is stored under the next number of the avail list's block `from`.
   */
  #openFreed(from: AllocListBlock): void {
    const { t: { cache, writer }, freed } = this;
    const blkno = entryOf(from, from.start);
    this.#checkRange(blkno);
    const old = BlockRef.alloc();
    old.copyFrom(freed.ref);
    if (!old.isNull) readFirst(cache, freed);
    const rotate = !old.isNull && ALLOC_LIST_MAX_BLOCKS - freed.firstNr < LIST_ROTATE;
    if (rotate) {
      freed.ref.zero();
      freed.firstNr = 0;
    }
    const list = this.#freedBlock = listOf(writer.moveTo(freed.ref, MAGIC_ALLOC_LIST, blkno));
    consume(from, this.avail, 1);
    for (const held of this.#held.splice(0)) push(list, freed, held);
    if (rotate) list.next.copyFrom(old);
    else if (!old.isNull) this.freeMeta(old.blkno);
  }

  /**
   * Puts the `#held` numbers back into `avail` if they are few and fit, else into the freed list.
   */
  #listHeld(avail: AllocListBlock): void {
    const count = this.#held.length;
    if (count > Math.min(SMALL, avail.start) || avail.nr < SMALL) return this.#openFreed(avail);
    this.#returned = this.#held.splice(0);
    this.#returned.forEach((blkno, i) => putBack(avail, this.avail, blkno, CIRCLE - count + i));
  }

  #checkRange(blkno: number): void {
    checkBlkno(blkno, this.deviceBlocks);
  }
}

// The server's list operations, transactions-and-logs §4.5. They must not be applied to the two
// lists that `t.alloc` is using.

/**
 * If the first block of `list` has fewer than `lo` numbers, fills it up to `target` numbers with
 * free blocks from the extent tree `root`. Stops early if the allocator runs low. Throws ENOSPC if
 * `root` runs out, and the blocks moved so far then stay in the list.
 */
export function fillList(
  t: AllocTree,
  list: AllocListHead,
  root: AllocRoot,
  lo: number,
  target: number,
): void {
  assert(!t.alloc.uses(list), "a list in use is filled");
  assert(target <= ALLOC_LIST_MAX_BLOCKS, "a list block is filled beyond its end");
  if (list.firstNr >= lo) return;
  const block = dirtyFirst(t, list);
  while (block.nr < target && t.alloc.hasRoom(root, 1, 0)) {
    const e = takeFront(t, root, target - block.nr);
    if (e === null) throw noSpace();
    for (let i = 0; i < e.len; i++) push(block, list, e.start + i);
  }
}

/**
 * Moves numbers from the list `from` into the first block of `list`, until that block has `target`
 * numbers or the allocator runs low. Frees the emptied blocks of `from`. This reuses freed blocks
 * without passing them through an extent tree.
 *
 * Nothing may refer to the moved blocks once the transaction is committed, and nobody may allocate
 * from `list` before then.
 */
export function recycleList(
  t: AllocTree,
  list: AllocListHead,
  from: AllocListHead,
  target: number,
): void {
  assert(!t.alloc.uses(list) && !t.alloc.uses(from), "a list in use is recycled");
  assert(target <= ALLOC_LIST_MAX_BLOCKS, "a list block is filled beyond its end");
  let to: AllocListBlock | null = null;
  while (!from.ref.isNull && list.firstNr < target && !t.alloc.low(4)) {
    to ??= dirtyFirst(t, list);
    const room = target - list.firstNr;
    if (from.firstNr > room) {
      const block = dirtyFirst(t, from);
      for (let i = 0; i < room; i++) push(to, list, entryOf(block, block.start + i));
      consume(block, from, room);
      return;
    }
    // Do everything that can fail before moving any number.
    const block = readFirst(t.cache, from);
    const nr = block.nr;
    const following = block.next.isNull ? null : readList(t.cache, block.next);
    t.alloc.freeMeta(from.ref.blkno);
    for (let i = 0; i < nr; i++) push(to, list, entryOf(block, block.start + i));
    from.ref.copyFrom(block.next);
    from.firstNr = following === null ? 0 : following.nr;
    from.totalNr -= nr;
  }
}

/**
 * Moves the numbers of `list` into the extent tree `root`, and frees the emptied list blocks. Stops
 * early if the allocator runs low. A list that has been emptied completely has no block left.
 */
export function emptyList(t: AllocTree, root: AllocRoot, list: AllocListHead): void {
  assert(!t.alloc.uses(list), "a list in use is emptied");
  let block: AllocListBlock | null = null;
  while (!list.ref.isNull && t.alloc.hasRoom(root, 1, 1)) {
    if (list.firstNr === 0) {
      const emptied = readFirst(t.cache, list);
      const following = emptied.next.isNull ? null : readList(t.cache, emptied.next);
      t.alloc.freeMeta(list.ref.blkno);
      list.ref.copyFrom(emptied.next);
      list.firstNr = following === null ? 0 : following.nr;
      block = null;
      continue;
    }
    if (block === null) {
      block = dirtyFirst(t, list);
      sortEntries(block);
    }
    const start = entryOf(block, block.start);
    let len = 1;
    while (len < block.nr && entryOf(block, block.start + len) === start + len) len++;
    checkBlkno(start, t.alloc.deviceBlocks);
    checkBlkno(start + len - 1, t.alloc.deviceBlocks);
    insertExtent(t, root, start, len);
    consume(block, list, len);
  }
}

/** Links all blocks of `src` in front of those of `dst`, and zeroes the head `src`. */
export function spliceList(t: AllocTree, dst: AllocListHead, src: AllocListHead): void {
  assert(!t.alloc.uses(dst) && !t.alloc.uses(src), "a list in use is spliced");
  if (src.ref.isNull) return;
  let block = dirtyFirst(t, src);
  for (let count = 1; !block.next.isNull; count++) {
    if (count > t.alloc.deviceBlocks) throw new CorruptError("a block list does not end");
    block = listOf(t.writer.dirty(block.next, MAGIC_ALLOC_LIST, t.alloc));
  }
  block.next.copyFrom(dst.ref);
  dst.ref.copyFrom(src.ref);
  dst.firstNr = src.firstNr;
  dst.totalNr += src.totalNr;
  src.zero();
}

/**
 * Moves all numbers of `src` to `dst`, and zeroes the head `src`. A short `src` is copied into the
 * first block of `dst`, and its own block is freed, which prevents long chains of nearly empty
 * blocks. Any other `src` is linked in by `spliceList`.
 */
export function absorbList(t: AllocTree, dst: AllocListHead, src: AllocListHead): void {
  assert(!t.alloc.uses(dst) && !t.alloc.uses(src), "a list in use is absorbed");
  const fits = dst.firstNr + src.firstNr <= ALLOC_LIST_MAX_BLOCKS - LIST_ROTATE;
  if (src.ref.isNull || dst.ref.isNull || !fits || !readFirst(t.cache, src).next.isNull) {
    spliceList(t, dst, src);
    return;
  }
  const to = dirtyFirst(t, dst);
  const from = readFirst(t.cache, src);
  t.alloc.freeMeta(src.ref.blkno); // This is the last step that can fail.
  for (let i = 0; i < from.nr; i++) push(to, dst, from.entry(from.start + i));
  src.zero();
}

/**
 * Visits the blocks of a list, without checking the counts in the head. Throws StaleError if the
 * head is out of date, and CorruptError if the chain does not end or a block's entries do not fit
 * in the block.
 */
export function walkList(
  cache: BlockCache,
  head: AllocListHead,
  visit: (blkno: number, block: AllocListBlock) => void,
): void {
  const ref = BlockRef.alloc();
  ref.copyFrom(head.ref);
  for (let count = 0; !ref.isNull; count++) {
    if (count > cache.deviceBlocks) throw new CorruptError("a block list does not end");
    const block = listOf(cache.read(ref, MAGIC_ALLOC_LIST));
    const following = BlockRef.alloc();
    following.copyFrom(block.next);
    visit(ref.blkno, block);
    ref.copyFrom(following);
  }
}

// Operations on a single list block.

/** Returns a view of a list block. Throws CorruptError if its entries would extend past its end. */
function listOf(b: Block): AllocListBlock {
  const list = new AllocListBlock(b.v, 0);
  if (list.start + list.nr > ALLOC_LIST_MAX_BLOCKS) {
    throw new CorruptError(`list block ${b.blkno} has ${list.nr} entries from ${list.start}`);
  }
  return list;
}

function readList(cache: BlockCache, ref: BlockRef): AllocListBlock {
  return listOf(cache.readOwned(ref, MAGIC_ALLOC_LIST));
}

function readFirst(cache: BlockCache, head: AllocListHead): AllocListBlock {
  return checkFirst(readList(cache, head.ref), head);
}

/** Makes the list's first block writable, and creates one if the list has none. */
function dirtyFirst(t: AllocTree, head: AllocListHead): AllocListBlock {
  const block = t.writer.dirty(head.ref, MAGIC_ALLOC_LIST, t.alloc);
  block.ordered = false;
  return checkFirst(listOf(block), head);
}

function checkFirst(block: AllocListBlock, head: AllocListHead): AllocListBlock {
  if (block.nr === head.firstNr && head.firstNr <= head.totalNr) return block;
  throw new CorruptError(
    `list block ${head.ref.blkno} has ${block.nr} entries, its head says ${head.firstNr} of ${head.totalNr}`,
  );
}

function entryOf(list: AllocListBlock, i: number): number {
  try {
    return list.entry(i);
  } catch (e) {
    throw asCorrupt(e, `entry ${i} of a block list`);
  }
}

/** Adds a number after the last entry, or before the first if the block has no room at its end. */
function push(list: AllocListBlock, head: AllocListHead, blkno: number): void {
  const start = list.start, nr = list.nr;
  if (start + nr < ALLOC_LIST_MAX_BLOCKS) list.setEntry(start + nr, blkno);
  else {
    list.setEntry(start - 1, blkno);
    list.start = start - 1;
  }
  list.nr = nr + 1;
  head.firstNr = nr + 1;
  head.totalNr++;
}

/** Removes the first `n` numbers. */
function consume(list: AllocListBlock, head: AllocListHead, n: number): void {
  const nr = list.nr - n;
  list.start = nr === 0 ? 0 : list.start + n;
  list.nr = nr;
  head.firstNr = nr;
  head.totalNr -= n;
}

/**
 * Inserts a freed number at index `most` or earlier, by shifting the entries before it into the
 * free slot at the front. Where possible, the entries stay in circular order: ascending from the
 * first entry, and then wrapping around to the lower numbers. Allocation then cycles through the
 * same numbers in order, so a transaction tends to get adjacent blocks, and each block is reused as
 * late as possible.
 */
function putBack(list: AllocListBlock, head: AllocListHead, blkno: number, most: number): void {
  const { start, nr } = list;
  const first = entryOf(list, start);
  const comesLater = (n: number) => (n < first) === (blkno < first) ? n > blkno : n < first;
  let before = Math.min(most, nr);
  while (before > SMALL && comesLater(entryOf(list, start + before - 1))) before--;
  list.moveEntries(start - 1, start, before);
  list.setEntry(start - 1 + before, blkno);
  list.start = start - 1;
  list.nr = head.firstNr = nr + 1;
  head.totalNr++;
}

/** Removes `blkno`, which must be in the block. */
function takeOut(list: AllocListBlock, head: AllocListHead, blkno: number): void {
  const { start } = list;
  let before = 0;
  while (entryOf(list, start + before) !== blkno) before++;
  list.moveEntries(start + 1, start, before);
  consume(list, head, 1);
}

function sortEntries(list: AllocListBlock): void {
  if (list.isAscending) return;
  const start = list.start, nr = list.nr;
  const entries = new Float64Array(nr);
  for (let i = 0; i < nr; i++) entries[i] = entryOf(list, start + i);
  entries.sort();
  for (let i = 0; i < nr; i++) list.setEntry(start + i, entries[i]!);
}

function checkBlkno(blkno: number, deviceBlocks: number): void {
  if (blkno < META_DEV_START_BLKNO || blkno >= deviceBlocks) {
    throw new CorruptError(`metadata block ${blkno} is outside the device (${deviceBlocks})`);
  }
}
