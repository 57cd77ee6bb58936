/**
 * Gives offline files their stamps back, from the catalog and the manifests. `fsck -y` can take a
 * stamp with a damaged block; its file could then not be read, and in time its pack would be reclaimed.
 *
 * Invariant: a stamp is made current only for the very version that the file has. If the archive knows
 * only earlier contents, their stamp keeps their pack for a restore, and is never staged.
 */

import { ENOENT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { InodeInfo } from "../../fs/live/volume.ts";
import { batchesOf } from "../catalog/inode_set.ts";
import { inodeRecord, storedTime } from "../catalog/record.ts";
import { type Subject, subjectsOf } from "../data/survey.ts";
import { Inventory } from "../restore/inventory.ts";
import { findSources } from "../restore/sources.ts";
import type { Archive } from "../state/home.ts";
import { changeAll, millisecondsOf } from "../state/inodes.ts";
import { UNSTAMPED } from "../state/queues.ts";
import { newestStamp, type Stamp, stampForStaging, stamping } from "../state/stamp.ts";

const BATCH = 1024;

export const lacksStamp = (info: InodeInfo): boolean =>
  info.offlineBlocks > 0 && stampForStaging(info) === null;

/** Null if the archive has nothing of the file that its attributes do not name already. */
async function findStamp(
  inventory: Inventory,
  era: number,
  info: InodeInfo,
): Promise<Stamp | null> {
  const record = inodeRecord(info);
  const { record: { version, size }, pieces, wanted } = await inventory.itemOf(
    era,
    record,
    () => false,
  );
  if (!pieces?.length) return null;
  const stamp = { dataVersion: BigInt(version), size, pieces };
  if (wanted !== undefined) return newestStamp(info.xattrs) ? null : { ...stamp, dataSeq: 0 };
  // An inode that fsck has made anew has a version that says nothing of its contents.
  const isSameInode = inventory.history.recordsOf(era, info.ino)
    .every(({ crtime }) => `${crtime}` === `${record.crtime}`);
  return isSameInode ? { ...stamp, dataSeq: info.dataSeq } : null;
}

/** A snapshot keeps its inode numbers when it adopts the archive, so earlier eras may know the file. */
async function findInAnyEra(inventory: Inventory, present: number, info: InodeInfo) {
  const crtime = `${storedTime(info.crtime)}`;
  const hasInode = (era: number) =>
    inventory.history.recordsOf(era, info.ino).some((record) => `${record.crtime}` === crtime);
  let earlier: Stamp | null = null;
  for (const era of [present, ...inventory.eras.filter((era) => era < present && hasInode(era))]) {
    const stamp = await findStamp(inventory, era, info);
    if (stamp?.dataSeq === info.dataSeq && (era === present || hasState(inventory, era, info))) {
      return stamp;
    }
    if (stamp?.dataSeq === 0) earlier ??= stamp;
  }
  return earlier;
}

/** After a snapshot, one version number can mean other contents in the era before it. */
function hasState({ history }: Inventory, era: number, info: InodeInfo): boolean {
  const { version, mtime } = inodeRecord(info);
  const same = history.recordsOf(era, info.ino).filter((record) => record.version === version);
  return same.some((record) => `${record.mtime}` === `${mtime}`);
}

/**
 * Looks at the inodes, and loads the catalog if some lack their stamp. Returns those, each with the
 * stamp that it got or would get. `isUnknown`: its stamp may be in what cannot be read now.
 */
export async function restoreLostStamps(
  archive: Archive,
  inos: Iterable<number>,
  { dryRun }: { dryRun: boolean },
): Promise<{ file: Subject; stamp: Stamp | null; isUnknown: boolean }[]> {
  const { volume, home } = archive, files: Subject[] = [];
  for (const batch of batchesOf(inos, BATCH)) {
    const infos = (await volume.describe(batch)).flatMap((info) => {
      if (info instanceof FsError && info.errno !== ENOENT) throw info;
      return !(info instanceof FsError) && lacksStamp(info) ? [info] : [];
    });
    const found = infos.length === 0 ? [] : (await subjectsOf(archive, infos)).files;
    // A restore builds its files in the archive's own directory, and stamps them there.
    files.push(...found.filter(({ paths, verdict }) => paths.length > 0 || verdict === null));
  }
  if (files.length === 0) return [];
  using inventory = await Inventory.load(archive, await findSources(archive), () => {});
  const written = files.reduce(
    (time, { info }) => Math.min(time, millisecondsOf(info.mtime), millisecondsOf(info.ctime)),
    Infinity,
  );
  // No pack that a point had on record before then can have these versions.
  await inventory.packed.load(inventory.history.points.findLast((p) => p.time < written)?.nr ?? 0);
  const era = (await home.get("era"))!, results = [];
  for (const file of files) {
    const { info } = file, stamp = await findInAnyEra(inventory, era, info);
    const { packs, history, packed } = inventory;
    const hasObstacle = !packs.isListComplete || history.hasObstacle || packed.unread.length > 0;
    results.push({ file, stamp, isUnknown: hasObstacle && stamp?.dataSeq !== info.dataSeq });
    // So that `status` knows: the stamp may have gone without a change of the inode.
    if (!dryRun && !UNSTAMPED.has(info)) {
      await changeAll(volume, [{ ino: info.ino, set: [UNSTAMPED.entry(0)] }]);
    }
    if (stamp === null || dryRun) continue;
    await changeAll(volume, [{ ino: info.ino, ...stamping(stamp, []) }]);
  }
  return results;
}
