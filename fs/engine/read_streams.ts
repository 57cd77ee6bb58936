/**
 * Readers that go through a file in order, and how far ahead of each the device is read. A stream's
 * window doubles whenever its reader has to wait, so it settles where it covers the device's latency.
 * Nothing here matters for what is read, only for when.
 */

import { INODE_GROUP_SIZE } from "../../format/constants.ts";
import { groupStart } from "../../format/lock_ranges.ts";

/** Files that are followed, and readers in each. */
const FILES = 256;
const STREAMS_OF_FILE = 16;
/** A first request of so many blocks, at the file's beginning, counts as reading in order. */
const STARTING_BLOCKS = 16;
/** A window begins with so many requests. */
const FIRST_REQUESTS = 4;
/** Of all streams together, 32 MiB: 3 GB/s at 10 ms. More would only take memory. */
const ALL_WINDOWS = 8192;
/** What each may have all the same, so that disks do not seek between short reads: 4 MiB. */
const OWN_WINDOW = 1024;
/** Streams that read within so many requests share the memory. */
const ROUND_REQUESTS = 256;

/** Files follow each other when their inode numbers rise by at most this, on average. */
const FILE_GAP = 4;
/** Threads that share a listing overtake each other by at most so many inode numbers. */
const OVERTAKING = 32;
/** After so many, as many as followed so far are read ahead, up to the limit. */
const LEAST_FILES = 4;
const MAX_FILES_AHEAD = 64;

/** Readers that go through files in the order of their creation, which is that of listings. */
export class FileSequence {
  #start = 0;
  #highest = 0;
  /** Inode numbers that were left out beyond `FILE_GAP`; slower threads may still make up for them. */
  #skipped = 0;
  #length = 0;
  /** Inodes below were read ahead already. */
  #ahead = 0;

  /** The beginning of a file is read. Returns the inodes [first, end) to read ahead, if any. */
  follow(ino: number): { first: number; end: number } | null {
    const gap = ino - this.#highest;
    if (gap === 0) return null;
    this.#skipped = Math.max(0, this.#skipped + Math.max(gap, 0) - FILE_GAP);
    if (gap < -OVERTAKING || this.#skipped > OVERTAKING) {
      this.#length = this.#ahead = this.#skipped = 0;
      this.#start = this.#highest = ino;
    }
    const last = this.#highest = Math.max(this.#highest, ino);
    if (++this.#length < LEAST_FILES || last === this.#start || this.#skipped > 0) return null;
    const window = Math.min(this.#length, last - this.#start + 1, MAX_FILES_AHEAD);
    const first = Math.max(this.#ahead, last + 1);
    if (first - last > window / 2) return null;
    // Under the reader's lock only.
    const end = Math.min(last + 1 + window, groupStart(ino) + INODE_GROUP_SIZE);
    return first < end ? { first, end: this.#ahead = end } : null;
  }
}

/** All numbers are blocks of the file. */
export class Stream {
  /** The block after the last one read. */
  next = 0;
  /** Blocks below were read ahead already. */
  ahead = 0;
  /** So far they should be. */
  wanted = 0;
  window = 0;
  round = -1;
}

export class ReadStreams {
  readonly sequence = new FileSequence();
  /** The stream that was used last is the last of its file. */
  readonly #files = new Map<number, Stream[]>();
  readonly #budget: number;
  #requests = 0;
  /** Streams of this round, and of the one before. */
  #active = 0;
  #activeBefore = 0;

  /** `budget`: blocks that all windows have together. */
  constructor(budget: number) {
    this.#budget = budget;
  }

  /** Tells of a read of blocks [first, end). Returns its stream if more is to be read ahead. */
  follow(ino: number, first: number, end: number, waits: boolean): Stream | null {
    const s = this.#streamOf(ino, first, end, waits);
    if (s === null) return null;
    const streams = this.#count(s);
    const share = Math.min(this.#budget / streams, Math.max(ALL_WINDOWS / streams, OWN_WINDOW));
    const grown = Math.max(waits ? 2 * s.window : s.window, FIRST_REQUESTS * (end - first));
    s.window = Math.min(grown, Math.floor(share));
    s.next = end;
    s.ahead = Math.max(s.ahead, end);
    s.wanted = end + s.window;
    // In steps, so that small reads cause large ones.
    return s.wanted - s.ahead >= s.window / 4 ? s : null;
  }

  /** Null for a read that follows no other; if it waits, it may be the first of a stream. */
  #streamOf(ino: number, first: number, end: number, waits: boolean): Stream | null {
    let streams = this.#files.get(ino);
    if (streams === undefined) {
      if (this.#files.size >= FILES) this.#files.delete(this.#files.keys().next().value!);
      this.#files.set(ino, streams = []);
    }
    for (let i = streams.length - 1; i >= 0; i--) {
      const s = streams[i]!;
      // Also a little further on: requests of one reader can overtake each other.
      if (end < s.next || first > Math.min(s.ahead, s.next + 2 * (end - first))) continue;
      if (i < streams.length - 1) streams.push(...streams.splice(i, 1));
      return end === s.next ? null : s;
    }
    const starts = first === 0 && end >= STARTING_BLOCKS;
    if (!waits && !starts) return null;
    const s = streams.length < STREAMS_OF_FILE ? new Stream() : streams.shift()!;
    streams.push(s);
    s.next = s.ahead = end;
    s.window = 0;
    return starts ? s : null;
  }

  /** How many streams are at work, `s` among them. */
  #count(s: Stream): number {
    if (++this.#requests % ROUND_REQUESTS === 0) {
      this.#activeBefore = this.#active;
      this.#active = 0;
    }
    const round = Math.floor(this.#requests / ROUND_REQUESTS);
    if (s.round !== round) this.#active++;
    s.round = round;
    return Math.max(this.#active, this.#activeBefore);
  }
}
