/**
 * Lists the restore points on one target, for indexing, repairing and reclaiming. There are three
 * kinds of heads (docs/spec/archive-format.md): numbered heads, bases into which old points were
 * merged, and "moved" heads, which were copied from another target by a drain or a repair.
 *
 * Invariants:
 * - A merged base supersedes all earlier heads on its target. Readers ignore superseded heads, so
 *   it does no harm if only some of these have been removed.
 * - Reclaiming removes numbered heads only in ascending order, because ownership.ts relies on that.
 *   To cancel a head while earlier ones remain, an object with the suffix `.void` is stored beside
 *   it.
 */

import type { FsError } from "../../../fs/io/errors.ts";
import { isTargetFailure, TargetError } from "../../base/errors.ts";
import { inFlight } from "../../base/in_flight.ts";
import { requireMemory } from "../../base/memory.ts";
import type { Target } from "../../base/target.ts";
import { POINT_HEAD, type PointHead, POINTS } from "./documents.ts";
import { type Gap, gapsIn } from "./gaps.ts";
import { isLost, readDocument } from "./objects.ts";

export const BASES = "catalog/bases/";
export const MOVED_POINTS = "catalog/moved/";

export type PointOrder = Pick<PointHead, "era" | "seq" | "serial" | "id">;

/** A head's key, and what the key alone says about the head. */
export interface Slot {
  readonly key: string;
  /** The head's number, if it is a numbered head. */
  readonly nr?: number;
  /**
   * The fields by which points are sorted, parsed from the key. Only merged and moved heads have
   * them in their keys. `attempt` counts from 1, and distinguishes several heads of one point in
   * the same folder.
   */
  readonly order?: PointOrder & { readonly attempt: number };
}

export interface ListedPoint extends Slot {
  readonly head: PointHead;
}

export interface Unreadable extends Slot {
  readonly error: FsError;
}

export interface PointList {
  readonly target: Target;
  /** The newest merged base whose head can be read. */
  readonly base: ListedPoint | null;
  /** The readable points that are neither superseded nor cancelled, oldest first. */
  readonly live: readonly ListedPoint[];
  /** The heads that cannot be read, and are not known to be superseded. */
  readonly unreadable: readonly Unreadable[];
  readonly superseded: readonly (ListedPoint | Unreadable)[];
  readonly lastNr: number;
  /** The key of the newest merged base in the listing, whether or not it can be read. */
  readonly lastBaseKey: string | undefined;
  /**
   * The numbers of the heads that were cancelled by a `.void` object. These heads are not in `live`
   * or `unreadable`. They appear in `superseded` once a base supersedes them.
   */
  readonly voided: ReadonlySet<number>;
  readonly gaps: readonly Gap[];
}

export const voidKey = (nr: number): string => `${POINTS.key(nr)}.void`;

export const comparePoints = (a: PointOrder, b: PointOrder): number =>
  a.era - b.era || a.seq - b.seq || a.serial - b.serial || +(a.id > b.id) - +(a.id < b.id);

export async function slotsIn(
  target: Target,
  folder: string,
): Promise<Required<Omit<Slot, "nr">>[]> {
  return (await Array.fromAsync(target.list(folder))).flatMap((key) => {
    const match = /^(\d+)\.(\d+)\.(\d+)\.([0-9a-f]{16})\.(\d+)$/.exec(key.slice(folder.length));
    if (match === null) return [];
    const [, era, seq, serial, id, attempt] = match;
    return [{ key, order: { era: +era, seq: +seq, serial: +serial, id, attempt: +attempt } }];
  }).sort((a, b) => comparePoints(a.order, b.order) || a.order.attempt - b.order.attempt);
}

/** Returns the key and order for storing another head of the point in `folder`. */
export function nextSlot(
  { live, unreadable }: PointList,
  folder: string,
  { era, seq, serial, id }: PointOrder,
) {
  const attempt = 1 + [...live, ...unreadable].reduce(
    (last, { order }) => order?.id === id ? Math.max(last, order.attempt) : last,
    0,
  );
  const order = { era, seq, serial, id, attempt };
  return { key: `${folder}${era}.${seq}.${serial}.${id}.${attempt}`, order };
}

export const readHead = (target: Target, key: string): Promise<PointHead> =>
  readDocument(target, key, POINT_HEAD);

export function supersedes(base: ListedPoint | null, other: ListedPoint | Unreadable): boolean {
  if (base === null) return false;
  const order = "head" in other ? other.head : other.order;
  if (order === undefined) return other.nr! <= base.head.merged!.upTo;
  const side = comparePoints(order, base.head);
  if (side !== 0) return side < 0;
  return !other.key.startsWith(BASES) || other.order!.attempt < base.order!.attempt;
}

/**
 * Returns the unreadable heads that the points after `base` may need. Two kinds of damaged or
 * missing heads are not needed:
 *
 * - a head that the `previous` link of a later point skips, as happens after a failed store;
 * - a moved head whose point has been stored again.
 */
