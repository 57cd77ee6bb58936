/**
 * Which points are kept on a target, and removing the others.
 *
 * Invariants:
 * - The last point before `keep` stays: it is the state at the beginning of that time.
 * - What a base supersedes is removed only after that base was read.
 * - Numbered heads go in ascending order, and the last never: ownership.ts counts on both.
 */

import { bytesOfText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { isSegmentKey, type PointHead } from "../catalog/documents.ts";
import { gapKey } from "../catalog/gaps.ts";
import { baseFor, isOriginal } from "../catalog/merge.ts";
import { isLost, readSegment, type Segment } from "../catalog/objects.ts";
import { recordsFrom } from "../catalog/reader.ts";
import {
  comparePoints,
  lostHeads,
  lostLinks,
  readShelf,
  type Shelf,
  type Shelved,
  voidKey,
} from "../catalog/shelf.ts";
import { DamageError } from "../base/errors.ts";
import type { Target } from "../base/target.ts";
import { sha256Of } from "../pack/manifest.ts";
import { SKEW_MS } from "../state/clock.ts";
import type { Archive } from "../state/home.ts";
import type { Remover } from "./remover.ts";

const BASES_PER_LOCK = 3;
const UNREADABLE = "the catalog cannot be read, so nothing is removed";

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

/** Segments that no head names. Their point may still be being written. */
export interface Leftovers {
  /** For a sentence, which further segments void. */
  readonly id: string;
  readonly name: string;
  readonly keys: readonly string[];
}

const UNFINISHED = "u";

/** Whether the sentence is for leftovers that a fence (points/fence.ts) keeps from getting a head. */
export const isFenceable = (id: string): boolean => id.startsWith(UNFINISHED);

const pointOfKey = (key: string): string => key.split("/").at(-1)!.split(".")[0];

interface Superseded {
  readonly shelf: Shelf;
  /** What the base supersedes, in an order in which it can be removed. */
  readonly keys: readonly string[];
  readonly leftovers: Leftovers[];
}

/** Throws unless the heads of all kept points can be read. */
export async function findSuperseded(archive: Archive, target: Target): Promise<Superseded> {
  const { name } = target;
  const listed = (await Array.fromAsync(target.list("catalog/segments/"))).filter(isSegmentKey);
  const shelf = await readShelf(target, archive.id), { base, superseded } = shelf;
  requireHeads(shelf, null);
  const live = shelf.live.map(({ head }) => head);
  const old = superseded.flatMap((slot) => "head" in slot ? [slot.head] : []);
  const [liveIds, oldIds] = [live, old].map((heads) => new Set(heads.map(({ id }) => id)));
  const [liveKeys, oldKeys] = [live, old].map((heads) =>
    new Set(heads.flatMap(segmentsOf).map(({ key }) => key))
  );
  // Unnamed segments of a live point may be those of a merge that is under way.
  const isOld = (key: string) =>
    liveIds.has(pointOfKey(key))
      ? oldKeys.has(key) && !liveKeys.has(key)
      : oldIds.has(pointOfKey(key));
  const isFree = (nr = 0) => nr === 0 || nr <= base!.head.merged!.upTo && nr < shelf.lastNr;
  const keys = [
    ...listed.filter(isOld),
    ...superseded.filter(({ nr }) => isFree(nr)).map((s) => s.key),
    ...[...shelf.voided].filter((nr) => base !== null && isFree(nr)).map(voidKey),
    ...shelf.gaps.filter(({ to }) => base && (base.head.merged!.retired || to <= base.head.time))
      .map(gapKey),
  ];
  const unnamed = listed.filter((key) =>
    ![liveIds, oldIds].some((ids) => ids.has(pointOfKey(key)))
  );
  // A target that is unmounted for a moment hides heads.
  const hasAllHeads = shelf.live.some(({ nr }) => nr === shelf.lastNr) &&
    shelf.unreadable.every(({ error }) => error instanceof DamageError);
  const takesFence = hasAllHeads && archive.policy.catalog.targets.includes(name);
  const leftovers = [...Map.groupBy(unnamed, pointOfKey).values()].map((keys) => {
    const kind = takesFence && keys.every(isOriginal) ? UNFINISHED : "s";
    return { id: kind + sha256Of(bytesOfText([name, ...keys].join())).slice(0, 32), name, keys };
  });
  return { shelf, keys, leftovers };
}

/**
 * Divides the keys into runs that each begin with their oldest point, whose locks end first. So a pass
 * asks only up to the first lock in each run, and later points hold up no earlier ones.
 */
function oldestFirst({ shelf: { superseded }, keys }: Superseded): string[][] {
  const left = new Set(keys), segments = Map.groupBy(keys.filter(isSegmentKey), pointOfKey);
  const runOf = (slots: Shelf["superseded"]) =>
    slots.flatMap((slot) => [
      ..."head" in slot ? segments.get(slot.head.id) ?? [] : [],
      slot.key,
      ...slot.nr === undefined ? [] : [voidKey(slot.nr)],
    ]).filter((key) => left.delete(key));
  const byFolder = Map.groupBy(superseded, ({ key }) => key.split("/")[1]);
  return [...byFolder.values().map(runOf), [...left]];
}

/** Removes what the target's base supersedes, as far as it is not locked. */
export async function removeSuperseded(remover: Remover, name: string): Promise<Leftovers[]> {
  const { archive } = remover, target = archive.targets.get(name)!;
  const found = await findSuperseded(archive, target), { shelf: { base }, keys } = found;
  if (keys.length > 0) {
    for (const segment of segmentsOf(base!.head)) await readSegment(target, segment);
    const runs = target.locks === undefined ? [keys] : oldestFirst(found);
    for (const run of runs) await remover.removeUnlocked(name, run);
  }
  return found.leftovers;
}

export const GIVE_UP =
  "`scoutfs archive reclaim --give-up-points` drops the incomplete restore points";

/** What an administrator can do about a kept point that is damaged or missing. */
export function lossText(reason: string, wasRepairTried: boolean): string {
  const advice = wasRepairTried
    ? "a repair has failed; unless a target that is away has the restore point,"
    : "run `scoutfs archive verify` once; if it cannot repair this,";
  return `${UNREADABLE}: ${reason}: ${advice} ${GIVE_UP}`;
}

export function unreadableCatalog(e: FsError, wasRepairTried: boolean): FsError {
  const away = `${UNREADABLE}: ${e.message}: reclaiming goes on once every target answers`;
  return new FsError(e.errno, isLost(e) ? lossText(e.message, wasRepairTried) : away);
}
