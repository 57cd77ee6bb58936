/** The slowest line that a directory or bucket may lie behind, which deadlines allow for. */

const SLOWEST_BYTES_PER_MS = 100;

/** How long so many bytes may take. */
export const slowestMs = (bytes: number): number => bytes / SLOWEST_BYTES_PER_MS;
