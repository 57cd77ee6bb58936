/**
 * The keeper's job that follows the meta_seq index of changed inodes, so that `status` and
 * verification need not scan the volume. The job queues the offline files that have no stamp, and
 * keeps the tallies of the packs' records up to date (state/tally.ts). It also audits the records,
 * one folder at a time, to find damage that changed no inode. A folder is *troubled* if one of its
 * records is missing or unreadable.
 *
 * Invariant: while the cursor has `isTallied` set, every record before the cursor has a current
 * tally. Agents of older versions either leave the cursor alone, or move it and drop that field. In
 * the second case, all records are tallied again.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo } from "../../../fs/live/volume.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Archive } from "../../stored/state/home.ts";
import type { OfflineCursor } from "../../stored/state/home_values.ts";
import { changeAll, describeReadable } from "../../stored/state/inodes.ts";
import { hasFacts, PackRecords } from "../../stored/state/pack_records.ts";
import { START, UNSTAMPED } from "../../stored/state/queues.ts";
import {
  fingerprintOf,
  folderOf,
  FOLDERS,
  folderTotals,
  hasFingerprint,
  RecordFolders,
} from "../../stored/state/record_folders.ts";
import { lacksStamp } from "../../stored/state/origin.ts";
import { packsInUse, stampForStaging } from "../../stored/state/stamp.ts";
import { hasTally } from "../../stored/state/tally.ts";
import { sumOf, Tallier, Tallies } from "../../stored/copies/media.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { changesFrom } from "../../stored/state/changes.ts";
import { recordSample } from "../../stored/state/growth.ts";

const KEY = "offline.cursor";
const ALERT = "records of packs";
const BATCH = 1024;

export const followedUpTo = async ({ home }: Archive): Promise<OfflineCursor> =>
  await home.get(KEY) ?? { next: START, hasOffline: false };

export const isOffline = (info: InodeInfo): boolean => info.offlineBlocks > 0;

/**
 * Returns the record folders that exist, and those that should exist because a file refers to one
 * of their packs.
 */
export async function allFolders({ copies: { archive }, folders }: Tallier): Promise<string[]> {
  const names = new Set(folders.keys());
  for await (const pack of packsInUse(archive.volume)) names.add(folderOf(pack));
  return FOLDERS.filter((name) => names.has(name));
}

function queuing(info: InodeInfo): InodeChange[] {
  const { ino } = info;
  if (lacksStamp(info) === UNSTAMPED.has(info)) return [];
  return lacksStamp(info)
    ? [{ ino, set: [UNSTAMPED.entry(0)] }]
    : [{ ino, remove: UNSTAMPED.entriesOf(info) }];
}

class Follower {
  readonly #folders: RecordFolders;
  #hasChanged = false;
  /** The error of the first record that could not be read. */
  failure: FsError | null = null;

  constructor(private readonly archive: Archive, private tallier: Tallier) {
    this.#folders = new RecordFolders(archive);
  }

  /**
   * Recounts the folders that may have lost a record, or all folders if the cursor lacks
   * `isTallied`. With `troubledToo`, also recounts the folders that are already known to have a
   * missing or unreadable record.
   */
  async checkFolders(troubledToo: boolean): Promise<void> {
    const { archive } = this, cursor = await followedUpTo(archive);
    const { changed, troubled } = await this.#folders.doubts(this.tallier.folders);
    if (cursor.isTallied) return await this.#recount([...changed, ...troubledToo ? troubled : []]);
    await this.#recount([...new Set([...await allFolders(this.tallier), ...changed, ...troubled])]);
    await archive.home.set(KEY, { ...cursor, isTallied: true });
  }

