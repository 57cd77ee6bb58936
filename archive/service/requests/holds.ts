/**
 * Removes the *holds* of stage requests from files. A hold is an attribute that keeps a file from
 * being released. The files also move back to their normal position in the release queue.
 *
 * A release pass *defers* a held file: it moves the file's entry in the queue to the time when the
 * hold ends, so that later passes need not read the file's inode. But a hold can end earlier, when
 * the user cancels it or the file is written to.
 *
 * Invariant: `requeueUnheld` finds every deferred file that is not held, however its hold ended.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll, describeReadable } from "../../stored/state/inodes.ts";
import { FOREVER, RELEASABLE } from "../../stored/state/queues.ts";
import { holdLookup, holdName, type RequestRecord } from "../../stored/state/requests.ts";
import { GRACE_MS } from "../../transfer/space/release_queue.ts";
import { partsOf } from "./list.ts";

function requeueing(info: InodeInfo, now: number) {
  const entries = RELEASABLE.entriesOf(info);
  const remove = entries.filter((entry) => RELEASABLE.placeOf(entry) > now + GRACE_MS);
  const losesAll = remove.length > 0 && remove.length === entries.length;
  return { ino: info.ino, set: losesAll ? [RELEASABLE.entry(now)] : [], remove };
}

const firstDeferred = ({ clock }: Archive) => ({ seq: clock.now() + GRACE_MS + 1, ino: 0 });

export const hasDeferred = async (archive: Archive): Promise<boolean> =>
  (await RELEASABLE.head(archive.volume, FOREVER, firstDeferred(archive))).length > 0;

/**
 * Removes one request's holds from the files `listed`. `record` is the inode of the request's
 * record. `mayBeDeferred` is false if no file has been moved to a later time in the release queue.
 * The holds are then removed without reading the inodes first.
 */
export async function removeHolds(
  archive: Archive,
  record: number,
  listed: readonly number[],
  mayBeDeferred = true,
): Promise<void> {
  const { volume, clock } = archive, name = holdName(record);
  let inos = listed.filter((ino) => ino !== 0);
  if (!mayBeDeferred) {
    const failures = await volume.change(inos.map((ino) => ({ ino, remove: [name] })));
    inos = inos.filter((_, i) => failures[i] !== null);
  }
  const infos = await describeReadable(volume, inos);
  const changes = infos.filter(({ xattrs }) => xattrs.has(name)).map((info) => {
    const change = requeueing(info, clock.now());
    return { ...change, remove: [...change.remove, name] };
  });
  await changeAll(volume, changes);
}

/**
 * Removes the holds from the cancelled and failed files of a request that is done. The agent may
 * have set a file's hold at the same time as the user cancelled that file.
 */
export async function removeStrayHolds(archive: Archive, record: RequestRecord): Promise<void> {
  for await (const { entries, notes } of partsOf(archive, record)) {
    const wanted = new Set(entries.filter((_, i) => !notes.has(i)).map(({ ino }) => ino));
    const stray = entries.map(({ ino }) => ino).filter((ino) => !wanted.has(ino));
    await removeHolds(archive, record.info.ino, stray);
  }
}

/**
 * Finds the deferred files that no request holds any more, and moves them back to their normal
 * position in the release queue. Reads only the deferred files, and returns how many it has read.
 */
export async function requeueUnheld(archive: Archive): Promise<number> {
  const { volume, clock, signal } = archive, from = firstDeferred(archive);
  let files = 0;
  for await (const entries of RELEASABLE.walk(volume, FOREVER, from)) {
    signal.throwIfAborted();
    const infos = await describeReadable(volume, entries.map(({ ino }) => ino));
    const holdersOf = await holdLookup(archive, infos);
    const changes = infos.flatMap((info) => {
      const holders = holdersOf(info);
      return holders instanceof FsError || holders.length > 0 ? [] : requeueing(info, clock.now());
    });
    await changeAll(volume, changes.filter(({ remove }) => remove.length > 0));
    files += entries.length;
  }
  return files;
}
