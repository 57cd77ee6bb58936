/**
 * Asks the targets whether they still list the copies that the volume has recorded. `status` calls
 * this before it says that an import's source can go. An import can take months, in which a
 * bucket's lifecycle rule or a purge of old files may have deleted its first packs.
 *
 * Invariants:
 * - Nothing is written, and no pack is read.
 * - Cost and time are bounded. Of a large archive, only the packs whose ids share a prefix are
 *   checked. Ids are random, so those packs are a fair sample. If a target lists slowly, it is asked
 *   for a few packs instead.
 */

import { DamageError, isTargetFailure, rethrowIfFatal } from "../../base/errors.ts";
import type { Target } from "../../base/target.ts";
import type { Archive } from "../state/home.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { RecordFolders } from "../state/record_folders.ts";
import { packsInUse } from "../state/stamp.ts";
import { Copies } from "./copies.ts";
import { checkSize } from "./copy_checks.ts";

/** Listing so many packs costs a bucket ten requests. */
const MOST_LISTED = 10_000;
const FEW_PACKS = 16;
/** The time for the listing, and again for the few packs. `status` must end within 30 s. */
const STEP_MS = 10_000;
const LATE = Symbol("late");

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

async function inTime<T>(work: Promise<T>, ms: number): Promise<T | typeof LATE> {
  const late = Promise.withResolvers<typeof LATE>(), timer = setTimeout(late.resolve, ms, LATE);
  return await Promise.race([work, late.promise]).finally(() => clearTimeout(timer));
}

/**
 * Describes the first recorded copy that is missing or has a wrong size, or returns null. A listing
 * gives no sizes, so only the first few of the `listed` copies are asked for.
 */
async function firstFault(
  copies: Copies,
  target: Target,
  records: readonly PackRecord[],
  listed: ReadonlySet<string>,
): Promise<string | null> {
  for (const [nr, record] of records.entries()) {
    const { key } = copies.on(target.name, record)!;
    if (listed.has(key) && nr >= FEW_PACKS) continue;
    const fault = await checkSize(target, key, record.size).catch((e: unknown) => {
      if (!(e instanceof DamageError) && !isTargetFailure(e, "missing")) throw e;
      return e instanceof DamageError ? `is damaged: ${e.message}` : "is missing";
    });
    if (fault === undefined) continue;
    // The copy may have been drained, reclaimed or replaced since its record was read.
    if (copies.on(target.name, await copies.records.reread(record.id))?.key !== key) continue;
    return `${key} ${fault}`;
  }
  return null;
}

/** `packs` is the most packs that one target has. A tape target is not asked: it lists its records. */
export async function checkPresence(
  archive: Archive,
  packs: number,
  stepMs = STEP_MS,
): Promise<Presence> {
  const digits = packs <= MOST_LISTED ? 0 : packs <= 16 * MOST_LISTED ? 1 : 2;
  // The sample stays the same, so that asking again does not make a finding disappear.
  const prefix = "0".repeat(digits), copies = await Copies.of(archive);
  const all = await recordsInUse(copies, prefix), problems = new Map<string, string>();
  let isSample = digits > 0;
  const problemOn = async (target: Target): Promise<string | null> => {
    const records = all.filter((record) => copies.isVerified(target.name, record));
    const listed = await inTime(Array.fromAsync(target.list(`packs/${prefix}`)), stepMs);
    const asked = listed === LATE ? records.slice(0, FEW_PACKS) : records;
    isSample ||= asked.length < records.length;
    const known = new Set(listed === LATE ? [] : listed);
    const fault = await inTime(firstFault(copies, target, asked, known), stepMs);
    if (fault === LATE) return `target ${target.name}: it does not show its packs in time`;
    return fault && `target ${target.name}: ${fault}: run \`scoutfs archive verify\``;
  };
  const targets = archive.targets.values().filter(({ readCost }) => readCost !== "cartridge");
  await Promise.all(targets.map(async (target) => {
    const problem = await problemOn(target).catch((e) => rethrowIfFatal(e).message);
    if (problem !== null) problems.set(target.name, problem);
  }));
  return { problems, isSample };
}
