/**
 * Decides whether a file that a pack's manifest lists is newer than a restore point. A restore
 * gives such a file its path, in preference to the inode that the point has there. `compare` uses
 * the same decision to predict what a restore would do.
 */

import type { History, Point } from "./history.ts";
import type { Inventory } from "./inventory.ts";
import type { PackedVersion } from "./packed_files.ts";

/**
 * For a file that is in a manifest but not in the restore point: whether it was created after the
 * point, rather than deleted before it. `at` is the time that the user asked to restore, if any.
 */
export function isCreatedAfter(
  { history, packs }: Inventory,
  point: Point | undefined,
  { record: { ino }, pieces, time }: PackedVersion,
  at?: number,
): boolean {
  if (point === undefined) return true;
  if (point.damage !== null && (!point.census || history.isAlive(point, ino))) return true;
  return pieces.some(({ pack }) => packs.get(pack).since > point.nr) &&
    (time > point.time || at === undefined && ino > history.highestIno(point));
}

/** Whether the point or an earlier one records this very file, and not just its inode number. */
export function isRecordedBy(
  history: History,
  point: Point | undefined,
  { record: { ino, crtime }, hasCrtime }: PackedVersion,
): boolean {
  const records = point === undefined ? [] : history.recordsOf(point.era, ino, point.nr);
  return records.some((record) => !hasCrtime || `${record.crtime}` === `${crtime}`);
}
