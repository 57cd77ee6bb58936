/**
 * Queues files that the copy cursor has passed, but that need a copy after all, because their name,
 * owner or rule has changed.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo } from "../../../fs/live/volume.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import { awaitsItsImport, noRuleTagOf, originNames, originOf } from "../../stored/state/origin.ts";
import {
  FOREVER,
  IMPORTED,
  isBefore,
  MOVED,
  RELEASABLE,
  TO_COPY,
} from "../../stored/state/queues.ts";
import { Copies } from "../../stored/copies/copies.ts";
import type { PackRecord } from "../../stored/state/pack_records.ts";
import { leftoverNames } from "../../stored/state/stamp.ts";
import { addTargets, packsToExtend } from "./added_targets.ts";
import { rulesAppliedUpTo } from "../../stored/state/copy_cursor.ts";
import { hasPlace, notePlaces } from "./moves.ts";
import { placeForReleasing } from "../space/release_queue.ts";
import {
  noteRulesUsedFor,
  type Survey,
  type SurveyedFile,
  surveyFiles,
  surveyTrees,
} from "../../stored/copies/survey.ts";

const isQueued = (info: InodeInfo): boolean => TO_COPY.has(info) || awaitsItsImport(info);

export interface RequeueOptions {
  readonly dryRun?: boolean;
  /** Whether `bytes` may be read from `packs` to make the file's new copies. */
  readonly allows?: (
    file: SurveyedFile,
    packs: readonly (PackRecord | null)[],
    bytes: number,
  ) => boolean;
}

/**
 * Returns the changes to the import's attributes on a file that needs no new pack. Once the file is
 * online, the record of its source is removed, since the source is not read again. If an imported
 * file has no copy, it gets a tag that says so.
 */
function changesOfImported({ info, stamp }: SurveyedFile): InodeChange[] {
  const { ino, size, xattrs } = info, tag = stamp === null ? noRuleTagOf(info) : null;
  const set = tag === null || xattrs.has(tag) ? [] : [[tag, `${size}`] as const];
  const names = originOf(info) === null ? originNames([...xattrs.keys()]) : [];
  const remove = names.filter((name) => name !== tag);
  if (remove.length > 0) remove.push(...IMPORTED.entriesOf(info));
  return set.length + remove.length === 0 ? [] : [{ ino, set, remove }];
}

/**
 * Handles the files that need a copy although the copy passes have gone past them: queues each file
 * or adds targets to its packs, and returns these files. Files that are already queued, or that
 * `allows` refuses, are skipped. For the files that need no copy, it restores a missing entry in
 * the queue for releasing, and removes leftovers of earlier stamps.
 */
export async function requeue(
  archive: Archive,
  { files, above }: Pick<Survey, "files" | "above">,
  { dryRun = false, allows = () => true }: RequeueOptions = {},
): Promise<SurveyedFile[]> {
  const appliedUpTo = await rulesAppliedUpTo(archive), copies = await Copies.of(archive);
  const changes: InodeChange[] = [], queued: SurveyedFile[] = [], now = archive.clock.now();
  const extended = new Map<PackRecord, readonly string[]>();
  const queue = async (file: SurveyedFile) => {
    const { info, stamp, rule } = file;
    const packs = (await packsToExtend(copies, file))?.filter((pack) =>
      !rule!.copies.every((name) => extended.get(pack)?.includes(name))
    );
    const read = packs ?? (stamp && info.offlineBlocks > 0 ? await copies.packsOf(stamp) : []);
    if (!allows(file, read, packs?.reduce((sum, { size }) => sum + size, 0) ?? info.size)) return;
    if (packs === undefined) changes.push({ ino: info.ino, set: [TO_COPY.entry(0)] });
    for (const pack of packs ?? []) {
      extended.set(pack, [...extended.get(pack) ?? [], ...rule!.copies]);
    }
    queued.push(file);
  };
  for (const file of files) {
    const { ino, dataSeq } = file.info;
    if (!await copies.needsPacking(file)) {
      const place = file.stamp === null ? null : placeForReleasing(file, now);
      if (place !== null) changes.push({ ino, set: [RELEASABLE.entry(place)] });
      const leftovers = file.stamp === null ? [] : leftoverNames(file.info, file.stamp);
      if (leftovers.length > 0) changes.push({ ino, remove: leftovers });
      changes.push(...changesOfImported(file));
    } else if (isBefore({ seq: dataSeq, ino }, appliedUpTo) && !isQueued(file.info)) {
      await queue(file);
    }
  }
  if (dryRun) return queued;
  await noteRulesUsedFor(archive, files);
  for (const [pack, names] of extended) await addTargets(copies, [pack], names);
  await notePlaces(archive, above);
  await changeAll(archive.volume, changes);
  return queued;
}

/**
 * Returns a callback that applies `requeue` to changed inodes. The walk that writes a restore point
 * calls it for every inode that has changed.
 */
export const requeueChanged = (archive: Archive) => async (infos: InodeInfo[]): Promise<void> => {
  await notePlaces(archive, infos.filter(hasPlace));
  await requeue(archive, await surveyFiles(archive, infos));
};

/** Applies `requeue` to all files below the directories in the queue `MOVED`. */
export async function requeueMoved(archive: Archive): Promise<void> {
  const { volume } = archive;
  for await (const entries of MOVED.walk(volume, FOREVER)) {
    const dirs = (await volume.describe([...new Set(entries.map(({ ino }) => ino))]))
      .flatMap((dir) =>
        dir instanceof FsError ? [] : [{ ino: dir.ino, remove: MOVED.entriesOf(dir) }]
      );
    // Commit first, so that a further move gets a new meta_seq, and thus a new entry in the queue.
    await volume.sync();
    for await (const found of surveyTrees(archive, dirs.map(({ ino }) => ino))) {
      await requeue(archive, found);
    }
    await changeAll(volume, dirs);
  }
}