  /** Recounts the next folder in rotation, if that is due. */
  async audit(): Promise<void> {
    const { home, clock, policy: { audit: { everyMs, share } } } = this.archive, at = clock.now();
    const last = await home.get("tally.audit");
    if (last === null) return await home.set("tally.audit", { next: 0, at, tookMs: 0 });
    if (Math.abs(at - last.at) < Math.max(everyMs / FOLDERS.length, last.tookMs / share)) return;
    const began = clock.monotonic();
    await this.#recount([FOLDERS[last.next]]);
    // Cap the duration, so that the pause after it is never longer than `audit.every`.
    const tookMs = Math.min(clock.monotonic() - began, everyMs * share);
    await home.set("tally.audit", { next: (last.next + 1) % FOLDERS.length, at, tookMs });
  }

  /**
   * Processes the inodes that have changed, and then those that this processing has itself changed.
   */
  async follow(): Promise<void> {
    await this.#walk();
    if (!this.#hasChanged) return;
    await this.archive.volume.sync();
    await this.#walk();
  }

  /** Updates the tallies of the packs that have moved to other cartridges. */
  async followCartridges(): Promise<void> {
    if (!this.archive.targets.values().some(({ media }) => media !== undefined)) return;
    const tallies = new Tallies(this.tallier);
    await tallies.media();
    await this.retally([...tallies.outdated]);
  }

  async retally(inos: readonly number[]): Promise<void> {
    for (const batch of batchesOf(inos, BATCH)) {
      await this.#tally(await describeReadable(this.archive.volume, batch));
    }
  }

  async #walk(): Promise<void> {
    const { archive } = this, { volume, home } = archive, last = await volume.committedSeq();
    let cursor = await followedUpTo(archive), knowsFolders = false;
    for await (const { infos, next } of changesFrom(archive, cursor.next, last)) {
      // List the folders after reading `last`, so that the list covers every record that the walk
      // finds.
      if (!knowsFolders) this.tallier = await Tallier.of(archive);
      knowsFolders = true;
      const packs = new Set<string>(), changes: InodeChange[] = [];
      for (const info of infos) {
        const stamp = isOffline(info) ? stampForStaging(info) : null;
        for (const { pack } of stamp?.pieces ?? []) packs.add(pack);
        if (stamp === null || UNSTAMPED.has(info)) changes.push(...queuing(info));
      }
      await this.#change(changes);
      await this.#tally(infos);
      await this.#checkRecordsOf(packs);
      cursor = { ...cursor, next, hasOffline: cursor.hasOffline || infos.some(isOffline) };
      await home.set(KEY, cursor);
    }
  }

  /**
   * Updates the tallies of these packs' records. If a record is missing or unreadable, notes that
   * its folder is troubled. Call this before moving the cursor past an offline file, so that a lost
   * record of the file's packs is noticed.
   */
  async #checkRecordsOf(packs: ReadonlySet<string>): Promise<void> {
    const records = new PackRecords(this.archive), troubled = new Map<string, null>();
    const inos: number[] = [];
    for (const pack of packs) {
      const record = await records.get(pack).catch((e) => this.#fail(e));
      if (record === null) troubled.set(folderOf(pack), null);
      else inos.push(record.ino);
    }
    await this.#folders.set(troubled);
    await this.retally(inos);
  }

