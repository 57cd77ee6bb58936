/** How the mount option `cache_size` is divided. The parts never add up to more than it. */

const MIB = 2 ** 20;
const GIB = 2 ** 30;
/** Below it the least sizes of the caches would exceed their parts. */
export const MIN_CACHE_BYTES = 128 * MIB;
export const MAX_CACHE_BYTES = 256 * GIB;
/** Up to here all caches grow alike. Beyond it mostly metadata gains: the kernel caches file data. */
export const BALANCED_BYTES = 704 * MIB;
/** Pages of items are objects in the runtime's heap, which has a limit of its own. */
const MAX_ITEM_BYTES = 4 * GIB;

/** Memory that the engine may use. */
export interface EngineLimits {
  /** Cached items; the dirty ones may exceed it. */
  itemCacheBytes: number;
  /** Dirty items, as bytes in leaves, at which holds wait for a commit. */
  dirtyItemBytes: number;
  /** Clean metadata blocks. */
  blockCacheBytes: number;
  /** Clean file data. */
  dataCacheBytes: number;
  /** File data that the device does not have yet (8 MiB at least). */
  writeBehindBytes: number;
}

export interface CacheSizes extends EngineLimits {
  /** Metadata blocks of the server, while this node leads. */
  readonly serverCacheBytes: number;
}

/** For a process that may use `memoryBytes`. */
export function defaultCacheBytes(memoryBytes: number): number {
  return Math.min(4 * GIB, Math.max(MIN_CACHE_BYTES, Math.floor(memoryBytes / 8 / MIB) * MIB));
}

export function cacheSizes(totalBytes: number): CacheSizes {
  const part = Math.floor(Math.min(totalBytes, BALANCED_BYTES) / 11 / MIB) * MIB;
  const extra = Math.floor(Math.max(0, totalBytes - BALANCED_BYTES) / 16 / MIB) * MIB;
  const moreItems = Math.min(4 * extra, MAX_ITEM_BYTES - 2 * part);
  return {
    itemCacheBytes: 2 * part + moreItems,
    dirtyItemBytes: part / 2,
    // Items count twice: evicted pages stay in memory until the runtime collects them.
    blockCacheBytes: 2 * part + 15 * extra - 2 * moreItems,
    dataCacheBytes: 4 * part + extra,
    writeBehindBytes: 2 * part,
    serverCacheBytes: part,
  };
}
