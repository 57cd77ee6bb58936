/**
 * Offline files that the archive cannot bring back, found without a scan of the volume.
 *
 * A file goes offline or loses its stamp by a change of its inode. So the keeper follows the meta_seq
 * index and queues the files that it finds without a stamp, and `status` reads that queue and the
 * rest of the index. Files whose pack has no record or no good copy are found from the pack.
 */

import { FsError } from "../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Position } from "../../fs/live/volume.ts";
import type { Copies } from "../data/copies.ts";
import { nameOf, subjectsOf } from "../data/survey.ts";
import type { Archive } from "../state/home.ts";
import type { OfflineCursor } from "../state/home_values.ts";
import { changeAll } from "../state/inodes.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { FOREVER, UNSTAMPED } from "../state/queues.ts";
import { packsInUse, packTag, stampForStaging } from "../state/stamp.ts";

const KEY = "offline.cursor";
/** Inodes that `status` looks at, and files that it counts and names. */
const MAX_LOOKED_AT = 1_000_000;
const MAX_COUNTED = 100_000;
const MAX_NAMED = 100;

export interface OfflineStatus {
  /** Whether files are offline, or have been. */
  readonly isUsed: boolean;
  /** Files that have no stamp, or whose pack has no record or no good copy. */
  readonly withoutCopy: number;
  readonly named: string[];
  /** Not all files were looked at. */
  readonly isPartial: boolean;
}

const progressOf = async ({ home }: Archive): Promise<OfflineCursor> =>
  await home.get(KEY) ?? { next: { seq: 0, ino: 0 }, hasOffline: false };

const isOffline = (info: InodeInfo): boolean => info.offlineBlocks > 0;
const isUnstamped = (info: InodeInfo): boolean => isOffline(info) && stampForStaging(info) === null;

/** Inodes that cannot be read are left out: the catalog has an alert for them. */
async function described({ volume, signal }: Archive, inos: readonly number[]) {
  signal.throwIfAborted();
  return (await volume.describe(inos)).filter((i): i is InodeInfo => !(i instanceof FsError));
}

const inodesOf = (entries: readonly Position[]): number[] => entries.map(({ ino }) => ino);

/** The keeper's part: looks at the inodes that have changed since it did so last. */
export async function queueUnstamped(archive: Archive): Promise<void> {
  const { volume, home } = archive, last = await volume.committedSeq();
  let { next, hasOffline } = await progressOf(archive);
  for await (const entries of volume.walk("meta_seq", next, last)) {
    // Storing the cursor changes the state's inode, which must not be a reason to store it again.
    const inos = inodesOf(entries).filter((ino) => ino !== home.stateIno);
    if (inos.length === 0) continue;
    const infos = await described(archive, inos);
    await changeAll(volume, infos.flatMap(queuing));
    hasOffline ||= infos.some(isOffline);
    next = { seq: entries.at(-1)!.seq, ino: entries.at(-1)!.ino + 1 };
    await home.set(KEY, { next, hasOffline });
  }
}

function queuing(info: InodeInfo): InodeChange[] {
  const { ino } = info;
  if (isUnstamped(info) === UNSTAMPED.has(info)) return [];
  return isUnstamped(info)
    ? [{ ino, set: [UNSTAMPED.entry(0)] }]
    : [{ ino, remove: UNSTAMPED.entriesOf(info) }];
}

/** Batches of inodes, among which are all offline files without a copy. */
async function* suspects(archive: Archive, goodPacks: ReadonlySet<string>, next: Position) {
  const { volume } = archive;
  for await (const entries of UNSTAMPED.walk(volume, FOREVER)) yield inodesOf(entries);
  for await (const pack of packsInUse(volume)) {
    if (!goodPacks.has(pack)) yield* volume.search(packTag(pack));
  }
  for await (const entries of volume.walk("meta_seq", next, FOREVER)) yield inodesOf(entries);
}

/** Changes nothing. `records`: of all packs. */
export async function offlineStatus(
  archive: Archive,
  copies: Copies,
  records: readonly PackRecord[],
): Promise<OfflineStatus> {
  const names = [...archive.targets.keys()], { next, hasOffline } = await progressOf(archive);
  const isGood = (record: PackRecord | null) =>
    names.some((name) => copies.isVerified(name, record) || copies.isUnread(name, record));
  const goodPacks = new Set(records.filter(isGood).map(({ id }) => id));
  const hasCopy = async (info: InodeInfo) => {
    const stamp = stampForStaging(info);
    if (stamp === null) return false;
    // A pack may be newer than `records`.
    return stamp.pieces.every(({ pack }) => goodPacks.has(pack)) ||
      (await copies.packsOf(stamp)).every(isGood);
  };
  const found = new Set<number>(), named: string[] = [];
  let isUsed = hasOffline, lookedAt = 0, isPartial = false;
  for await (const inos of suspects(archive, goodPacks, next)) {
    if ((isPartial = lookedAt >= MAX_LOOKED_AT || found.size >= MAX_COUNTED)) break;
    lookedAt += inos.length;
    const lacking: InodeInfo[] = [];
    for (const info of (await described(archive, inos)).filter(isOffline)) {
      isUsed = true;
      if (!await hasCopy(info)) lacking.push(info);
    }
    for (const file of (await subjectsOf(archive, lacking)).files) {
      // A restore builds files in the archive's own directory, and stamps them there.
      if (file.paths.length === 0 && file.verdict !== null) continue;
      if (!found.has(file.info.ino) && named.length < MAX_NAMED) named.push(nameOf(file));
      found.add(file.info.ino);
    }
  }
  return { isUsed, withoutCopy: found.size, named, isPartial };
}
