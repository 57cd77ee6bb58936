/**
 * Decides which stage requests may start; service.ts calls this. A *share* is the part of the data
 * device that the requests of one user, or of all users, may fill with files that they keep online
 * (*hold*). A request is *admitted* once its files fit into both shares.
 *
 * Invariants:
 * - The usage of a share is recounted here from the held files, counting each file once. The
 *   running totals of limits.ts are only upper bounds.
 * - A request overtakes an older one only by using space that the older one will not need. So small
 *   requests neither wait needlessly behind a large one, nor keep it waiting forever.
 * - Admitted requests are staged concurrently only if the device has room for all of them. Pinned
 *   files can leave less room than the shares allow, and two half-staged requests would then wait
 *   for each other.
 */

import { batchesOf, InodeSet } from "../../stored/catalog/inode_set.ts";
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
import { awaitsAdmission, type FileSpaces, type HeldFiles } from "./held_files.ts";
import { mib, type ShareLimit, shareLimits, spaceTotal } from "./limits.ts";
import { addNotes, type Note, noteOfLate, PART_ENTRIES, partsOf } from "./list.ts";
import { allRequests } from "./records.ts";

const bytesOf = ({ spaces }: FileSpaces): number => spaces.reduce((sum, bytes) => sum + bytes, 0);

class SpaceShare {
  readonly #files = new InodeSet();
  usedBytes = 0;
  /**
   * The part of `usedBytes` that belongs to requests which were made after the request that is
   * being considered for admission.
   */
  youngerBytes = 0;
  /**
   * The bytes that the request under consideration may use without delaying an older request that
   * is still waiting.
   */
  #spareBytes = Infinity;

  constructor(readonly limit: ShareLimit) {}

