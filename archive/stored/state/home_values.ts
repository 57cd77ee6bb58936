/**
 * Lists the keys of `Home`, and the type of each value. The values are stored in volumes and read
 * by agents of other versions, so a key must keep its name and meaning. Times are milliseconds
 * since 1970. A target's id is the id in its label.
 */

import type { Position } from "../../../fs/live/volume.ts";
import type { Problem } from "../../base/job_result.ts";
import type { PointHead } from "../catalog/documents.ts";

export interface HomeValues {
  /** The archive's id. */
  "id": string;
  "era": number;
  /** The format that the volume writes to the archive. If absent, the format is 1. */
  "format": number;
  /** True if the volume has adopted the archive, and may lack some of the archive's files. */
  "partial": boolean;
  "dropped": Dropped;
  /** Written only to test whether the volume can be changed. */
  "probe": number;

  /** The id of the target with this name. */
  [key: `target.${string}`]: string;
  /**
   * The random `claim` in the label that this volume has stored on the target with this id. It
   * proves that the volume owns the target (ownership.ts).
   */
  [key: `claim.${string}`]: string;
  /**
   * When the volume began to store a point. The key ends in the target's id, the head's number and
   * the point's id.
   */
  [key: `begun.${string}`]: number;
  /** By target id: the key of the pack that was stored last (last_stored.ts). */
  [key: `stored.${string}`]: string | null;
  /** By target id: the random id of the drain that has emptied the target (store_fence.ts). */
  [key: `drained.${string}`]: string | null;
  /** By target id: each list of public keys that objects there were encrypted for (used_keys.ts). */
  [key: `keys.${string}`]: readonly (readonly string[])[];
  /** By target id: the checksum of the configuration that was stored there last. */
  [key: `configuration.${string}`]: string;
  /**
   * The checksum of the target's listing at the last `restore --all`. The key ends in the target's
   * id. The value is empty if a restore has yet to read the target (unread.ts).
   */
  [key: `restored.${string}`]: string;
  /**
   * By target id: the checksum of the target's listing when the first `restore --all` began. Null
   * once the volume has adopted the target (restore/coverage.ts).
   */
  [key: `seen.${string}`]: string | null;
  /** By era: the ids of the last points that this volume wrote in the era (restore/own_eras.ts). */
  [key: `ended.${number}`]: readonly string[];
  /**
   * By era: set if another copy of this volume, such as a snapshot, has stored packs in the era.
   */
  [key: `forked.${number}`]: true;
  /**
   * The result of one part of the last `restore --all`, if that restore was divided among several
   * nodes (restore/shares.ts). The key ends in the part's number.
   */
  [key: `share.${number}`]: { readonly plan: string; readonly isWhole: boolean };

  /** By target id: the newest point on the target (points/chain.ts). */
  [key: `chain.${string}`]: Tip | null;
  [key: `catalog.loss.${string}`]: Loss | null;
  /** When the catalog was last known to be current on some target. */
  "catalog.time": number;
  /**
   * By target id: the time and meta_seq of the newest state that a tape target's cartridges can
   * restore (points/restorable.ts).
   */
  [key: `catalog.saved.${string}`]: { readonly time: number; readonly seq: number };
  "catalog.serial": number;
  "catalog.fence": string;
  "catalog.census": { readonly at: number; readonly tookMs: number; readonly inodes: number };
  /** The inodes that could not be recorded. Each new point tries them again. */
  "catalog.failed": number[];
  /** The message of the last damage that indexing has found in the catalog. */
  "index.loss": string;
  "catalog.audit": AuditCursor;
  /**
   * The inodes for which the audit found that the catalog differs from the volume. The next restore
   * point reads them again.
   */
  "catalog.suspects": number[];

  /** Written only to begin a transaction (barrier.ts). */
  "copy.tick": number;
  /** Notes that all changes up to the data_seq `seq` had been written by the time `at`. */
  "copy.mark": Moment;
  /**
   * The time and committed data_seq of the last finished check for changed files. That check
   * records since when each file has been waiting for a copy (copy/ages.ts).
   */
  "copy.look": Moment;
  "copy.over_quota": boolean;
  "copy.rules": RulesScan;
  "offline.cursor": OfflineCursor;
  /**
   * The expected sum of the pack records' fingerprints, for each folder of records. The sum is null
   * if the folder lacks a record or has an unreadable one (record_folders.ts).
   */
  "tally.folders": Readonly<Record<string, number | null>>;
  /** The next folder of records to audit, and the time and duration of the last folder's audit. */
  "tally.audit": { readonly next: number; readonly at: number; readonly tookMs: number };
  /** A random text, which is changed to tell the agents that a stage request has changed. */
  "requests.changed": string;
  /** The meta_seq up to which the S3 gateway's flags have been handled (sam_flags.ts). */
  "gateway.cursor": number;
  /**
   * The first position in meta_seq that has not been checked for pins. Null if there are no pins.
   */
  "pins.cursor": Position | null;

