/**
 * Mount options (interfaces §3.2): defaults, ranges, parsing, and what /proc/mounts-like listings
 * show.
 */

import { EINVAL, ERANGE } from "../../format/errno.ts";
import { FsError } from "../io/errors.ts";
import { type Network, parseIpv4, parseNetwork } from "../io/networks.ts";
import {
  BALANCED_BYTES,
  cacheSizes,
  type EngineLimits,
  MAX_CACHE_BYTES,
  MIN_CACHE_BYTES,
} from "./cache_sizes.ts";
import { isGenericFlag, isGenericOption, splitOptions } from "./generic_options.ts";
import { IO_METHODS, type IoMethod } from "../io/device_queue.ts";

/** Options of one mount. The engine reads those that may change at run time at every use. */
export interface MountOptions {
  /** POSIX ACLs are enforced and can be set. */
  acl: boolean;
  /** Where the clients of this member's server may be; none: anywhere. */
  allowFrom: readonly Network[];
  /** Release, stage and punch take CAP_SYS_ADMIN. */
  archiveRootOnly: boolean;
  /** Memory of all caches; null: by the memory of the host. */
  cacheBytes: number | null;
  /** File of the keys by which the cluster's mounts know each other; "": none. */
  clusterKey: string;
  /** The longest that a change stays uncommitted; 0: the default, as in ext4. */
  commitSeconds: number;
  /** Data preallocation in 4 KiB blocks. */
  dataPreallocBlocks: number;
  /** Preallocate only for streaming appends; else aligned regions. */
  dataPreallocContigOnly: boolean;
  /** Inode numbers used out of each lock group of 1024. */
  inoAllocPerLock: number;
  ioMethod: IoMethod;
  /** `flock` and `fcntl` locks hold on this node only. */
  localLocks: boolean;
  /** Cluster locks beyond this number are given up when idle. */
  lockIdleCount: number;
  /** Accepted for the reference: here no mount waits for a log merge. ms */
  logMergeWaitTimeoutMs: number;
  /** Path of the metadata device. */
  metadevPath: string;
  /** Average delay between scans for orphans, ms. */
  orphanScanDelayMs: number;
  /** Silence after which this quorum member starts an election, ms. */
  quorumHeartbeatTimeoutMs: number;
  /** −1: not a quorum member. */
  quorumSlotNr: number;
  /** This host's address, to find or claim its quorum slot by; null: `quorumSlotNr` says it. */
  serverAddr: { addr: number; port: number } | null;
  tcpKeepaliveTimeoutMs: number;
  /** The administrator vouches that every former mount is dead. */
  assumeFenced: boolean;
  /** Command that fences a mount (net/fencing/agents.ts, FenceHook); "": none. */
  fenceRun: string;
  /** Arguments of `fenceRun`. */
  fenceRunArgs: string[];
  /** ADDR:PORT where Prometheus metrics are served; "": nowhere. */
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
  metadevPath: "",
  orphanScanDelayMs: 10000,
  quorumHeartbeatTimeoutMs: 10000,
  quorumSlotNr: -1,
  serverAddr: null,
  tcpKeepaliveTimeoutMs: 24000,
  assumeFenced: false,
  fenceRun: "",
  metrics: "",
  fenceRunArgs: [],
  vfs: [],
};

export type { EngineLimits };
export const DEFAULT_ENGINE_LIMITS: Readonly<EngineLimits> = cacheSizes(BALANCED_BYTES);

type NumberField = {
  [K in keyof MountOptions]: MountOptions[K] extends number ? K : never;
}[keyof MountOptions];

interface NumberOption {
  readonly field: NumberField;
  readonly min: number;
  readonly max: number;
  /** Giving it twice is an error. */
  readonly once?: boolean;
}

const NUMBERS = new Map<string, NumberOption>([
  ["commit", { field: "commitSeconds", min: 0, max: 3600 }],
  ["data_prealloc_blocks", { field: "dataPreallocBlocks", min: 1, max: 4503599627370495 }],
  ["ino_alloc_per_lock", { field: "inoAllocPerLock", min: 1, max: 1024 }],
  ["lock_idle_count", { field: "lockIdleCount", min: 32, max: 100000 }],
  ["log_merge_wait_timeout_ms", { field: "logMergeWaitTimeoutMs", min: 100, max: 60000 }],
  ["orphan_scan_delay_ms", { field: "orphanScanDelayMs", min: 100, max: 60000, once: true }],
  ["quorum_heartbeat_timeout_ms", { field: "quorumHeartbeatTimeoutMs", min: 2000, max: 60000 }],
  ["quorum_slot_nr", { field: "quorumSlotNr", min: 0, max: 14, once: true }],
  ["tcp_keepalive_timeout_ms", { field: "tcpKeepaliveTimeoutMs", min: 3001, max: 2147483647 }],
]);

