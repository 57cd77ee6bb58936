/** Keeps the objects of large batches in the young generation of V8's heap. */

/**
 * Returns a copy of an object literal, for objects that are needed only while one batch is
 * processed. V8 tracks each literal in the source: if many of its objects survive a garbage
 * collection, as those of a large batch do, V8 allocates all its later objects in the old
 * generation. There, even a dead object keeps everything that it refers to alive until a full
 * collection. V8 does not track copies in this way.
 */
export const shortLived = <T extends object>(literal: T): T => ({ ...literal });

/** Returns an empty list. Unlike the literal `[]`, V8 does not track it (see `shortLived`). */
export const shortLivedList = <T>(): T[] => Array.of<T>();
