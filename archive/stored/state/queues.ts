/**
 * Defines the archive's queues of inodes, which are stored in the volume. An inode is in a queue if
 * it has an `indx` attribute with the queue's number and a position, such as a time. The volume
 * keeps these attributes sorted, so a job finds the due inodes without a scan.
 */

import type { InodeInfo, Position, Volume } from "../../../fs/live/volume.ts";
import { DAY_MS } from "../../base/policy/units.ts";

export const START: Position = { seq: 0, ino: 0 };
export const FOREVER = Number.MAX_SAFE_INTEGER;

export const isBefore = (a: Position, b: Position): boolean =>
  a.seq < b.seq || (a.seq === b.seq && a.ino < b.ino);

export class Queue {
  readonly #prefix: string;

  constructor(private readonly major: number) {
    this.#prefix = `scoutfs.hide.indx.archive.${major}.`;
  }

  /** Returns the attribute that queues an inode at a position, such as a time in milliseconds. */
  entry(time: number): readonly [name: string, value: string] {
    return [`${this.#prefix}${Math.max(0, Math.floor(time))}`, ""];
  }

  /** Returns the name of the entry for a position that may use all 64 bits. */
  nameAt(place: bigint): string {
    return `${this.#prefix}${place}`;
  }

  /** Yields batches of the inodes at the 64-bit positions `from` to `to`, inclusive. */
  inodes(volume: Volume, from: bigint, to: bigint): AsyncIterable<number[]> {
    return volume.indexed(this.major, from, to);
  }

  isEntry(name: string): boolean {
    return name.startsWith(this.#prefix);
  }

  /** Returns the names of the inode's entries in this queue. */
  entriesOf({ xattrs }: Pick<InodeInfo, "xattrs">): string[] {
    return [...xattrs.keys()].filter((name) => this.isEntry(name));
  }

  /** Extracts the position from the name of an entry. */
  placeOf(name: string): number {
    return +name.slice(this.#prefix.length);
  }

  /** Returns the time of the inode's earliest entry, or Infinity if it has none. */
  timeOf(info: Pick<InodeInfo, "xattrs">): number {
    return Math.min(...this.entriesOf(info).map((name) => this.placeOf(name)));
  }

  has({ xattrs }: Pick<InodeInfo, "xattrs">): boolean {
    for (const name of xattrs.keys()) if (this.isEntry(name)) return true;
    return false;
  }

  /** The first batch of `walk`. */
  async head(volume: Volume, until: number, from: Position): Promise<Position[]> {
    for await (const entries of this.walk(volume, until, from)) return entries;
    return [];
  }

  /**
   * Yields the entries that are due at `now`. Also yields the entries that are due more than
   * `maxPauseMs` plus a day from now, because a wrong clock must have set their times.
   */
  async *due(volume: Volume, now: number, maxPauseMs: number): AsyncIterable<Position[]> {
    yield* this.walk(volume, now);
    // The extra day excludes the entries that the caller creates during this walk.
    yield* this.walk(volume, FOREVER, { seq: now + maxPauseMs + DAY_MS, ino: 0 });
  }

  /** Yields batches of the entries up to `until`, in order. An entry's `seq` is its position. */
  walk(volume: Volume, until: number, from = START): AsyncIterable<Position[]> {
    return volume.walkXattrIndex(this.major, from, until);
  }
}

/**
 * Online files that are candidates for release, ordered by their last use. A file that was just
 * staged, or that a stage request holds, gets a time in the future. Small files have a range of
 * their own (transfer/space/release_places.ts).
 */
export const RELEASABLE = new Queue(160);
/**
 * Files that need a copy, and that the walk of changed files may already have passed. They are
 * ordered by the time of their next try.
 */
export const TO_COPY = new Queue(161);
/** Records of packs whose copies must be reviewed, because one may be missing or bad. */
export const INCOMPLETE = new Queue(162);
/** Files that the archive itself wants to stage (stage/queue.ts). */
export const TO_STAGE = new Queue(163);
/** Moved directories, whose files may now match other rules, ordered by meta_seq. */
export const MOVED = new Queue(164);
/** Offline files that have no stamp, and so cannot be staged. */
export const UNSTAMPED = new Queue(165);
/** Files that wait for a copy, ordered by a time no later than their first uncopied change. */
export const CHANGED = new Queue(166);
/** Files whose online data does not match its checksum, by their data_version (damage.ts). */
export const DAMAGED = new Queue(167);
/** Records of packs that may not be in any restore point yet. */
export const NEW_PACKS = new Queue(168);
/**
 * Records of packs, ordered by target or cartridge, and then by when the copy there was last read
 * (tally.ts).
 */
export const OLDEST_READ = new Queue(169);
/** Like `OLDEST_READ`, but the most recently read copy comes first. */
export const NEWEST_READ = new Queue(170);
/** Records of packs, grouped by their targets and the states of their copies (tally.ts). */
export const BY_KIND = new Queue(171);
/** Files that were changing during their last copy. A walk of meta_seq can miss these files. */
export const CHANGING = new Queue(172);
/** Imported files that wait to be copied from their source, by the number of their import. */
export const IMPORTED = new Queue(173);
/** Pinned files and directories, ordered by when the pin ends. */
export const PINS = new Queue(174);
/** Files and directories whose covering pins have already been handled (stage/pinned.ts). */
export const HELD = new Queue(175);
/** Files and directories whose pin was set or removed. The positions are random. */
export const REPINNED = new Queue(180);
/** Directories with names that wait for a copy (name_notes.ts). */
export const NAMED = new Queue(176);
/** Records of stage requests, ordered by when an agent must next examine them. */
export const REQUESTS = new Queue(177);
