/**
 * Asks the targets whether they still list the copies that the volume has recorded. `status` calls
 * this before it says that an import's source can go. An import can take months, in which a
 * bucket's lifecycle rule or a purge of old files may have deleted its first packs.
 *
 * Invariants:
 * - Nothing is written, and no pack is read.
 * - The cost is bounded: of a large archive, only the packs whose ids share a prefix are checked.
 *   Ids are random, so those packs are a fair sample.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Target } from "../../base/target.ts";
import { hasObject } from "../catalog/objects.ts";
import type { Archive } from "../state/home.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { RecordFolders } from "../state/record_folders.ts";
import { packsInUse } from "../state/stamp.ts";
import { Copies } from "./copies.ts";

/** Listing so many packs costs a bucket ten requests. */
export const MOST_LISTED = 10_000;

export interface Presence {
  /** Why a target cannot show all its copies, by the target's name. */
  readonly problems: ReadonlyMap<string, string>;
  readonly isSample: boolean;
}

/** Returns the records of the packs that some file needs, and whose ids begin with `prefix`. */
async function recordsInUse({ archive, records }: Copies, prefix: string): Promise<PackRecord[]> {
  const used = new Set(await Array.fromAsync(packsInUse(archive.volume, prefix)));
  const found: PackRecord[] = [];
  for (const [name, folder] of await new RecordFolders(archive).list()) {
    if (!name.startsWith(prefix)) continue;
    for await (const record of records.allIn(folder)) if (used.has(record.id)) found.push(record);
  }
  return found;
}

async function problemOn(copies: Copies, target: Target, prefix: string, records: PackRecord[]) {
  const keyOn = (record: PackRecord | null) =>
    copies.isVerified(target.name, record) ? copies.on(target.name, record)!.key : null;
  const listed = new Set(await Array.fromAsync(target.list(`packs/${prefix}`)));
  for (const record of records) {
    const key = keyOn(record);
    if (key === null || listed.has(key) || await hasObject(target, key)) continue;
    // The copy may have been drained, reclaimed or replaced since its record was read.
    if (keyOn(await copies.records.reread(record.id)) !== key) continue;
    return `target ${target.name}: ${key} is missing: run \`scoutfs archive verify\``;
  }
  return null;
}

/** `packs` is the most packs that one target has. A tape target is not asked: it lists its records. */
export async function checkPresence(archive: Archive, packs: number): Promise<Presence> {
  const digits = packs <= MOST_LISTED ? 0 : packs <= 16 * MOST_LISTED ? 1 : 2;
  // The sample stays the same, so that asking again does not make a finding disappear.
  const prefix = "0".repeat(digits), copies = await Copies.of(archive);
  const records = await recordsInUse(copies, prefix), problems = new Map<string, string>();
  const asked = archive.targets.values().filter(({ readCost }) => readCost !== "cartridge");
  await Promise.all(asked.map(async (target) => {
    const problem = await problemOn(copies, target, prefix, records).catch(rethrowIfFatal);
    if (problem === null) return;
    problems.set(target.name, problem instanceof FsError ? problem.message : problem);
  }));
  return { problems, isSample: digits > 0 };
}
