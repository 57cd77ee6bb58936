/** Lists the versions that the archive has of one path. */

import { gapText } from "../../stored/catalog/gaps.ts";
import { type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import type { TimeZone } from "../../base/policy/times.ts";
import { isDirectory, isFile, millisecondsOf } from "../../stored/state/inodes.ts";
import { isChanging } from "../../stored/state/stamp.ts";
import type { Inventory } from "./inventory.ts";
import { consult } from "./load.ts";
import { normalized } from "./paths.ts";
import type { ArchivedVersion, TellRestoreEvent } from "./results.ts";
import { findSources } from "../../stored/state/sources.ts";
import { latestUpTo } from "./timeline.ts";

interface FoundVersion extends Pick<ArchivedVersion, "time" | "until"> {
  readonly record: InodeRecord;
  /**
   * The number of the point that recorded the version, or a number between two points for a version
   * that only a manifest has. Times cannot order the versions, since the clock may have been wrong.
   */
  readonly place: number;
}

function typeOf(record: InodeRecord): ArchivedVersion["type"] {
  if (isFile(record)) return "file";
  return isDirectory(record) ? "directory" : record.target === undefined ? "special" : "symlink";
}

/** Returns a key for the contents. An inode and its restored copy have the same key. */
const contentsOf = (record: InodeRecord): string =>
  JSON.stringify([
    typeOf(record),
    record.mtime,
    record.target,
    isFile(record) && record.size && [record.size, record.version],
  ]);

async function foundIn(
  { history, packed }: Inventory,
  era: number,
  path: string,
): Promise<FoundVersion[]> {
  const { points } = history, successor = points.after(era).find((point) => !point.partial);
  const observations = history.observations(era, path, { followsRenames: true });
  const found: FoundVersion[] = observations.map(({ record, since, until }) => ({
    record,
    place: since,
    time: points.at(since)!.time,
    until: (points.at(until) ?? successor)?.time ?? null,
  }));
  const recorded = new Set(found.map(({ record }) => `${record.ino} ${record.version}`));
  const byInode = Map.groupBy(found.slice(), ({ record }) => record.ino);
  for (const ino of byInode.keys()) await packed.loadInode(era, ino);
  for (const ino of new Set([...await packed.inodesAt(era, path), ...byInode.keys()])) {
    for (const { record, time, paths } of packed.versions(era, ino)) {
      // The version may have been copied under the path that the file had before a rename.
      const isOfPath = paths.includes(path) ||
        byInode.get(ino)?.some((other) =>
          other.time < time && time <= (other.until ?? Infinity) &&
          `${other.record.crtime}` === `${record.crtime}`
        );
      if (!isOfPath || recorded.has(`${ino} ${record.version}`)) continue;
      const before = latestUpTo(points.ofEra(era), time);
      const next = points.from(before && before.nr + 1)
        .find((point) => point.era === era || point.time >= time);
      found.push({ record, place: (before?.nr ?? -1) + 0.5, time, until: next?.time ?? null });
    }
  }
  return found.sort((a, b) => a.place - b.place || a.time - b.time);
}

async function versionsIn(
  inventory: Inventory,
  path: string,
  zone: TimeZone,
  tell: TellRestoreEvent,
) {
  const versions: ArchivedVersion[] = [];
  for (const message of inventory.history.points.damages()) {
    tell({ kind: "damage", path: null, message });
    await inventory.packed.loadSince(0);
  }
  const { lostEnd } = inventory.history;
  if (lostEnd !== null) {
    tell({ kind: "damage", path: null, message: `the newest versions may be missing: ${lostEnd}` });
  }
  let lastContents = "";
  for (const era of inventory.eras.toReversed()) {
    for (const { record, time, until } of await foundIn(inventory, era, path)) {
      const last = versions.at(-1), follows = last !== undefined && (last.until ?? time) >= time;
      const isSame = follows && contentsOf(record) === lastContents;
      if (follows) versions[versions.length - 1] = { ...last, until: isSame ? until : time };
      if (isSame) continue;
      lastContents = contentsOf(record);
      const { pieces, wanted } = await inventory.itemOf(era, record, () => false);
      const restorable = pieces !== null && wanted === undefined, { size, uid } = record;
      const packs = restorable ? [...new Set(pieces.map(({ pack }) => pack))] : [];
      const mtime = millisecondsOf(timeOf(record.mtime));
      const type = typeOf(record), mark = restorable && isChanging(pieces) && { changing: true };
      versions.push({ time, until, type, size, mtime, uid, restorable, packs, ...mark });
    }
  }
  const { history } = inventory;
  const renames = inventory.eras.flatMap((era) => history.holders(era, path))
    .map(({ since }) => history.points.at(since)!.time);
  const times = versions.flatMap(({ time, until }) => [time, until ?? Infinity]).concat(renames);
  for (const gap of history.gaps) {
    if (!times.some((time) => gap.from < time && time <= gap.to)) continue;
    const message = `${gapText(gap, zone)}: what changed then is listed too late, or not at all`;
    tell({ kind: "damage", path: null, message });
  }
  return versions;
}

/**
 * Returns the path's versions, oldest first. A change of only the owner, mode or attributes is not
 * a new version.
 */
export async function versionsOf(
  env: ArchiveEnv,
  given: string,
  tell: TellRestoreEvent = () => {},
): Promise<ArchivedVersion[]> {
  const path = normalized(given);
  const reading = { env, sources: await findSources(env), tell, mayThaw: false };
  using consulted = await consult(
    reading,
    { replays: false },
    (inventory, tell) => versionsIn(inventory, path, env.zone, tell),
  );
  return consulted.result;
}
