/**
 * Defines each of our mount options (interfaces §3.2) in one table. The table drives parsing, range
 * checks, remounting, the help text and docs/filesystem/mount-options.md.
 */

import { DEFAULT_DATA_FILL_TARGET } from "../../format/constants.ts";
import { IO_METHODS, type IoMethod } from "../io/device_queue.ts";
import type { Network } from "../io/networks.ts";
import {
  CACHE_RANGE,
  matching,
  parseAllowFrom,
  parseCacheSize,
  parseIoMethod,
  parseNumber,
  parseServerAddr,
} from "./option_values.ts";

/**
 * The options of one mount. The engine rereads an option at every use if it can change at run time.
 */
export interface MountOptions {
  /** POSIX ACLs are enforced and can be set. */
  acl: boolean;
  /** The networks from which clients may connect to this node's server. Empty means anywhere. */
  allowFrom: readonly Network[];
  /** Releasing, staging and punching offline data require CAP_SYS_ADMIN. */
  archiveRootOnly: boolean;
  /** The memory of all caches. Null chooses a size from the host's memory. */
  cacheBytes: number | null;
  /**
   * The file with the keys by which the cluster's mounts authenticate each other, or "" for none.
   */
  clusterKey: string;
  /** The longest time that a change stays uncommitted. As in ext4, 0 selects the default. */
  commitSeconds: number;
  /** Data preallocation in 4 KiB blocks. */
  dataPreallocBlocks: number;
  /** If true, preallocate only for sequential appends. If false, preallocate aligned regions. */
  dataPreallocContigOnly: boolean;
  /** How many inode numbers are used in each group of 1024 that shares a cluster lock. */
  inoAllocPerLock: number;
  ioMethod: IoMethod;
  /** `flock` and `fcntl` locks hold on this node only. */
  localLocks: boolean;
  /** Cluster locks beyond this number are given up when idle. */
  lockIdleCount: number;
  /**
   * Accepted for compatibility with the reference. It has no effect: our mounts never wait for a
   * log merge.
   */
  logMergeWaitTimeoutMs: number;
  /** Requests that take at least this many microseconds are logged. 0 logs none. */
  logRequestsUs: number;
  /** Path of the metadata device. */
  metadevPath: string;
  /** Average delay between scans for orphans, ms. */
  orphanScanDelayMs: number;
  /**
   * After all quorum members have died, a new leader waits this many ms for hosts that are still
   * booting before it fences them.
   */
  fenceBootWaitMs: number;
  /**
   * The leader fences a mount that blocks other mounts and has been silent, or unable to write to
   * the metadata device, for this many ms (at least 30 s). 0 means never.
   */
  evictTimeoutMs: number;
  /**
   * This quorum member starts an election after this many ms without a heartbeat from the leader.
   */
  quorumHeartbeatTimeoutMs: number;
  /**
   * A leader is replaced if it has not written to the metadata device for this many ms, although
   * this member could. 0 means never.
   */
  quorumDeviceTimeoutMs: number;
  /** This mount's quorum slot, or −1 if it is not a quorum member. */
  quorumSlotNr: number;
  /**
   * Makes the mount reject our own ioctls as unknown, to test programs that must also work with the
   * kernel module. It is set by the environment variable SCOUTFS_REFERENCE_IOCTLS, not by an
   * option.
   */
  referenceIoctls: boolean;
  /**
   * This host's address. Unless `quorumSlotNr` names a slot, the mount uses the quorum slot with
   * that address, or takes an open slot. Null if no address was given.
   */
  serverAddr: { addr: number; port: number } | null;
  /**
   * As the leader, this mount refills a client's data pool to at most this many blocks of 4 KiB. As
   * a client, it commits to get more when less than a sixteenth of that is left.
   */
  serverDataFillTarget: number;
  tcpKeepaliveTimeoutMs: number;
  /** `fstrim` also discards the free blocks of the metadata device. */
  trimMetadata: boolean;
  /** The administrator vouches that every former mount is dead. */
  assumeFenced: boolean;
  /**
   * The built-in fencing method, or "" for none. With "scsi", the mount registers with its disks,
   * and fences other mounts through SCSI persistent reservations.
   */
  fence: "" | "scsi";
  /** The command that fences a mount (`FenceHook` in net/fencing/agents.ts), or "" for none. */
  fenceRun: string;
  /** Arguments of `fenceRun`. */
  fenceRunArgs: string[];
  /** The ADDR:PORT at which Prometheus metrics are served, or "" to serve none. */
  metrics: string;
  /** Generic options (`ro`, `nosuid`, …), see generic_options.ts. */
  vfs: string[];
}

