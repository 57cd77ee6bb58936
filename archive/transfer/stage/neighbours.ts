/**
 * Guesses which files a user's programs will read next, from those that they have waited for.
 *
 * A *scan* is one user going through one directory, in the order of its listing as `tar` and `find` do,
 * or by name as a shell's `*` does. Each step forward doubles the number of files that are fetched
 * ahead, and any other step ends that. So a program that reads files at random gets few or none.
 */

import type { InodeInfo, Volume } from "../../../fs/live/volume.ts";
import type { WallClock } from "../../base/env.ts";

const FILES_AHEAD = { least: 16, most: 256 };
/** A step may pass over so many entries that nobody waited for, beside those that were fetched. */
const MAX_SKIPPED = 8;
/** A scan that has had no waiter for so long is forgotten, and so is its listing. */
const IDLE_MS = 60_000;
/** These two bound the memory, and the work for one waiter. */
const MAX_ENTRIES = 100_000;
const MAX_SCANS = 64;

interface Scan {
  readonly user: number;
  at: number;
  /** The file that was waited for last. */
  ino: number | null;
  filesAhead: number;
  /** Which of `orders` the user follows. */
  order: number;
  /** In that order, the files before this index were proposed already. */
  proposedTo: number;
  /** The directory's inodes as they are listed, and by name. */
  orders?: Promise<number[][]>;
}

export class Neighbours {
  /** By user and directory, the latest last. */
  readonly #scans = new Map<string, Scan>();

  constructor(private readonly volume: Volume, private readonly clock: WallClock) {}

  /** Notes that `user` waits for a file. Returns the inodes to fetch ahead, the nearest first. */
  async after(user: number, { ino, links: [link] }: InodeInfo): Promise<number[]> {
    if (link === undefined) return [];
    const scan = this.#scanOf(user, link.parent), before = scan.ino;
    scan.ino = ino;
    if (before === ino || (before === null && scan.filesAhead === 0)) return [];
    const orders = await (scan.orders ??= this.#list(link.parent));
    if (before !== null) step(scan, orders.map((all) => distance(all, before, ino)));
    const next = orders[scan.order].indexOf(ino) + 1;
    if (next === 0) return [];
    const from = Math.max(next, scan.proposedTo);
    scan.proposedTo = Math.max(from, next + scan.filesAhead);
    return orders[scan.order].slice(from, scan.proposedTo);
  }

  /** A new scan goes on at half the pace of the user's last one, as a walk through a tree does. */
  #scanOf(user: number, dir: number): Scan {
    const scans = this.#scans, key = `${user} ${dir}`, now = this.clock.now();
    for (const [other, { at }] of scans) if (Math.abs(now - at) > IDLE_MS) scans.delete(other);
    const last = [...scans.values()].findLast((scan) => scan.user === user);
    const { filesAhead = 0, order = 0 } = last ?? {};
    const scan = scans.get(key) ??
      { user, at: now, ino: null, filesAhead: filesAhead >> 1, order, proposedTo: 0 };
    scan.at = now;
    scans.delete(key);
    scans.set(key, scan);
    if (scans.size > MAX_SCANS) scans.delete(scans.keys().next().value!);
    return scan;
  }

  async #list(dir: number): Promise<number[][]> {
    const entries: { name: string; ino: number }[] = [];
    for await (const batch of this.volume.list(dir)) {
      for (const entry of batch) entries.push(entry);
      if (entries.length >= MAX_ENTRIES) break;
    }
    const byName = entries.toSorted((a, b) => a.name < b.name ? -1 : 1);
    return [entries, byName].map((all) => all.map(({ ino }) => ino));
  }
}

/** How many entries `to` lies behind `from`. Infinity if either is not listed. */
function distance(all: readonly number[], from: number, to: number): number {
  const [a, b] = [all.indexOf(from), all.indexOf(to)];
  return a < 0 || b < 0 ? Infinity : b - a;
}

/** `distances`: of the step, in each order. */
function step(scan: Scan, distances: readonly number[]): void {
  const reach = scan.filesAhead + MAX_SKIPPED;
  const shortest = Math.min(...distances.filter((length) => length > 0));
  if (shortest > reach) {
    // Programs that read several files at once come to them a little out of order.
    if (Math.abs(distances[scan.order]) > scan.filesAhead) scan.filesAhead = scan.proposedTo = 0;
    return;
  }
  if (distances[scan.order] !== shortest) {
    [scan.order, scan.proposedTo] = [distances.indexOf(shortest), 0];
  }
  scan.filesAhead = Math.min(Math.max(2 * scan.filesAhead, FILES_AHEAD.least), FILES_AHEAD.most);
}