export function lostHeads({ live, unreadable }: PointList, base: ListedPoint | null): Unreadable[] {
  const isBypassed = (nr = NaN) => live.some((p) => p.nr! > nr && (p.head.previous?.nr ?? nr) < nr);
  const isReplaced = ({ key, order }: Slot) =>
    key.startsWith(MOVED_POINTS) && live.some(({ head }) => head.id === order!.id);
  return unreadable.filter((slot) =>
    !supersedes(base, slot) && !(isLost(slot.error) && (isBypassed(slot.nr) || isReplaced(slot)))
  );
}

/**
 * Returns the ids of missing points: points that are named as `previous` by a point after `base`,
 * but have no readable head.
 */
export function lostLinks(pointList: PointList, base: ListedPoint | null): string[] {
  const ids = new Set(pointList.live.map(({ head }) => head.id));
  // Count a retired base as present, although it is not in `live`. A keeper may have written a
  // point that builds on it during the drain, and the catalog targets still have the base's point.
  if (pointList.base?.head.merged?.retired) ids.add(pointList.base.head.id);
  return pointList.live.filter((point) => !supersedes(base, point))
    .flatMap(({ head: { previous } }) =>
      previous === null || ids.has(previous.id) ? [] : previous.id
    );
}

/**
 * Redirects a point's `previous` link to `base` if the previous point has been merged away. A
 * keeper that was stalled can write such a link. The point's changes apply equally well to the
 * base, which holds a later state.
 */
function rebased(
  point: ListedPoint,
  base: ListedPoint | null,
  merged: ReadonlySet<string>,
): ListedPoint {
  const { head, head: { previous } } = point;
  if (base?.head.era !== head.era || point.nr === undefined || previous === null) return point;
  if (previous.nr > base.head.merged!.upTo && !merged.has(previous.id)) return point;
  return { ...point, head: { ...head, previous: { ...previous, id: base.head.id } } };
}

/**
 * Whether a new base has been stored since the point list was read. Any host may merge at any time,
 * and then removes the superseded objects. So call this before concluding that a missing object of
 * the point list is lost.
 */
export async function wasMerged(
  { target, lastBaseKey }: Pick<PointList, "target" | "lastBaseKey">,
) {
  const last = (await slotsIn(target, BASES)).at(-1);
  return last !== undefined && last.key !== lastBaseKey;
}

/** Lists and reads all heads on the target. Heads that belong to another archive are left out. */
export async function readPointList(target: Target, archive: string): Promise<PointList> {
  const keys = await Array.fromAsync(target.list(POINTS.folder)), numbers = POINTS.numbersIn(keys);
  const marks = keys.filter((key) => key.endsWith(".void"));
  const voided = new Set(POINTS.numbersIn(marks.map((key) => key.replace(/\.void$/, ""))));
  const found = new Map<Slot, ListedPoint | Unreadable>();
  const moved = await slotsIn(target, MOVED_POINTS);
  // List the bases last. If a concurrent merge has removed heads from the listings above, this
  // listing then includes the base that replaced them.
  const bases = await slotsIn(target, BASES), lastBaseKey = bases.at(-1)?.key;
  const slots: Slot[] = [...numbers.map((nr) => ({ key: POINTS.key(nr), nr })), ...moved, ...bases];
  requireMemory(`target ${target.name}`, slots.length, "restore points");
  await inFlight(8, slots, async (slot) => {
    try {
      const head = await readHead(target, slot.key);
      if (head.archive === archive) found.set(slot, { ...slot, head });
    } catch (e) {
      if (!(e instanceof TargetError) && !isLost(e)) throw e;
      found.set(slot, { ...slot, error: e as FsError });
    }
  });
  const all = slots.flatMap((slot) => found.get(slot) ?? []);
  const lacksAny = all.some((slot) => "error" in slot && isTargetFailure(slot.error, "missing"));
  if (lacksAny && await wasMerged({ target, lastBaseKey })) {
    return await readPointList(target, archive);
  }
  const base = all.filter((slot) => "head" in slot)
    .findLast(({ key, head }) => key.startsWith(BASES) && head.merged) ?? null;
  const rest = all.filter((slot) => !supersedes(base, slot) && !voided.has(slot.nr ?? 0));
  const superseded = all.filter((slot) => supersedes(base, slot));
  const merged = new Set(superseded.flatMap((slot) => "head" in slot ? [slot.head.id] : []));
  return {
    target,
    base,
    live: rest.filter((slot) => "head" in slot).filter(({ head }) => !head.merged?.retired)
      .map((point) => rebased(point, base, merged)).sort((a, b) => comparePoints(a.head, b.head)),
    unreadable: rest.filter((slot) => "error" in slot),
    superseded,
    lastNr: numbers.at(-1) ?? 0,
    lastBaseKey,
    voided,
    gaps: gapsIn(keys),
  };
}
