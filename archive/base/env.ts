/**
 * Defines `ArchiveEnv`, through which the archive reaches everything outside itself: the volume,
 * the targets, the spool and the clock. `host/env.ts` builds the real environment, and the tests
 * substitute a simulated one.
 */

import type { DatabaseSync } from "node:sqlite";
import type { Random } from "../../fs/io/env.ts";
import type { Volume } from "../../fs/live/volume.ts";
import type { TimeZone } from "./policy/times.ts";
import type { Hashers } from "./hasher.ts";
import type { OpenSource } from "./import_source.ts";
import type { Monitor } from "./monitor.ts";
import type { Policy } from "./policy/policy.ts";
import type { AgentProgress } from "./progress.ts";
import type { ByteSource, Target } from "./target.ts";

export interface ArchiveClock {
  /** Returns whole milliseconds since 1970. The time can jump forward or backward. */
  now(): number;
  /**
   * Returns whole milliseconds on a clock that nobody can set, for pauses, deadlines and durations.
   * Its origin is long ago and differs between processes, so never store or send a reading.
   */
  monotonic(): number;
  /** Waits for `ms`. If `ArchiveEnv.signal` aborts, the wait rejects with the signal's reason. */
  sleep(ms: number): Promise<void>;
}

/** A scratch file without a name, so nothing is left of it when its process ends. */
export interface SpoolFile extends Pick<ByteSource, "read">, Disposable {
  write(data: Uint8Array, offset: number): Promise<void>;
}

/** A database that outlives its process, and that other processes of this host may have open. */
export interface KeptDatabase extends Disposable {
  /** The name by which error messages refer to the database. */
  readonly name: string;
  /**
   * Identifies the database's folder among all folders of all hosts. Rebuilding the database does
   * not change this value.
   */
  readonly place: string;
  readonly sqlite: DatabaseSync;
  /** Closes and deletes the database. The next process to open it gets an empty one. */
  discard(): void;
}

/** This host's scratch space, which holds nothing irreplaceable. Failures are `SpoolError`s. */
export interface Spool {
  freeBytes(): number;
  create(): SpoolFile;
  /** Creates an empty temporary database on disk, which is deleted when it is closed. */
  database(): DatabaseSync;
  keptDatabase(name: string): KeptDatabase;
  /**
   * Acquires a lock among the processes of this host. These locks only avoid duplicate work: the
   * safety of the data never depends on them.
   */
  lock(name: string): Promise<Disposable>;
}

export interface ArchiveEnv {
  readonly policy: Policy;
  readonly volume: Volume;
  /** The targets by name, in the order of the configuration. */
  readonly targets: ReadonlyMap<string, Target>;
  readonly openSource: OpenSource;
  readonly spool: Spool;
  readonly hashers: Hashers;
  readonly clock: ArchiveClock;
  /** The time zone in which messages show times. */
  readonly zone: TimeZone;
  readonly random: Random;
  readonly monitor: Monitor;
  readonly progress: AgentProgress;
  /**
   * Aborting this signal ends long work between two steps. The abort reason is never an `FsError`,
   * so no code mistakes it for the failure of a file or a target.
   */
  readonly signal: AbortSignal;
  /**
   * Returns the current configuration. Only a process that can reload its configuration has this
   * function. An environment itself never changes, so work keeps its configuration unless it asks
   * for the current one. Work under two configurations can run side by side as safely as work in
   * two processes.
   */
  readonly inForce?: () => Configured;
  /**
   * Returns the inode numbers of those paths of this host that lead into the volume. Throws if a
   * path below the mount point has never been looked up successfully. Only a volume that is mounted
   * on this host has this function.
   */
  readonly inodesAmong?: (paths: readonly string[]) => Promise<ReadonlySet<number>>;
}

/**
 * The parts of an environment that depend on the configuration. Each reload creates a new `policy`
 * object.
 */
export type Configured = Pick<ArchiveEnv, "policy" | "targets" | "spool">;

export const policyInForce = (env: ArchiveEnv): Policy => (env.inForce?.() ?? env).policy;

/**
 * Whether the configuration was reloaded after `env` was created. Long work can check this between
 * its steps, and stop so that it is restarted with the new configuration.
 */
export const isOutdated = (env: ArchiveEnv): boolean => policyInForce(env) !== env.policy;

/** Returns `env` with the current configuration. */
export const renewed = <T extends ArchiveEnv>(env: T): T =>
  isOutdated(env) ? { ...env, ...env.inForce!() } : env;

/** The environment of work that only reads the targets, and so can run without the volume. */
export interface ReadingEnv extends Omit<ArchiveEnv, "volume"> {
  readonly volume?: Volume;
}

/** 64 random bits as 16 hexadecimal digits. */
export const newId = (random: Random): string => random.u64().toString(16).padStart(16, "0");
