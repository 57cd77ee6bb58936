/**
 * When a log merge begins (transactions-and-logs §16), and how all log trees get behind it without
 * anybody waiting.
 *
 * What a merge takes in must be older than everything else: no item of a finalized log tree may have
 * a seq as high as any that an unfinalized one has or will get (transactions-and-logs Q3). Here this
 * is compared, not waited for: of each finalized tree the greatest seq is stored, and of each other
 * tree this server knows the seq of the first transaction. When a merge is wanted, every mount that
 * asks for its next transaction gets a new log tree, once a round, and those in the way are asked to
 * commit. Whoever comes last finds that the condition holds. It fails when a mount wrote under a
 * lock that it was given meanwhile; then another round begins. Mounts go on working all the time.
 */

import { nrItems } from "../../format/btree_block.ts";
import { LOG_TREES_FINALIZED, MAGIC_BTREE } from "../../format/constants.ts";
import { Key } from "../../format/key.ts";
import { LogTrees, logTreesKey } from "../../format/log_trees.ts";
import { LOG_MERGE_STATUS_KEY, LogMergeStatus } from "../../format/merge.ts";
import { insert } from "../../fs/trees/btree.ts";
import { isDamage } from "../../fs/io/errors.ts";
import { rotateSrch, writableLogTrees } from "./log_trees.ts";
import { insertRange, mergeStatus } from "./merge_items.ts";
import type { StoreCore } from "./transaction.ts";

/** A log tree of this height has more than 900 leaves. */
const TALL = 3;
/** On small devices a log tree with this part of all blocks is merged, too. */
const LARGE_PART = 64;
/** Fewer deletions hide no more than four blocks of items. */
const WORTH_MERGING = 256;
/** How often the size of a log tree is looked at, which reads a block: once in so many commits. */
const SIZE_EVERY = 16;

/** The newest log tree of a mount. */
interface Newest {
  readonly rid: bigint;
  readonly lt: LogTrees;
}

interface Round {
  /** Mounts that got a new log tree, or needed none. */
  readonly passed: Set<bigint>;
  /** Mounts that were asked to commit. */
  readonly asked: Set<bigint>;
}

const newRound = (): Round => ({ passed: new Set(), asked: new Set() });

export class MergeStart {
  /** Of log trees that began while this server was there: the seq of the first transaction. */
  readonly #first = new Map<bigint, { nr: number; seq: number }>();
  /** The root block that each mount's log tree had when its last transaction was opened. */
  readonly #roots = new Map<bigint, number>();
  #round: Round | null = null;
  #arrivals = 0;

  constructor(private readonly core: StoreCore) {}

  /** A transaction of `lt` was opened. */
  opened({ rid, nr, getTransSeq, itemRoot }: LogTrees): void {
    if (itemRoot.height === 0) this.#first.set(rid, { nr, seq: getTransSeq });
    this.#roots.set(rid, itemRoot.ref.blkno);
  }

  /**
   * `rid` asks for its next transaction; the last one is committed. Its log tree may be another one
   * afterwards, and a merge may have begun.
   */
  arrive(rid: bigint): void {
    const { core } = this;
    if (core.mergeDamage !== null || mergeStatus(core) !== null) {
      this.#round = null;
      return;
    }
    const { newest, greatest, finalized } = this.#survey();
    if (!finalized) core.options.counters?.add("log_merge_no_finalized");
    const own = newest.find((n) => n.rid === rid);
    // What departed mounts, or the round of a former server, have left is merged at once.
    if (this.#round === null && !this.#isWanted(newest, own) && !finalized) return;
    const round = this.#round ??= newRound();
    let inputs = greatest;
    // Its next transaction is the first of its log tree: newer than everything.
    let isFresh = own === undefined || own.lt.isFinalized || own.lt.itemRoot.height === 0;
    if (!isFresh && !round.passed.has(rid)) {
      finalize(core, own!.lt);
      inputs = Math.max(inputs, own!.lt.maxItemSeq);
      isFresh = true;
    }
    round.passed.add(rid);
    const inTheWay = newest.filter((n) =>
      !n.lt.isFinalized && !(isFresh && n.rid === rid) && this.#firstSeq(n) <= inputs
    );
    if (inTheWay.length === 0) {
      this.#forgetDeparted(newest);
      this.#begin();
      return;
    }
    if (inTheWay.every((n) => round.passed.has(n.rid))) {
      this.#round = newRound(); // in vain
      return;
    }
    for (const other of inTheWay) {
      if (other.rid === rid || round.asked.has(other.rid)) continue;
      round.asked.add(other.rid);
      core.options.sendSync?.(other.rid);
    }
  }

  /** The newest log tree of every mount, whether any tree is finalized, their greatest item seq. */
  #survey(): { newest: Newest[]; finalized: boolean; greatest: number } {
    const newest: Newest[] = [];
    let finalized = false, greatest = 0;
    this.core.forEachLogTrees((lt) => {
      const { rid } = lt;
      if (newest.at(-1)?.rid === rid) newest.pop();
      newest.push({ rid, lt: LogTrees.at(lt.bytes.slice()) });
      finalized ||= lt.isFinalized;
      if (lt.isFinalized && lt.itemRoot.height > 0) greatest = Math.max(greatest, lt.maxItemSeq);
    });
    return { newest, finalized, greatest };
  }

