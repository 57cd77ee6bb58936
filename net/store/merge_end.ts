/**
 * The end of a log merge (transactions-and-logs §17.6): everything is in fs_root, the inputs stop
 * being log trees, and their blocks are left to freeing.ts.
 *
 * Invariant: readers see the same items after every commit. One input can hold the deletion that
 * hides what another one has, so all go in one commit. Where they are too many for that, as on a
 * volume that was mounted thousands of times without a merge, whatever they hold of deleted items
 * is first made a deletion too. Then they can go in any order.
 */

import { ITEM_FLAG_DELETION } from "../../format/constants.ts";
import { Key } from "../../format/key.ts";
import { LogTrees } from "../../format/log_trees.ts";
import { LOG_MERGE_STATUS_KEY, LogMergeFreeing, logMergeFreeingKey } from "../../format/merge.ts";
import { CorruptError } from "../../fs/io/errors.ts";
import { insert, lookup, readItems, remove, type TreeItem } from "../../fs/trees/btree.ts";
import { insertList, isTotal } from "../../fs/trees/btree_log.ts";
import { writableLogTrees } from "./log_trees.ts";
import { CHANGE_BLOCKS, isInput, writableStatus } from "./merge_items.ts";
import type { StoreCore } from "./transaction.ts";

/** Inputs that one commit removes: the smallest lists of a server have room for that. */
export const REMOVED_AT_ONCE = 48;
/** Leaves that one step searches for deleted items. */
const LEAVES_PER_STEP = 32;
const NO_VALUE = new Uint8Array(0);

interface Input {
  readonly key: Key;
  /** A copy. */
  readonly lt: LogTrees;
}

/** Remembers how far it has searched; another one begins anew, and finds less to do. */
export class MergeEnd {
  /** The merge, the log_trees item, and the key in its tree from which the search goes on. */
  #at = { seq: 0, input: Key.ZEROS, key: Key.ZEROS };

  constructor(private readonly core: StoreCore) {}

  /** True: the merge is over. False: continue after a commit. */
  step(): boolean {
    const { core } = this;
    const { seq } = writableStatus(core);
    if (this.#at.seq !== seq) this.#at = { seq, input: Key.ZEROS, key: Key.ZEROS };
    const inputs = inputsOf(core, seq);
    const areMany = inputs.length > REMOVED_AT_ONCE;
    if (areMany && !this.#isSearched(inputs)) return false;
    // Those that made inodes go first, so that the count is never below what it ends with.
    inputs.sort((a, b) => b.lt.inodeCountDelta - a.lt.inodeCountDelta);
    if (!removeInputs(core, inputs.slice(0, REMOVED_AT_ONCE)) || areMany) return false;
    remove(core.tree, core.dirty.logMerge, LOG_MERGE_STATUS_KEY);
    core.mergeEnded();
    core.options.counters?.add("log_merge_complete");
    return true;
  }

  /** True if the search for deleted items had ended before; else it goes on, changing inputs. */
  #isSearched(inputs: readonly Input[]): boolean {
    const at = this.#at;
    const left = inputs.filter(({ key }) => key.compare(at.input) >= 0);
    for (let leaves = 0, i = 0; i < left.length && leaves < LEAVES_PER_STEP; leaves++) {
      if (!this.core.hasRoom(CHANGE_BLOCKS)) break;
      const input = left[i]!.key;
      const last = markDeleted(this.core, input, at.key);
      const isDone = last.equals(Key.ONES);
      at.input = isDone ? input.inc() : input;
      at.key = isDone ? Key.ZEROS : last.inc();
      if (isDone) i++;
    }
    return left.length === 0;
  }
}

function inputsOf(core: StoreCore, seq: number): Input[] {
  const inputs: Input[] = [];
  core.forEachLogTrees((lt, key) => {
    if (isInput(lt, seq)) inputs.push({ key, lt: LogTrees.at(lt.bytes.slice()) });
  });
  return inputs;
}

/**
 * Makes deletions of the items that fs_root lacks, in one leaf of an input from `start` on. Returns
 * the last key that the leaf covers.
 */
function markDeleted(core: StoreCore, input: Key, start: Key): Key {
  const { itemRoot } = writableLogTrees(core, input);
  const range = { start, end: Key.ONES };
  const deletions: TreeItem[] = [];
  readItems(core.readTree, itemRoot, start, range, (item) => {
    if (item.flags === ITEM_FLAG_DELETION || isTotal(item)) return;
    deletions.push({ key: item.key, seq: item.seq, flags: ITEM_FLAG_DELETION, val: NO_VALUE });
  });
  const isGone = ({ key }: TreeItem) => lookup(core.readTree, core.dirty.fsRoot, key) === null;
  insertList(core.tree, itemRoot, deletions.filter(isGone));
  return range.end;
}

/** Removes all of `inputs`; none, with false, where this commit has no room for it. */
function removeInputs(core: StoreCore, inputs: readonly Input[]): boolean {
  const { tree, dirty } = core;
  // Each can be in a leaf of its own, and frees a bloom block.
  const changes = CHANGE_BLOCKS + inputs.length;
  if (!core.hasRoom(changes, changes + inputs.length)) return false;
  const inodes = inputs.reduce((sum, { lt }) => sum + lt.inodeCountDelta, dirty.inodeCount);
  if (inodes < 0) throw new CorruptError(`log trees leave a count of ${inodes} inodes`);
  for (const { key, lt } of inputs) {
    if (lt.itemRoot.height > 0) {
      const freeing = LogMergeFreeing.alloc();
      freeing.root.copyFrom(lt.itemRoot);
      freeing.seq = core.counterNext();
      insert(tree, dirty.logMerge, logMergeFreeingKey(freeing.seq), freeing.bytes);
    }
    if (!lt.bloomRef.isNull) tree.alloc.freeMeta(lt.bloomRef.blkno);
    remove(tree, dirty.logsRoot, key);
  }
  dirty.inodeCount = inodes;
  return true;
}