/**
 * Parses `name=value,flag,…`. Throws FsError (EINVAL or ERANGE) with one line that names the
 * option. `metadev_path` is checked by `requireMetadev`.
 */
export function parseMountOptions(text: string): MountOptions {
  const options: MountOptions = { ...DEFAULT_MOUNT_OPTIONS, fenceRunArgs: [], vfs: [] };
  const seen = new Set<string>();
  for (const part of splitOptions(text)) {
    if (part === "") continue;
    const eq = part.indexOf("=");
    const name = eq < 0 ? part : part.slice(0, eq);
    const value = eq < 0 ? null : part.slice(eq + 1);
    const number = NUMBERS.get(name);
    if (number !== undefined) {
      if (number.once === true && seen.has(name)) {
        throw new FsError(EINVAL, `mount option ${name} is given twice`);
      }
      options[number.field] = parseNumber(name, value, number.min, number.max);
    } else if (name === "data_prealloc_contig_only") {
      options.dataPreallocContigOnly = parseNumber(name, value, 0, 1) === 1;
    } else if (name === "metadev_path") {
      if (value === null || value === "") {
        throw new FsError(EINVAL, "mount option metadev_path needs a path");
      }
      options.metadevPath = value;
    } else if (name === "cache_size") {
      options.cacheBytes = parseCacheSize(value ?? "");
    } else if (name === "cluster_key") {
      if (value === null || value === "") {
        throw new FsError(EINVAL, "mount option cluster_key needs the path of a file");
      }
      options.clusterKey = value;
    } else if (name === "io_method") {
      options.ioMethod = parseIoMethod(value);
    } else if (name === "server_addr") {
      options.serverAddr = parseServerAddr(value ?? "");
    } else if (name === "allow_from") {
      options.allowFrom = [...options.allowFrom, ...parseAllowFrom(value ?? "")];
    } else if (name === "fence_run") {
      if (value === null || !value.startsWith("/")) {
        throw new FsError(EINVAL, "mount option fence_run needs the absolute path of a command");
      }
      options.fenceRun = value;
    } else if (name === "metrics") {
      if (value === null || !/^(\[[0-9a-fA-F:.]+\]|[^:\s]+):\d{1,5}$/.test(value)) {
        throw new FsError(
          EINVAL,
          "mount option metrics needs an address and a port, as 127.0.0.1:9755",
        );
      }
      options.metrics = value;
    } else if (name === "fence_run_args") {
      options.fenceRunArgs = (value ?? "").split(/\s+/).filter((arg) => arg !== "");
    } else if (isGenericOption(part)) {
      options.vfs.push(part);
    } else if (value !== null) {
      throw unknown(name, true);
    } else if (name === "acl" || name === "noacl") {
      options.acl = name === "acl";
    } else if (name === "archive_root_only") {
      options.archiveRootOnly = true;
    } else if (name === "local_locks") {
      options.localLocks = true;
    } else if (name === "assume_fenced") {
      options.assumeFenced = true;
    } else {
      throw unknown(name, false);
    }
    seen.add(name);
  }
  return options;
}

class UnknownOption extends FsError {}

function unknown(name: string, valued: boolean): FsError {
  const flags = ["acl", "noacl", "archive_root_only", "assume_fenced", "local_locks"];
  const flag = flags.includes(name) || isGenericFlag(name);
  return valued && flag
    ? new FsError(EINVAL, `mount option ${name} takes no value`)
    : new UnknownOption(EINVAL, `unknown mount option ${JSON.stringify(name)}`);
}

/** Is there an option of this word's name? A wrong value throws, as in `parseMountOptions`. */
export function isKnownOption(word: string): boolean {
  try {
    parseMountOptions(word);
    return true;
  } catch (e) {
    if (e instanceof UnknownOption) return false;
    throw e;
  }
}

/** Bytes, or a number with K, M or G. */
function parseCacheSize(text: string): number {
  const [, digits, unit = "B"] = /^(\d+(?:\.\d+)?)(?:([KMG])(?:i?B)?)?$/i.exec(text) ?? [];
  const bytes = Math.floor(Number(digits) * 1024 ** "BKMG".indexOf(unit.toUpperCase()));
  if (bytes >= MIN_CACHE_BYTES && bytes <= MAX_CACHE_BYTES) return bytes;
  const range = `${MIN_CACHE_BYTES / 2 ** 20}M to ${MAX_CACHE_BYTES / 2 ** 30}G`;
  throw new FsError(
    EINVAL,
    `mount option cache_size: ${JSON.stringify(text)} is no size from ${range}`,
  );
}

function parseIoMethod(text: string | null): IoMethod {
  const method = IO_METHODS.find((known) => known === text);
  if (method !== undefined) return method;
  throw new FsError(EINVAL, `mount option io_method needs one of ${IO_METHODS.join(", ")}`);
}

