/**
 * The records of stage requests, and their holds (docs/spec/archive-format.md#stage-requests). A record is
 * a directory of `.archive/stage`. A file that it holds has an attribute with the record's inode.
 *
 * Invariants:
 * - Only the record says when its holds end, so one change ends them all.
 * - Every hold ends, also if no agent ever runs again.
 * - The submitter, the agent and whoever cancels each write attributes of their own.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { Amount } from "../../base/monitor.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import type { Archive } from "./home.ts";

export const REQUESTS_FOLDER = "stage";
/** What has not arrived by then fails. Longer than any thaw, and than a weekend without operators. */
export const MOST_STAGING_MS = 7 * DAY_MS;

const FIELD = `${LOCAL_PREFIX}request.`, HOLD = `${LOCAL_PREFIX}hold.`;
/** Above the bytes of the state file that agents lock. */
const FIRST_OWNER_BYTE = 2 ** 49;

export interface RequestHead {
  readonly id: string;
  readonly uid: number;
  readonly createdAt: number;
  readonly keepMs: number;
  readonly asked: Amount;
  /** Directories of a list, and symbolic links, that were not followed. Absent if there were none. */
  readonly skipped?: { readonly directories: number; readonly links: number };
  /** Its files count for the shares of the data device that requests have. */
  readonly hasShare: boolean;
  /** The number of parts of its list. */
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
  /** While a process writes its list or stages it alone: the `lockScope` of that one's mount. */
  readonly owner?: string;
  /** Why it has not been admitted to its shares yet, for its user to read. */
  readonly waitsFor?: string;
  /** A count of the shares has found room for it. A request that has `progress` needs no such mark. */
  readonly isAdmitted?: true;
  readonly progress?: RequestProgress;
  /** Random, and new whenever its user lets some of its files go. */
  readonly letGo?: string;
  readonly cancelledAt?: number;
  /** No file has its hold any more. */
  readonly isCleared?: true;
  /** Its user no longer sees it, and it is to be removed. */
  readonly isForgotten?: true;
}

export interface RequestRecord extends RequestFields {
  readonly info: InodeInfo;
}

export const fieldName = (name: keyof RequestFields): string => FIELD + name;

export const fieldsOf = (fields: Partial<RequestFields>): [string, string][] =>
  Object.entries(fields).map(([name, value]) => [FIELD + name, JSON.stringify(value)]);

/** Null for a record whose submitter has died before it wrote anything. */
export function requestOf(info: InodeInfo): RequestRecord | null {
  const fields = info.xattrs.entries().filter(([name]) => name.startsWith(FIELD))
    .map(([name, value]) => [name.slice(FIELD.length), JSON.parse(value)]);
  const record = { ...Object.fromEntries(fields), info } as RequestRecord;
  return "head" in record ? record : null;
}

/** When its holds end at the latest, as things stand. */
export function holdEndOf({ head, progress, cancelledAt = Infinity }: RequestRecord): number {
  const completedAt = progress?.completedAt ?? head.createdAt + MOST_STAGING_MS;
  return Math.min(cancelledAt, completedAt + head.keepMs);
}

const ownerByteOf = (id: string): number => FIRST_OWNER_BYTE + parseInt(id.slice(0, 12), 16);

/** Shows that the owner of the request lives. */
export const lockAsOwner = ({ volume, home }: Archive, id: string): Promise<AsyncDisposable> =>
  volume.lockByte(home.stateIno, ownerByteOf(id));

/** Its owner has died. A mount that cannot see the owner's locks leaves it to expire. */
export async function isAbandoned({ volume, home }: Archive, { owner, head }: RequestRecord) {
  return owner !== undefined && owner === await volume.lockScope() &&
    !await volume.isByteLocked(home.stateIno, ownerByteOf(head.id));
}

/** The attribute by which the request with that record holds a file. */
export const holdName = (record: number): string => HOLD + record;

/** A hold is for the data_version that was counted: a file that has grown could be of any size. */
export const heldVersionOf = ({ xattrs }: InodeInfo, record: number): string | undefined =>
  xattrs.get(holdName(record))?.split(" ")[0];

const holdersOf = (info: InodeInfo): number[] =>
  [...info.xattrs.keys()].flatMap((name) => name.startsWith(HOLD) ? +name.slice(HOLD.length) : [])
    .filter((record) => heldVersionOf(info, record) === `${info.dataVersion}`);

/** For a release, which must fail if the file has got a hold since `info` was read. */
export const knownHolds = (info: InodeInfo) => (
  { prefix: HOLD, known: [...info.xattrs.keys()].filter((name) => name.startsWith(HOLD)) }
);

/** The requests that hold each of the files now, or why that is not known. Without holds, no call. */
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
