/**
 * The keeper's work for pins. It queues the offline files that a pin covers for staging, and
 * returns files to the queue for releasing once no pin covers them. While pins exist, it follows
 * the meta_seq index, so the cost depends on the changes and not on the size of the pinned trees.
 *
 * A directory or an offline file that a pin covers enters the queue `HELD`, with a note of what was
 * done for it:
 * - A directory's note lists its parent and its pins at the time when its tree was last walked. If
 *   these differ now, the directory was pinned, unpinned or moved, and is walked again.
 * - A file's note lists the pins for which staging was requested, or waived by a forced release. So
 *   a file that cannot be staged is not tried for ever. A file in `HELD` need not be in the queue
 *   for releasing.
 *
 * Invariant: no release relies on any of this. A release reads the pins itself.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo } from "../../../fs/live/volume.ts";
import { clockJump } from "../../stored/state/clock.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll, isDirectory, isFile, millisecondsOf } from "../../stored/state/inodes.ts";
import {
  changePins,
  Coverage,
  hasPins,
  HELD_NAMES,
  heldEntries,
  heldFor,
  type Pin,
  pinsOn,
  unpinning,
} from "../../stored/state/pins.ts";
import { HELD, PINS, type Queue, RELEASABLE, REPINNED } from "../../stored/state/queues.ts";
import { MAX_COUNTED, surveyTrees } from "../../stored/copies/survey.ts";
import { queueing, queueNames } from "./queue.ts";
import { changesFrom, inodesIn } from "../../stored/state/changes.ts";

const CURSOR = "pins.cursor";

function directoryChange(info: InodeInfo, pins: readonly Pin[]): InodeChange | null {
  const { ino, links } = info;
  if (pins.length === 0) return HELD.has(info) ? { ino, remove: HELD_NAMES } : null;
  const words = [`${links.at(0)?.parent ?? 0}`, ...pins.map(({ id }) => id)];
  return heldFor(info) === words.join(" ") ? null : { ino, set: heldEntries(words) };
}

/**
 * Returns the change that brings a file's queue entries in line with its pins, or null. `isOrdered`
 * is true if one of the pins is new. Otherwise the file has come under an existing pin. Any user
 * can cause that, so the file's owner is then charged for the staging.
 */
function fileChange(info: InodeInfo, pins: readonly Pin[], isOrdered: boolean, now: number) {
  const { ino } = info, asked = heldFor(info), ids = pins.map(({ id }) => id);
  if (pins.length === 0) {
    if (asked === undefined) return null;
    const isQueued = info.onlineBlocks === 0 || RELEASABLE.has(info);
    return {
      ino,
      set: isQueued ? [] : [RELEASABLE.entry(Math.min(millisecondsOf(info.atime), now))],
      remove: [...asked === "" ? [] : queueNames(info), ...HELD_NAMES],
    };
  }
  if (info.offlineBlocks === 0) return asked ? { ino, set: heldEntries([]) } : null;
  if (ids.every((id) => asked?.split(" ").includes(id))) return null;
  return { ino, set: [...queueing(info, !isOrdered), ...heldEntries(ids)] };
}

/**
 * Returns the changes that apply the pins to these inodes. Skips an inode whose pins cannot be
 * determined. If a move is the cause, a later pass sees the inode again. If damage is the cause, an
 * alert reports it.
 */
function changesOf({ clock }: Archive, coverage: Coverage, infos: readonly InodeInfo[]) {
  const dirs = new Map(coverage.directories.map((dir) => [dir.ino, dir]));
  const isNew = ({ ino, id }: Pin) =>
    !dirs.has(ino) || !heldFor(dirs.get(ino)!)?.split(" ").includes(id);
  return infos.flatMap((info): InodeChange | [] => {
    const pins = coverage.pinsOver(info);
    if (pins instanceof FsError) return [];
    if (!isFile(info)) return directoryChange(info, pins) ?? [];
    return fileChange(info, pins, pins.some(isNew), clock.now()) ?? [];
  });
}

async function walk(archive: Archive, roots: ReadonlySet<number>): Promise<void> {
  for await (const { files, dirs } of surveyTrees(archive, [...roots])) {
    const infos = [...files.map(({ info }) => info), ...dirs.filter(({ ino }) => !roots.has(ino))];
    await changeAll(archive.volume, changesOf(archive, await Coverage.of(archive, infos), infos));
  }
}

async function look(archive: Archive, infos: readonly InodeInfo[]): Promise<void> {
  const { volume } = archive, coverage = await Coverage.of(archive, infos);
  await changeAll(volume, changesOf(archive, coverage, infos.filter(isFile)));
  // Include the ancestors. A directory that keeps changing keeps moving to the end of the meta_seq
  // index, so the scan of that index may never reach it.
  const dirs = new Map(
    [...infos.filter(isDirectory), ...coverage.directories].map((d) => [d.ino, d]),
  );
  const changes = changesOf(archive, coverage, [...dirs.values()]);
  const outdated = new Set(changes.map(({ ino }) => ino));
  const ofTops = changes.filter(({ ino }) => !coverage.isBelow(dirs.get(ino)!, outdated));
  await walk(archive, new Set(ofTops.map(({ ino }) => ino)));
  // Mark the top directories as handled only now, so that an interrupted walk is repeated.
  await changeAll(volume, ofTops);
}

async function lookAtAll(archive: Archive, queue: Queue): Promise<void> {
  for await (const infos of inodesIn(archive, queue)) await look(archive, infos);
}

async function removeEnded(archive: Archive): Promise<void> {
  const now = archive.clock.now();
  for await (const infos of inodesIn(archive, PINS, now)) {
    if (await clockJump(archive, now) !== null) return;
    const ended = infos.filter((info) => pinsOn(info).every(({ until }) => until <= now));
    await changePins(archive, ended.map(unpinning));
  }
}

/**
 * Returns false while a new or removed pin has not been applied to all of its files, or if there
 * are too many inodes to check. Writes nothing.
 */
export async function arePinsApplied(archive: Archive): Promise<boolean> {
  let seen = 0;
  for await (const infos of inodesIn(archive, REPINNED)) {
    // Check the inodes themselves, because a keeper of an older version applies the pins without
    // removing the entries from `REPINNED`.
    if (changesOf(archive, await Coverage.of(archive, infos), infos).length > 0) return false;
    if ((seen += infos.length) > MAX_COUNTED) return false;
  }
  return true;
}

/** Applies the pins to all committed changes since the last call. */
export async function followPins(archive: Archive): Promise<void> {
  const { volume, home } = archive, cursor = await home.get(CURSOR);
  await removeEnded(archive);
  for await (const infos of inodesIn(archive, REPINNED)) {
    await look(archive, infos);
    await changeAll(
      volume,
      infos.map((info) => ({ ino: info.ino, remove: REPINNED.entriesOf(info) })),
    );
  }
  if (!await hasPins(archive)) {
    await lookAtAll(archive, HELD);
    if (cursor !== null) await home.set(CURSOR, null);
    return;
  }
  const last = await volume.committedSeq();
  if (cursor === null) {
    await lookAtAll(archive, HELD);
    await lookAtAll(archive, PINS);
    return await home.set(CURSOR, { seq: last + 1, ino: 0 });
  }
  for await (const { infos, next } of changesFrom(archive, cursor, last)) {
    await look(archive, infos);
    await home.set(CURSOR, next);
  }
}
