/**
 * Finds the inodes that the restore points have lost only because they have two *branches*. If a
 * target does not notice that the volume was rolled back, it accepts points in the same era as the
 * abandoned ones, and the index mixes both. A point of one branch then replaces or ends inodes of
 * the other, which it never knew. The planner calls this for a restore of everything.
 *
 * Invariant: neither branch is preferred, since no clock decides which is the abandoned one. In
 * doubt, an inode counts as not deleted.
 */

import type { InodeRecord } from "../../stored/catalog/record.ts";
import type { History, Point } from "./history.ts";

/** An inode's last record, and the last point before the fork that follows the record. */
export interface LeftAtFork {
  readonly record: InodeRecord;
  readonly point: Point;
}

/**
 * Returns the numbers of the points whose `serial` is out of order with that of another point. One
 * volume counts upwards, so these have a rival branch. A fork alone does not show that, since it
 * also arises when the targets are away in turn.
 */
function rivalled(points: readonly Point[]): Set<number> {
  const found = new Set<number>();
  let highest = -Infinity, lowest = Infinity;
  for (const { nr, serial } of points) {
    if (serial <= highest) found.add(nr);
    highest = Math.max(highest, serial);
  }
  for (const { nr, serial } of points.toReversed()) {
    if (serial >= lowest) found.add(nr);
    lowest = Math.min(lowest, serial);
  }
  return found;
}

/**
 * Yields the inodes that were last recorded on one of two branches, and still existed when the
 * points changed over to the other. Nobody has deleted them, whenever the other branch drops them.
 */
export function* leftAtForks(history: History, era: number): Generator<LeftAtFork> {
  const points = [...history.points.ofEra(era)], forks = points.filter(({ isFork }) => isFork);
  const branched = rivalled(points);
  if (forks.length === 0 || branched.size === 0) return;
  for (const { record, seen, until } of history.lastRecordsIn(points[0], branched)) {
    const fork = forks.find(({ nr }) => nr > seen);
    if (fork !== undefined && fork.nr <= until) {
      yield { record, point: history.points.at(fork.nr - 1)! };
    }
  }
}