/** Joined by `+`, since a comma ends the option. */
function parseAllowFrom(text: string): Network[] {
  return text.split("+").map((part) => {
    const network = parseNetwork(part);
    if (network !== null) return network;
    throw new FsError(
      EINVAL,
      `mount option allow_from: ${JSON.stringify(part)} is no IPv4 network, such as 10.0.0.0/24`,
    );
  });
}

/** Port of members that were given none; below those of outgoing connections. */
const DEFAULT_PORT = 24700;

/** `ADDRESS` or `ADDRESS:PORT`. */
function parseServerAddr(text: string): { addr: number; port: number } {
  const [, host = "", digits = DEFAULT_PORT] = /^([^:]*)(?::(\d{1,5}))?$/.exec(text) ?? [];
  const addr = parseIpv4(host), port = Number(digits);
  if (addr === null || addr >>> 24 === 0 || addr >>> 24 >= 224) {
    throw new FsError(
      EINVAL,
      `mount option server_addr: ${JSON.stringify(text)} is no IPv4 address`,
    );
  }
  if (port < 1 || port > 65534) {
    throw new FsError(EINVAL, `mount option server_addr: ${port} is no port for a server`);
  }
  return { addr, port };
}

/** Throws EINVAL when the metadata device was not named. */
export function requireMetadev(options: MountOptions): void {
  if (options.metadevPath === "") {
    throw new FsError(EINVAL, "the mount option metadev_path=PATH is required");
  }
}

const LIVE = [
  "data_prealloc_blocks",
  "ino_alloc_per_lock",
  "lock_idle_count",
  "log_merge_wait_timeout_ms",
  "orphan_scan_delay_ms",
  "quorum_heartbeat_timeout_ms",
];
const CONTIG_ONLY = "data_prealloc_contig_only";

/** The options that can be changed while mounted (interfaces §4.2). */
export const liveOptionNames: readonly string[] = [...LIVE, CONTIG_ONLY];

/** The value of one of `liveOptionNames`. */
export const liveOption = (options: MountOptions, name: string): number =>
  name === CONTIG_ONLY ? Number(options.dataPreallocContigOnly) : options[NUMBERS.get(name)!.field];

/** Changes one of `liveOptionNames`; returns what changed. Throws as `parseMountOptions`. */
export function setLiveOption(
  options: MountOptions,
  name: string,
  text: string,
): Partial<MountOptions> {
  const number = NUMBERS.get(name);
  const change: Partial<MountOptions> = number === undefined
    ? { dataPreallocContigOnly: parseNumber(name, text, 0, 1) === 1 }
    : { [number.field]: parseNumber(name, text, number.min, number.max) };
  Object.assign(options, change);
  return change;
}

/** Decimal, 0x hexadecimal or 0 octal. */
function parseNumber(name: string, text: string | null, min: number, max: number): number {
  if (text === null || text === "") {
    throw new FsError(EINVAL, `mount option ${name} needs a number`);
  }
  let n = NaN;
  if (/^0[xX][0-9a-fA-F]+$/.test(text)) n = Number(text);
  else if (/^0[0-7]*$/.test(text)) n = parseInt(text, 8);
  else if (/^[1-9][0-9]*$/.test(text)) n = Number(text);
  if (Number.isNaN(n)) {
    throw new FsError(EINVAL, `mount option ${name}: ${JSON.stringify(text)} is not a number`);
  }
  if (!Number.isSafeInteger(n)) {
    throw new FsError(ERANGE, `mount option ${name}: ${text} is too large`);
  }
  if (n < min || n > max) {
    throw new FsError(EINVAL, `mount option ${name}: ${n} is not between ${min} and ${max}`);
  }
  return n;
}

/**
 * The options as /proc/mounts shows them in the reference (interfaces §3.3), without a leading
 * comma.
 */
export function showMountOptions(o: MountOptions): string {
  const shown: string[] = [];
  if (o.acl) shown.push("acl");
  shown.push(`data_prealloc_blocks=${o.dataPreallocBlocks}`);
  shown.push(`data_prealloc_contig_only=${o.dataPreallocContigOnly ? 1 : 0}`);
  shown.push(`ino_alloc_per_lock=${o.inoAllocPerLock}`);
  shown.push(`metadev_path=${o.metadevPath}`);
  if (!o.acl) shown.push("noacl");
  shown.push(`orphan_scan_delay_ms=${o.orphanScanDelayMs}`);
  if (o.quorumSlotNr >= 0) shown.push(`quorum_slot_nr=${o.quorumSlotNr}`);
  shown.push(`tcp_keepalive_timeout_ms=${o.tcpKeepaliveTimeoutMs}`);
  return shown.join(",");
}
