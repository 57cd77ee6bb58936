/**
 * Opens and updates this host's tree index, for queries, reports and quotas. An index that is
 * damaged, belongs to another volume or runs out of disk space is removed.
 */

import { EAGAIN } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { Kept } from "../index/open.ts";
import { recordSample } from "../state/growth.ts";
import type { Archive } from "../state/home.ts";
import { FOREVER } from "../state/queues.ts";
import { TreeIndex } from "./tree_index.ts";
import { updateTree } from "./update.ts";

/** Returns the name of the tree index's folder, which lies beside the catalog's index. */
export const treeIndexName = (archive: string): string => `${archive}.tree`;

const recordTree = (archive: Archive, tree: TreeIndex): Promise<void> =>
  recordSample(archive, "growth.tree", (day) => {
    const { all } = tree.totals.ofUsersFiles(archive.home.ino, ["project"]);
    const [files, bytes, , offlineBytes] = all.map(Number);
    return Promise.resolve([day, files, bytes, offlineBytes]);
  });

/**
 * The most changed inodes for which `withTree` updates the index if its option `ifCheap` is set.
 */
const MOST_UNASKED = 100_000;

async function isFarBehind({ volume }: Archive, { state }: TreeIndex): Promise<boolean> {
  let count = 0;
  for await (const entries of volume.walk("meta_seq", state.next, FOREVER)) {
    if ((count += entries.length) > MOST_UNASKED) return true;
  }
  return false;
}

async function keptTree(archive: Archive): Promise<Kept<TreeIndex>> {
  const source = `${archive.volume.fsid} ${await archive.home.get("era")}`;
  return new Kept(archive, treeIndexName(archive.id), (db) => new TreeIndex(db, source));
}

/** Passes the index to `use` as it is, for a caller that has just updated it. */
export async function withUpdatedTree<T>(archive: Archive, use: (tree: TreeIndex) => Promise<T>) {
  using kept = await keptTree(archive);
  return await kept.repairing(() => use(kept.index), false);
}

/**
 * Brings the index up to date, and passes it to `use`. If the update meets damage, it logs one line
 * and rebuilds the index. If `use` meets damage, the call fails, and the next call rebuilds the
 * index. With `ifCheap`, the call fails with EAGAIN if the update would take long. `doubt` is the
 * result of `updateTree`.
 */
export async function withTree<T>(
  archive: Archive,
  use: (tree: TreeIndex, doubt: string | null) => T | Promise<T>,
  { ifCheap = false } = {},
): Promise<T> {
  using kept = await keptTree(archive);
  const doubt = await kept.repairing(async () => {
    const tree = kept.index;
    if (ifCheap && await isFarBehind(archive, tree)) {
      // Remove the index if this call has only just created it. Otherwise the agent would find the
      // empty index and start to fill it, although nobody asked for that.
      if (tree.state.serial === 0) kept.discard();
      const advice = "run `scoutfs archive status --space` here";
      throw new FsError(EAGAIN, `this host's index of the tree is far behind: ${advice}`);
    }
    const doubt = await updateTree(archive, tree, kept.file.place);
    await recordTree(archive, tree);
    return doubt;
  });
  return await kept.repairing(() => use(kept.index, doubt), false);
}
