/**
 * Taking out of log trees what a merge that is under way has already put into fs_root, where
 * metadata space is short. Otherwise a merge would need room for everything that is logged a second
 * time, since merged log trees are freed at its end only.
 *
 * - Each step takes a range of keys out of all inputs at once: in one alone it could remove the
 *   deletion that hides what another one has.
 * - No request is out: requests read the inputs as they were.
 */

import { Key } from "../../format/key.ts";
import { removeRange } from "../../fs/trees/subtree.ts";
import { writableLogTrees } from "./log_trees.ts";
import { firstToMerge, inputKeys, unmergedRanges } from "./merge_items.ts";
import type { StoreCore } from "./transaction.ts";

/** What one range takes of each input: its item, and the way to a leaf. */
const BLOCKS_PER_INPUT = 8;
/** Each reads a leaf, and the server answers nobody during a step. */
const RANGES_PER_STEP = 32;

/**
 * Removes what the merge of that seq has merged. "more": continue after a commit; "nothing": the
 * inputs are as they were.
 */
export function trimMerged(core: StoreCore, seq: number): "more" | "done" | "nothing" {
  const keys = inputKeys(core, seq);
  const blocks = keys.length * BLOCKS_PER_INPUT;
  let trimmed = 0;
  for (const { start, end } of mergedRanges(core)) {
    for (let from = start;; trimmed++) {
      const key = firstToMerge(core, seq, from, end);
      if (key === null) break;
      if (trimmed === RANGES_PER_STEP || !core.hasRoom(blocks)) {
        return trimmed > 0 ? "more" : "nothing";
      }
      core.tree.alloc.prepare();
      from = removeRange(core.tree, keys.map((k) => writableLogTrees(core, k).itemRoot), key, end);
    }
  }
  return trimmed > 0 ? "done" : "nothing";
}

/** All keys but those that are still to be merged. */
function mergedRanges(core: StoreCore): { start: Key; end: Key }[] {
  const merged: { start: Key; end: Key }[] = [];
  let start = Key.ZEROS;
  for (const range of unmergedRanges(core)) {
    if (range.start.compare(start) > 0) merged.push({ start, end: range.start.dec() });
    if (range.end.equals(Key.ONES)) return merged;
    start = range.end.inc();
  }
  merged.push({ start, end: Key.ONES });
  return merged;
}
