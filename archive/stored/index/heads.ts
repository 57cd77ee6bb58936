/**
 * Reads the heads of the restore points on all targets, for an update of the index. The last update
 * has left a *mark* for each target, which says how far it read. If the targets have only gained
 * numbered heads after their marks, each target costs four requests plus the reads of its new
 * heads. Otherwise all heads are read.
 */

import { bytesOfText } from "../../../format/text.ts";
import type { FsError } from "../../../fs/io/errors.ts";
import { TargetError } from "../../base/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { inFlight } from "../../base/in_flight.ts";
import type { Target } from "../../base/target.ts";
import { LABELS, type PointHead, POINTS } from "../catalog/documents.ts";
import { type Gap, gapKey, gapsIn } from "../catalog/gaps.ts";
import type { PointCopy } from "../catalog/reader.ts";
import { BASES, comparePoints, MOVED_POINTS, readPointList } from "../catalog/point_list.ts";
import { sha256Of } from "../pack/manifest.ts";
import type { LabelledTarget, Sources } from "../state/sources.ts";
import type { Mark } from "./catalog_index.ts";

/** The copies of a point whose segments have the same contents. Their keys may differ. */
export interface PointVariant {
  readonly digest: string;
  readonly copies: PointCopy[];
}

export interface FoundPoint {
  readonly head: PointHead;
  /**
   * The point's variants. One target can have the point as it was written, and another as a merged
   * base. Merged variants come last.
   */
  readonly variants: readonly PointVariant[];
}

export interface Heads {
  /** The points that were read, oldest first. */
  readonly points: readonly FoundPoint[];
  readonly marks: Record<string, Mark>;
  /** The results of reading all heads. Null if only the heads after the marks were read. */
  readonly whole: WholeHeads | null;
}

export interface WholeHeads {
  readonly gaps: Gap[];
  /** Each target's merged base, which has replaced all earlier points on that target. */
  readonly bases: PointHead[];
  /** The errors of the heads and targets that could not be read. */
  readonly failures: FsError[];
  /**
   * The reason why a target's newest head could not be read, so that a newer point may exist than
   * those in `points`. Null if no such read failed, or if another target's newest point was read, and
   * is later than the last readable one.
   */
  readonly lostEnd: string | null;
}

const HEADS_IN_FLIGHT = 8;

const digestOf = (texts: readonly string[]): string => sha256Of(bytesOfText(texts.join()));

function grouped(copies: readonly PointCopy[]): FoundPoint[] {
  const checksumsOf = ({ head: { records, inodes } }: PointCopy) =>
    digestOf([`${records.length}`, ...[...records, ...inodes].map(({ sha256 }) => sha256)]);
  const isMerged = ({ copies }: PointVariant) => Number(copies[0].head.merged !== undefined);
  return [...Map.groupBy(copies, ({ head }) => head.id).values()].map((same) => {
    const variants = [...Map.groupBy(same, checksumsOf)].map(([digest, copies]) => ({
      digest,
      copies,
    }))
      .sort((a, b) => isMerged(a) - isMerged(b));
    return { head: variants[0].copies[0].head, variants };
  }).sort((a, b) => comparePoints(a.head, b.head));
}

/**
 * Lists the keys in the folder of numbered heads that follow the head with number `after`, and
 * computes `Mark.others`.
 */
async function listBehind(target: Target, after: number) {
  const list = (folder: string, first?: string) => Array.fromAsync(target.list(folder, first));
  const keys = await list(POINTS.folder, after === 0 ? "" : POINTS.key(after));
  const others = [...gapsIn(keys).map(gapKey), ...await list(MOVED_POINTS), ...await list(BASES)];
  return { keys, others: digestOf(others) };
}

/**
 * Reads the heads that were added after `mark`. Returns null if the target's catalog has changed in
 * any other way.
 */
