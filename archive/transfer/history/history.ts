/**
 * Answers questions about the past: which inode had a path, and what its record was, at a given
 * restore point. It reads an index of the catalog, in which the points of all targets form one
 * history. The points are numbered in order. A record is valid from the point `since` up to, but
 * not including, the point `until`.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import type { PointHead } from "../../stored/catalog/documents.ts";
import type { Gap } from "../../stored/catalog/gaps.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import type { CatalogIndex, IndexedPoint } from "../../stored/index/catalog_index.ts";
import {
  AliveInodes,
  type Deletion,
  type InodeTables,
  isUnfinished,
  type LastRecorded,
  type NameSpan,
  type PointSpan,
  type Recorded,
  STILL,
} from "../../stored/index/inodes.ts";
import type { Findings } from "../../stored/index/update.ts";
import { namesOf } from "./paths.ts";
import { Timeline } from "./timeline.ts";

export type Point = IndexedPoint;

/** An inode that has a given path during a range of restore points. */
export interface PathHolder extends PointSpan {
  readonly ino: number;
  /**
   * Null if the inode really had the path during these points. Otherwise this is the number of the
   * later point at which the inode, or a directory above it, got its name. That can be by a rename
   * or by its creation, so the inode need not exist during these points.
   */
  readonly renamedAt: number | null;
}

export interface Observation extends PointSpan {
  readonly record: InodeRecord;
}

const overlapOf = (a: PointSpan, b: PointSpan): PointSpan => (
  { since: Math.max(a.since, b.since), until: Math.min(a.until, b.until) }
);
const isSome = ({ since, until }: PointSpan): boolean => since < until;
const byRecording = (a: Recorded, b: Recorded): number => a.since - b.since || a.line - b.line;
const newestOf = (all: Recorded[]): InodeRecord => all.sort(byRecording).at(-1)!.record;

/**
 * Extends each holder backwards: adds an entry with the holder's inode for the points just before
 * it, in which no inode had the path.
 */
function withFormer(holders: readonly PathHolder[]): PathHolder[] {
  let free = 0;
  return holders.flatMap((holder) => {
    const former = { ino: holder.ino, since: free, until: holder.since, renamedAt: holder.since };
    free = Math.max(free, holder.until);
    return isSome(former) ? [former, holder] : [holder];
  });
}

export class History {
  readonly points: Timeline;
  /** A message that says why the newest restore points may be missing, or null. */
  readonly lostEnd: string | null;
  /** Whether a part of the catalog could not be read, but may be readable at another try. */
  readonly hasObstacle: boolean;
  readonly gaps: readonly Gap[];
  /** The targets' names and ids, as the newest point records them. */
  readonly targets: PointHead["targets"];
  readonly #tables: InodeTables;

  constructor(index: CatalogIndex, { lostEnd, hasObstacle }: Findings) {
    this.points = new Timeline(index);
    this.lostEnd = lostEnd;
    this.hasObstacle = hasObstacle;
    this.gaps = index.state.gaps;
    this.targets = index.state.last?.targets ?? [];
    this.#tables = index.inodes;
  }

  recordAt(point: Point, ino: number): InodeRecord | null {
    return this.#tables.recordAt(point, ino)?.record ?? null;
  }

  /** Returns the inode's records in the points up to `nr`, oldest first. */
  recordsOf(era: number, ino: number, nr = STILL): InodeRecord[] {
    const eraNr = this.#numberOf(era);
    const all = eraNr === undefined ? [] : this.#tables.recordsOf(eraNr, ino);
    return all.filter(({ since }) => since <= nr).map(({ record }) => record);
  }

  inodesAt(point: Point): Iterable<number> {
    return this.#tables.inodesAt(point);
  }

  /** Returns the last records of the era's inodes that one of the points `nrs` recorded last. */
  lastRecordsIn({ eraNr }: Point, nrs: ReadonlySet<number>): Iterable<LastRecorded> {
    return this.#tables.lastRecordsIn(eraNr, nrs);
  }

