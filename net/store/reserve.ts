/**
 * Computes how many blocks the server reserves, and how many it hands out at a time. These numbers
 * are policy, not format (transactions-and-logs §13.4). The format lets the lists and trees hold
 * any number of blocks. transaction.ts explains the server's active and idle lists, and the extent
 * trees `meta_alloc[A]` and `meta_alloc[F]`.
 *
 * Devices of at least FULL_META_BLOCKS (64 GiB, the least that mkfs accepts by default) use the
 * numbers of the reference implementation (transactions-and-logs §25). On smaller devices the
 * numbers shrink, so that even a device of 4096 blocks (256 MiB) can serve one client. On that
 * device, mkfs leaves 3065 blocks in extents and 1024 in the server's list. Each server list then
 * holds up to 512 blocks, the client's list holds 204, and 512 are reserved.
 *
 * Why the small numbers are safe:
 *
 * - A handler starts only if the active lists can allocate and free `holdBudget + commitBudget`
 *   blocks. The handler stops moving extents while `commitBudget` blocks are still left for the
 *   commit (transactions-and-logs §5.3). A commit refills the idle list if it has fewer than
 *   `serverLow` blocks, and `serverLow` is at least `holdBudget + commitBudget`. So the next
 *   handler can start once the lists are swapped.
 * - Moving one extent between trees of the heights h and h′ needs at most 15·(2+h+h′) blocks.
 *   `moveBudget` exceeds that for all trees that fit on the device. Each step therefore moves at
 *   least one extent, and the work eventually ends.
 * - Merge requests leave `floor` blocks in `meta_alloc[A]`, for the server's own lists. Compactions
 *   and refills of clients leave `merging` more blocks, for merging log trees. The server frees
 *   one block for each block that it rewrites, so the floor needs to cover only the blocks that are
 *   freed but not yet reusable.
 * - On a device of 4096 blocks or more, `reserved` is either an eighth of the device, or more than
 *   `floor` plus two full lists for each client. When only `reserved` blocks are left, clients get
 *   the flag LOW, and operations that allocate fail with ENOSPC. Deletions then still get blocks
 *   from the reserve, until the blocks that they free become reusable.
 */

import {
  ALLOC_LIST_MAX_BLOCKS,
  dataRefillBelow,
  DEFAULT_DATA_FILL_TARGET,
} from "../../format/constants.ts";

/** 64 GiB in metadata blocks. */
const FULL_META_BLOCKS = 1 << 20;

/** The upper limit of `clientKeeps`. The commit of a single fsync frees only a few blocks. */
const KEPT = 512;

/**
 * On the smallest devices, this many blocks are set aside for the server's own lists and the
 * reserve, before the clients' lists are sized.
 */
const SERVERS = 2048;

/** If `clientTarget` is below this, a client's list is refilled as soon as it is not full. */
const TOPPED_UP = 512;

/** The blocks for one merge request: 64 MiB of changed blocks, plus blocks for the lists. */
export const MERGE_REQUEST = 1028;

/** The fewest blocks with which a merge request can make progress. */
export const LEAST_MERGE_REQUEST = 48;

export interface MetaPolicy {
  /**
   * The server's idle avail list is filled to `serverTarget` when its first block has fewer entries
   * than `serverLow`.
   */
  serverLow: number;
  serverTarget: number;
  /**
   * A client's avail list is filled to `clientTarget` when its first block has fewer entries than
   * `clientLow`.
   */
  clientLow: number;
  clientTarget: number;
  /**
   * How many blocks may collect in a client's freed list before the server recycles them, unless
   * blocks are needed sooner. Recycling reads and rewrites list blocks, which is not worthwhile for
   * a commit that freed only a few.
   */
  clientKeeps: number;
  /** How many blocks one handler may allocate, and also free, before it must wait for a commit. */
  holdBudget: number;
  /** Blocks left over for the commit itself. */
  commitBudget: number;
  /** Blocks that one step of moving extents may use (transactions-and-logs §5.3). */
  moveBudget: number;
  /**
   * How many blocks collect in the idle freed list before they are returned to `meta_alloc[F]`,
   * unless space is short. Returning them changes many leaves of that tree, and the commit must
   * write these leaves.
   */
  drainAt: number;
  /**
   * When `meta_alloc[A]` has at most this many blocks, clients get the flag LOW and refuse
   * operations that allocate.
   */
  reserved: number;
  /** The blocks that merge requests must leave in `meta_alloc[A]`. */
  floor: number;
  /**
   * The blocks, beyond `floor`, that compactions and refills of clients must leave in
   * `meta_alloc[A]`. They keep merging possible, and only merging frees the metadata blocks of
   * deleted files.
   */
  merging: number;
  /**
   * If `meta_alloc[A]` runs out while a commit refills the idle list, the commit still proceeds if
   * the list has this many blocks (transactions-and-logs T5). These blocks suffice for one more
   * commit in which no handler runs, and that commit makes freed blocks reusable.
   */
  commitMinimum: number;
}

