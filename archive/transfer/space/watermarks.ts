/**
 * Divides the space above the upper watermark (`release.above`) between staging and writers. The
 * keeper's forecast, making room for staging and `status` all use these two amounts.
 */

/**
 * The upper limit of the space that writers leave free for staging. It is enough for many readers
 * at once. If staging a file needs more, writers wait until that file has its space.
 */
const MOST_RESERVE = 64 * 2 ** 30;

/**
 * The bytes that writers leave free for staging: a third of the space above the upper watermark,
 * but at most `MOST_RESERVE`.
 */
export const stagingReserve = (above: number, total: number): number =>
  Math.floor(Math.min((1 - above) / 3 * total, MOST_RESERVE));

/** The bytes that staging leaves free for writers: half of the space above the upper watermark. */
export const writersRoom = (above: number, total: number): number => (1 - above) / 2 * total;