  async #tally(infos: readonly InodeInfo[]): Promise<void> {
    const { changes, added, troubled } = await this.#tallyChanges(infos);
    await this.#folders.set(new Map(troubled.map((folder) => [folder, null])));
    await this.#folders.expect(added);
    await this.#change(changes);
  }

  /**
   * Computes the tally changes for the records among `infos`. In the result, `packs` lists the pack
   * id of each record. `added` lists only the packs whose records have no fingerprint yet.
   */
  async #tallyChanges(infos: readonly InodeInfo[]) {
    const changes: InodeChange[] = [], packs: string[] = [], added: string[] = [];
    const troubled: string[] = [];
    for (const info of infos.filter((info) => hasFacts(info) || hasTally(info))) {
      const tally = await this.tallier.assess(info).catch((e) => this.#fail(e));
      if (tally === null) troubled.push(...info.links.map(({ name }) => folderOf(name)));
      if (tally?.change) changes.push(tally.change);
      if (!tally?.record) continue;
      packs.push(tally.record.id);
      if (!hasFingerprint(info, tally.record.id)) added.push(tally.record.id);
    }
    return { changes, packs, added, troubled };
  }

  /**
   * Tallies all records in the folders, and notes for each folder whether every pack in use has a
   * record.
   */
  async #recount(folders: readonly string[]): Promise<void> {
    if (folders.length === 0) return;
    // Read the totals first, so that a record that vanishes during the recount causes a mismatch
    // later.
    const totals = await folderTotals(this.archive.volume), sums = new Map<string, number | null>();
    for (const folder of folders) {
      sums.set(folder, await this.#recountOne(folder, totals.get(folder) ?? 0));
    }
    await this.#folders.set(sums);
  }

  /**
   * Recounts one folder, and returns the sum that the fingerprints of its records should now have.
   * Returns null if a record is missing or unreadable.
   */
  async #recountOne(folder: string, total: number): Promise<number | null> {
    const { archive, tallier: { folders, copies: { records } } } = this, ino = folders.get(folder);
    const lacking = new Set(await Array.fromAsync(packsInUse(archive.volume, folder)));
    let sum = ino === undefined ? 0 : total, isReadable = true;
    for await (const found of ino === undefined ? [] : records.inodesIn(ino)) {
      archive.signal.throwIfAborted();
      const infos = found.flatMap((info) =>
        info instanceof FsError ? this.#fail(info) ?? [] : info
      );
      const { changes, packs, added, troubled } = await this.#tallyChanges(infos);
      await this.#change(changes);
      for (const pack of packs) lacking.delete(pack);
      for (const pack of added) sum = sum + fingerprintOf(pack) >>> 0;
      isReadable &&= infos.length === found.length && troubled.length === 0;
    }
    return isReadable && lacking.size === 0 ? sum : null;
  }

  /**
   * Remembers the error and carries on, so that one unreadable record does not block the others.
   */
  #fail(e: unknown): null {
    const failure = rethrowIfFatal(e);
    this.failure ??= failure;
    return null;
  }

  async #change(changes: readonly InodeChange[]): Promise<void> {
    this.#hasChanged ||= changes.length > 0;
    await changeAll(this.archive.volume, changes);
  }
}

/**
 * Brings the queue `UNSTAMPED` and the tallies up to date with all committed changes. With
 * `isThorough`, also rechecks each cartridge, and each folder with a missing or unreadable record.
 * That is too expensive to do every few seconds.
 */
export async function followChanges(archive: Archive, { isThorough = false } = {}): Promise<void> {
  using _lock = await archive.spool.lock(`tally-${archive.id}`);
  const follower = new Follower(archive, await Tallier.of(archive)), { monitor } = archive;
  await follower.checkFolders(isThorough);
  await follower.audit();
  if (isThorough) await follower.followCartridges();
  await follower.follow();
  const { failure } = follower;
  if (failure !== null) monitor.raise(ALERT, `cannot read a pack's record: ${failure.message}`);
  else if (isThorough) monitor.clear(ALERT);
}

/**
 * Updates the tallies of records that were found to be outdated although their inodes have not
 * changed.
 */
export async function retally(archive: Archive, inos: readonly number[]): Promise<void> {
  if (inos.length === 0) return;
  using _lock = await archive.spool.lock(`tally-${archive.id}`);
  await new Follower(archive, await Tallier.of(archive)).retally(inos);
}

/**
 * Records the daily sample of the space used on the data device and the targets (state/growth.ts).
 */
export const recordStorage = (archive: Archive): Promise<void> =>
  recordSample(archive, "growth.storage", async (day) => {
    if (!(await followedUpTo(archive)).isTallied) return null;
    const stored = new Map(archive.targets.keys().map((name) => [name, 0]));
    for (const { target, groups } of await new Tallies(await Tallier.of(archive)).media()) {
      stored.set(target, stored.get(target)! + sumOf(groups, "bytes"));
    }
    const { total, free } = await archive.volume.dataSpace();
    return [day, total - free, Object.fromEntries(stored)];
  });
