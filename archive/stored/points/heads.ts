/**
 * Copies restore points from one target to another, either for a drain or to replace points that
 * the second target has lost.
 *
 * Invariant: a repair removes and overwrites nothing that was on the target before. It marks a
 * damaged head as void only after that head's point has been copied back.
 */

import type { ArchiveEnv } from "../../base/env.ts";
import { isTargetFailure, rethrowIfFatal } from "../../base/errors.ts";
import type { Target } from "../../base/target.ts";
import type { Archive } from "../state/home.ts";
import { noteKeys } from "../state/used_keys.ts";
import { requireOwned } from "../state/ownership.ts";
import { noteShortLocks } from "../state/short_locks.ts";
import { type PointHead, segmentKey } from "../catalog/documents.ts";
import { baseFor, merge, segmentKeys, storeHead } from "../catalog/merge.ts";
import {
  encodeDocument,
  encodeSegment,
  hasObject,
  isLost,
  nullIfLost,
  readSegment,
  type Segment,
  storeVerified,
} from "../catalog/objects.ts";
import {
  BASES,
  comparePoints,
  type ListedPoint,
  lostHeads,
  lostLinks,
  MOVED_POINTS,
  nextSlot,
  type PointList,
  readPointList,
  supersedes,
  voidKey,
} from "../catalog/point_list.ts";

/**
 * Returns the points of `from` that `to` lacks. Points that were merged into the base of `to` do
 * not count as lacking.
 */
export function missingPoints(from: PointList, to: PointList): ListedPoint[] {
  const had = new Set(to.live.map(({ head }) => head.id));
  return from.live.filter(({ head }) =>
    !had.has(head.id) && !supersedes(to.base, { key: "", head })
  );
}

/** Returns the `ids` for which the list has no point in `live`. */
export const lacking = ({ live }: PointList, ids: readonly string[]): string[] =>
  ids.filter((id) => !live.some(({ head }) => head.id === id));

/**
 * Copies `points`, given oldest first, from the target of `from` to the target of `to`. A damaged
 * or missing point is skipped, and so are the points that build on it. The first such error is
 * thrown after the other points have been copied.
 */
export async function copyPoints(
  archive: Archive,
  from: PointList,
  points: ListedPoint[],
  to: PointList,
) {
  const all = [...to.live, ...points].map(({ head }) => head).sort(comparePoints);
  const left = new Set<string | undefined>();
  let loss: unknown;
  for (const { head } of points) {
    if (left.has(head.previous?.id)) {
      left.add(head.id);
      continue;
    }
    const addsTo = [...from.live, from.base].find((p) => p && p.head.id === head.previous?.id)
      ?.head;
    const isMerged = addsTo && supersedes(to.base, { key: "", head: addsTo });
    // Make the copy build on the latest earlier point of its era, even if the original builds on an
    // older one. Its changes apply equally well there. A link that skipped points would prevent a
    // merge at the skipped points.
    const last = all.findLast((other) =>
      other.era === head.era && comparePoints(other, head) < 0 && !left.has(other.id)
    );
    const isThere = isMerged || all.some(({ id }) => id === head.previous?.id);
    const id = isThere && (last ?? to.base?.head)?.id;
    const previous = id ? { nr: 0, id } : head.previous;
    await noteKeys(archive, to.target);
    await copyPoint(archive, from, { ...head, previous }, to).catch((e) => {
      if (!isLost(e)) throw e;
      loss ??= e;
      left.add(head.id);
    });
  }
  if (left.size > 0) throw loss;
}

async function copyPoint(
  env: ArchiveEnv,
  from: PointList,
  head: PointHead,
  to: PointList,
): Promise<void> {
  const nextKey = segmentKeys(env, head.id);
  const copied = async (segments: readonly Segment[]) => {
    const copies: Segment[] = [];
    for (const segment of segments) {
      // If the source has lost the segment, try the destination, which may have lost only the head.
      const plain = await readSegment(from.target, segment).catch(async (e) =>
        isLost(e) && await readSegment(to.target, segment).catch(nullIfLost) || Promise.reject(e)
      );
      const [copy, bytes] = encodeSegment(nextKey(), plain);
      await storeVerified(to.target, copy.key, bytes);
      copies.push(copy);
    }
    return copies;
  };
  await storeHead(to.target, nextSlot(to, MOVED_POINTS, head).key, {
    ...head,
    records: await copied(head.records),
    inodes: await copied(head.inodes),
    merged: undefined,
  });
}

export async function markVoid(archive: Archive, { target }: PointList, nr: number) {
  await requireOwned(archive, target.name);
  await storeVoidMark(archive, target, nr);
}

export async function storeVoidMark(archive: Archive, target: Target, nr: number): Promise<void> {
  await storeVerified(target, voidKey(nr), encodeDocument({ time: archive.clock.now() })).catch(
    (e) => {
      if (!isTargetFailure(e, "exists")) throw e;
    },
  );
}

/**
 * Whether the point was originally written to this target, rather than copied to it. That is so if
 * a numbered head builds on the point, or if the target has the point's segment number 0. Copying
 * and merging never use that segment number.
 */
async function wasWrittenTo({ target, live }: PointList, { id }: PointHead): Promise<boolean> {
  return live.some(({ nr, head }) => nr !== undefined && head.previous?.id === id) ||
    await hasObject(target, segmentKey(id, 0));
}

/**
 * Chooses the point of `from` that can replace a base which `to` has lost. That is either the same
 * point, or the base into which `from` has merged it.
 */
