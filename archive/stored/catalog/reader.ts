/**
 * Reads the records and inode numbers of restore points, for indexing, merging and reclaiming.
 *
 * A point builds on the previous point: a later record of an inode replaces an earlier record. A
 * point's deletions take effect after its records. An inode is deleted if the point lists it as
 * deleted, or if the point has a full scan that does not list it.
 */

import { textOfBytes } from "../../../format/text.ts";
import { DamageError } from "../../base/errors.ts";
import { firstReadable } from "../../base/first_readable.ts";
import { parseJson } from "../../base/json.ts";
import type { Target } from "../../base/target.ts";
import type { PointHead } from "./documents.ts";
import { InodeSet } from "./inode_set.ts";
import { isLost, readCompressed, readSegment, type Segment } from "./objects.ts";
import { INODE_RECORD, type InodeRecord } from "./record.ts";
import type { ListedPoint, PointList } from "./point_list.ts";

export interface RecordLine {
  readonly text: string;
  readonly record: InodeRecord;
}

/** One target's copy of a point. Copies that are read together must have identical segments. */
export interface PointCopy {
  readonly target: Target;
  readonly head: PointHead;
}

/**
 * A decompressed segment of records. Delay parsing it until the records are needed, because they
 * take far more memory as objects.
 */
export interface RecordSegment {
  /** The target's name and the segment's key, for messages. */
  readonly name: string;
  readonly bytes: Uint8Array;
}

export function readRecords(copies: readonly PointCopy[], nr: number): Promise<RecordSegment> {
  return fromAny(copies, async ({ target, head }) => {
    const segment = head.records[nr], name = `target ${target.name}: ${segment.key}`;
    return { name, bytes: await readSegment(target, segment) };
  });
}

/** Parses the segment's lines one at a time. Calls `onDamage` for each line that is invalid. */
export function* linesIn(
  { name, bytes }: RecordSegment,
  onDamage: (e: DamageError) => void,
): Generator<RecordLine> {
  const texts = textOfBytes(bytes).split("\n");
  if (texts.length > 1 && texts.at(-1) === "") texts.pop();
  let damage: DamageError | undefined;
  for (const text of texts) {
    const record = parseJson<InodeRecord>(text, INODE_RECORD);
    if (record !== null) yield { text, record };
    else onDamage(damage ??= new DamageError(`${name} has a damaged record`));
  }
}

/** Returns the segment's valid lines, and an error if any line is invalid. */
export function parseRecords(
  segment: RecordSegment,
): { lines: RecordLine[]; damage: DamageError | null } {
  let damage: DamageError | null = null;
  const lines = [...linesIn(segment, (e) => damage = e)];
  return { lines, damage };
}

export const deletedSegments = ({ census, deleted = 0 }: PointHead): number => census ? 0 : deleted;

/**
 * Reads the point's list of inodes: all existing inodes if the point has a full scan, and otherwise
 * the inodes of its records.
 */
export function readInodes(copies: readonly PointCopy[]): Promise<InodeSet> {
  const [{ head }] = copies;
  return readSet(copies, 0, head.inodes.length - deletedSegments(head));
}

export function readDeleted(copies: readonly PointCopy[]): Promise<InodeSet> {
  const [{ head }] = copies;
  return readSet(copies, head.inodes.length - deletedSegments(head), head.inodes.length);
}

async function readSet(copies: readonly PointCopy[], first: number, end: number) {
  const inodes = new InodeSet();
  for (let nr = first; nr < end; nr++) {
    await fromAny(copies, async ({ target, head }) => {
      inodes.addEncoded(await readSegment(target, head.inodes[nr]));
    });
  }
  return inodes;
}

function fromAny<T>(copies: readonly PointCopy[], read: (copy: PointCopy) => Promise<T>) {
  return copies.length === 1 ? read(copies[0]) : firstReadable(copies, read);
}

async function soundRecords(copy: PointCopy, nr: number): Promise<RecordLine[]> {
  const { lines, damage } = parseRecords(await readRecords([copy], nr));
  if (damage !== null) throw damage;
  return lines;
}

/**
 * Yields the record that each inode had at `point`, the most recently written records first. Throws
 * if a needed point or segment is damaged or missing.
 */
export async function* recordsAt(
  { target, live }: PointList,
  point: ListedPoint,
): AsyncIterable<RecordLine[]> {
  const heads = live.slice(0, live.indexOf(point) + 1).map(({ head }) => head).reverse();
  const ids = new Set(heads.map(({ id }) => id)), seen = new InodeSet();
  let alive: InodeSet | null = null, wanted: string | null = point.head.id;
  for (const head of heads.filter(({ era }) => era === point.head.era)) {
    try {
      // Read the deletions before the records. A point can both record an inode and delete it, and
      // the deletion then wins.
      if (head.census) alive ??= await readInodes([{ target, head }]);
      seen.addAll(await readDeleted([{ target, head }]));
      for (const nr of [...head.records.keys()].reverse()) {
        yield (await soundRecords({ target, head }, nr)).reverse().filter(({ record: { ino } }) => {
          const holds = !seen.has(ino) && (alive?.has(ino) ?? true);
          if (holds) seen.add(ino);
          return holds;
        });
      }
    } catch (e) {
      // Ignore a damaged or missing object if the chain has already been read back to its base.
      // Points before the base are read only for older records of inodes that were unreadable when
      // the base was written.
      if (wanted !== null || !isLost(e)) throw e;
    }
    if (head.id !== wanted) continue;
    wanted = head.previous?.id ?? null;
    if (wanted !== null && !ids.has(wanted)) break;
  }
  if (wanted !== null) {
    throw new DamageError(`target ${target.name}: restore point ${wanted} is lost`);
  }
}

/**
 * Yields every record that is in effect at `first` or at a later point, together with that point.
 * If `first` is null, yields the records of all listed points. Reads every segment that these
 * points need, and throws if one is damaged.
 *
 * The checksums of the segments after `first` are added to `seen`. A segment that is already in
 * `seen` was read from another target. It is verified, but its records are not yielded again.
 */
export async function* recordsFrom(
  pointList: PointList,
  first: ListedPoint | null,
  seen = new Set<string>(),
): AsyncIterable<{ point: ListedPoint; lines: RecordLine[] }> {
  const { target, live } = pointList;
  if (first !== null) {
    for await (const lines of recordsAt(pointList, first)) yield { point: first, lines };
  }
  const isKnown = async (segment: Segment) =>
    seen.has(segment.sha256) && await readCompressed(target, segment) !== null;
  for (const point of live.slice(first === null ? 0 : live.indexOf(first) + 1)) {
    const { head } = point;
    for (const segment of head.inodes) {
      if (!await isKnown(segment)) await readSegment(target, segment);
      seen.add(segment.sha256);
    }
    for (const [nr, segment] of head.records.entries()) {
      if (!await isKnown(segment)) yield { point, lines: await soundRecords({ target, head }, nr) };
      seen.add(segment.sha256);
    }
  }
}
