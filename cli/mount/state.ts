/**
 * What a running mount has and does just now, in numbers: for `scoutfs stats` and `top`, as files below
 * `.scoutfs/state`, and for Prometheus. The counters of events are fs/io/counters.ts.
 */

import { CMD_STATFS, NetStatfs } from "../../format/wire.ts";
import { LG_SIZE, SM_SIZE } from "../../format/constants.ts";
import { waitAtMost } from "../../fs/io/env.ts";
import { type Latencies, LATENCY_BOUNDS } from "../../fs/fuse/latencies.ts";
import type { MountedFs } from "../../fs/mounted.ts";
import { reservedMetaBlocks } from "../../fs/ops/statfs.ts";

/** Numbers of the filesystem's own thread, and what each says. */
export const STATE_HELP = {
  requests: "Requests of the kernel so far",
  requests_waiting: "Requests that wait for a lock, a commit, a device or offline data",
  writers_waiting: "Writes that wait for the archive to make room on the data device",
  writer_wait_milliseconds: "Time that writes have waited for room so far",
  transaction: "Number of the open transaction",
  dirty_bytes: "Changed metadata that the next commit writes",
  cluster_locks: "Cluster locks that this mount knows",
  file_locks: "flock and fcntl locks that programs hold on this mount",
  file_locks_everywhere: "1 while file locks hold on all mounts of the volume",
  item_cache_bytes: "Memory of cached items",
  block_cache_bytes: "Memory of cached metadata blocks",
  data_cache_bytes: "Memory of cached file data",
  inodes_in_use: "Inodes that the kernel knows",
  corruptions: "Contradictions found in stored structures",
} as const;
export type StateName = keyof typeof STATE_HELP;
export type MountState = Readonly<Record<StateName, number>>;

/** What is known of the FUSE session. */
export interface SessionState {
  readonly served: number;
  readonly parkedCount: number;
  readonly latencies: Latencies;
}

export function mountState(fs: MountedFs, session: SessionState | null): MountState {
  let corruptions = 0;
  for (const count of fs.corruptions.values()) corruptions += count;
  return {
    requests: session?.served ?? 0,
    requests_waiting: session?.parkedCount ?? 0,
    writers_waiting: fs.throttle.waiting,
    writer_wait_milliseconds: Math.round(fs.throttle.waitedMs),
    transaction: fs.trans.seq,
    dirty_bytes: fs.items.dirtyBytes,
    cluster_locks: fs.locks.count,
    file_locks: fs.fileLocks.held,
    file_locks_everywhere: fs.fileLocks.scope.everywhere ? 1 : 0,
    item_cache_bytes: fs.items.bytes,
    block_cache_bytes: fs.cache.memoryBytes,
    data_cache_bytes: fs.dataCache.blocks * SM_SIZE,
    inodes_in_use: fs.refs.size,
    corruptions,
  };
}

/** One answer to a scrape. */
export interface Scrape {
  readonly state: MountState;
  readonly counters: Readonly<Record<string, number>>;
  readonly latencies: { bounds: readonly number[]; classes: number[]; count: number; sum: number };
  /** Bytes, as the server has them; null while there is none that answers. */
  readonly space: Readonly<Record<"meta" | "data", { total: number; free: number }>> | null;
}

/** The server is asked for space, and given this long. */
const SPACE_MS = 500;

export async function scrape(
  fs: MountedFs,
  session: SessionState,
  counters: Readonly<Record<string, number>>,
): Promise<Scrape> {
  const { classes, count, sum } = session.latencies;
  let space: Scrape["space"] = null;
  const asked = fs.link.request(CMD_STATFS, new Uint8Array(0)).then(async (answer) => {
    const st = NetStatfs.at(answer);
    const size = (total: number, free: number, unit: number) => ({
      total: total * unit,
      free: free * unit,
    });
    space = {
      meta: size(
        st.totalMetaBlocks,
        Math.max(0, st.freeMetaBlocks - await reservedMetaBlocks(fs)),
        LG_SIZE,
      ),
      data: size(st.totalDataBlocks, st.freeDataBlocks, SM_SIZE),
    };
  }).catch(() => {}); // No server: the next scrape may find one.
  await waitAtMost(fs.clock, SPACE_MS, asked);
  const latencies = { bounds: LATENCY_BOUNDS, classes: [...classes], count, sum };
  return { state: mountState(fs, session), counters, latencies, space };
}
