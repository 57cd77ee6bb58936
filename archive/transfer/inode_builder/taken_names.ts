/** Compares a record with the inode that already has its name. */

import { S_IFMT } from "../../../format/linux.ts";
import type { InodeInfo, Volume } from "../../../fs/live/volume.ts";
import { ACCESS_ACL, type InodeRecord } from "../../stored/catalog/record.ts";
import { UNFINISHED } from "../../stored/index/inodes.ts";
import { exposureOf, type Line, lineOf } from "../../stored/state/exposure.ts";
import { changeOne } from "../../stored/state/inodes.ts";
import { type Rights, rightsOf } from "../../stored/state/rights.ts";
import { unfinishedMode } from "./new_inodes.ts";

/**
 * Describes how the inode differs from the record in type, link target, device number, owner or
 * mode. Returns null if these agree. Nothing else is compared.
 */
export function differenceOf(info: InodeInfo, record: InodeRecord): string | null {
  const { mode, uid, gid, target = null, rdev = 0 } = record;
  if ((info.mode ^ mode) & S_IFMT) return "another type";
  if (info.target !== target || info.rdev !== rdev) return "other contents";
  if (info.uid !== uid || info.gid !== gid) return "another owner";
  return info.mode === mode ? null : "other permissions";
}

/**
 * Returns the line that guards the entries of a directory. It leaves out unfinished directories,
 * since they will be opened.
 */
export const lastingLineOf = (volume: Volume, dir: InodeInfo): Promise<Line> =>
  lineOf(volume, dir, ({ xattrs }) => !xattrs.has(UNFINISHED));

/**
 * Works like `exposureOf`, for an existing directory of the volume. `aboveVolume` is the line above
 * the mount point.
 */
export async function exposureIn(
  volume: Volume,
  dir: InodeInfo,
  source: Line,
  aboveVolume: Line = [],
): Promise<Rights | null> {
  // Most directories have the source's rights, so read the ancestors only if they matter.
  return exposureOf(source, [rightsOf(dir)]) &&
    exposureOf(source, [...aboveVolume, ...await lastingLineOf(volume, dir)]);
}

/**
 * Gives a directory that is still to be finished the rights of a new one, if it would expose the
 * files that it gets now.
 */
export async function closeUntilFinished(volume: Volume, dir: InodeInfo, record: InodeRecord) {
  if (exposureOf([rightsOf(record)], [rightsOf(dir)]) === null) return;
  const { ino } = dir;
  await volume.setFields(ino, { mode: 0o700, owner: { uid: 0, gid: record.gid } });
  await changeOne(volume, { ino, remove: [ACCESS_ACL] });
  await volume.setFields(ino, { mode: unfinishedMode(record) });
}
