/**
 * How often things happened in a mount since it began (interfaces §16). The threads of a mount share the
 * memory; each adds to numbers of its own, so that none is lost, and readers sum them up. An addition
 * costs some nanoseconds: for what happens once a block, a commit, a message or a deleted inode, not for each item.
 */

/** The reference's names, for what is counted here. */
export const COUNTERS = [
  "inode_deleted",
  "log_merge_complete",
  "log_merge_no_finalized",
  "log_merge_start",
  "net_recv_messages",
  "net_send_messages",
  "orphan_scan",
  "orphan_scan_attempts",
  "orphan_scan_empty",
  "orphan_scan_error",
  "orphan_scan_item",
  "quorum_elected",
  "reclaimed_open_logs",
  "server_commit_worker",
  "srch_compact_error",
  "srch_rotate_log",
  "srch_search_xattrs",
  "statfs",
] as const;
export type CounterName = typeof COUNTERS[number];

/** Threads that count: filesystem, server, quorum. */
const THREADS = 3;
const INDEX = new Map<string, number>(COUNTERS.map((name, i) => [name, i]));

export class Counters {
  readonly #all: Float64Array<SharedArrayBuffer>;
  readonly #own: Float64Array<SharedArrayBuffer>;

  static makeShared(): SharedArrayBuffer {
    return new SharedArrayBuffer(THREADS * COUNTERS.length * Float64Array.BYTES_PER_ELEMENT);
  }

  /** `thread`: 0, 1 or 2; no two threads have the same. */
  constructor(shared = Counters.makeShared(), thread = 0) {
    this.#all = new Float64Array(shared);
    const length = COUNTERS.length;
    this.#own = this.#all.subarray(thread * length, (thread + 1) * length);
  }

  add(name: CounterName, by = 1): void {
    this.#own[INDEX.get(name)!]! += by;
  }

  /** Of all threads. */
  value(name: CounterName): number {
    let sum = 0;
    for (let i = INDEX.get(name)!; i < this.#all.length; i += COUNTERS.length) sum += this.#all[i]!;
    return sum;
  }
}
