/**
 * A *view* holds the restore points that one check of the targets has found, with their names, and
 * looks up the contents of their directories.
 *
 * Invariant: a view keeps no SQLite snapshot of the index open between two calls, since the
 * database's log would then grow without end. No snapshot is needed, because adding points does not
 * change what earlier points contain. A point can expire, however, and `read` checks for that.
 */

import { isDeepStrictEqual } from "node:util";
import { HOME_NAME } from "../../../format/archive_names.ts";
import { ROOT_INO } from "../../../format/constants.ts";
import { ESTALE } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Guard, User } from "../../../fs/io/read_only_tree.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import type { CatalogIndex } from "../../stored/index/catalog_index.ts";
import { isUnfinished, type NameSpan } from "../../stored/index/inodes.ts";
import { isOpenToAll } from "../../stored/state/exposure.ts";
import { mayRead, type Rights, rightsOf } from "../../stored/state/rights.ts";
import { Barriers, type LastState, passes } from "../history/barriers.ts";
import type { Point } from "../history/history.ts";
import type { Inventory } from "../history/inventory.ts";

export interface NamedPoint extends Point {
  readonly name: string;
}

const NAMES_PER_BATCH = 256;

/**
 * Returns the possible names for a point, in UTC and without the colons that Windows, scp and rsync
 * stumble over. The first form suits Samba's `shadow:format`. The others are for further points in
 * the same second.
 */
function namesFor({ time, id }: Point): string[] {
  const exact = new Date(time).toISOString().replaceAll(":", ".");
  return [exact.replace(/\.\d+Z$/, "Z"), exact, exact.replace("Z", `-${id}Z`)];
}

export class PointNames {
  /** In the order of the points. */
  readonly byName = new Map<string, NamedPoint>();
  readonly byId = new Map<string, NamedPoint>();
  readonly latest: NamedPoint | undefined;

  constructor(points: Iterable<Point>) {
    for (const point of points) {
      this.latest = { ...point, name: namesFor(point).find((name) => !this.byName.has(name))! };
      this.byName.set(this.latest.name, this.latest);
      this.byId.set(point.id, this.latest);
    }
  }
}

export class View implements Disposable {
  /** Caches the results of `guardOf`, by node. */
  readonly guards = new Map<number, Guard | null>();
  readonly #barriers: Barriers;

  /** `held` is disposed of together with the view. */
  constructor(
    readonly index: CatalogIndex,
    readonly inventory: Inventory,
    readonly points: PointNames,
    private readonly held: Disposable,
  ) {
    this.#barriers = new Barriers(inventory.history);
  }

  /** Calls `work` within one snapshot of the index. Throws ESTALE if the point has expired. */
  read<T>(pointId: string, work: (point: NamedPoint) => T): T {
    const { index } = this, point = this.points.byId.get(pointId);
    index.db.beginSnapshot();
    try {
      index.reread();
      if (point !== undefined && point.nr >= index.state.firstNr) return work(point);
    } finally {
      index.db.endSnapshot();
    }
    throw new FsError(ESTALE, "its restore point has expired");
  }

  recordAt(point: Point, ino: number): InodeRecord {
    return this.index.inodes.requireAt(point, ino).record;
  }

  /** Returns what keeps users out of a directory that has been closed since the point, or null. */
  guardOf(point: Point, dir: number): Guard | null {
    const barriers = this.#barriers.of(point, dir);
    const isAsThen = ({ point: last, record, rights }: LastState, isOwn: boolean) => {
      if (rights === null || isOpenToAll(rights)) return true;
      const old = last.era === point.era ? then.get(record.ino) : undefined;
      return old !== undefined && (!isOwn || record.ino === dir) && isDeepStrictEqual(old, rights);
    };
    // The kernel has checked these on the caller's way to the directory.
    const then = new Map<number, Rights>();
    for (let ino: number | undefined = dir; ino !== undefined && !then.has(ino);) {
      const record: InodeRecord | null = this.inventory.history.recordAt(point, ino);
      if (record !== null) then.set(ino, rightsOf(record));
      ino = record?.links[0]?.[0];
    }
    const isSame = barriers.own.every((one) => isAsThen(one, true)) &&
      barriers.above.every((one) => isAsThen(one, false));
    return isSame ? null : (user, wanted) => passes(user, barriers, wanted);
  }

  /**
   * Whether the user can read the file as it was last, by one of its last names. What has not
   * changed since the point is left to the kernel and to the guard of the file's directory.
   */
  mayStillRead(user: User, point: Point, file: InodeRecord): boolean {
    const { history } = this.inventory, parents = new Set(file.links.map(([parent]) => parent));
    // Another file that has taken the name does not shut the owner out of her own.
    const states = this.#barriers.lastStatesOf(point, file.ino)
      .filter(({ record }) => user.uid !== file.uid || record.ino === file.ino);
    return states.every(({ point: last, record, rights }) => {
      const isAsThen = rights === null || isDeepStrictEqual(rights, rightsOf(file));
      return (isAsThen || mayRead(user, rights)) &&
        record.links.some(([dir]) =>
          last.era === point.era && parents.has(dir) ||
          history.recordAt(last, dir) !== null &&
            passes(user, this.#barriers.of(last, dir), "search")
        );
    });
  }

  child(point: Point, dir: number, name: string): InodeRecord | null {
    const claims = this.index.inodes.holdersOf(point.eraNr, dir, name)
      .filter(({ since, until }) => since <= point.nr && point.nr < until);
    return this.#winners(point, dir, claims)[0]?.[1] ?? null;
  }

  /**
   * Returns a batch of the children whose names sort after `after`. `next` is the `after` for the
   * next batch, or null at the end.
   */
  children(point: Point, dir: number, after: string) {
    const { named, next } = this.index.inodes.namesAfter(point, dir, after, NAMES_PER_BATCH);
    return { children: this.#winners(point, dir, named), next };
  }

  #winners(point: Point, dir: number, claims: readonly NameSpan[]): [string, InodeRecord][] {
    return this.inventory.history.winners(point, claims).filter(([name, record]) =>
      !isUnfinished(record) && (dir !== ROOT_INO || name !== HOME_NAME)
    );
  }

  [Symbol.dispose](): void {
    this.held[Symbol.dispose]();
  }
}