function clamp(n: number, least: number, most: number): number {
  return Math.max(least, Math.min(most, Math.floor(n)));
}

/** The policy for a metadata device of `totalBlocks` shared by `clients` mounts. */
export function metaPolicy(totalBlocks: number, clients: number): MetaPolicy {
  const shares = Math.max(1, clients);
  const full = totalBlocks >= FULL_META_BLOCKS;
  const serverTarget = clamp(totalBlocks / 32, 512, ALLOC_LIST_MAX_BLOCKS);
  const clientTarget = full ? ALLOC_LIST_MAX_BLOCKS : clamp(
    Math.min(totalBlocks / Math.max(20, 8 * shares), (totalBlocks - SERVERS) / (4 * shares)),
    64,
    ALLOC_LIST_MAX_BLOCKS,
  );
  const budget = clamp(serverTarget / 4, 128, 500);
  // The reference implementation reserves two lists for the server. For each client it reserves two
  // lists, a merge request (1028 blocks) and a subtree's leaves (913 blocks).
  const perClient = 2 * clientTarget + Math.floor(clientTarget * 1941 / ALLOC_LIST_MAX_BLOCKS);
  const reserved = full ? 2 * serverTarget + shares * perClient : Math.min(
    Math.min(2 * serverTarget, Math.floor(totalBlocks / 32)) + shares * perClient,
    Math.floor(totalBlocks / 8),
  );
  return {
    serverLow: serverTarget >> 1,
    serverTarget,
    // A short list is refilled as soon as it is not full, because half of it may not suffice for a
    // single operation. A long list is refilled only when it is half empty, so that the server need
    // not rewrite the list's block after each small commit.
    clientLow: clientTarget >= TOPPED_UP ? clientTarget >> 1 : clientTarget,
    clientTarget,
    clientKeeps: Math.min(KEPT, clientTarget >> 1),
    holdBudget: budget,
    commitBudget: budget,
    moveBudget: Math.min(250, budget),
    drainAt: Math.min(2048, serverTarget >> 2),
    reserved,
    floor: budget,
    merging: full ? MERGE_REQUEST : Math.min(2 * LEAST_MERGE_REQUEST, (reserved - budget) >> 1),
    commitMinimum: 128,
  };
}

export interface DataPolicy {
  /** A client's pool is refilled to `target` when it has fewer than `low`. */
  low: number;
  target: number;
  /**
   * A pool with fewer blocks than this after a refill is flagged LOW. Without the flag, the client
   * would at once commit again, merely to ask for more blocks.
   */
  flagged: number;
}

/**
 * Sizes the data pool of each of `clients` mounts on a data device of `totalBlocks`. A pool is a
 * quarter of an equal share, or up to half of a share on small devices, and at most `fillTarget`.
 * data_shares.ts divides the space when it becomes scarce.
 */
export function dataPolicy(
  totalBlocks: number,
  clients: number,
  fillTarget = DEFAULT_DATA_FILL_TARGET,
): DataPolicy {
  // The option is each mount's own, so a client may have the default although this server has less.
  const asksBelow = dataRefillBelow(Math.max(fillTarget, DEFAULT_DATA_FILL_TARGET));
  const share = totalBlocks / Math.max(1, clients);
  const target = clamp(share / 4, Math.min(2 * asksBelow, Math.ceil(share / 2)), fillTarget);
  const low = Math.ceil(target / 4);
  return { low, target, flagged: Math.max(low, asksBelow) };
}
