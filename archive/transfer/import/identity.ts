/**
 * Which import a run repeats. A path does not tell: an empty mount point or another disk there is another
 * source, and what a run finds in it says nothing of the first.
 *
 * Invariant: a run takes over a record only if it reads the very same directory or bucket, or one that
 * holds most of the record's sample and all that it has left out.
 */

import { survivable } from "../../base/errors.ts";
import { hasSameInode, type SourceListing, type SourceLocation } from "../../base/import_source.ts";
import {
  type Holdings,
  importNumber,
  type ImportRecord,
  type Imports,
} from "../../stored/state/imports.ts";

/** A record is one attribute, so its paths are few and short. */
const MOST_SAMPLED = 16, MOST_LEFT_OUT = 8, MOST_PATH_CHARS = 300;

/** Collects the `Holdings` of one run. */
export class Sampler {
  #sample: [path: string, traits: string][] = [];
  readonly #problems = new Set<string>();
  #offered = 0;
  #stride = 1;

  constructor(private readonly listing: SourceListing) {}

  get isEmpty(): boolean {
    return this.#sample.length === 0;
  }

  /** The sample stays evenly spread over all that was offered. */
  offer(path: string, location: SourceLocation): void {
    if (path.length > MOST_PATH_CHARS || this.#offered++ % this.#stride !== 0) return;
    if (this.#sample.push([path, this.listing.traitsOf(location)]) < MOST_SAMPLED) return;
    this.#sample = this.#sample.filter((_, i) => i % 2 === 0);
    this.#stride *= 2;
  }

  noteProblem(path: string): void {
    if (this.#problems.size < MOST_LEFT_OUT && path.length <= MOST_PATH_CHARS) {
      this.#problems.add(path);
    }
  }

  /** `unseen`: the part of the last sample that this run has skipped, since it is unchanged. */
  async holdings(unseen: Holdings["sample"] = []): Promise<Holdings> {
    const leftOut: string[] = [];
    for (const path of this.#problems) if (await find(this.listing, path)) leftOut.push(path);
    return { sample: [...unseen, ...this.#sample].slice(0, MOST_SAMPLED), leftOut };
  }
}

/** What cannot be looked at proves no likeness. */
const find = (listing: SourceListing, path: string): Promise<SourceLocation | null> =>
  listing.find(path).catch((e) => survivable(e) && null);

async function isSameSource({ address, holds }: ImportRecord, listing: SourceListing) {
  const now = listing.address;
  if (listing.kind === "stream" || !("directory" in address && "directory" in now)) return true;
  // The roots of all filesystems of one kind have the same inode number.
  const isBornAlike = address.born !== undefined && address.born === now.born;
  if (hasSameInode(address, now) && isBornAlike) return true;
  if (!holds?.sample.length) return hasSameInode(address, now) && address.born === undefined;
  for (const path of holds.leftOut) if (await find(listing, path) === null) return false;
  let alike = 0;
  for (const [path, traits] of holds.sample) {
    const location = await find(listing, path);
    if (location !== null && listing.traitsOf(location) === traits) alike++;
  }
  return 2 * alike > holds.sample.length;
}

/** `earlier`: the record of the run that this one repeats. `hasOthers`: other sources had its path. */
export async function identify(imports: Imports, listing: SourceListing) {
  for (let others = 0;; others++) {
    const nr = importNumber(listing, others), earlier = await imports.get(nr);
    if (earlier === null || await isSameSource(earlier, listing)) {
      return { nr, earlier, hasOthers: others > 0 };
    }
  }
}
