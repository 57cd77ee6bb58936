/**
 * Walks of the inode indexes that are under way.
 *
 * A walk has mounts commit first, so that callers find what was done before. Only its first call may
 * do that: a walker that writes what it finds into the mount would otherwise find its own output again
 * with every call, for ever. Calls carry no handle and may come from any thread, so a walk is known
 * by where it goes on: right behind the last entry that it was given.
 */

import type { Fs } from "../engine/fs.ts";
import type { IndexPosition } from "../ops/walk.ts";

/** Walks may be given up without a word: beyond so many the oldest is forgotten. */
const MAX_WALKS = 256;

/** Who comes back so long after the end of the index polls it. */
const POLL_MS = 1000;

interface Paused {
  readonly place: string;
  /** When it reached the end of the index; null if its buffer was full before. */
  readonly endedAt: number | null;
}

export class Walks {
  static readonly #byMount = new WeakMap<Fs, Walks>();
  /** One for each walk, the oldest first; several may be at the same place. */
  readonly #paused: Paused[] = [];

  static of(fs: Fs): Walks {
    let walks = Walks.#byMount.get(fs);
    if (walks === undefined) Walks.#byMount.set(fs, walks = new Walks());
    return walks;
  }

  /** A call returned entries: its walk will go on at `next`. */
  pause(index: number, next: IndexPosition, endedAt: number | null): void {
    const count = this.#paused.push({ place: placeOf(index, next), endedAt });
    if (count > MAX_WALKS) this.#paused.shift();
  }

  /** What a call from `first` does; takes up the walk that paused there, if there is one. */
  resume(index: number, first: IndexPosition, now: number): "begins" | "continues" | "polls" {
    const place = placeOf(index, first), at = this.#paused.findIndex((p) => p.place === place);
    if (at < 0) return "begins";
    const [{ endedAt }] = this.#paused.splice(at, 1);
    return endedAt !== null && now - endedAt >= POLL_MS ? "polls" : "continues";
  }
}

const placeOf = (index: number, { seq, ino }: IndexPosition): string => `${index} ${seq} ${ino}`;
