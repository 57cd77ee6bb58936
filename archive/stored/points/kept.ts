/**
 * Which points are kept on a target.
 *
 * Invariant: the last point before `keep` stays: it is the state at the beginning of that time.
 */

import type { PointHead } from "../catalog/documents.ts";
import { baseFor } from "../catalog/merge.ts";
import type { Segment } from "../catalog/objects.ts";
import { recordsFrom } from "../catalog/reader.ts";
import { comparePoints, lostHeads, lostLinks, type Shelf, type Shelved } from "../catalog/shelf.ts";
import { DamageError } from "../../base/errors.ts";
import { SKEW_MS } from "../state/clock.ts";

const BASES_PER_LOCK = 3;

export interface Keeping {
  readonly shelf: Shelf;
  /** The oldest point that stays, if it has expired. */
  readonly cut: Shelved | null;
  /** What is to supersede the points up to `cut`; null if there is nothing to merge. */
  readonly base: Shelved | null;
}

export const segmentsOf = ({ records, inodes }: PointHead): Segment[] => [...records, ...inodes];

/** A wrong clock may have dated a point: one from the future or out of order decides nothing. */
function expiredOf({ live }: Shelf, now: number, keepMs: number): Shelved[] {
  const expired: Shelved[] = [];
  for (const point of live) {
    const { time } = point.head;
    if (time > now + SKEW_MS) continue;
    if (time > now - keepMs) break;
    if (time >= (expired.at(-1)?.head.time ?? 0)) expired.push(point);
  }
  return expired;
}

/**
 * Whether it leaves no files to an earlier era, and no later point that came by a drain adds to an
 * earlier one: without a number, that link would look broken.
 */
function isCut({ live }: Shelf, point: Shelved): boolean {
  const at = live.indexOf(point), earlier = new Set(live.slice(0, at).map(({ head }) => head.id));
  earlier.delete(point.head.id);
  return !point.head.partial &&
    live.slice(at + 1).every(({ nr, head }) =>
      nr !== undefined || !earlier.has(head.previous?.id ?? "")
    );
}

/**
 * Each base is a whole catalog, and stays as long as its lock. A pack of the points that wait for the
 * next base is locked for longer than they wait.
 */
function isTooSoon({ target: { locks }, base }: Shelf, cut: Shelved): boolean {
  return locks !== undefined && base !== null &&
    cut.head.time - base.head.time < locks.lockMs / BASES_PER_LOCK;
}

/** `names`: the catalog targets. Another's points go when theirs begin later. */
export function keepingOf(
  shelves: readonly Shelf[],
  { targets: names, keepMs }: { targets: readonly string[]; keepMs: number },
  now: number,
): Keeping[] {
  const cuts = new Map(shelves.map((shelf) => [
    shelf.target.name,
    expiredOf(shelf, now, keepMs).findLast((point) => isCut(shelf, point)) ?? null,
  ]));
  return shelves.map((shelf) => {
    const { name } = shelf.target, cut = cuts.get(name)!, last = shelf.live.at(-1);
    const isPast = (other: Shelved | null) => other && comparePoints(last!.head, other.head) <= 0;
    if (last && !names.includes(name) && names.every((other) => isPast(cuts.get(other)!))) {
      return { shelf, cut: last, base: baseFor(shelf, last, true) };
    }
    const merges = cut !== null && cut !== shelf.base && !isTooSoon(shelf, cut);
    return { shelf, cut, base: merges ? baseFor(shelf, cut) : null };
  });
}

/** Throws unless the heads of all points that `base` leaves are there. */
export function requireHeads(shelf: Shelf, base: Shelved | null): void {
  const [lost] = lostHeads(shelf, base), [link] = lostLinks(shelf, base);
  if (lost) throw lost.error;
  if (link) throw new DamageError(`target ${shelf.target.name}: restore point ${link} is lost`);
}

/** Throws unless all segments that the kept points need can be read. */
export async function requireSegments({ shelf, cut }: Keeping): Promise<void> {
  for await (const _ of recordsFrom(shelf, cut));
}
