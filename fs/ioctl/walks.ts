/**
 * Walks of the inode indexes that are under way, on a mount that sync(2) does not reach.
 *
 * There a walk commits first, so that callers find what they did before. Only its first call may do
 * that: a walker that writes what it finds into the mount would otherwise find its own output again
 * with every call, for ever. Calls carry no handle and may come from any thread, so a walk is known
 * by where it goes on: right behind the last entry that it was given.
 */

import type { Fs } from "../engine/fs.ts";
import type { IndexPosition } from "../ops/walk.ts";

/** Walks may be given up without a word: beyond so many the oldest is forgotten. */
const MAX_WALKS = 256;

export class Walks {
  static readonly #byMount = new WeakMap<Fs, Walks>();
  /** One for each walk, the oldest first; several may be at the same place. */
  readonly #places: string[] = [];

  static of(fs: Fs): Walks {
    let walks = Walks.#byMount.get(fs);
    if (walks === undefined) Walks.#byMount.set(fs, walks = new Walks());
    return walks;
  }

  /** A call returned entries: its walk will go on at `next`. */
  pause(index: number, next: IndexPosition): void {
    if (this.#places.push(placeOf(index, next)) > MAX_WALKS) this.#places.shift();
  }

  /** Takes up the walk that paused at `first`; false if there is none, and a new one begins. */
  resume(index: number, first: IndexPosition): boolean {
    const at = this.#places.indexOf(placeOf(index, first));
    if (at >= 0) this.#places.splice(at, 1);
    return at >= 0;
  }
}

const placeOf = (index: number, { seq, ino }: IndexPosition): string => `${index} ${seq} ${ino}`;