export const DEFAULT_MOUNT_OPTIONS: Readonly<MountOptions> = {
  acl: true,
  allowFrom: [],
  archiveRootOnly: false,
  cacheBytes: null,
  clusterKey: "",
  commitSeconds: 10,
  dataPreallocBlocks: 2048,
  dataPreallocContigOnly: true,
  inoAllocPerLock: 1024,
  ioMethod: "auto",
  localLocks: false,
  lockIdleCount: 10000,
  logMergeWaitTimeoutMs: 500,
  logRequestsUs: 0,
  metadevPath: "",
  orphanScanDelayMs: 10000,
  quorumHeartbeatTimeoutMs: 10000,
  quorumDeviceTimeoutMs: 40000,
  quorumSlotNr: -1,
  referenceIoctls: false,
  serverAddr: null,
  serverDataFillTarget: DEFAULT_DATA_FILL_TARGET,
  tcpKeepaliveTimeoutMs: 24000,
  trimMetadata: false,
  assumeFenced: false,
  fence: "",
  fenceBootWaitMs: 30000,
  evictTimeoutMs: 300000,
  fenceRun: "",
  metrics: "",
  fenceRunArgs: [],
  vfs: [],
};

export interface OptionRow {
  readonly name: string;
  /** The placeholder after `=` in the help. Absent for an option that takes no value. */
  readonly value?: string;
  /** The option's help text: one sentence without a full stop. */
  readonly help: string;
  /** True if giving the option twice is an error. */
  readonly once?: boolean;
  /**
   * Returns the option's current value. Present only if a running mount can change the option
   * (interfaces §4.2).
   */
  readonly live?: (options: MountOptions) => number;
  readonly parse: (text: string, before: MountOptions) => Partial<MountOptions>;
}

type NumberField = {
  [K in keyof MountOptions]: MountOptions[K] extends number ? K : never;
}[keyof MountOptions];

function number(
  name: string,
  field: NumberField,
  [min, max]: readonly [number, number],
  meaning: string,
  { value = "N", once = false, live = false } = {},
): OptionRow {
  const usual = DEFAULT_MOUNT_OPTIONS[field];
  const range = max < 2 ** 30 ? `${min} to ${max}` : `at least ${min}`;
  return {
    name,
    value,
    help: `${meaning} (${range}${usual < min ? "" : `, default ${usual}`})`,
    once,
    parse: (text) => ({ [field]: parseNumber(name, text, min, max) }),
    ...live && { live: (options) => options[field] },
  };
}

const flag = (name: string, help: string, set: Partial<MountOptions>): OptionRow => (
  { name, help, parse: () => set }
);

const ADDRESS = /^(\[[0-9a-fA-F:.]+\]|[^:\s]+):\d{1,5}$/;