async function readAdded({ target, archive }: LabelledTarget, mark: Mark) {
  const { keys, others } = await listBehind(target, mark.lastNr), numbers = POINTS.numbersIn(keys);
  if (others !== mark.others || keys.some((key) => key.endsWith(".void"))) return null;
  if (mark.lastNr > 0 && (await POINTS.find(target, mark.lastNr))?.id !== mark.lastId) return null;
  const found = new Map<number, PointHead | null>();
  await inFlight(HEADS_IN_FLIGHT, numbers, async (nr) => {
    found.set(nr, await POINTS.find(target, nr));
  });
  const copies: PointCopy[] = [];
  let { lastNr, lastId } = mark;
  for (const nr of numbers) {
    const head = found.get(nr);
    if (head?.archive !== archive || (head.previous?.id ?? lastId) !== lastId) return null;
    copies.push({ target, head });
    [lastNr, lastId] = [nr, head.id];
  }
  return { copies, mark: { lastNr, lastId, others } };
}

async function readAllAdded({ usable }: Sources, known: Heads["marks"]): Promise<Heads | null> {
  const copies: PointCopy[][] = [], marks = { ...known };
  for (const source of usable) {
    const { name } = source.target;
    const added = Object.hasOwn(known, name) ? await readAdded(source, known[name]) : null;
    if (added === null) return null;
    copies.push(added.copies);
    marks[name] = added.mark;
  }
  return { points: grouped(copies.flat()), marks, whole: null };
}

async function readTarget({ target, archive, labelling }: LabelledTarget) {
  // Take the digest `others` before reading the heads, so that the next update notices any change
  // that is made meanwhile.
  const { others } = await listBehind(target, 0);
  const pointList = await readPointList(target, archive), { lastNr } = pointList;
  if ((await LABELS.numbers(target)).length === 0 && labelling.nr > 0) {
    throw new TargetError(target.name, "unavailable", "it was unmounted while it was read");
  }
  const last = [...pointList.live, ...pointList.superseded].find(({ nr }) => nr === lastNr);
  const lastId = last !== undefined && "head" in last ? last.head.id : null;
  return { pointList, mark: { lastNr, lastId, others } };
}

async function readAll({ usable }: Sources): Promise<Heads> {
  const copies: PointCopy[][] = [], marks: Heads["marks"] = {}, gaps = new Map<string, Gap>();
  const bases: PointHead[] = [], failures: FsError[] = [];
  const soundEnds: PointHead[] = [], lostEnds: { after: PointHead | undefined; why: string }[] = [];
  for (const source of usable) {
    const found = await readTarget(source).catch(unreadable);
    if (found instanceof Error) {
      failures.push(found);
      lostEnds.push({ after: undefined, why: found.message });
      continue;
    }
    const { pointList: { target, live, base, unreadable: unread, lastNr }, mark } = found;
    const end = unread.find(({ nr }) => nr === lastNr);
    const last = live.at(-1)?.head;
    if (end !== undefined) lostEnds.push({ after: last, why: end.error.message });
    else if (last !== undefined) soundEnds.push(last);
    for (const { error } of unread) failures.push(error);
    for (const gap of found.pointList.gaps) gaps.set(gapKey(gap), gap);
    if (base !== null) bases.push(base.head);
    copies.push(live.map(({ head }) => ({ target, head })));
    marks[target.name] = mark;
  }
  // A target that is behind cannot stand in for another target's lost head.
  const lostEnd =
    lostEnds.findLast(({ after }) =>
      !soundEnds.some((head) => after === undefined || comparePoints(head, after) > 0)
    )?.why ?? null;
  const whole = { gaps: [...gaps.values()], bases, failures, lostEnd };
  return { points: grouped(copies.flat()), marks, whole };
}

/**
 * Reads the new heads if that suffices, and otherwise all heads. `known` holds the marks of the
 * last update, by the target's name.
 */
export async function readHeads(sources: Sources, known: Heads["marks"]): Promise<Heads> {
  return await readAllAdded(sources, known) ?? await readAll(sources);
}
