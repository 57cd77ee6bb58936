/**
 * Orders thaws. They are billed, so this is called only for a reader, or for a command that an
 * administrator typed and that must read packs; never for what the agent does by itself.
 *
 * Invariant: a pack is thawed on one target only, and only if no copy of it can be read without.
 */

import type { InodeInfo, Range } from "../../fs/live/volume.ts";
import { ColdError, isColdFailure, obstacleAmong, TargetError } from "../base/errors.ts";
import { inFlight } from "../base/in_flight.ts";
import { tapesOf } from "../base/media.ts";
import { byReadCost, readRange, type Target } from "../base/target.ts";
import { packKey } from "../pack/manifest.ts";
import { clipped } from "../pack/sparse_map.ts";
import type { Archive } from "../state/home.ts";
import { stampForStaging } from "../state/stamp.ts";
import type { Copies } from "../copies/copies.ts";
import { blocksOf } from "./compare.ts";

const PACKS_AT_ONCE = 8;

/**
 * For `catch`, after all copies of a pack were tried. If `failure` says that they are cold, this
 * orders the thaw of one. It throws "thawing" then, or why no target took the order, or `failure`.
 */
export async function orderThaw(
  { targets }: Pick<Archive, "targets">,
  failure: unknown,
): Promise<never> {
  if (!(failure instanceof ColdError)) throw failure;
  const obstacles: TargetError[] = [];
  const inOrder = failure.copies.toSorted((a, b) =>
    byReadCost(targets.get(a.target)!, targets.get(b.target)!)
  );
  for (const { target, key } of inOrder) {
    try {
      await targets.get(target)!.thaw(key);
      obstacles.push(new TargetError(target, "thawing", `${key} is being thawed`));
      break;
    } catch (e) {
      if (!(e instanceof TargetError)) throw e;
      obstacles.push(e);
    }
  }
  throw obstacleAmong(obstacles);
}

/**
 * As `orderThaw`, after staging a file failed. It also orders the thaws that the rest of the file
 * needs, so that the file waits for all of its packs at once. `range` limits them to that part.
 */
export async function thawFile(
  archive: Archive,
  copies: Copies,
  info: InodeInfo,
  failure: unknown,
  range: Range = { offset: 0, length: Infinity },
): Promise<never> {
  if (!isColdFailure(failure)) throw failure;
  const outcome: unknown = await orderThaw(archive, failure).catch((e) => e);
  if (!isColdFailure(outcome)) throw outcome;
  const packs = await offlinePacks(archive, info, range);
  throw (await thawPacks(archive, copies, packs)).refusal ?? outcome;
}

/** Orders the thaw of those that cannot be read without. Returns how many, and the first refusal. */
export async function thawPacks(archive: Archive, copies: Copies, packs: Iterable<string>) {
  const refusals: TargetError[] = [];
  let ordered = 0;
  await inFlight(PACKS_AT_ONCE, packs, async (pack) => {
    archive.signal.throwIfAborted();
    const obstacle = await obstacleTo(archive, copies, pack);
    if (!(obstacle instanceof ColdError)) return;
    await orderThaw(archive, obstacle).catch((e: unknown) => {
      if (!(e instanceof TargetError)) throw e;
      if (e.kind === "thawing") ordered++;
      else refusals.push(e);
    });
  });
  return { ordered, refusal: refusals.at(0) };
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

/** Why the pack cannot be read now, found by asking for one byte of it. Null if it can. */
async function obstacleTo(archive: Archive, copies: Copies, pack: string) {
  const record = await copies.records.get(pack), obstacles: TargetError[] = [];
  const mayServe = ({ name }: Target) =>
    record === null || copies.belongs(name, record) && copies.on(name, record)?.state !== "bad";
  for (const target of [...archive.targets.values()].filter(mayServe).sort(byReadCost)) {
    const key = copies.on(target.name, record)?.key ?? packKey(pack);
    try {
      if (await isReadable(target, key)) return null;
    } catch (e) {
      if (!(e instanceof TargetError)) throw e;
      obstacles.push(e);
    }
  }
  return obstacleAmong(obstacles);
}

async function isReadable(target: Target, key: string): Promise<boolean> {
  const tapes = tapesOf(target);
  if (tapes === null) return (await readRange(target, key, { offset: 0, length: 1 })).length > 0;
  // Reading would load the cartridge out of turn.
  const position = tapes.placeOf(key);
  return position !== null && await tapes.isAtHand(position.barcode);
}
