/**
 * Repairs a target's damaged or missing catalog segments. It finds a segment with the same checksum
 * on another target, and stores the bytes as a *spare*, which readers try when the segment is lost.
 *
 * Invariant: nothing is removed or overwritten. The spares of `POINT.NR.zst` are `POINT.NR.1.zst`
 * and so on, and are removed together with their point.
 */

import { rethrowIfFatal } from "../../base/errors.ts";
import type { Archive } from "../state/home.ts";
import { requireOwned } from "../state/ownership.ts";
import { noteKeys } from "../state/used_keys.ts";
import type { Target } from "../../base/target.ts";
import {
  nullIfLost,
  readCompressed,
  type Segment,
  sparesPrefix,
  storeVerified,
} from "../catalog/objects.ts";
import { readPointList, wasMerged } from "../catalog/point_list.ts";
import { segmentsOf } from "./kept.ts";

async function segmentsOn({ id }: Archive, target: Target): Promise<Segment[]> {
  const { live } = await readPointList(target, id);
  return live.flatMap(({ head }) => segmentsOf(head));
}

async function lostSegments(archive: Archive, target: Target): Promise<Set<Segment>> {
  const pointList = await readPointList(target, archive.id), lost = new Set<Segment>();
  for (const segment of pointList.live.flatMap(({ head }) => segmentsOf(head))) {
    archive.signal.throwIfAborted();
    if (await readCompressed(target, segment).catch(nullIfLost) === null) lost.add(segment);
  }
  return lost.size > 0 && await wasMerged(pointList) ? await lostSegments(archive, target) : lost;
}

async function storeSpare(archive: Archive, target: Target, segment: Segment, bytes: Uint8Array) {
  await requireOwned(archive, target.name);
  const prefix = sparesPrefix(segment), taken = await Array.fromAsync(target.list(prefix));
  let nr = 1;
  while (taken.includes(`${prefix}${nr}.zst`)) nr++;
  await noteKeys(archive, target);
  await storeVerified(target, `${prefix}${nr}.zst`, bytes);
  archive.monitor.log(`copied ${segment.key} to ${target.name}: it was damaged or missing`);
}

/**
 * Reads the segments of all points on the target, and stores a spare for each lost segment. Returns
 * how many segments were repaired, and how many are still lost.
 */
export async function repairSegments(
  archive: Archive,
  name: string,
  dryRun = false,
): Promise<{ repaired: number; left: number }> {
  const target = archive.targets.get(name)!, bad = await lostSegments(archive, target);
  const found = bad.size, away = (e: unknown) => void rethrowIfFatal(e);
  for (const other of dryRun ? [] : archive.targets.values()) {
    if (other === target || bad.size === 0) continue;
    // Match segments by checksum, since a merged base has different keys on each target.
    const twins = Map.groupBy(await segmentsOn(archive, other).catch(away) ?? [], (s) => s.sha256);
    for (const segment of bad) {
      // Also try the segment's own key, in case the other target has lost the head that lists it.
      for (const twin of [...twins.get(segment.sha256) ?? [], segment]) {
        const bytes = await readCompressed(other, twin).catch(away);
        if (bytes === undefined) continue;
        await storeSpare(archive, target, segment, bytes);
        bad.delete(segment);
        break;
      }
    }
  }
  return { repaired: found - bad.size, left: bad.size };
}
