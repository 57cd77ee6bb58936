/**
 * The packs that were stored since the newest point. Their records are in the queue `NEW_PACKS` until a
 * point has them, so that a restore finds them without listing the targets.
 */

import type { Volume } from "../../../fs/live/volume.ts";
import { changeAll } from "../state/inodes.ts";
import { type PackRecord, recordIn } from "../state/pack_records.ts";
import { FOREVER, NEW_PACKS } from "../state/queues.ts";
import type { CatalogIndex } from "./catalog_index.ts";

/** Throws if a record cannot be read: its pack may have the newest contents of any file. */
export async function* newPacks(volume: Volume): AsyncIterable<PackRecord[]> {
  for await (const entries of NEW_PACKS.walk(volume, FOREVER)) {
    const infos = await volume.describe(entries.map(({ ino }) => ino));
    yield infos.flatMap((info) => recordIn(info) ?? []);
  }
}

/** Takes the packs that the index has a record of out of the queue. */
export async function dequeueRecorded(volume: Volume, { packs }: CatalogIndex): Promise<void> {
  const [entry] = NEW_PACKS.entry(0);
  for await (const records of newPacks(volume)) {
    const recorded = records.filter(({ id }) => (packs.get(id)?.since ?? Infinity) < Infinity);
    await changeAll(volume, recorded.map(({ ino }) => ({ ino, remove: [entry] })));
  }
}
