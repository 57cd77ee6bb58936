/**
 * Takes holds off files, and gives those files their place in the queue for releasing back.
 *
 * A release pass *defers* a held file: it moves the file's entry in that queue to the end of the hold, so
 * that later passes need not read it. A hold can end earlier, by a call or by a write to the file.
 *
 * Invariant: `requeueUnheld` finds every deferred file that nothing holds, however that came about.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll, describeReadable } from "../../stored/state/inodes.ts";
import { FOREVER, RELEASABLE } from "../../stored/state/queues.ts";
import { holdLookup, holdName, type RequestRecord } from "../../stored/state/requests.ts";
import { GRACE_MS } from "../../transfer/space/release.ts";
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

/** `record` is the inode of the request's record. Only files that may be deferred have to be described. */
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

/** For a request that is done. Its agent may have set the hold of a file while the user let that go. */
export async function removeStrayHolds(archive: Archive, record: RequestRecord): Promise<void> {
  for await (const { entries, notes } of partsOf(archive, record)) {
    const wanted = new Set(entries.filter((_, i) => !notes.has(i)).map(({ ino }) => ino));
    const stray = entries.map(({ ino }) => ino).filter((ino) => !wanted.has(ino));
    await removeHolds(archive, record.info.ino, stray);
  }
}

/** It reads the deferred files only, and returns their number. */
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