  /** Whether the inode exists at the newest point of the era. */
  isAlive({ eraNr }: Point, ino: number): boolean {
    return new AliveInodes(this.#tables, eraNr).has(ino);
  }

  /** Returns the names that were deleted in this point or a later one, with their last records. */
  deletedFrom({ nr }: Point): Iterable<Deletion> {
    return this.#tables.deletedFrom(nr);
  }

  /** Returns every inode that has had the name in the directory during the point's era. */
  usesOfName({ eraNr }: Point, dir: number, name: string): NameSpan[] {
    return this.#tables.holdersOf(eraNr, dir, name);
  }

  /** Returns the last point that contains the inode, which must exist at the given point. */
  lastWith({ era, eraNr }: Point, ino: number): Point {
    const until = this.#tables.endOf(eraNr, ino);
    return until === STILL ? this.points.eras.get(era)!.last : this.points.at(until - 1)!;
  }

  /**
   * Whether a point of the era contains the inode, which must have a record. An inode that was
   * deleted while the point that recorded it was written is in none.
   */
  isInSomePoint(era: number, ino: number): boolean {
    const point = this.lastWith(this.points.eras.get(era)!.last, ino);
    return point.era === era && this.recordAt(point, ino) !== null;
  }

  highestIno({ eraNr }: Point): number {
    return this.#tables.highestIno(eraNr);
  }

  *children(point: Point, dir: number): Generator<[name: string, InodeRecord]> {
    for (const batch of this.#tables.namesIn(point, dir)) yield* this.winners(point, batch);
  }

  /**
   * Returns one record for each name. A restore point is not an atomic snapshot, so it can list
   * several inodes under the same name. The inode that was recorded last is then chosen.
   */
  winners(point: Point, claims: readonly NameSpan[]): [name: string, InodeRecord][] {
    // Fetch the files' records with one query, but each directory's record separately. The joint
    // query scans all records of each inode, and directories have many records.
    const files = claims.length === 1 ? [] : claims.filter(({ kind }) => kind !== "directory");
    const found = files.length === 0 ? null : this.#tables.recordsOfNamed(point, files);
    const recorded = ({ ino }: NameSpan) => found?.get(ino) ?? this.#tables.requireAt(point, ino);
    const newest = new Map<string, Recorded>();
    for (const claim of claims) {
      const own = recorded(claim), other = newest.get(claim.name);
      if (other === undefined || byRecording(other, own) <= 0) newest.set(claim.name, own);
    }
    return Array.from(newest, ([name, { record }]) => [name, record]);
  }

  /**
   * Returns the inodes that had the path during an era, the earliest first. With `followsRenames`,
   * an inode is also returned for the points before it got the path, if nothing else had the path
   * then. So a renamed file's earlier history is found under its new path. Inodes that are marked
   * `UNFINISHED` are left out.
   */
  holders(era: number, path: string, { followsRenames = false } = {}): PathHolder[] {
    const eraNr = this.#numberOf(era), names = namesOf(path);
    if (eraNr === undefined) return [];
    let holders: PathHolder[] = [{ ino: ROOT_INO, since: 0, until: STILL, renamedAt: null }];
    for (const [i, name] of names.entries()) {
      const isLast = i === names.length - 1;
      holders = holders.flatMap((dir) =>
        this.#tables.holdersOf(eraNr, dir.ino, name)
          .filter(({ kind }) => kind === "directory" || kind === "other" && isLast)
          .map((named) => ({ ...dir, ...overlapOf(named, dir), ino: named.ino }))
      ).filter(isSome).sort((a, b) => a.since - b.since);
      if (followsRenames) holders = withFormer(holders);
    }
    return holders;
  }

  /**
   * Returns the record of the inode that has the path at the point, following renames. `isFormer`
   * means that the inode got the path only later.
   */
  recordOfPath(point: Point, path: string): { record: InodeRecord; isFormer: boolean } | null {
    const claims = this.holders(point.era, path, { followsRenames: true })
      .filter(({ since, until }) => since <= point.nr && point.nr < until)
      .filter(({ ino, renamedAt }) =>
        renamedAt === null && path !== "" || this.#hasFinished(point, ino)
      );
    const real = claims.filter(({ renamedAt }) => renamedAt === null), isFormer = real.length === 0;
    if (claims.length === 0) return null;
    const records = this.#tables.recordsOfNamed(point, isFormer ? claims : real);
    return { record: newestOf([...records.values()]), isFormer };
  }

  /** Returns the inode's path at the point. For an inode with several names, it uses the first. */
  pathOf(point: Point, record: InodeRecord): string {
    const names: string[] = [], passed = new Set<number>();
    for (let at: InodeRecord | null = record; at?.links.length && !passed.has(at.ino);) {
      const [parent, name]: readonly [number, string] = at.links[0];
      passed.add(at.ino);
      names.unshift(name);
      at = this.recordAt(point, parent);
    }
    return names.join("/");
  }

  /**
   * Returns the records that the path's `holders` had while they held the path, in the order of
   * recording. Records of unfinished inodes are left out, except for the root's.
   */
  observations(era: number, path: string, options?: { followsRenames: boolean }): Observation[] {
    const first = { since: this.points.first?.nr ?? 0, until: STILL };
    return this.holders(era, path, options).flatMap((holder) =>
      this.#tables.recordsOf(this.#numberOf(era)!, holder.ino)
        .map((found) => ({ found, span: overlapOf(overlapOf(found, holder), first) }))
        .filter(({ found, span }) => isSome(span) && (path === "" || !isUnfinished(found.record)))
    ).sort((a, b) => a.span.since - b.span.since || byRecording(a.found, b.found))
      .map(({ found: { record }, span }) => ({ record, ...span }));
  }

  /** Returns the number by which the index knows an era, or undefined if the era has no points. */
  #numberOf(era: number): number | undefined {
    return this.points.eras.get(era)?.first.eraNr;
  }

  #hasFinished(point: Point, ino: number): boolean {
    const record = this.recordAt(point, ino);
    return record !== null && (ino === ROOT_INO || !isUnfinished(record));
  }
}