function standIn(from: PointList, to: PointList): ListedPoint | undefined {
  const order = lostHeads(to, null).findLast(({ key }) => key.startsWith(BASES))?.order;
  const base = from.live.find((point) => point === from.base);
  if (order !== undefined) {
    return from.live.find(({ head }) => head.id === order.id) ??
      (base && comparePoints(order, base.head) < 0 ? base : undefined);
  }
  const lost = lostLinks(to, null);
  const isBroken = ({ head }: ListedPoint) =>
    lost.includes(head.previous?.id ?? "") &&
    (head.previous!.id === base!.head.id || comparePoints(head, base!.head) <= 0);
  return base && !supersedes(to.base, { key: "", head: base.head }) && to.live.some(isBroken)
    ? base
    : undefined;
}

/**
 * Returns the key and head under which `point` is stored as a base, in place of a lost base. The
 * new base must also supersede the numbered head that `point` once had on this target. That head's
 * number is taken from the field `previous` of the following point.
 */
function standInSlot(to: PointList, point: ListedPoint): ListedPoint {
  const base = baseFor(to, point);
  const next = to.live.find(({ nr, head }) =>
    nr !== undefined && head.previous?.id === point.head.id
  );
  const upTo = Math.max(base.head.merged!.upTo, next?.head.previous?.nr ?? 0);
  return { ...base, head: { ...base.head, merged: { upTo } } };
}

/** Copies the points that `to` has lost from the target of `from`. Returns how many it copied. */
async function copyLost(archive: Archive, from: PointList, to: PointList, tips: readonly string[]) {
  const { target } = to, base = standIn(from, to);
  const id = await requireOwned(archive, target.name);
  if (base !== undefined) {
    await noteKeys(archive, target);
    await merge(archive, from, base, standInSlot(to, base), target);
    to = await readPointList(target, archive.id);
  }
  const wanted = new Set([
    ...tips,
    ...lostLinks(to, null),
    ...lostHeads(to, null).map(({ order }) => order?.id),
  ]);
  const lost: ListedPoint[] = [];
  for (const point of missingPoints(from, to).reverse()) {
    if (!wanted.has(point.head.id) && !await wasWrittenTo(to, point.head)) continue;
    wanted.add(point.head.previous?.id);
    lost.unshift(point);
  }
  await copyPoints(archive, from, lost, to);
  const copied = lost.length + Number(base !== undefined);
  if (copied > 0) await noteShortLocks(archive, target, id);
  return copied;
}

/**
 * Marks damaged heads as void once their points have been copied back. A damaged head does not
 * reveal which point it was. So the damaged heads between two readable heads are voided only when
 * at least as many points have been copied back into that gap.
 */
async function voidReplaced(archive: Archive, pointList: PointList): Promise<void> {
  const numbered = pointList.live.filter(({ nr }) => nr !== undefined);
  const damaged = lostHeads(pointList, null).filter(({ nr, error }) =>
    nr !== undefined && isLost(error)
  );
  for (const [next, slots] of Map.groupBy(damaged, ({ nr }) => numbered.find((p) => p.nr! > nr!))) {
    if (next === undefined) continue;
    const before = numbered.findLast(({ nr }) => nr! < slots[0].nr!), back = new Set<string>();
    const first = before === undefined ? 0 : pointList.live.indexOf(before) + 1;
    for (const { key, head } of pointList.live.slice(first, pointList.live.indexOf(next))) {
      if (key.startsWith(MOVED_POINTS) && await wasWrittenTo(pointList, head)) back.add(head.id);
    }
    // Heads that earlier repairs have voided in this gap account for some of the copied points.
    const voided = [...pointList.voided].filter((nr) => nr > (before?.nr ?? 0) && nr < next.nr!);
    if (back.size < slots.length + voided.length) continue;
    for (const { nr } of slots) await markVoid(archive, pointList, nr!);
  }
}

/**
 * Replaces the lost heads of target `name` by copying points from the other targets, and returns
 * the number of points copied. `tips` are the ids of further points that the target should have.
 * Throws if points are still lost and another target could not be read. A retry might then succeed,
 * so the caller must not give those points up.
 */
export async function repairHeads(
  archive: Archive,
  name: string,
  tips: readonly string[],
): Promise<number> {
  const target = archive.targets.get(name)!;
  let pointList = await readPointList(target, archive.id), copied = 0, hindrance: unknown = null;
  const isWhole = () =>
    lostHeads(pointList, null).every(({ error }) => !isLost(error)) &&
    lostLinks(pointList, null).length === 0 &&
    lacking(pointList, tips).length === 0;
  for (const other of archive.targets.values()) {
    if (other === target || isWhole()) continue;
    try {
      // Check the label before and after, since an unmounted target also seems to lack the points.
      await requireOwned(archive, other.name);
      copied += await readPointList(other, archive.id)
        .then((from) => copyLost(archive, from, pointList, tips))
        .finally(() => requireOwned(archive, other.name));
    } catch (e) {
      if (!isLost(e)) hindrance = e;
      archive.monitor.log(
        `warning: cannot copy restore points from ${other.name} to ${name}: ${
          rethrowIfFatal(e).message
        }`,
      );
    }
    await voidReplaced(archive, await readPointList(target, archive.id));
    pointList = await readPointList(target, archive.id);
  }
  if (copied > 0) {
    archive.monitor.log(`copied restore points to ${name} in place of lost ones: ${copied}`);
  }
  if (hindrance !== null && !isWhole()) throw hindrance;
  return copied;
}
