/**
 * Guesses which files a user's programs will read next, from the files that they have waited for.
 *
 * A *scan* is one user going through a directory or a tree (tree_order.ts). Its *window* is the
 * number of entries that may be fetched ahead. The window grows by each entry that the user passes,
 * and a jump shrinks or resets it. So a program that reads files at random gets few or no
 * prefetches.
 *
 * Invariant: a scan stays within one directory until its user has left that directory. It then
 * stays within the smallest tree that contains all files that the user has waited for. So nothing
 * outside the tree that a `tar` reads is fetched.
 */

import type { ArchiveClock } from "../../base/env.ts";
import {
  ENTRY_ORDERS,
  type EntryOrder,
  type TreeOrder,
  type TreeOrderEntry,
} from "./tree_order.ts";

/**
 * Limits on the number of entries that are fetched ahead. `least` and `most` apply once a reader
 * has followed a known order. `inherited` limits the initial number when the reader jumps to
 * another directory.
 */
const WINDOW = { least: 16, inherited: 128, most: 4096 };
/**
 * A read still continues a scan if its file lies up to this many entries beyond the prefetch
 * window. Large windows allow more.
 */
const MAX_SKIPPED = 8;
/** A scan is forgotten when it has had no waiter for this long. */
const IDLE_MS = 60_000;
/**
 * A scan is dropped after this many consecutive waits for files that it has already passed, since
 * its user has probably started over.
 */
const MAX_STRAGGLERS = 32;
const MAX_SCANS = 64;

export class NeighbourScan {
  at = 0;
  /** The number of waits for already passed files since the scan's last step forward. */
  stragglers = 0;
  /**
   * One number for each upcoming entry that has been considered for prefetching: the bytes to fetch
   * for that entry.
   */
  readonly taken: number[] = [];
  /** Directories that the user seems unable to read. */
  readonly closed = new Set<number>();
  readonly #next: TreeOrderEntry[] = [];
  #passed: TreeOrderEntry[] = [];

  /** `last` is the file that the user waited for last. `rest` yields the entries that follow it. */
  constructor(
    readonly user: number,
    public last: TreeOrderEntry,
    public window: number,
    readonly order: EntryOrder,
    private readonly rest: AsyncIterator<TreeOrderEntry>,
  ) {}

  /**
   * Returns up to `count` upcoming entries within the window that have not been considered for
   * prefetching yet.
   */
  async untaken(count: number): Promise<TreeOrderEntry[]> {
    const from = this.taken.length, end = Math.min(from + count, this.window);
    while (this.#next.length < end && await this.#readOn());
    return this.#next.slice(from, end);
  }

  async #readOn(): Promise<boolean> {
    const { done, value } = await this.rest.next();
    return !done && this.#next.push(value) > 0;
  }

  /**
   * Whether the scan has recently moved past the file. Programs that read several files at once
   * reach them slightly out of order.
   */
  hasPassed(ino: number): boolean {
    return ino === this.last.ino || this.#passed.some((entry) => entry.ino === ino);
  }

  /**
   * Returns the number of steps forward to the file, or Infinity if the file is not within reach.
   */
  async distanceTo(ino: number): Promise<number> {
    const next = this.#next, reach = this.window + Math.max(MAX_SKIPPED, this.window / 4);
    for (let i = 0; i < reach && (i < next.length || await this.#readOn()); i++) {
      if (next[i].ino === ino) return i + 1;
    }
    return Infinity;
  }

  advance(steps: number): this {
    this.window = Math.min(Math.max(this.window + steps, WINDOW.least), WINDOW.most);
    this.#passed = this.#passed.concat(this.#next.splice(0, steps)).slice(-this.window);
    this.last = this.#passed.at(-1)!;
    this.taken.splice(0, steps);
    this.stragglers = 0;
    return this;
  }
}

/** Tracks each user's progress through directories. Calls of `scanAt` must not overlap. */
export class Neighbours {
  /** The most recently used scan comes first. */
  #scans: NeighbourScan[] = [];

  constructor(private readonly tree: TreeOrder, private readonly clock: ArchiveClock) {}

  /** Notes that `user` waits for a file, and returns the scan that this wait belongs to. */
  async scanAt(user: number, file: TreeOrderEntry): Promise<NeighbourScan> {
    const now = this.clock.monotonic();
    const all = this.#scans.filter(({ at, stragglers }) =>
      now - at <= IDLE_MS && stragglers < MAX_STRAGGLERS
    );
    const own = all.filter((scan) => scan.user === user);
    const beside = own.find(({ last }) => last.parent === file.parent);
    const expecting = await expectingScan(own, file.ino);
    const scan = expecting ?? await this.#newScan(user, file, beside ?? own.at(0));
    scan.at = now;
    const others = all.filter((other) => other !== (expecting ?? beside));
    this.#scans = [scan, ...others].slice(0, MAX_SCANS);
    return scan;
  }

  async #newScan(
    user: number,
    file: TreeOrderEntry,
    before: NeighbourScan | undefined,
  ): Promise<NeighbourScan> {
    const turned = before && await this.#turned(before, file);
    if (turned) return turned;
    const { window = 0, order = "asListed", last } = before ?? {};
    const inherited = last?.parent === file.parent ? 0 : Math.min(window >> 1, WINDOW.inherited);
    return new NeighbourScan(user, file, inherited, order, this.tree.inDirectory(file, order));
  }

  /**
   * Tries to continue a scan in another order or in a larger tree. Returns a new scan if one of
   * these predicts `file` as one of the next files, and otherwise null.
   */
  async #turned(
    { user, last, window, order }: NeighbourScan,
    file: TreeOrderEntry,
  ): Promise<NeighbourScan | null> {
    const isBeside = last.parent === file.parent;
    if (!isBeside && window === 0) return null;
    const path = isBeside ? null : await this.#pathToCommonTop(last.parent, file.parent);
    let best: NeighbourScan | null = null, shortest = Infinity;
    for (const tried of new Set([order, ...ENTRY_ORDERS])) {
      const rest = path
        ? this.tree.inTree(last.ino, path, tried)
        : this.tree.inDirectory(last, tried);
      const scan = new NeighbourScan(user, last, window, tried, rest),
        steps = await scan.distanceTo(file.ino);
      if (steps < shortest) [best, shortest] = [scan, steps];
      // In a tree, accept the first order that fits. The program is likely to keep its order, and
      // trying the other orders would list more directories.
      if (best && path) break;
    }
    return best && best.advance(shortest);
  }

  async #pathToCommonTop(from: number, to: number): Promise<number[]> {
    const path = await this.tree.pathUpFrom(from), other = await this.tree.pathUpFrom(to);
    return path.slice(0, path.findIndex((dir) => other.includes(dir)) + 1);
  }
}

/**
 * Returns the scan that has predicted or recently passed the file, if any. A scan that predicted
 * the file is advanced to it.
 */
async function expectingScan(
  scans: readonly NeighbourScan[],
  ino: number,
): Promise<NeighbourScan | undefined> {
  for (const scan of scans) {
    if (scan.hasPassed(ino)) {
      if (ino !== scan.last.ino) scan.stragglers++;
      return scan;
    }
    const steps = scan.window === 0 ? Infinity : await scan.distanceTo(ino);
    if (steps < Infinity) return scan.advance(steps);
  }
  return undefined;
}