  /** The `catalog.keep` below which nothing is reclaimed unasked (reclaim/shortened_keep.ts). */
  "reclaim.keep": number;
  /** Set once the periods in the stored configurations need no longer be compared with it. */
  "reclaim.keep.accepted": true;
  /** When the keeper last reclaimed. */
  "reclaim.at": number;
  /** When the keeper is to resume reclaiming, for the packs that it postponed. */
  "reclaim.resume": number | null;
  /**
   * The last reclaiming pass that read the whole catalog and listed all targets. `at` is its start.
   */
  "reclaim.audit": {
    readonly at: number;
    readonly tookMs: number;
    /** The problems that the pass has left unsolved. Older versions omit this field. */
    readonly problems?: readonly StoredProblem[];
  };
  /** When the keeper last verified the whole catalog, or first found that there is a catalog. */
  "verify.catalog": number;
  /** The keeper's last reclaiming pass, if it failed (verify/failed_passes.ts). */
  "reclaim.failed": FailedPass | null;
  /** The keeper's last pass of verifying the catalog, if it failed. */
  "verify.failed": FailedPass | null;
  /** By target id: how far the target's object locks have been extended (reclaim/locks.ts). */
  [key: `locks.${string}`]: LockState;
  /** By target id: true if some objects were stored without their locks (short_locks.ts). */
  [key: `unlocked.${string}`]: boolean;
  /** By target id: true if the keys may not list unfinished uploads (left_uploads.ts). */
  [key: `unswept.${string}`]: boolean;

  /**
   * How often a tree index has been updated (stored/tree/update.ts). The key ends in a hash of the
   * index's host and folder.
   */
  [key: `tree.${string}`]: number;

  /** By target id: the target's last rehearsal (rehearsals.ts). */
  [key: `rehearsal.${string}`]: Rehearsal;
  /** Daily totals of the users' files, oldest first, for the report (growth.ts). */
  "growth.tree": readonly TreeSample[];
  /** Daily totals of the space used on the data device and the targets, oldest first. */
  "growth.storage": readonly StorageSample[];

  /** A random text, which is changed to ask all agents what they are doing (nodes/activity.ts). */
  "top.asked": string;
  /** By agent id: the status that the agent publishes to the other agents. */
  [key: `agent.${string}`]: RosterEntry;
}

/** A time, and the data_seq that was committed then. */
export interface Moment {
  readonly at: number;
  readonly seq: number;
}

/**
 * The progress of the scan that applies a set of rules to all files (copy/changed_rules.ts). `key`
 * is the hash of those rules.
 */
export interface RulesScan {
  readonly key: string;
  /** Each rule's `namedMount`, which `key` does not cover. Older versions omit this field. */
  readonly namedMounts?: string | undefined;
  /**
   * The rules' `keep_online` settings, which `key` does not cover. Older versions omit this field
   * and the next two.
   */
  readonly keptOnline?: string | undefined;
  /**
   * The names of the attributes that asked for files to be evaluated again, and that this scan
   * satisfies (the *marks* of rules.ts).
   */
  readonly marks?: readonly string[];
  /** The inodes that the scan has passed but could not read. */
  unread?: readonly number[];
  /** The scan's next position in data_seq, or null if the scan has ended. */
  next: Position | null;
  /** The bytes that the scan has asked to be downloaded from buckets. */
  downloaded: number;
  /**
   * The number and size of the files for which the scan has withheld the new copies that the rules
   * require.
   */
  held: { readonly files: number; readonly bytes: number };
}

/** The newest restore point on a target (points/chain.ts). */
export type Tip = Pick<PointHead, "era" | "id" | "seq" | "serial" | "partial"> & {
  readonly nr: number;
};

export interface AuditCursor {
  readonly began: number;
  /**
   * Where the audit resumes: a position in meta_seq in its first phase, and an inode of the catalog
   * in its second. Null if the audit has ended.
   */
  readonly next: Position | { readonly ino: number } | null;
}

export interface LockState {
  /** The expiry time to which the last completed round extended the object locks. */
  readonly until: number | null;
  /** The first object that the last listing found to be deleted or overwritten, as its key. */
  readonly tampered: string | null;
  /** The latest round of extending the locks, which may be unfinished. */
  readonly round: LockRound | null;
}

export interface LockRound {
  readonly began: number;
  readonly lockMs: number;
  /** The last key that the round has handled, or null if it has reached the end of the listing. */
  readonly after: string | null;
  /** The keys whose locks could not be extended, and are to be tried again. */
  readonly failed: readonly string[];
  readonly tampered: string | null;
}

export interface StoredProblem extends Pick<Problem, "subject" | "scope"> {
  readonly text: string;
}

export interface FailedPass {
  /** When the pass ended. */
  readonly at: number;
  readonly tookMs: number;
  readonly errno: number;
  readonly message: string;
}