  addedBy({ inos, spaces }: FileSpaces): number {
    return inos.reduce((sum, ino, i) => this.#files.has(ino) ? sum : sum + spaces[i], 0);
  }

  hasRoomFor(files: FileSpaces): boolean {
    const bytes = this.addedBy(files);
    return bytes === 0 || bytes <= Math.min(this.limit.bytes - this.usedBytes, this.#spareBytes);
  }

  /**
   * Adds the files to this share's usage, and returns the number of bytes by which the usage has
   * grown.
   */
  take(files: FileSpaces): number {
    const bytes = this.addedBy(files);
    for (const ino of files.inos) this.#files.add(ino);
    this.usedBytes += bytes;
    this.#spareBytes -= bytes;
    return bytes;
  }

  /**
   * Reserves `bytes` for a waiting request, by limiting the space that later requests may use. The
   * waiting request will then fit once all earlier requests have ended.
   */
  reserve(bytes: number): void {
    this.#spareBytes = Math.min(this.#spareBytes, this.limit.bytes - bytes - this.youngerBytes);
  }
}

/**
 * Counts the bytes that could be staged now and then kept online. May stop counting at `enough`.
 */
type CountRoom = (enough: number) => Promise<number>;

/**
 * Tracks how much space the data device has for staging, and how much of that space the admitted
 * requests have yet to fill.
 */
class DeviceRoom {
  #unstagedBytes = 0;
  /** The part of `#unstagedBytes` of each request that has met an obstacle. */
  readonly #stalled: number[] = [];
  #countedBytes = 0;
  #isAllCounted = false;

  constructor(private readonly count: CountRoom) {}

  /**
   * Whether the device has space to stage `bytes` in addition to the admitted requests. Always true
   * if no other request has data left to stage. If the request then runs out of space, it reports
   * that itself.
   */
  async hasRoomFor(bytes: number): Promise<boolean> {
    if (bytes === 0 || this.#unstagedBytes === 0) return true;
    const needed = this.#unstagedBytes + bytes;
    if (needed > this.#countedBytes && !this.#isAllCounted) {
      // Count up to twice the need, so that many small requests do not each cause a count.
      this.#countedBytes = await this.count(2 * needed);
      this.#isAllCounted = this.#countedBytes < 2 * needed;
    }
    // Keep no room for a stalled request that would not fit even alone. It would block all others.
    const hopeless = this.#stalled.filter((one) => one > this.#countedBytes);
    return hopeless.reduce((rest, one) => rest - one, needed) <= this.#countedBytes;
  }

  take(bytes: number, isStalled = false): void {
    this.#unstagedBytes += bytes;
    if (isStalled) this.#stalled.push(bytes);
  }
}

/**
 * Returns the requests that count toward the space limits or are waiting for space, oldest first.
 */
async function requestsInShares(archive: Archive): Promise<RequestRecord[]> {
  const records: RequestRecord[] = [], now = archive.clock.now();
  for await (const record of allRequests(archive)) {
    if (!record.head.hasShare || record.owner !== undefined) continue;
    const isHolding = record.cancelledAt === undefined && holdEndOf(record) > now;
    if (isHolding || awaitsAdmission(record)) records.push(record);
  }
  return records.sort((a, b) => a.head.createdAt - b.head.createdAt || a.info.ino - b.info.ino);
}

const admitting = ({ info: { ino } }: RequestRecord) => (
  { ino, set: fieldsOf({ isAdmitted: true }), remove: [fieldName("waitsFor")] }
);

/**
 * Fails all remaining files of a waiting request, and admits it. The request then needs no space,
 * and ends in the normal way.
 */
async function failAllFiles(archive: Archive, record: RequestRecord, note: Note) {
  for await (const { ino, entries, notes } of partsOf(archive, record)) {
    const open = entries.keys().filter((i) => !notes.has(i));
    await addNotes(archive, ino, open.map((i) => [i, note] as const));
  }
  await changeAll(archive.volume, [admitting(record)]);
}

type PresentFiles = Awaited<ReturnType<HeldFiles["read"]>>;

/**
 * Marks the request as admitted. Also sets the holds on the files that were rewritten since the
 * request was made, for their current versions. Staging would set holds only for the old versions,
 * which the request's list names.
 */
async function admit({ volume }: Archive, record: RequestRecord, files: PresentFiles) {
  const { info: { ino }, head: { uid } } = record, hold = holdName(ino);
  if (files.rewritten.size > 0) {
    await changeAll(volume, [{ ino, set: [[spaceTotal(uid), `${bytesOf(files)}`]] }]);
  }
  for (const batch of batchesOf(files.rewritten, PART_ENTRIES)) {
    await changeAll(volume, batch.map(([ino, version]) => ({ ino, set: [[hold, version]] })));
  }
  await changeAll(volume, [admitting(record)]);
}

/**
 * Admits the waiting requests that fit. Returns the inodes of the records that must keep waiting.
 */
export async function admitRequests(
  archive: Archive,
  heldFiles: HeldFiles,
  countRoom: CountRoom,
): Promise<Set<number>> {
  const { volume, clock } = archive, { total: deviceBytes } = await volume.dataSpace();
  const limitsOf = (uid: number) => shareLimits(archive, uid, deviceBytes);
  const ofAll = new SpaceShare(limitsOf(0).ofAll), ofUsers = new Map<number, SpaceShare>();
  const sharesOf = ({ head: { uid } }: RequestRecord): SpaceShare[] => {
    if (!ofUsers.has(uid)) ofUsers.set(uid, new SpaceShare(limitsOf(uid).ofUser));
    return [ofUsers.get(uid)!, ofAll];
  };
  const records = await requestsInShares(archive), held = new Map<RequestRecord, number[]>();
  const read = (record: RequestRecord) => heldFiles.read(archive, record, deviceBytes);
  await heldFiles.forgetChanged(archive, records);
  for (const record of records.filter((record) => !awaitsAdmission(record))) {
    const files = heldFiles.remembered(record) ?? await read(record);
    held.set(record, sharesOf(record).map((share) => share.take(files)));
  }
  for (const share of [ofAll, ...ofUsers.values()]) share.youngerBytes = share.usedBytes;

  const device = new DeviceRoom(countRoom);
  for (const [{ progress }, [, bytes]] of held) {
    if (progress?.completedAt) continue;
    device.take(Math.max(0, bytes - (progress?.online.bytes ?? 0)), Boolean(progress?.obstacle));
  }

  const waiting = new Set<number>();
  for (const record of records) {
    const shares = sharesOf(record), { ino } = record.info;
    held.get(record)?.forEach((bytes, k) => shares[k].youngerBytes -= bytes);
    if (held.has(record)) continue;
    const fits = async (files: FileSpaces) =>
      shares.every((share) => share.hasRoomFor(files)) &&
      await device.hasRoomFor(ofAll.addedBy(files));
    let files = heldFiles.remembered(record);
    // The files may have grown since they were cached, so read them again before admitting the
    // request.
    if (files === undefined || await fits(files)) {
      const present = files = await read(record), excess = excessOf(shares, present);
      if (await fits(present)) {
        device.take(ofAll.addedBy(present));
        for (const share of shares) share.take(present);
        await admit(archive, record, present);
        continue;
      }
      if (excess !== null && present.rewritten.size > 0) {
        await failAllFiles(archive, record, { state: "failed", reason: excess });
        continue;
      }
    }
    // Reserve space for the waiting request, unless it exceeds the configured limits by itself.
    // Such a request must not block other requests.
    const waitsFor = excessOf(shares, files) ?? reserve(shares, files);
    if (clock.now() >= record.head.createdAt + MOST_STAGING_MS) {
      await failAllFiles(archive, record, noteOfLate(waitsFor));
      continue;
    }
    waiting.add(ino);
    const isNew = waitsFor !== record.waitsFor;
    await changeAll(volume, isNew ? [{ ino, set: fieldsOf({ waitsFor }) }] : []);
  }
  return waiting;
}

const needText = (bytes: number, { limit }: SpaceShare): string =>
  `it needs ${mib(bytes, Math.ceil)}, and ${limit.whose} may hold ${mib(limit.bytes)}`;

/**
 * Returns why the files would exceed a space limit even if there were no other request. Returns
 * null if they would fit.
 */
function excessOf(shares: readonly SpaceShare[], files: FileSpaces): string | null {
  const bytes = bytesOf(files), small = shares.find(({ limit }) => bytes > limit.bytes);
  return small ? `the request does not fit any more: ${needText(bytes, small)}` : null;
}

/** Reserves space for a request that has to wait, and returns the reason for the wait. */
function reserve(shares: readonly SpaceShare[], files: FileSpaces): string {
  const bytes = bytesOf(files), full = shares.findIndex((share) => !share.hasRoomFor(files));
  if (full < 0) {
    for (const share of shares) share.reserve(bytes);
    return "its turn comes when other requests are staged: the data device has no room for all";
  }
  // If the request waits because of its own user's limit, reserve nothing under the limit for all
  // users. The request then does not block other users.
  for (const share of shares.slice(0, full + 1)) share.reserve(bytes);
  return `its turn comes when other holds end: ${needText(bytes, shares[full])}`;
}
