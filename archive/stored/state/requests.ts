/**
 * Defines the records of stage requests, and the *holds* that keep requested files online
 * (docs/spec/archive-format.md#stage-requests). A record is a directory in `.archive/stage`. Each
 * held file has an attribute that names the record's inode.
 *
 * Invariants:
 * - Only the record says when its holds end, so one change ends them all.
 * - Every hold expires, even if no agent ever runs again.
 * - The submitter, the agent and a process that cancels the request each write separate attributes.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { Amount } from "../../base/monitor.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import type { Archive } from "./home.ts";

export const REQUESTS_FOLDER = "stage";
/**
 * The age of a request at which the agent gives up on the files that are still offline. It is
 * longer than any thaw, and longer than a weekend without operators.
 */
export const MOST_STAGING_MS = 7 * DAY_MS;

const FIELD = `${LOCAL_PREFIX}request.`, HOLD = `${LOCAL_PREFIX}hold.`;
/**
 * The first byte of `.archive/state` that the owner of a request may lock (`lockAsOwner`).
 * roster.ts locks lower bytes, and store_fence.ts locks higher ones.
 */
const FIRST_OWNER_BYTE = 2 ** 49;

export interface RequestHead {
  readonly id: string;
  readonly uid: number;
  readonly createdAt: number;
  readonly keepMs: number;
  readonly asked: Amount;
  /**
   * The numbers of directories and symbolic links in the request that were skipped. Absent if there
   * were none. `missed` of them lead to files that the request lacks (requests/skipped.ts).
   */
  readonly skipped?: {
    readonly directories: number;
    readonly links: number;
    readonly missed?: number;
  };
  /** True if the request's files count against the limits on space for requests. */
  readonly hasShare: boolean;
  /** The number of parts into which the request's list of files is divided. */
  readonly parts: number;
}

export interface RequestProgress {
  readonly startedAt: number;
  readonly completedAt: number | null;
  readonly online: Amount;
  readonly failed: Amount;
  readonly failures: readonly { readonly path: string; readonly reason: string }[];
  readonly obstacle: string | null;
  readonly expectedAt: number | null;
}

interface RequestFields {
  readonly head: RequestHead;
  /**
   * Set while one process writes the request's list or stages the files itself. The value is the
   * `lockScope` of that process's mount.
   */
  readonly owner?: string;
  /**
   * Why the request does not yet fit within the limits on space for requests, as text for the user.
   */
  readonly waitsFor?: string;
  /**
   * True once the request has been found to fit within the limits on space for requests. A request
   * that has `progress` counts as admitted even without this field.
   */
  readonly isAdmitted?: true;
  readonly progress?: RequestProgress;
  /** A random text, which changes whenever the user ends the holds on some of the files. */
  readonly letGo?: string;
  readonly cancelledAt?: number;
  /** Set once the request's hold has been removed from all files. */
  readonly isCleared?: true;
  /** Set when the request is hidden from its user and waits to be removed. */
  readonly isForgotten?: true;
}

export interface RequestRecord extends RequestFields {
  readonly info: InodeInfo;
}

export const fieldName = (name: keyof RequestFields): string => FIELD + name;

export const fieldsOf = (fields: Partial<RequestFields>): [string, string][] =>
  Object.entries(fields).map(([name, value]) => [FIELD + name, JSON.stringify(value)]);

/** Parses a request's record. Returns null if its submitter died before writing anything. */
export function requestOf(info: InodeInfo): RequestRecord | null {
  const fields = info.xattrs.entries().filter(([name]) => name.startsWith(FIELD))
    .map(([name, value]) => [name.slice(FIELD.length), JSON.parse(value)]);
  const record = { ...Object.fromEntries(fields), info } as RequestRecord;
  return "head" in record ? record : null;
}

/** Returns the latest time at which the request's holds can end, given its current state. */
export function holdEndOf({ head, progress, cancelledAt = Infinity }: RequestRecord): number {
  const completedAt = progress?.completedAt ?? head.createdAt + MOST_STAGING_MS;
  return Math.min(cancelledAt, completedAt + head.keepMs);
}

const ownerByteOf = (id: string): number => FIRST_OWNER_BYTE + parseInt(id.slice(0, 12), 16);

/** Takes the byte lock that shows other processes that the request's owner is alive. */
export const lockAsOwner = ({ volume, home }: Archive, id: string): Promise<AsyncDisposable> =>
  volume.lockByte(home.stateIno, ownerByteOf(id));

/**
 * Whether the request's owner has died. A mount that cannot see the owner's locks answers false,
 * and the request is then left to expire.
 */
export async function isAbandoned({ volume, home }: Archive, { owner, head }: RequestRecord) {
  return owner !== undefined && owner === await volume.lockScope() &&
    !await volume.isByteLocked(home.stateIno, ownerByteOf(head.id));
}

/** Returns the name of a file's hold attribute for the request whose record is inode `record`. */
export const holdName = (record: number): string => HOLD + record;

/**
 * Returns the data_version of the file that the request `record` keeps online. A hold covers only
 * the version whose size was counted, because a file that is written later could grow to any size.
 */
export const heldVersionOf = ({ xattrs }: InodeInfo, record: number): string | undefined =>
  xattrs.get(holdName(record))?.split(" ")[0];

const holdersOf = (info: InodeInfo): number[] =>
  [...info.xattrs.keys()].flatMap((name) => name.startsWith(HOLD) ? +name.slice(HOLD.length) : [])
    .filter((record) => heldVersionOf(info, record) === `${info.dataVersion}`);

/**
 * Returns the guard that makes a release fail if the file has gained a hold since `info` was read.
 */
export const knownHolds = (info: InodeInfo) => (
  { prefix: HOLD, known: [...info.xattrs.keys()].filter((name) => name.startsWith(HOLD)) }
);

/**
 * Returns a function that tells, for a file of `infos`, which requests currently keep it online.
 * That function returns an error if a request's record is unreadable. If no file has a hold, the
 * volume is not called.
 */
export async function holdLookup(archive: Archive, infos: readonly InodeInfo[]) {
  const inos = [...new Set(infos.flatMap(holdersOf))], now = archive.clock.now();
  const holding = new Map<number, RequestRecord | FsError>();
  for (
    const [i, info] of (inos.length === 0 ? [] : await archive.volume.describe(inos)).entries()
  ) {
    if (info instanceof FsError) {
      if (info.errno !== ENOENT) holding.set(inos[i], info);
      continue;
    }
    const record = requestOf(info);
    if (record === null || holdEndOf(record) <= now || record.cancelledAt !== undefined) continue;
    if (!await isAbandoned(archive, record)) holding.set(info.ino, record);
  }
  return (info: InodeInfo): RequestRecord[] | FsError => {
    const found = holdersOf(info).flatMap((ino) => holding.get(ino) ?? []);
    return found.find((one) => one instanceof FsError) ?? found as RequestRecord[];
  };
}
