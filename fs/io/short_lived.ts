/** Keeps the objects of large batches in the young part of the runtime's heap. */

/**
 * A copy of an object literal that lives as long as its batch. If the first batch survives a collection,
 * V8 puts all later objects of that literal into the old heap, where they keep what they refer to until
 * a full collection. It does not do that with copies.
 */
export const shortLived = <T extends object>(literal: T): T => ({ ...literal });
