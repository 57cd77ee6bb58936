/**
 * Finds out what has become of a directory of a restore point, so that closing a directory also
 * closes its past. `find`, the mounted past, `restore` and `export` ask this.
 *
 * The *barriers* of a directory are its last state, the last states of the directories that held it
 * last, and those of a directory that took its path after it was deleted or the volume was lost.
 * A user must pass all of them, as well as the permissions in the restore point. Files are treated
 * likewise, except by `find`.
 */

import { S_IFMT } from "../../../format/linux.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { isUnfinished } from "../../stored/index/inodes.ts";
import {
  mayList,
  maySearch,
  type Rights,
  rightsOf,
  type Viewer,
} from "../../stored/state/rights.ts";
import type { History, Point } from "./history.ts";

/** An inode in a restore point. */
interface Place {
  readonly point: Point;
  readonly ino: number;
}

/** An inode in the last restore point that has it. */
export interface LastState {
  readonly point: Point;
  readonly record: InodeRecord;
  /** Null while a restore or an import is still filling the directory. */
  readonly rights: Rights | null;
  readonly parent: Place | null;
  readonly successors: readonly Place[];
}

export interface DirectoryBarriers {
  /** The directory itself, and its successors. */
  readonly own: readonly LastState[];
  readonly above: readonly LastState[];
}

export type Wanted = "search" | "list";

const MOST_CACHED = 10_000;

export const passes = (
  viewer: Viewer,
  { own, above }: DirectoryBarriers,
  wanted: Wanted,
): boolean =>
  above.every(({ rights }) => rights === null || maySearch(viewer, rights)) &&
  own.every(({ rights }) =>
    rights === null || (wanted === "list" ? mayList : maySearch)(viewer, rights)
  );

const keyOf = ({ point, ino }: Place): string => `${point.eraNr} ${ino}`;

export class Barriers {
  readonly #states = new Map<string, LastState>();

  constructor(private readonly history: History) {}

  /** The directory `ino` must exist at the point. */
  of(point: Point, ino: number): DirectoryBarriers {
    const own = this.lastStatesOf(point, ino);
    const parentOf = ({ parent }: LastState) => parent === null ? [] : [parent];
    const above = this.#closure(
      own.flatMap(parentOf),
      (dir) => [...parentOf(dir), ...dir.successors],
    );
    return { own, above };
  }

  /** Returns the last states of an inode of the point, and of its successors. */
  lastStatesOf(point: Point, ino: number): LastState[] {
    return this.#closure([{ point, ino }], ({ successors }) => successors);
  }

  #closure(starts: readonly Place[], next: (dir: LastState) => readonly Place[]): LastState[] {
    const found = new Map<string, LastState>(), open = [...starts];
    for (const place of open) {
      if (found.has(keyOf(place))) continue;
      const state = this.#lastStateOf(place);
      found.set(keyOf(place), state);
      open.push(...next(state));
    }
    return [...found.values()];
  }

  #lastStateOf(place: Place): LastState {
    const known = this.#states.get(keyOf(place));
    if (known !== undefined) return known;
    const { history } = this, point = history.lastWith(place.point, place.ino);
    const record = history.recordAt(point, place.ino)!, [ino] = record.links[0] ?? [];
    const state = {
      point,
      record,
      rights: isUnfinished(record) ? null : rightsOf(record),
      parent: ino !== undefined && history.recordAt(point, ino) !== null ? { point, ino } : null,
      successors: this.#successorsOf(point, record),
    };
    if (this.#states.size >= MOST_CACHED) this.#states.clear();
    this.#states.set(keyOf(place), state);
    return state;
  }

  /**
   * Returns the inode of the same type that had the path last in the same era, and the first one in
   * each later era. The latter is the restored inode, which may have been renamed since.
   */
  #successorsOf(last: Point, record: InodeRecord): Place[] {
    const { history, history: { points } } = this;
    if (last.nr === points.newest!.nr) return [];
    const path = history.pathOf(last, record);
    return [...points.eras].filter(([, { last: end }]) => end.nr > last.nr).flatMap(
      ([era, span]) => {
        const later = history.holders(era, path).filter(({ until }) => until > last.nr + 1)
          .map(({ ino, until }) => ({ ino, point: points.at(Math.min(until - 1, span.last.nr))! }));
        const isOne = ({ point, ino }: Place) => {
          const found = history.recordAt(point, ino);
          return found !== null && ((found.mode ^ record.mode) & S_IFMT) === 0;
        };
        return (era === last.era ? later.findLast(isOne) : later.find(isOne)) ?? [];
      },
    );
  }
}