/** The help lists the options in this order. */
export const OPTION_TABLE: readonly OptionRow[] = [
  {
    name: "metadev_path",
    value: "PATH",
    help: "the metadata device; required",
    parse: (text) => ({ metadevPath: matching("metadev_path", text, /./s, "a path") }),
  },
  number(
    "quorum_slot_nr",
    "quorumSlotNr",
    [0, 14],
    "the quorum slot of this host; without one the mount is only a client",
    { once: true },
  ),
  {
    name: "server_addr",
    value: "ADDRESS[:PORT]",
    help: "this host's IPv4 address: it gets that quorum slot, or claims an open one (port 24700)",
    parse: (text) => ({ serverAddr: parseServerAddr(text) }),
  },
  flag("acl", "POSIX ACLs are enforced and can be set (default)", { acl: true }),
  flag("noacl", "POSIX ACLs are ignored", { acl: false }),
  {
    name: "allow_from",
    value: "NET[+NET...]",
    help: "IPv4 networks or hosts that may be clients of this member's server (default all)",
    parse: (text, { allowFrom }) => ({ allowFrom: [...allowFrom, ...parseAllowFrom(text)] }),
  },
  flag("archive_root_only", "releasing, staging and punching file data take CAP_SYS_ADMIN", {
    archiveRootOnly: true,
  }),
  flag("assume_fenced", "you vouch that every mount the volume remembers is dead", {
    assumeFenced: true,
  }),
  {
    name: "cache_size",
    value: "SIZE",
    help: `memory of all caches (${CACHE_RANGE}, default an eighth of the memory up to 4G)`,
    parse: (text) => ({ cacheBytes: parseCacheSize(text) }),
  },
  {
    name: "cluster_key",
    value: "FILE",
    help: "keys that authenticate the cluster's messages (default: the key on the volume)",
    parse: (text) => ({ clusterKey: matching("cluster_key", text, /./s, "the path of a file") }),
  },
  number(
    "commit",
    "commitSeconds",
    [0, 3600],
    "the longest that a change stays uncommitted; 0 means the default",
    { value: "SECONDS", live: true },
  ),
  number(
    "data_prealloc_blocks",
    "dataPreallocBlocks",
    [1, 2 ** 52 - 1],
    "blocks of 4 KiB that are allocated ahead of writes",
    { live: true },
  ),
  {
    name: "data_prealloc_contig_only",
    value: "0|1",
    help: "allocate ahead only in files written from their beginning (default 1)",
    live: (options) => Number(options.dataPreallocContigOnly),
    parse: (text) => (
      { dataPreallocContigOnly: parseNumber("data_prealloc_contig_only", text, 0, 1) === 1 }
    ),
  },
  {
    name: "fence",
    value: "scsi",
    help: "fence by SCSI persistent reservations; every mount of the volume must have it",
    parse: (text) => {
      matching("fence", text, /^scsi$/, "the value scsi");
      return { fence: "scsi" };
    },
  },
  {
    name: "fence_run",
    value: "COMMAND",
    help: "absolute path of what is run to fence a dead mount",
    parse: (text) => (
      { fenceRun: matching("fence_run", text, /^\//, "the absolute path of a command") }
    ),
  },
  {
    name: "fence_run_args",
    value: "ARGS",
    help: "its arguments, separated by blanks",
    parse: (text) => ({ fenceRunArgs: text.split(/\s+/).filter((arg) => arg !== "") }),
  },
  number(
    "ino_alloc_per_lock",
    "inoAllocPerLock",
    [1, 1024],
    "inode numbers used of the 1024 that share a cluster lock",
    { live: true },
  ),
  {
    name: "io_method",
    value: IO_METHODS.join("|"),
    help: "how requests reach the devices (default auto)",
    parse: (text) => ({ ioMethod: parseIoMethod(text) }),
  },
  flag("local_locks", "flock and fcntl locks hold on this node only", { localLocks: true }),
  number(
    "lock_idle_count",
    "lockIdleCount",
    [32, 100000],
    "cluster locks that are kept although idle",
    { live: true },
  ),
  number(
    "log_merge_wait_timeout_ms",
    "logMergeWaitTimeoutMs",
    [100, 60000],
    "accepted for the reference; has no effect here",
    { live: true },
  ),
  number(
    "log_requests",
    "logRequestsUs",
    [0, 2 ** 31 - 1],
    "log each request that takes so long: 1 logs all, 0 none",
    { value: "MICROSECONDS", live: true },
  ),
  {
    name: "metrics",
    value: "ADDR:PORT",
    help: "serve Prometheus metrics there",
    parse: (text) => (
      { metrics: matching("metrics", text, ADDRESS, "an address and a port, as 127.0.0.1:9755") }
    ),
  },
  number(
    "orphan_scan_delay_ms",
    "orphanScanDelayMs",
    [100, 60000],
    "pause between searches for files that crashed mounts left deleted",
    { once: true, live: true },
  ),
  number(
    "quorum_heartbeat_timeout_ms",
    "quorumHeartbeatTimeoutMs",
    [2000, 60000],
    "silence of the leader after which an election begins",
    { live: true },
  ),
  number(
    "quorum_device_timeout_ms",
    "quorumDeviceTimeoutMs",
    [0, 3600000],
    "a leader that cannot write to the metadata device for this long, while other members can, is replaced; 0 means never",
    { live: true },
  ),
  number(
    "fence_boot_wait_ms",
    "fenceBootWaitMs",
    [0, 3600000],
    "after a power cut, how long the leader waits for the other hosts before it fences them",
  ),
  number(
    "evict_timeout_ms",
    "evictTimeoutMs",
    [0, 86400000],
    "the leader fences a node that blocks others and is silent or cannot write for this long, at least 30 s; 0 means never",
    { live: true },
  ),
  number(
    "server_data_fill_target",
    "serverDataFillTarget",
    [262144, 67108864],
    "the most free blocks of 4 KiB that the leader hands to a node at once",
    { live: true },
  ),
  number(
    "tcp_keepalive_timeout_ms",
    "tcpKeepaliveTimeoutMs",
    [3001, 2 ** 31 - 1],
    "silence after which a connection counts as lost",
  ),
  flag("trim_metadata", "fstrim also discards the free metadata blocks, from which fsck repairs", {
    trimMetadata: true,
  }),
];
