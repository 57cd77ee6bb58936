/**
 * The restore points of an index, in order. An archive can have tens of thousands, so each point is
 * read only on demand.
 *
 * Invariant: the points have consecutive numbers, and the points of one era are adjacent.
 */

import type { CatalogIndex, IndexedPoint } from "../../stored/index/catalog_index.ts";

interface Era {
  readonly first: IndexedPoint;
  readonly last: IndexedPoint;
}

const PAGE_ROWS = 256;

/**
 * Returns the latest point up to `at`. It compares times rather than positions, so that a point
 * written while the clock was wrong does not hide the others.
 */
export function latestUpTo(points: Iterable<IndexedPoint>, at: number): IndexedPoint | undefined {
  let latest: IndexedPoint | undefined;
  for (const point of points) {
    if (point.time <= at && point.time >= (latest?.time ?? -Infinity)) latest = point;
  }
  return latest;
}

export class Timeline {
  readonly first: IndexedPoint | undefined;
  readonly newest: IndexedPoint | undefined;
  /** The eras that have points, oldest first. */
  readonly eras: ReadonlyMap<number, Era>;
  readonly #read = new Map<number, IndexedPoint>();
  readonly #firstNr: number;
  readonly #lastNr: number;

  constructor(private readonly index: CatalogIndex) {
    this.#firstNr = index.state.firstNr;
    this.#lastNr = index.state.last?.nr ?? 0;
    this.first = this.at(this.#firstNr);
    this.newest = this.at(this.#lastNr);
    const eras = new Map<number, Era>();
    for (let first = this.first; first !== undefined;) {
      const last = this.#lastOfEra(first);
      eras.set(first.era, { first, last });
      first = this.at(last.nr + 1);
    }
    this.eras = eras;
  }

  /**
   * Returns the point with this number. For a number below the first point's, it returns the first
   * point, because the earlier points were merged into it.
   */
  at(wanted: number): IndexedPoint | undefined {
    const nr = Math.max(wanted, this.#firstNr);
    if (nr > this.#lastNr) return undefined;
    if (!this.#read.has(nr)) this.#read.set(nr, this.index.points(nr, nr)[0]);
    return this.#read.get(nr);
  }

  /** Yields the points with the numbers `nr` to `lastNr`, inclusive. */
  *from(nr = this.#firstNr, lastNr = this.#lastNr): Generator<IndexedPoint> {
    for (; nr <= lastNr; nr += PAGE_ROWS) {
      yield* this.index.points(nr, Math.min(lastNr, nr + PAGE_ROWS - 1));
    }
  }

  /** Yields the points of an era whose numbers are above `after`. */
  *ofEra(era: number, after = 0): Generator<IndexedPoint> {
    const found = this.eras.get(era);
    if (found !== undefined) yield* this.from(Math.max(found.first.nr, after + 1), found.last.nr);
  }

  /** The last point of the eras before this one. */
  lastBefore(era: number): IndexedPoint | undefined {
    return [...this.eras.values()].findLast(({ last }) => last.era < era)?.last;
  }

  /** The points of the eras after this one. */
  *after(era: number): Generator<IndexedPoint> {
    const next = this.eras.values().find(({ first }) => first.era > era);
    if (next !== undefined) yield* this.from(next.first.nr);
  }

  /**
   * Returns the distinct messages about damaged points. The index that a host keeps on disk is not
   * searched, since it never contains damaged points.
   */
  damages(): Set<string> {
    if (this.index.db.isKept) return new Set();
    return new Set(this.from().flatMap(({ damage }) => damage === null ? [] : [damage]));
  }

  #lastOfEra(first: IndexedPoint): IndexedPoint {
    if (this.newest!.era === first.era) return this.newest!;
    let inside = first.nr, beyond = this.#lastNr;
    while (beyond - inside > 1) {
      const middle = Math.floor((inside + beyond) / 2);
      if (this.at(middle)!.era === first.era) inside = middle;
      else beyond = middle;
    }
    return this.at(inside)!;
  }
}
