/**
 * Makes sure that every listing of a directory ends, even if the program keeps adding entries, for
 * example by renaming each name that it reads. A listing ends at the position that a new entry
 * would have had when the listing began. Entries that are created later appear in the next listing.
 * rewinddir(3) begins a new listing. A name that a rename replaces is not a new entry, and keeps
 * its position (fs/ops/rename.ts).
 */

export class Listings {
  readonly #ends = new Map<number, number>();
  #last = 0;

  /** Returns a new handle for a directory that was opened. */
  open(): number {
    return ++this.#last;
  }

  /** Returns the first position not to be listed. `next` is the position of the next new entry. */
  end(handle: number, from: number, next: number): number {
    const end = from === 0 ? undefined : this.#ends.get(handle);
    if (end !== undefined) return end;
    this.#ends.set(handle, next);
    return next;
  }

  close(handle: number): void {
    this.#ends.delete(handle);
  }
}
