/**
 * Implements `find --deleted`: lists the names that have disappeared from the restore points, and
 * that no other file has taken since.
 *
 * Invariant: the answer depends only on what the user could have seen at the time of each event. If
 * she had lost access to a directory, a later new file or new name in that directory does not
 * change her answer. A directory that is closed to her today adds nothing to it (today.ts).
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { isUnfinished, type PointSpan, STILL } from "../../stored/index/inodes.ts";
import type { History, Point } from "../../transfer/history/history.ts";
import { join, nameOf, namesOf, parentOf } from "../../transfer/history/paths.ts";
import { latestUpTo } from "../../transfer/history/timeline.ts";
import { isInHome } from "../../stored/state/home.ts";
import type { InodeFacts } from "../../stored/tree/entry.ts";
import { mayList, maySearch, type Viewer } from "./access.ts";
import type { Matcher } from "./matcher.ts";
import { factsOf } from "./past.ts";
import type { Today } from "./today.ts";

/**
 * The most results that `PastDirectories` caches. Most deleted files share their directory with
 * other deleted files.
 */
const MOST_DIRECTORIES = 10_000;

type Link = InodeRecord["links"][number];

/**
 * A range of consecutive restore points in which the inode `ino` had a certain name in the
 * directory `parent`.
 */
interface NameUse extends PointSpan {
  readonly parent: number;
  readonly ino: number;
}

export interface Deleted {
  /** The path, relative to the query's path. Its directories are named as `pathOf` describes. */
  readonly below: string;
  readonly facts: InodeFacts;
  /** The last restore point that contains the file under this name. */
  readonly last: Point;
  /** The time of the first restore point that lacks this name of the file. */
  readonly time: number;
  /** The directory that held the name at `last`. */
  readonly parent: number;
  /** Returns the directories whose listings lead from the query's path to the name. */
  listed(): number[];
}

/**
 * Answers questions about the directories in all restore points, with one user's permissions. The
 * *start* is the inode at the query's path.
 */
class PastDirectories {
  readonly #known = new Map<string, unknown>();

  constructor(
    private readonly history: History,
    private readonly viewer: Viewer,
    private readonly path: string,
  ) {}

  /**
   * Whether the user could see this inode at the query's path, at the start or end of a period in
   * which it had that path. Several inodes can qualify, because a directory may have been renamed.
   */
  isStart({ era }: Point, ino: number): boolean {
    const starts = this.#remembered(`starts ${era}`, () => {
      const seen = this.history.holders(era, this.path)
        .filter((holder) => this.#endsOf(era, holder).some((p) => this.#couldReach(p, this.path)));
      return new Set(seen.map(({ ino }) => ino));
    });
    return starts.has(ino);
  }

  /**
   * Whether this link is the one at the query's path. Needed for a file with several hard links.
   */
  isNameOfStart({ era }: Point, [dir, name]: Link): boolean {
    return name === nameOf(this.path) &&
      this.history.holders(era, parentOf(this.path)).some(({ ino }) => ino === dir);
  }

  /** Whether, at that point, the user could search the directory and all directories above it. */
  couldSearch(point: Point, dir: number): boolean {
    return this.viewer.uid === 0 || this.#remembered(
      `search ${point.nr} ${dir}`,
      () => this.#upFrom(point, dir)?.every((up) => maySearch(this.viewer, factsOf(up))) ?? false,
    );
  }

  /**
   * Whether the user could have noticed, at the point `next`, that a name in the directory was
   * gone.
   */
  couldSeeEnd(last: Point, next: Point, dir: number): boolean {
    if (this.viewer.uid === 0) return true;
    return this.#remembered(`end ${last.nr} ${dir}`, () => {
      const left = this.#upFrom(last, dir)?.find(({ ino }) => this.history.recordAt(next, ino));
      return left !== undefined && this.couldSearch(next, left.ino);
    });
  }

  /**
   * Whether the user could have seen another file take the name after the point `last`, or can see
   * a file at `path` in the newest point.
   */
  wasTaken(last: Point, link: Link, path: string): boolean {
    const { history, history: { points: { newest } } } = this;
    const isSeen = ({ parent, ...span }: NameUse) =>
      span.until > last.nr + 1 &&
      this.#endsOf(last.era, span).some((point) => this.couldSearch(point, parent));
    return this.#usesOf(last, link).some(isSeen) ||
      history.recordOfPath(newest!, path)?.isFormer === false && this.#couldReach(newest!, path);
  }

  /**
   * Returns which inodes had this name in its directory, and during which restore points. If the
   * directory was deleted, also covers the later directories at the same path.
   */
  #usesOf(point: Point, [dir, name]: Link): NameUse[] {
    const { history } = this, newest = history.points.eras.get(point.era)!.last;
    const names = [name], passed = new Set<number>();
    let top = dir;
    for (let at = point; !passed.has(top) && history.recordAt(at, top) !== null;) {
      passed.add(top);
      const last = history.lastWith(at, top);
      if (last.nr === newest.nr) break;
      if (this.couldSearch(last, top)) at = last;
      const [parent, own] = history.recordAt(at, top)!.links[0] ?? [top, ""];
      names.unshift(own);
      top = parent;
    }
    let uses: NameUse[] = [{ parent: top, ino: top, since: 0, until: STILL }];
    for (const one of names) {
      uses = uses.flatMap((above) =>
        history.usesOfName(point, above.ino, one).map(({ ino, since, until }) => ({
          parent: above.ino,
          ino,
          since: Math.max(since, above.since),
          until: Math.min(until, above.until),
        }))
      ).filter(({ since, until }) => since < until);
    }
    return uses;
  }

  /**
   * Returns the directory's path relative to the start. Null if, at that point, the directory was
   * not below the start or the user could not list it. The path reflects later renames, as long as
   * the user could still list the directory at its new location.
   */
  pathOf(point: Point, dir: number): string | null {
    return this.#remembered(`path ${point.nr} ${dir}`, () => {
      if (this.#depthOf(point, dir) === null) return null;
      const names: string[] = [];
      for (let [at, ino] = [point, dir]; this.#depthOf(at, ino) !== 0;) {
        const last = this.history.lastWith(at, ino);
        if (this.#depthOf(last, ino)) at = last;
        const [[parent, name]] = this.history.recordAt(at, ino)!.links;
        names.push(name);
        ino = parent;
      }
      return names.reverse().join("/");
    });
  }

  /** Returns the directory and its ancestors up to the start. It must have a `pathOf`. */
  upToStart(point: Point, dir: number): number[] {
    return this.#remembered(
      `up ${point.nr} ${dir}`,
      () =>
        this.#upFrom(point, dir)!.slice(0, this.#depthOf(point, dir)! + 1).map(({ ino }) => ino),
    );
  }

  /**
   * Returns how many levels below the start the directory was. Null if it was not below the start,
   * or the user could not list it.
   */
  #depthOf(point: Point, dir: number): number | null {
    return this.#remembered(`depth ${point.nr} ${dir}`, () => {
      const all = this.#upFrom(point, dir) ?? [];
      const depth = all.findLastIndex(({ ino }) => this.isStart(point, ino));
      const may = (up: InodeRecord, i: number) =>
        (i <= depth ? mayList : maySearch)(this.viewer, factsOf(up));
      return depth < 0 || !all.every(may) || isInHome(all.at(-2)?.links[0][1] ?? "") ? null : depth;
    });
  }

  /** Whether, at that point, the user had permission to find out if the path exists. */
  #couldReach(point: Point, path: string): boolean {
    let dir = "";
    return this.viewer.uid === 0 || namesOf(path).every((name) => {
      const found = this.history.recordOfPath(point, dir);
      dir = join(dir, name);
      return found?.isFormer === false && maySearch(this.viewer, factsOf(found.record));
    });
  }

  /** Returns the first and the last restore point of the range, limited to the points of `era`. */
  #endsOf(era: number, { since, until }: PointSpan): Point[] {
    const { points } = this.history, { first, last } = points.eras.get(era)!;
    return [Math.max(since, first.nr), Math.min(until - 1, last.nr)].map((nr) => points.at(nr)!);
  }

  /**
   * Returns the records of the directory and all its ancestors. Null if they do not lead to the
   * root.
   */
  #upFrom(point: Point, dir: number): InodeRecord[] | null {
    const all = new Map<number, InodeRecord>();
    for (let ino: number | undefined = dir; ino !== undefined && !all.has(ino);) {
      const record: InodeRecord | null = this.history.recordAt(point, ino);
      if (record === null) return null;
      all.set(ino, record);
      if (ino === ROOT_INO) return [...all.values()];
      ino = record.links[0]?.[0];
    }
    return null;
  }

  #remembered<T>(key: string, find: () => T): T {
    if (this.#known.has(key)) return this.#known.get(key) as T;
    const found = find();
    if (this.#known.size >= MOST_DIRECTORIES) this.#known.clear();
    this.#known.set(key, found);
    return found;
  }
}

