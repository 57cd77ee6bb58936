/** The versions of what an archive stores (docs/spec/archive-format.md). Each is read for ever. */

/** A new archive begins in it, and `scoutfs archive upgrade` leads to it. */
export const NEWEST_FORMAT = 3;

/**
 * The number of a plain label that an encrypted or compressed target has, and its wrapper hides. Whoever
 * reads the target without the wrapper takes it for the newest label, and refuses the target.
 */
export const ENCODED_LABEL = 9_999_999_999;
