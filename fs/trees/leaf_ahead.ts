/**
 * Reading btree blocks ahead of whoever goes through them in key order: listings, index walks,
 * deletions, merges. Nobody has to say so: a block that is first used soon after its left neighbour
 * continues a streak, and the longer the streak, the more right neighbours are asked for.
 */

import { BlockRef } from "../../format/block.ts";
import { itemValLen, itemValOff, nextItem, prevItem } from "../../format/btree_block.ts";
import { MAGIC_BTREE } from "../../format/constants.ts";
import type { Block, BlockCache } from "./block_cache.ts";

/** "Soon": within so many first uses of blocks, since one reader may follow several trees. */
const NEAR_USES = 16;
const MAX_AHEAD = 16;

/** `child`, which `item` of `parent` refers to, is used for the first time since it was read. */
export function noteFirstUse(cache: BlockCache, parent: Block, item: number, child: Block): void {
  child.firstUse = ++cache.firstUses;
  const leftRef = refAt(parent, prevItem(parent, item));
  const left = leftRef === null ? null : cache.peek(leftRef.rawBlkno);
  const follows = left !== null && left.firstUse > 0 && child.firstUse - left.firstUse <= NEAR_USES;
  child.ahead = follows ? Math.min(MAX_AHEAD, 2 * left.ahead + 1) : 0;
  prefetchChildren(cache, parent, nextItem(parent, item), child.ahead);
}

/** Asks for `count` children of `parent` from `item` on, as far as there are any. */
export function prefetchChildren(
  cache: BlockCache,
  parent: Block,
  item: number,
  count: number,
): void {
  for (; count > 0 && item !== 0; count--, item = nextItem(parent, item)) {
    const ref = refAt(parent, item);
    if (ref !== null) cache.prefetch(ref, MAGIC_BTREE);
  }
}

/** Null for no item, and for a damaged one, which its reader will report. */
function refAt(parent: Block, item: number): BlockRef | null {
  if (item === 0 || itemValLen(parent, item) !== BlockRef.SIZE) return null;
  return new BlockRef(parent.v, itemValOff(parent, item));
}