export interface OfflineCursor {
  /** The first position in meta_seq that has not been examined. */
  readonly next: Position;
  /**
   * True once an offline file has been seen. It stays true, because no index shows when the last
   * offline file has been staged.
   */
  readonly hasOffline: boolean;
  /**
   * True if the pack records before `next` have their tallies (tally.ts). An older agent omits this
   * field when it saves the cursor.
   */
  readonly isTallied?: boolean;
}

/** Says why kept restore points on a target cannot be read. */
export interface Loss {
  readonly reason: string;
  /** When a repair was last tried, or 0 if none was. */
  readonly triedAt: number;
  /** When the first repair of this loss failed. */
  readonly since?: number | undefined;
  /**
   * The ids of possibly lost points that were the newest on the target. No later head refers to
   * them, so only this list shows that they are missing.
   */
  readonly tips?: readonly string[] | undefined;
}

/** The result of a rehearsal: a trial read of a random sample of files from one target. */
export interface Rehearsal {
  /** When the rehearsal began. */
  readonly at: number;
  readonly tookMs: number;
  /**
   * The time of the restore point that the files were chosen from. Null if manifests were used, or
   * if choosing the files failed.
   */
  readonly pointTime: number | null;
  /** The number of files that matched their checksums. */
  readonly files: number;
  /** How many of `files` were read only in part. */
  readonly partFiles: number;
  readonly bytes: number;
  /**
   * The number of sampled files that were skipped, because they are in cold storage or on a
   * cartridge outside the library.
   */
  readonly unreadFiles: number;
  readonly failures: readonly RehearsalFailure[];
}

/**
 * A failure to read a piece of a file, a pack's manifest or a segment of the catalog. If none of
 * these is named, the whole target has failed.
 */
export interface RehearsalFailure {
  readonly file?: { readonly ino: number; readonly offset: number };
  readonly path?: string;
  readonly pack?: string;
  readonly segment?: string;
  readonly reason: string;
}

/** One day's totals of the users' regular files. `day` counts UTC days since 1970. */
export type TreeSample = readonly [day: number, files: number, bytes: number, offlineBytes: number];

/** One day's bytes in use on the data device, and the bytes of packs on each target, by name. */
export type StorageSample = readonly [
  day: number,
  deviceBytes: number,
  targets: Readonly<Record<string, number>>,
];

/** The status that an agent publishes to the other agents. */
export interface RosterEntry {
  readonly host: string;
  readonly pid: number;
  /** The `Volume.lockScope` of the agent's mount. */
  readonly locks: string;
  /** The keeper's term that the agent holds or is acquiring, or 0. */
  readonly term: number;
  readonly takesJobs: boolean;
  /**
   * True if the agent is the keeper or has jobs. Other agents then depend on it, so it regularly
   * increases `beat` to show that it is alive.
   */
  readonly isBusy: boolean;
  /** A heartbeat, which increases each time that the agent writes this entry. */
  readonly beat: number;
  /** The agent's clock when it wrote this entry. */
  readonly at: number;
  /** The bytes that the agent has read for copying. */
  readonly copied: number;
  /**
   * A counter that increases while the agent copies files that can then be released, to free space
   * for blocked writers. Older agents omit it.
   */
  readonly stepsTowardRoom?: number;
  /** The file of the last such step. Older agents omit it. */
  readonly workingOn?: { readonly ino: number; readonly dataSeq: number } | undefined;
  /** A counter that increases while the agent copies any other file. Older agents omit it. */
  readonly otherSteps?: number;
  /** When the keeper's last completed copy pass began, or 0. Other agents and older ones omit it. */
  readonly lastPassAt?: number | undefined;
  /** The names of the targets that fail for this agent. Older agents omit it. */
  readonly failing?: readonly string[];
  /** The bytes of the packs that the agent is storing. Older agents omit it. */
  readonly storing?: number;
  /** The text of the agent's first alerts. Older agents omit this field and the next. */
  readonly alerts?: readonly string[];
  /**
   * When the longest current wait for offline data on the agent's node began. Null if no program
   * has waited for long.
   */
  readonly waitingSince?: number | null;
  /**
   * The size in bytes of the agent's largest recent staging that lacked space on the data device,
   * or 0.
   */
  readonly lacksBytes?: number;
  /**
   * True if the agent has recently lacked space for staging that copying or repairing may free,
   * even if `lacksBytes` is 0.
   */
  readonly lacksRoom?: boolean;
  /** The names of the targets that the agent's configuration uses. Older agents omit it. */
  readonly storesOn?: readonly string[];
  /**
   * True if the agent would serve stage requests as the keeper. Older agents cannot, and omit it.
   */
  readonly knowsRequests?: true;
}

/** The files that fsck has dropped, and that are neither restored nor given up (dropped.ts). */
export interface Dropped {
  /** The time of the last repair whose dropped files have been identified or given up. */
  readonly seen: number;
  /** The times of the repairs that dropped the files. */
  readonly repairs: readonly number[];
  /** The files' inode numbers, as ranges of first and last. A range may include other inodes. */
  readonly inodes: readonly (readonly [number, number])[];
  readonly files: number;
  /** The paths of the first few files. */
  readonly named: readonly string[];
}
