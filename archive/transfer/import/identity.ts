/**
 * Decides which earlier import a run repeats. The source's path is not enough: an empty mount point
 * or another disk at that path is another source, whose contents say nothing about the first one.
 *
 * Invariant: a run continues an earlier import only if it reads the very same directory or file, or
 * a source that resembles the earlier one. Such a source has most of the files sampled in the
 * import's record, and all of the record's `leftOut` files. A pipe or a bucket is the exception,
 * and is recognized by its name alone.
 */

import { rethrowIfFatal } from "../../base/errors.ts";
import {
  mayBeSameDirectory,
  type SourceListing,
  type SourceLocation,
} from "../../base/import_source.ts";
import {
  type Holdings,
  importNumber,
  type ImportRecord,
  type Imports,
  type SampledFile,
} from "../../stored/state/imports.ts";
import { hashOf } from "./baseline.ts";

/**
 * The most files in a sample. The sample must fit into the import's record, which is one attribute.
 */
const MOST_SAMPLED = 16,
  /** The record lists at most this many files that could not be imported. */
  MOST_LEFT_OUT = 8,
  /** Longer paths are neither sampled nor listed. */
  MOST_PATH_CHARS = 300;

/**
 * Collects a sample of the source's files (`Holdings`), by which later runs recognize the source.
 */
export class Sampler {
  #sample: SampledFile[] = [];
  readonly #problems = new Set<string>();
  #offered = 0;
  #stride = 1;

  constructor(private readonly listing: SourceListing) {}

  get isEmpty(): boolean {
    return this.#sample.length === 0;
  }

  /** Offers a file for the sample. The sample stays evenly spread over all offered files. */
  offer(path: string, location: SourceLocation): void {
    if (path.length > MOST_PATH_CHARS || this.#offered++ % this.#stride !== 0) return;
    const traits = this.listing.traitsOf(location, path);
    const head = this.listing.kind === "tree" ? location.head : undefined;
    if (this.#sample.push(head ? [path, traits, head] : [path, traits]) < MOST_SAMPLED) return;
    this.#sample = this.#sample.filter((_, i) => i % 2 === 0);
    this.#stride *= 2;
  }

  noteProblem(path: string): void {
    if (this.#problems.size < MOST_LEFT_OUT && path.length <= MOST_PATH_CHARS) {
      this.#problems.add(path);
    }
  }

  /**
   * Returns the sample to store. `unseen` holds the files of the previous sample that this run
   * skipped because they are unchanged.
   */
  async holdings(unseen: Holdings["sample"] = []): Promise<Holdings> {
    const leftOut: string[] = [];
    for (const path of this.#problems) if (await find(this.listing, path)) leftOut.push(path);
    const { identity } = this.listing, files = identity && hashOf(identity);
    return { sample: [...unseen, ...this.#sample].slice(0, MOST_SAMPLED), leftOut, files };
  }
}

/** Looks a path up in the source. Returns null if the path is missing or cannot be examined. */
const find = (listing: SourceListing, path: string): Promise<SourceLocation | null> =>
  listing.find(path).catch((e) => rethrowIfFatal(e) && null);

/**
 * Returns the fraction of the sample that the listing also has, or 0 if it lacks a `leftOut` file.
 */
async function likenessOf({ sample, leftOut, files }: Holdings, listing: SourceListing) {
  for (const path of leftOut) if (await find(listing, path) === null) return 0;
  const hasOnlyNames = listing.kind !== "tree" && files === undefined;
  let alike = 0;
  for (const [path, traits, head] of sample) {
    const location = await find(listing, path);
    if (location === null || (head ?? location.head) !== (location.head ?? head)) continue;
    if (hasOnlyNames || listing.traitsOf(location, path) === traits) alike++;
  }
  return alike / sample.length;
}

async function isSameSource(
  { address, holds, ended, problems }: ImportRecord,
  listing: SourceListing,
) {
  const now = listing.address;
  if (listing.isPipe || !("directory" in address && "directory" in now)) return true;
  // Compare the birth time too, since the roots of all filesystems of one kind have the same inode
  // number.
  const isSamePlace = mayBeSameDirectory(address, now) && (address.born ?? now.born) === now.born;
  if (!holds?.sample.length) return isSamePlace;
  if (listing.identity === undefined) {
    return isSamePlace && address.born !== undefined || await likenessOf(holds, listing) > 0.5;
  }
  if (isSamePlace && holds.files === hashOf(listing.identity)) return true;
  if (holds.files === undefined && listing.kind === "tar" && !isSamePlace) {
    // Older versions sampled the size and mtime of the tar file itself.
    return holds.sample.every(([, traits]) => listing.identity!.includes(` ${traits} `));
  }
  // Accept a partial match for a newer tar or zip file in the same place. But require a full match
  // if the earlier import is unfinished or had problems, because this run would overwrite its
  // record.
  const likeness = await likenessOf(holds, listing);
  return isSamePlace && ended !== null && problems === 0 ? likeness > 0.5 : likeness === 1;
}

/**
 * Returns the import's number. `earlier` is the record of the run that this run repeats, if any.
 * `hasOthers` means that other sources were imported from the same path.
 */
export async function identify(imports: Imports, listing: SourceListing) {
  for (let others = 0;; others++) {
    const nr = importNumber(listing, others), earlier = await imports.get(nr);
    if (earlier === null || await isSameSource(earlier, listing)) {
      return { nr, earlier, hasOthers: others > 0 };
    }
  }
}
