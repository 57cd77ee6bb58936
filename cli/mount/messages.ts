/**
 * The messages between the threads of a mount. Each worker receives through a mailbox (a pipe), and
 * the main thread ("main") receives ordinary worker messages. Workers write directly to each
 * other's mailboxes, so that the quorum service and the server never wait for main's event loop.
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

/** The first message that each worker receives. */
export interface WorkerInit {
  metaPath: string;
  dataPath: string;
  fsid: bigint;
  rid: bigint;
  options: MountOptions;
  keys: readonly ClusterKey[];
  caches: CacheSizes;
  /** The shared memory of the event counters (fs/io/counters.ts). */
  counters: SharedArrayBuffer;
  /** The shared memory of the gate (fs/io/gate.ts). */
  gate: SharedArrayBuffer;
  /** The mounts that the administrator has declared dead with `assume_fenced`. */
  assumedDead: bigint[];
  /** Where records of mounts on this host are kept. */
  stateDir: string;
  /** Where fence requests are published. */
  runtimeDir: string;
  /** The receiver's own mailbox. */
  mailbox: number;
  /** The receiver's index in the shared counters. */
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
  /** The mount's device number, MAJOR:MINOR. */
  device: string;
  source: string;
  blockDevice: boolean;
}

/** Messages to the fs worker. They come from main, unless a comment says otherwise. */
export type ToFs =
  | Serve
  /** Commit now: the mount was asked to end, and may be killed before it has unmounted. */
  | { do: "commit" }
  /** Main is about to abort the FUSE connection. Treat that as an orderly unmount. */
  | { do: "expectCutOff" }
  /** Collect the values for a scrape of the metrics. */
  | { do: "measure" }
  /** Tell whether the kernel may hold stores to mappings that have not reached the mount. */
  | { do: "findStores" }
  /** Fail the calls that wait for offline data or for space. */
  | { do: "endWaits" }
  /** Main has stopped the rest of the mount, so DESTROY can be answered. */
  | { do: "released" }
  /** The process was asked to end, so limit the time for leaving the cluster. */
  | { do: "hurry"; patience: Patience }
  /** From the server worker: the answer to "handOver". */
  | { do: "handedOver" }
  /** Leave the cluster without having been mounted. */
  | { do: "leave" };

/** Messages to the quorum worker. */
export type ToQuorum =
  /** From the fs worker: the leader in this slot refuses connections. */
  | { do: "leaderRefuses"; slot: number }
  /** From the server worker: the mount with this hexadecimal rid was fenced and reclaimed. */
  | { do: "fenced"; rid: string }
  /** From the server worker: a host asks for a slot, so find out which members are silent. */
  | { do: "callRoll" }
  /** From the server worker: a host has been given a slot. */
  | { do: "slotGiven"; slots: Slots }
  /**
   * From the server worker: the health part of the next report. The whole report could be too big
   * for one message.
   */
  | { do: "healthReported"; health: Report["health"] }
  | { do: "reported"; report: Report }
  | { do: "stop" }
  | { do: "serverState"; state: ServerState };

/** Messages to the server worker. */
export type ToServer =
  /**
   * From the quorum worker: start the server (ServerControl.start). The rids in `inherited` are
   * hexadecimal.
   */
  | { do: "start"; term: number; inherited: string[]; graceMs: number }
  /** From the fs worker: this mount is leaving, so pause the others (Server.handOver). */
  | { do: "handOver" }
  /** From the fs worker: accept probes of this member's port (Server.standBy). */
  | { do: "standBy"; term: number }
  /** From main: stop accepting probes for good (Server.retire). */
  | { do: "retire" }
  /**
   * From the quorum worker: the lapses of all other members that write disk heartbeats, after a
   * successful round. A healthy member's lapse is 0. The rids are hexadecimal.
   */
  | { do: "noteLapses"; lapses: { rid: string; ms: number }[] }
  /** The answer to "callRoll". */
  | { do: "rollCalled"; silent: number[] }
  /** From the quorum worker: send a report for `scoutfs status`. */
  | { do: "report" }
  | { do: "stop" };

/** Messages from the workers to main. */
export type ToMain =
  | { is: "log"; line: string }
  /** The worker cannot begin, or cannot go on. */
  | { is: "failed"; errno: number; message: string }
  /** The failure that follows is damage to the volume, so the mount will not be started again. */
  | { is: "damaged" }
  /**
   * The quorum worker has bound and recorded its slot, or the fs worker has read the root inode.
   */
  | { is: "ready" }
  /** The fs worker is now connected to the server of this term. Term 0 means no connection. */
  | { is: "linked"; term: number }
  /** The fs worker has answered the server's HEALTH request. */
  | { is: "watched"; server: Ipv4Addr; term: number; summary: HealthSummary }
  /** The server worker's answer to "retire". */
  | { is: "retired" }
  /** The server worker's fence commands have all ended. This message follows "retired". */
  | { is: "fenceCommandsEnded" }
  /** The server could not start for a term. */
  | { is: "serverFailed"; errno: number; message: string }
  | { is: "keyRefused"; refusal: KeyRefusal }
  | { is: "shortOfThreads"; start: ThreadStart }
  | { is: "measured"; scrape: Scrape }
  | { is: "storesFound"; mayExist: boolean }
  | { is: "waitsEnded" }
  | { is: "cutOffExpected" }
  /** The fs worker has answered the kernel's handshake. */
  | { is: "serving" }
  /** The kernel or the cluster does not accept this mount, so main cancels it in an orderly way. */
  | { is: "refused"; errno: number; message: string }
  /** The kernel is ending the FUSE session, or has ended it. */
  | { is: "unmounting"; why: string }
  /** The FUSE session is over, so no more requests can arrive. */
  | { is: "ended" }
  /** The last commit is durable. */
  | { is: "committed"; lostWrites: number }
  /** The FUSE connection was aborted, as by `umount -f`. */
  | { is: "aborted" }
  /** The fs worker has committed, and the quorum service may stop. */
  | { is: "stopped"; parting: Parting }
  /** The fs worker has closed its connection to the server for good. */
  | { is: "parted" }
  /**
   * The quorum service has ended. If `accounted`, nobody has to fence this mount as a former
   * leader.
   */
  | { is: "left"; accounted: boolean };
