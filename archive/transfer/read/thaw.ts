/**
 * Orders thaws. They are billed, so this is called only for a reader, or for a command that an
 * administrator typed and that must read packs; never for what the agent does by itself.
 *
 * Invariant: a pack is thawed on one target only, and only if no copy of it can be read without.
 */

import type { InodeInfo, Range } from "../../../fs/live/volume.ts";
import { ColdError, isColdFailure, isTargetFailure, TargetError } from "../../base/errors.ts";
import { inFlight } from "../../base/in_flight.ts";
import { tapesOf } from "../../base/media.ts";
import { byReadCost, readRange, type Target } from "../../base/target.ts";
import { clipped } from "../../stored/pack/sparse_map.ts";
import type { Archive } from "../../stored/state/home.ts";
import { stampForStaging } from "../../stored/state/stamp.ts";
import type { Copies } from "../../stored/copies/copies.ts";
import { blocksOf } from "./compare.ts";
import { firstReadable, unreadable } from "../../base/first_readable.ts";
import { cheapestFirst, type CopyLocation } from "../../stored/copies/listing.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { packKey } from "../../stored/pack/manifest.ts";

const PACKS_AT_ONCE = 8;

/** Orders the thaw of one of the copies. Returns "thawing", or why no target took the order. */
export async function thawOne({ targets }: Pick<Archive, "targets">, { copies }: ColdError) {
  const locations = copies.map(({ target, key }) => ({ target: targets.get(target)!, key }));
  const order = async ({ target, key }: CopyLocation) => {
    await target.thaw(key);
    return new TargetError(target.name, "thawing", `${key} is being thawed`);
  };
  return await firstReadable(cheapestFirst(locations), order).catch(unreadable);
}

/** For `catch`, after all copies of a pack were tried: `thawOne` if they are cold. */
export async function orderThaw(env: Pick<Archive, "targets">, failure: unknown): Promise<never> {
  throw failure instanceof ColdError ? await thawOne(env, failure) : failure;
}

/**
 * As `orderThaw`, after staging a file failed. It also orders the thaws that the rest of the file
 * needs, so that the file waits for all of its packs at once. `range` limits them to that part.
 */
export async function thawFile(
  copies: Copies,
  info: InodeInfo,
  failure: unknown,
  range: Range = { offset: 0, length: Infinity },
): Promise<never> {
  const outcome: unknown = await orderThaw(copies.archive, failure).catch((e) => e);
  if (!isColdFailure(outcome)) throw outcome;
  const packs = await offlinePacks(copies.archive, info, range);
  throw (await thawPacks(copies, packs)).refusal ?? outcome;
}

/** Orders the thaw of those that cannot be read without. Returns how many, and the first refusal. */
export async function thawPacks(copies: Copies, packs: Iterable<string>) {
  const outcomes: FsError[] = [];
  await inFlight(PACKS_AT_ONCE, packs, async (pack) => {
    copies.archive.signal.throwIfAborted();
    const obstacle = await probe(copies, pack).catch(unreadable);
    if (obstacle instanceof ColdError) outcomes.push(await thawOne(copies.archive, obstacle));
  });
  const refusals = outcomes.filter((e) => !isTargetFailure(e, "thawing"));
  return { ordered: outcomes.length - refusals.length, refusal: refusals.at(0) };
}

/** The packs of the pieces that are not online. None for a file in one pack, which was just tried. */
async function offlinePacks({ volume }: Archive, info: InodeInfo, range: Range): Promise<string[]> {
  const pieces = stampForStaging(info)?.pieces ?? [], packs = new Set<string>();
  if (pieces.every(({ pack }) => pack === pieces[0].pack)) return [];
  await using open = await volume.open(info.ino);
  for (const { pack, offset, bytes } of pieces.filter(({ bytes }) => bytes > 0)) {
    const blocks = blocksOf({ offset, bytes });
    if (packs.has(pack) || clipped([blocks], range).length === 0) continue;
    if ((await open.offlineRanges(blocks)).length > 0) packs.add(pack);
  }
  return [...packs];
}

/** Throws why the pack cannot be read now, found by asking for one byte of it. */
async function probe(copies: Copies, id: string): Promise<void> {
  const record = await copies.records.get(id), targets = [...copies.archive.targets.values()];
  // A copy that is not recorded may be good; a bad one is no reason to thaw, nor to do without.
  const mayServe = ({ name }: Target) =>
    record === null || copies.belongs(name, record) && copies.on(name, record)?.state !== "bad";
  await firstReadable(targets.filter(mayServe).sort(byReadCost), async (target) => {
    const key = copies.on(target.name, record)?.key ?? packKey(id);
    const tapes = tapesOf(target), barcode = tapes?.placeOf(key)?.barcode;
    // Reading would load the cartridge out of turn.
    const isAtHand = tapes === null
      ? (await readRange(target, key, { offset: 0, length: 1 })).length > 0
      : barcode !== undefined && await tapes.isAtHand(barcode);
    if (!isAtHand) throw new TargetError(target.name, "unavailable", `${key} is not at hand`);
  });
}
