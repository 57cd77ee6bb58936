/**
 * Decides which requests may begin. A *share* is the part of the data device that the requests of one
 * user, or of all users, may hold. A request is *admitted* once its files fit into both.
 *
 * Invariants:
 * - The use of a share is counted anew from the files that are held, each once. No sum is carried over.
 * - A request goes before an older one only with space that the older one will not need. So small
 *   requests neither wait behind a large one in vain, nor keep it waiting for ever.
 */

import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { nullFor } from "../../../fs/live/descriptor.ts";
import { InodeSet } from "../../stored/catalog/inode_set.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import {
  fieldName,
  fieldsOf,
  holdEndOf,
  holdName,
  MOST_STAGING_MS,
  type RequestRecord,
} from "../../stored/state/requests.ts";
import { mib, type ShareLimit, shareLimits, spaceToHold } from "./limits.ts";
import { addNotes, noteOfLate, partsOf, readPart } from "./list.ts";
import { allRequests } from "./records.ts";

export const awaitsAdmission = ({ head, progress, isAdmitted, cancelledAt }: RequestRecord) =>
  head.hasShare && progress === undefined && !isAdmitted && cancelledAt === undefined;

class Share {
  readonly files = new InodeSet();
  usedBytes = 0;
  /** Of `usedBytes`, what requests hold that are younger than the one that is being decided. */
  youngerBytes = 0;
  /** What the older requests that wait leave to that one. */
  #spareBytes = Infinity;

  constructor(readonly limit: ShareLimit) {}

  hasRoomFor(bytes: number): boolean {
    return bytes === 0 || bytes <= Math.min(this.limit.bytes - this.usedBytes, this.#spareBytes);
  }

  take(files: InodeSet, bytes: number): void {
    this.files.addAll(files);
    this.usedBytes += bytes;
    this.#spareBytes -= bytes;
  }

  /** Sees that a waiting request fits once the holds of all older requests have ended. */
  reserve(bytes: number): void {
    this.#spareBytes = Math.min(this.#spareBytes, this.limit.bytes - bytes - this.youngerBytes);
  }
}

/** The files that a request holds or is going to hold, their space, and what they add to each share. */
async function measure(
  archive: Archive,
  record: RequestRecord,
  shares: readonly Share[],
  deviceBytes: number,
) {
  const need = { files: new InodeSet(), bytes: 0, added: shares.map(() => 0) };
  const hold = holdName(record.info.ino), isDone = Boolean(record.progress?.completedAt);
  for (let nr = 0; nr < record.head.parts; nr++) {
    archive.signal.throwIfAborted();
    // The request may have been removed since its record was read.
    const part = await readPart(archive, record, nr).catch(nullFor(ENOENT));
    const entries = part?.entries.filter((_, i) => !part.notes.has(i)) ?? [];
    const infos = await archive.volume.describe(entries.map(({ ino }) => ino), hold);
    entries.forEach(({ ino, version, bytes: size }, i) => {
      const info = infos[i], bytes = info instanceof FsError ? size : spaceToHold(info);
      const isHeld = info instanceof FsError
        ? info.errno !== ENOENT
        : `${info.dataVersion}` === version && (!isDone || info.xattrs.has(hold));
      // A file that is larger than the device fails by itself.
      if (!isHeld || need.files.has(ino) || bytes > deviceBytes) return;
      need.files.add(ino);
      need.bytes += bytes;
      shares.forEach(({ files }, k) => need.added[k] += files.has(ino) ? 0 : bytes);
    });
  }
  return need;
}

/** The requests that have a part of a share or wait for one, the oldest first. */
async function requestsInShares(archive: Archive): Promise<RequestRecord[]> {
  const records: RequestRecord[] = [], now = archive.clock.now();
  for await (const record of allRequests(archive)) {
    if (!record.head.hasShare || record.owner !== undefined) continue;
    const isHolding = record.cancelledAt === undefined && holdEndOf(record) > now;
    if (isHolding || awaitsAdmission(record)) records.push(record);
  }
  return records.sort((a, b) => a.head.createdAt - b.head.createdAt || a.info.ino - b.info.ino);
}

async function failAllFiles(archive: Archive, record: RequestRecord, obstacle: string) {
  const note = noteOfLate(obstacle);
  for await (const { ino, entries, notes } of partsOf(archive, record)) {
    const open = entries.keys().filter((i) => !notes.has(i));
    await addNotes(archive, ino, open.map((i) => [i, note] as const));
  }
}

/** Admits the requests whose turn has come. Returns the inodes of the records of those that wait on. */
export async function admitRequests(archive: Archive): Promise<Set<number>> {
  const { volume, clock } = archive, { total: deviceBytes } = await volume.dataSpace();
  const limitsOf = (uid: number) => shareLimits(archive, uid, deviceBytes);
  const ofAll = new Share(limitsOf(0).ofAll), ofUsers = new Map<number, Share>();
  const sharesOf = ({ head: { uid } }: RequestRecord): Share[] => {
    if (!ofUsers.has(uid)) ofUsers.set(uid, new Share(limitsOf(uid).ofUser));
    return [ofUsers.get(uid)!, ofAll];
  };
  const records = await requestsInShares(archive), held = new Map<RequestRecord, number[]>();
  for (const record of records.filter((record) => !awaitsAdmission(record))) {
    const shares = sharesOf(record);
    const { files, added } = await measure(archive, record, shares, deviceBytes);
    shares.forEach((share, k) => share.take(files, added[k]));
    held.set(record, added);
  }
  for (const share of [ofAll, ...ofUsers.values()]) share.youngerBytes = share.usedBytes;

  const waiting = new Set<number>();
  for (const record of records) {
    const shares = sharesOf(record), { ino } = record.info;
    held.get(record)?.forEach((bytes, k) => shares[k].youngerBytes -= bytes);
    if (held.has(record)) continue;
    const waitsFor = claim(shares, await measure(archive, record, shares, deviceBytes));
    if (waitsFor !== null && clock.now() < record.head.createdAt + MOST_STAGING_MS) {
      waiting.add(ino);
      const isNew = waitsFor !== record.waitsFor;
      await changeAll(volume, isNew ? [{ ino, set: fieldsOf({ waitsFor }) }] : []);
      continue;
    }
    // It then needs no space, and ends as any other request does.
    if (waitsFor !== null) await failAllFiles(archive, record, waitsFor);
    const set = fieldsOf({ isAdmitted: true });
    await changeAll(volume, [{ ino, set, remove: [fieldName("waitsFor")] }]);
  }
  return waiting;
}

/** Takes the space from the user's share and that of all, or reserves it and says what is lacking. */
function claim(shares: readonly Share[], need: Awaited<ReturnType<typeof measure>>): string | null {
  const { files, bytes, added } = need;
  const full = shares.findIndex((share, k) => !share.hasRoomFor(added[k]));
  if (full < 0) {
    shares.forEach((share, k) => share.take(files, added[k]));
    return null;
  }
  // A request that waits for its own user keeps no other user waiting. One that cannot fit any more,
  // since the configuration has changed, keeps nobody waiting.
  const canFit = shares.every(({ limit }) => bytes <= limit.bytes);
  for (const share of canFit ? shares.slice(0, full + 1) : []) share.reserve(bytes);
  const { limit } = shares[full];
  return `its turn comes when other holds end: it needs ${mib(bytes, Math.ceil)}, ` +
    `and ${limit.whose} may hold ${mib(limit.bytes)}`;
}