/**
 * Yields the names below `path` that were deleted after `since`, earliest first. A file that was
 * replaced under the same name, as editors do, does not count as deleted. The search covers only
 * the catalog's records that were replaced or deleted since that time, not the whole tree.
 */
export function* deletedBelow(
  history: History,
  viewer: Viewer,
  { path, since }: { path: string; since: number },
  passes: (name: string, facts: InodeFacts) => boolean = () => true,
): Generator<Deleted> {
  const { points } = history, directories = new PastDirectories(history, viewer, path);
  if (points.newest === undefined) {
    throw new FsError(ENOENT, "the archive has no restore point yet");
  }
  const first = points.at((latestUpTo(points.from(), since)?.nr ?? -1) + 1);
  for (const { record, links, until } of first === undefined ? [] : history.deletedFrom(first)) {
    const last = points.at(until - 1)!, next = points.at(until)!, facts = factsOf(record);
    for (const link of isUnfinished(record) ? [] : links) {
      const [parent, name] = link;
      if (!passes(name, facts)) continue;
      const isStart = directories.isStart(last, record.ino) &&
        directories.couldSearch(last, parent) &&
        (record.links.length === 1 || directories.isNameOfStart(last, link));
      const dir = isStart ? "" : directories.pathOf(last, parent);
      if (dir === null || !directories.couldSeeEnd(last, next, parent)) continue;
      const below = isStart ? "" : join(dir, name);
      if (!directories.wasTaken(last, link, join(path, below))) {
        const listed = () => isStart ? [] : directories.upToStart(last, parent);
        yield { below, facts, last, time: next.time, parent, listed };
      }
    }
  }
}

/** Passes the deleted files to `matcher`, and returns the time of the newest restore point. */
export async function findDeleted(
  history: History,
  viewer: Viewer,
  today: Today,
  question: { path: string; since: number },
  matcher: Matcher,
): Promise<number> {
  const passes = (name: string, facts: InodeFacts) => matcher.passes(name, facts);
  const isShown = async ({ last, parent, listed }: Deleted) => {
    for (const dir of listed()) if (!await today.admits(last, dir, "list")) return false;
    return await today.admits(last, parent, "search");
  };
  for (const one of deletedBelow(history, viewer, question, passes)) {
    if (viewer.uid === 0 || await isShown(one)) await matcher.add(one.below, one.facts, one.time);
  }
  return history.points.newest!.time;
}
