/**
 * How the isolates of a mount talk. Everybody has a mailbox (a pipe) but main, which gets ordinary
 * worker messages. What must not wait for main's event loop (quorum and server) goes directly.
 */

import type { CacheSizes } from "../../fs/engine/cache_sizes.ts";
import type { MountOptions } from "../../fs/engine/options.ts";
import type { ThreadStart } from "../../fs/sys/blocking_calls.ts";
import type { Scrape } from "./state.ts";
import type { Parting, Patience } from "../../net/departure.ts";
import type { ClusterKey, KeyRefusal } from "../../net/keys/keyring.ts";
import type { Slots } from "../../net/quorum/blocks.ts";
import type { Report } from "../../net/quorum/report.ts";
import type { ServerState } from "../../net/quorum/election.ts";
import { type Ipv4Addr } from "../../fs/io/env.ts";
import { type HealthSummary } from "../../net/health/summary.ts";

/** What every worker is started with. */
export interface WorkerInit {
  metaPath: string;
  dataPath: string;
  fsid: bigint;
  rid: bigint;
  options: MountOptions;
  keys: readonly ClusterKey[];
  caches: CacheSizes;
  /** Shared memory of what is counted (fs/io/counters.ts). */
  counters: SharedArrayBuffer;
  /** Shared word of the write gate. */
  gate: SharedArrayBuffer;
  /** Mounts whose death the administrator vouches for. */
  assumedDead: bigint[];
  /** Where records of mounts on this host are kept. */
  stateDir: string;
  /** Where fence requests are published. */
  runtimeDir: string;
  /** The receiver's own mailbox. */
  mailbox: number;
  /** Its number among the threads that count. */
  thread: number;
  /** Mailboxes to write to. */
  quorumBox: number;
  serverBox: number;
  fsBox: number;
}

/** The fs worker to the others: an administrator changed options of the running mount. */
export interface SetOptions {
  do: "setOptions";
  options: Partial<MountOptions>;
}

/** Main to all workers: the file of `cluster_key` has changed. */
export interface SetKeys {
  do: "setKeys";
  keys: readonly ClusterKey[];
}

/** Main to the fs worker: the kernel has mounted. */
export interface Serve {
  do: "serve";
  fd: number;
  /** The mount's number, MAJOR:MINOR. */
  device: string;
  source: string;
  blockDevice: boolean;
}

/** Main and the server worker to the fs worker. */
export type ToFs =
  | Serve
  /** The mount is asked to end, and may be killed before it has. */
  | { do: "commit" }
  /** Main will abort the connection, and that is an orderly unmount. */
  | { do: "expectCutOff" }
  /** For a scrape of the metrics. */
  | { do: "measure" }
  /** Calls that wait for offline data fail. */
  | { do: "endWaits" }
  /** Main has ended everything else: DESTROY need not wait any longer. */
  | { do: "released" }
  /** The process is to end once the filesystem is unmounted. */
  | { do: "hurry"; patience: Patience }
  /** server: the answer to "handOver". */
  | { do: "handedOver" }
  /** Leave the cluster without having been mounted. */
  | { do: "leave" };

/** The other isolates to the quorum worker. */
export type ToQuorum =
  /** fs: nobody listens at the address of the leader in this slot. */
  | { do: "leaderRefuses"; slot: number }
  /** server: this mount, its rid in hexadecimal, was fenced and reclaimed. */
  | { do: "fenced"; rid: string }
  /** server: a host asks for a slot. */
  | { do: "callRoll" }
  /** server: it has got one. */
  | { do: "slotGiven"; slots: Slots }
  /** server: the part of the next report that would not fit into one message with it. */
  | { do: "healthReported"; health: Report["health"] }
  | { do: "reported"; report: Report }
  | { do: "stop" }
  | { do: "serverState"; state: ServerState };

/** The other isolates to the server worker. */
export type ToServer =
  /** rids in hexadecimal, see ServerControl.start. */
  | { do: "start"; term: number; inherited: string[]; graceMs: number }
  /** fs: see Server.handOver. */
  | { do: "handOver" }
  /** fs: see Server.standBy. */
  | { do: "standBy"; term: number }
  /** main: see Server.retire. */
  | { do: "retire" }
  /** The answer to "callRoll". */
  | { do: "rollCalled"; silent: number[] }
  /** For `scoutfs status`. */
  | { do: "report" }
  | { do: "stop" };

/** Any worker to main. */
export type ToMain =
  | { is: "log"; line: string }
  /** The worker cannot begin, or cannot go on. */
  | { is: "failed"; errno: number; message: string }
  /** quorum: the slot is bound and recorded. fs: the root inode was read. */
  | { is: "ready" }
  /** fs: the term of the server that it is connected to has changed; 0: there is none. */
  | { is: "linked"; term: number }
  /** fs: it has answered the server's HEALTH. */
  | { is: "watched"; server: Ipv4Addr; term: number; summary: HealthSummary }
  /** server: the answer to "retire". */
  | { is: "retired" }
  /** server: follows "retired". */
  | { is: "fenceCommandsEnded" }
  /** server: a term could not begin. */
  | { is: "serverFailed"; errno: number; message: string }
  | { is: "keyRefused"; refusal: KeyRefusal }
  | { is: "shortOfThreads"; start: ThreadStart }
  | { is: "measured"; scrape: Scrape }
  | { is: "waitsEnded" }
  | { is: "cutOffExpected" }
  /** fs: the kernel's handshake is answered. */
  | { is: "serving" }
  /** The mount cannot come about, with this kernel or this cluster: it is given up in order. */
  | { is: "refused"; errno: number; message: string }
  /** fs: the kernel ends the session, or has. */
  | { is: "unmounting"; why: string }
  /** fs: the session is over, no request can come any more. */
  | { is: "ended" }
  /** fs: the last commit is durable. */
  | { is: "committed"; lostWrites: number }
  /** fs: the kernel's connection was aborted (umount -f). */
  | { is: "aborted" }
  /** fs: committed, and the quorum service may stop. */
  | { is: "stopped"; parting: Parting }
  /** fs: the connection is closed for good. */
  | { is: "parted" }
  /** quorum: ended. `accounted`: nobody has to fence this mount as a former leader. */
  | { is: "left"; accounted: boolean };
