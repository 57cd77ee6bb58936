/** Queues of inodes, ordered by a time: `indx` attributes, which the volume sorts for us. */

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

  /** The attribute that puts an inode at `time`, in milliseconds. */
  entry(time: number): readonly [name: string, value: string] {
    return [`${this.#prefix}${Math.max(0, Math.floor(time))}`, ""];
  }

  /** The name of the attribute for a place that is no time, and can take all 64 bits. */
  nameAt(place: bigint): string {
    return `${this.#prefix}${place}`;
  }

  /** Batches of the inodes from one such place up to and with another. */
  inodes(volume: Volume, from: bigint, to: bigint): AsyncIterable<number[]> {
    return volume.indexed(this.major, from, to);
  }

  isEntry(name: string): boolean {
    return name.startsWith(this.#prefix);
  }

  /** The names of an inode's entries. */
  entriesOf({ xattrs }: Pick<InodeInfo, "xattrs">): string[] {
    return [...xattrs.keys()].filter((name) => this.isEntry(name));
  }

  /** The time in the name of an entry. */
  placeOf(name: string): number {
    return +name.slice(this.#prefix.length);
  }

  /** The time of an inode's first entry; Infinity if it has none. */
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

  /** What is due at `now`, and what only a clock that was ahead can have put beyond `maxPauseMs`. */
  async *due(volume: Volume, now: number, maxPauseMs: number): AsyncIterable<Position[]> {
    yield* this.walk(volume, now);
    // With room for the entries that the caller makes meanwhile.
    yield* this.walk(volume, FOREVER, { seq: now + maxPauseMs + DAY_MS, ino: 0 });
  }

  /** Batches, oldest first; `seq` is the time. */
  walk(volume: Volume, until: number, from = START): AsyncIterable<Position[]> {
    return volume.walkXattrIndex(this.major, from, until);
  }
}

/** Files that are copied and online, by their last use. */
export const RELEASABLE = new Queue(160);
/** Files that the copy cursor has passed, by when to look at them again. */
export const TO_COPY = new Queue(161);
/** Records of packs that lack a copy. */
export const INCOMPLETE = new Queue(162);
/** Files that the archive wants staged for itself (stage/queue.ts). */
export const TO_STAGE = new Queue(163);
/** Directories whose files may have come under other rules, by their meta_seq. */
export const MOVED = new Queue(164);
/** Files that were found offline without a stamp to stage them by. */
export const UNSTAMPED = new Queue(165);
/** Files that wait for a copy, by a time before their first change that has none. */
export const CHANGED = new Queue(166);
/** Files whose online data does not have its checksum, by their data_version. */
export const DAMAGED = new Queue(167);
/** Records of packs that may be in no point yet. */
export const NEW_PACKS = new Queue(168);
/** Records of packs, by medium and by when the copy there was read last (tally.ts); and in reverse. */
export const OLDEST_READ = new Queue(169);
export const NEWEST_READ = new Queue(170);
/** Records of packs, by their kind (tally.ts). */
export const BY_KIND = new Queue(171);
/** Files whose last copy was made during changes. No walk of meta_seq is sure to meet them. */
export const CHANGING = new Queue(172);
/** Imported files that wait to be copied from their source, by the number of their import. */
export const IMPORTED = new Queue(173);
/** Files and directories that have a pin, by when it ends. */
export const PINS = new Queue(174);
/** Files and directories that were dealt with because a pin covers them (stage/pinned.ts). */
export const HELD = new Queue(175);
/** Files and directories whose pin was set or removed, at random places. */
export const REPINNED = new Queue(180);
/** Directories with names that wait for a copy (name_notes.ts). */
export const NAMED = new Queue(176);
/** Records of stage requests, by when an agent must look at them next. */
export const REQUESTS = new Queue(177);
