/** What the archive has of one path. */

import { gapText } from "../catalog/gaps.ts";
import { type InodeRecord, timeOf } from "../catalog/record.ts";
import type { ArchiveEnv } from "../base/env.ts";
import { isDirectory, isFile, millisecondsOf } from "../state/inodes.ts";
import { Inventory } from "./inventory.ts";
import { normalized } from "./paths.ts";
import type { Tell, Version } from "./results.ts";
import { findSources } from "../state/sources.ts";

interface Found extends Pick<Version, "time" | "until"> {
  readonly record: InodeRecord;
}

function typeOf(record: InodeRecord): Version["type"] {
  if (isFile(record)) return "file";
  return isDirectory(record) ? "directory" : record.target === undefined ? "special" : "symlink";
}

/** The same for an inode and for what a restore makes of it. */
const contentsOf = (record: InodeRecord): string =>
  JSON.stringify([
    typeOf(record),
    record.mtime,
    record.target,
    isFile(record) && record.size && record.version,
  ]);

function foundIn({ history, packed }: Inventory, era: number, path: string): Found[] {
  const { points } = history, successor = points.find((point) => point.era > era && !point.partial);
  const found: Found[] = history.sightings(era, path).map(({ record, since, until }) => (
    { record, time: points[since].time, until: (points[until] ?? successor)?.time ?? null }
  ));
  const recorded = new Set(found.map(({ record }) => `${record.ino} ${record.version}`));
  for (const ino of packed.inodesAt(era, path)) {
    for (const { record, time, paths } of packed.versions(era, ino)) {
      if (!paths.includes(path) || recorded.has(`${ino} ${record.version}`)) continue;
      found.push({ record, time, until: points.find((point) => point.time >= time)?.time ?? null });
    }
  }
  return found.sort((a, b) => a.time - b.time);
}

/** Oldest first. A change of owner, mode or attributes alone makes no new version. */
export async function versionsOf(
  env: ArchiveEnv,
  given: string,
  tell: Tell = () => {},
): Promise<Version[]> {
  const path = normalized(given), versions: Version[] = [];
  using inventory = await Inventory.load(env, await findSources(env), tell);
  for (const message of new Set(inventory.history.points.map((point) => point.damage))) {
    if (message !== null) tell({ kind: "damage", path: null, message });
  }
  await inventory.packed.load(0);
  let lastContents = "";
  for (const era of inventory.eras.toReversed()) {
    for (const { record, time, until } of foundIn(inventory, era, path)) {
      const last = versions.at(-1), follows = last !== undefined && (last.until ?? time) >= time;
      const isSame = follows && contentsOf(record) === lastContents;
      if (follows) versions[versions.length - 1] = { ...last, until: isSame ? until : time };
      if (isSame) continue;
      lastContents = contentsOf(record);
      const { pieces, wanted } = await inventory.itemOf(era, record, () => false);
      const restorable = pieces !== null && wanted === undefined, { size, uid } = record;
      const packs = restorable ? [...new Set(pieces.map(({ pack }) => pack))] : [];
      const mtime = millisecondsOf(timeOf(record.mtime));
      versions.push({ time, until, type: typeOf(record), size, mtime, uid, restorable, packs });
    }
  }
  const times = versions.flatMap(({ time, until }) => [time, until ?? Infinity]);
  for (const gap of inventory.history.gaps.values()) {
    if (!times.some((time) => gap.from < time && time <= gap.to)) continue;
    const message = `${
      gapText(gap, env.zone)
    }: what changed then is listed too late, or not at all`;
    tell({ kind: "note", path: null, message });
  }
  return versions;
}
