/** The versions of what an archive stores (docs/spec/archive-format.md). Each is read for ever. */

/** A new archive begins in it, and `scoutfs archive upgrade` leads to it. */
export const NEWEST_FORMAT = 2;
