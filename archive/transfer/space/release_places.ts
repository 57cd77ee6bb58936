/**
 * Converts between a file's last use and its position in the queue for releasing (`RELEASABLE`).
 * release_queue.ts orders the files by these positions.
 *
 * The queue has two ranges, each sorted by last use. Small files are in the first, so that a pass
 * can reach the large files without reading a billion small ones.
 *
 * Invariant: a position in the second range is a time in milliseconds. So any file may be queued at
 * a time, as staging and holds do. A pass moves a small one to its range when it gets there.
 */

/** A file is small if its release frees less than this. */
export const SMALL_BYTES = 1 << 20;
/** The first position of the large files. As a time, it lies in 1974. */
export const FIRST_LARGE = 2 ** 37;
/** The unit of the small files' positions. Their range then lasts until the year 2248. */
const SMALL_UNIT_MS = 64;

export const isAmongSmall = (place: number): boolean => place < FIRST_LARGE;

/** Returns the position of a file that was last used at `lastUse`. */
export const placeOf = (lastUse: number, isSmall: boolean): number =>
  isSmall
    ? Math.min(Math.floor(Math.max(0, lastUse) / SMALL_UNIT_MS), FIRST_LARGE - 1)
    : Math.max(Math.floor(lastUse), FIRST_LARGE);

export const lastUseAt = (place: number): number =>
  isAmongSmall(place) ? place * SMALL_UNIT_MS : place;
