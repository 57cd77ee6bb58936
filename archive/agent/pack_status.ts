/**
 * The part of `status` that concerns all packs. It goes by their tallies and by the inodes that the
 * keeper has yet to look at. Where the keeper is too far behind, or has made no tallies yet, it reads
 * all records instead.
 */

import type { Copies } from "../copies/copies.ts";
import { allFolders, followedUpTo } from "../verify/following.ts";
import { type Health, healthOf } from "../copies/health.ts";
import { goodCopies, isWeak } from "../copies/safety.ts";
import { Tallier, Tallies } from "../copies/media.ts";
import type { Archive } from "../state/home.ts";
import { RecordFolders } from "../state/record_folders.ts";
import { packsInUse } from "../state/stamp.ts";
import { OfflineSearch, type OfflineStatus } from "./offline.ts";

/** The packs of these folders that files name, and that have no record. */
async function* recordless({ archive, copies, folders }: Tallier, names: readonly string[]) {
  for (const name of names) {
    const lacking = new Set(await Array.fromAsync(packsInUse(archive.volume, name)));
    const ino = folders.get(name);
    for await (const { id } of ino === undefined ? [] : copies.records.allIn(ino)) {
      lacking.delete(id);
    }
    yield* lacking;
  }
}

export async function packStatus(
  archive: Archive,
  copies: Copies,
): Promise<{ offline: OfflineStatus; health: Health }> {
  const cursor = await followedUpTo(archive), search = new OfflineSearch(archive, cursor);
  const tallier = await Tallier.of(archive, copies);
  const tallies = new Tallies(tallier, (record) => isWeak(copies, record));
  const sawAll = await search.amongChanged(async (info) =>
    cursor.isTallied && await tallies.see(info)
  );
  const isTallied = sawAll && cursor.isTallied === true;
  if (!isTallied) await tallies.readAllRecords();
  const media = await tallies.media(), weak = await tallies.kinds();
  async function* withoutGoodCopy() {
    for (const { sample, packs } of weak) {
      if (goodCopies(copies, sample) === 0) yield* packs();
    }
    if (!isTallied) return yield* recordless(tallier, await allFolders(tallier));
    const { changed, troubled } = await new RecordFolders(archive).doubts(tallier.folders);
    yield* recordless(tallier, [
      ...tallies.lackingFolders.union(new Set([...changed, ...troubled])),
    ]);
  }
  await search.amongSuspects(withoutGoodCopy());
  return { offline: search.status, health: await healthOf(archive, copies, media, weak) };
}
