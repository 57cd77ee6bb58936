/**
 * How free data space is shared (transactions-and-logs §15.2): each mount has a pool of its own, to
 * write without asking, which GET_LOG_TREES refills.
 *
 * When the server has little left, what lies in pools counts too: a mount takes no more than its
 * fair share of all that is free, and one that has more gives the rest back while another has
 * much less. It is asked to begin a transaction for that (SYNC_LOG_TREES), since only between two may
 * its pool be changed. So a mount that writes gets everything in the end, each time its share of what
 * is left.
 */

import type { LogTrees } from "../../format/log_trees.ts";
import type { StoreCore } from "./transaction.ts";
import { dataZonesFor } from "./zones.ts";

/** Refills the pool of a closed item, or takes from it. False: continue after a commit. */
export function shareData(core: StoreCore, lt: LogTrees): boolean {
  const { dataAlloc } = core.dirty;
  const { low, target } = core.dataPolicy;
  const have = lt.dataAvail.totalLen;
  let want = have < low ? target - have : 0;
  if (dataAlloc.totalLen < target) {
    const others = otherPools(core, lt.rid);
    const free = others.reduce((sum, pool) => sum + pool.blocks, have + dataAlloc.totalLen);
    const share = free / (others.length + 1);
    if (isRich(have, share) && others.some((pool) => isPoor(pool.blocks, share))) {
      return core.moveExtents(dataAlloc, lt.dataAvail, have - Math.floor(share));
    }
    want = Math.min(want, Math.max(0, Math.ceil(share) - have));
    if (want > dataAlloc.totalLen && isPoor(have, share)) {
      for (const { rid, blocks } of others) {
        if (isRich(blocks, share)) core.options.sendSync?.(rid);
      }
    }
  }
  want = Math.min(want, dataAlloc.totalLen);
  return want === 0 ||
    core.moveExtents(lt.dataAvail, dataAlloc, want, dataZonesFor(core, lt.rid));
}

const isRich = (blocks: number, share: number): boolean => blocks > share;
const isPoor = (blocks: number, share: number): boolean => blocks < share / 2;

/** What the other mounts had when their transactions began. */
function otherPools(core: StoreCore, rid: bigint): { rid: bigint; blocks: number }[] {
  const pools: { rid: bigint; blocks: number }[] = [];
  core.forEachLogTrees((lt) => {
    if (lt.rid === rid || lt.isFinalized) return;
    pools.push({ rid: lt.rid, blocks: lt.dataAvail.totalLen });
  });
  return pools;
}