  /** No item that the tree has or will get has a lesser seq. */
  #firstSeq({ rid, lt }: Newest): number {
    if (lt.itemRoot.height === 0) return lt.isOpen ? lt.getTransSeq : Infinity;
    const known = this.#first.get(rid);
    return known !== undefined && known.nr === lt.nr ? known.seq : 0;
  }

  /** Is there enough to merge? */
  #isWanted(newest: readonly Newest[], own: Newest | undefined): boolean {
    if (this.core.options.mergeNow?.() === true) return true;
    if (newest.some(({ lt }) => lt.itemRoot.height >= TALL)) return true;
    if (own === undefined || own.lt.itemRoot.height === 0) return false;
    const { rid, lt } = own;
    // The tree of a mount at rest will not grow, and its deletions give space only when merged.
    const isAtRest = this.#roots.get(rid) === lt.itemRoot.ref.blkno;
    if (lt.itemRoot.height === 1) return isAtRest && this.#rootItems(lt) >= WORTH_MERGING;
    return isAtRest || lt.metaAvail.isLow || this.#isLarge(lt);
  }

  #isLarge(lt: LogTrees): boolean {
    if (++this.#arrivals % SIZE_EVERY !== 0) return false;
    return this.#rootItems(lt) * LARGE_PART >= this.core.dirty.totalMetaBlocks;
  }

  #rootItems({ itemRoot }: LogTrees): number {
    try {
      return nrItems(this.core.cache.read(itemRoot.ref, MAGIC_BTREE));
    } catch (e) {
      // Its owner will find the damage.
      if (!isDamage(e)) throw e;
      return 0;
    }
  }

  #forgetDeparted(newest: readonly Newest[]): void {
    for (const { rid, lt } of newest) {
      if (!lt.isFinalized) continue;
      this.#first.delete(rid);
      this.#roots.delete(rid);
    }
  }

  #begin(): void {
    const { core } = this;
    const status = LogMergeStatus.alloc();
    status.seq = core.counterNext();
    insertRange(core, Key.ZEROS, Key.ONES);
    insert(core.tree, core.dirty.logMerge, LOG_MERGE_STATUS_KEY, status.bytes);
    core.options.counters?.add("log_merge_start");
    this.#round = null;
  }
}

/**
 * Closes a committed log tree for good; the mount's next one goes on with its allocators
 * (transactions-and-logs §16.3). `lt` is the item's value, which is not changed.
 */
function finalize(core: StoreCore, lt: LogTrees): void {
  const { tree, dirty } = core;
  const key = logTreesKey(lt.rid, lt.nr);
  rotateSrch(core, writableLogTrees(core, key));
  const next = LogTrees.at(writableLogTrees(core, key).bytes.slice());
  next.nr = lt.nr + 1;
  next.itemRoot.zero();
  next.bloomRef.zero();
  next.inodeCountDelta = 0;
  next.maxItemSeq = 0;
  insert(tree, dirty.logsRoot, logTreesKey(lt.rid, next.nr), next.bytes);
  const old = writableLogTrees(core, key);
  for (const part of [old.metaAvail, old.metaFreed, old.dataAvail, old.dataFreed]) part.zero();
  old.dataAllocZoneBlocks = 0;
  old.dataAllocZones.fill(0);
  old.flags |= LOG_TREES_FINALIZED;
  old.finalizeSeq = core.counterNext();
}
