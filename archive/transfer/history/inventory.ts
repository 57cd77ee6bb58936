/**
 * The *inventory* combines everything that the targets say about an archive: the restore points,
 * the listed packs and their manifests. Restores and exports use it to choose, for each file, the
 * best contents that have a copy.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import {
  hasUnconfirmedStamp,
  type InodeRecord,
  isRecord,
  timeOf,
} from "../../stored/catalog/record.ts";
import type { ReadingEnv } from "../../base/env.ts";
import { Editions } from "../../stored/copies/editions.ts";
import type { CatalogIndex } from "../../stored/index/catalog_index.ts";
import { onlyPieceOf } from "../../stored/index/record_codec.ts";
import type { Findings } from "../../stored/index/update.ts";
import { dataKeyOf } from "../../stored/pack/editions.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { isFile, millisecondsOf } from "../../stored/state/inodes.ts";
import { newestStamp, type Stamp, stampedPieces } from "../../stored/state/stamp.ts";
import { History, type Point } from "./history.ts";
import { KnownPacks } from "./known_packs.ts";
import { joined, PackedFiles, type PackedVersion } from "./packed_files.ts";
import type { TellRestoreEvent } from "./results.ts";
import type { Sources } from "../../stored/state/sources.ts";
import { Tables } from "../../base/tables.ts";

/** An inode's record, with the contents that can be restored for it. */
export interface Item {
  readonly record: InodeRecord;
  /** The pieces of the contents. Null for a file that has no copy of any version. */
  readonly pieces: readonly Piece[] | null;
  /**
   * The record that was asked for. It is set only if that record's contents have no copy, or only
   * one whose stamp is unconfirmed. The item then holds earlier contents, which come from the same
   * file, or from an earlier file with its name.
   */
  readonly wanted?: InodeRecord;
}

const versionOf = (record: InodeRecord): bigint => BigInt(record.version);

/**
 * Updates a record from a manifest's later version. The owner and permissions come from that
 * version too, because the old permissions may be too generous for the new contents.
 */
function updated(record: InodeRecord, later: InodeRecord): InodeRecord {
  const { mode, uid, gid, size, version, mtime, ctime } = later;
  const kept = record.xattrs.filter(([name]) => name.startsWith("scoutfs."));
  const xattrs = [...new Map([...kept, ...later.xattrs])];
  return { ...record, mode, uid, gid, size, version, mtime, ctime, xattrs };
}

/**
 * Gives a record the size, version and mtime of earlier contents. It removes file capabilities, and
 * keeps set-id bits only if the earlier contents had them under the same owner and group.
 */
function reverted(record: InodeRecord, earlier: InodeRecord): InodeRecord {
  const { size, version, mtime } = earlier;
  const hadSetId = earlier.uid === record.uid && earlier.gid === record.gid ? earlier.mode : 0;
  const xattrs = record.xattrs.filter(([name]) => name !== "security.capability");
  return { ...record, size, version, mtime, xattrs, mode: record.mode & (~0o6000 | hadSetId) };
}

/**
 * Makes up an earlier mtime for earlier contents whose true mtime is unknown. If they kept the
 * mtime of the later contents, `rsync` or a repeated export would mistake them for the later
 * contents. Two seconds are the coarsest step in which filesystems keep times.
 */
function backdated(record: InodeRecord): InodeRecord {
  const [sec, nsec] = record.mtime;
  return { ...record, mtime: [sec - 2, nsec] };
}

/**
 * Returns the versions from manifests that can belong to the same file as the record. Inode numbers
 * and versions are reused after the volume was rolled back to a snapshot, or fsck has recreated an
 * inode. Only the times can then tell the files apart.
 */
function belongingTo(record: InodeRecord, all: readonly PackedVersion[]): PackedVersion[] {
  const hasOtherCrtime = (packed: PackedVersion) =>
    packed.hasCrtime && `${packed.record.crtime}` !== `${record.crtime}`;
  const isOwn = (packed: PackedVersion) =>
    packed.record.version === record.version && `${packed.record.mtime}` === `${record.mtime}` &&
    !hasOtherCrtime(packed);
  // If the record itself was built from a manifest, find the version that it came from. Such a
  // record is recognized by having no links, and has no true ctime to compare.
  const source = record.links.length === 0 ? all.find(isOwn) : undefined;
  const [created, changed] = [record.crtime, record.ctime].map((t) => millisecondsOf(timeOf(t)));
  return all.filter((packed) => {
    if (isOwn(packed)) return true;
    const isEarlier = versionOf(packed.record) < versionOf(record);
    if (hasOtherCrtime(packed) && source?.hasCrtime !== false) return false;
    if (source !== undefined) return isEarlier && packed.time <= source.time;
    return packed.time >= (isEarlier ? created : changed);
  });
}

/** Whether a version in the manifests has the item's version number and checksums. */
export function isCopyOf(packed: PackedVersion, { record, pieces }: Item): boolean {
  const contents = new Set(packed.pieces.map(dataKeyOf));
  return packed.record.version === record.version && pieces!.length > 0 &&
    pieces!.every((piece) => contents.has(dataKeyOf(piece)));
}

const stampOf = ({ xattrs }: InodeRecord): Stamp | null => newestStamp(new Map(xattrs));

/** Whether version numbers may have been reused between two consecutive records of an inode. */
const startsOver = (before: InodeRecord, after: InodeRecord): boolean =>
  versionOf(after) < versionOf(before) || `${after.crtime}` !== `${before.crtime}`;

/** Whether two lists of pieces have different checksums for one range of the file. */
function contradict(some: readonly Piece[], others: readonly Piece[]): boolean {
  const rangeOf = ({ offset, bytes, map }: Piece) => `${offset} ${bytes} ${map?.sha256}`;
  const checksums = new Map(some.map((piece) => [rangeOf(piece), piece.sha256]));
  return others.some((piece) => (checksums.get(rangeOf(piece)) ?? piece.sha256) !== piece.sha256);
}

/**
 * Searches an inode's records, oldest first, for one that describes the item's stamped contents. An
 * equal version number proves nothing, because numbers can be reused. So the search goes back from
 * the first record with that stamp, and ends where the numbers start over.
 */
function recordOfStamped(item: Item, all: readonly InodeRecord[]): InodeRecord | undefined {
  const version = versionOf(item.record), pieces = item.pieces!;
  const stamps = all.map(stampOf).map((stamp) => stamp?.dataVersion === version ? stamp : null);
  const first = stamps.findIndex((stamp) =>
    stamp?.size === item.record.size && !contradict(stamp.pieces, pieces)
  );
  if (first < 0) return undefined;
  // If the record's version is lower than its stamp's, the stamp is left from before the numbers
  // started over. The search then begins one record earlier.
  let at = versionOf(all[first]) < version ? first - 1 : first;
  while (at > 0 && versionOf(all[at]) > version && !startsOver(all[at - 1], all[at])) at--;
  const hasOtherStamp = at !== first && stamps[at] !== null;
  const isSame = all[at]?.version === item.record.version && all[at].size === item.record.size;
  return isSame && !hasOtherStamp ? all[at] : undefined;
}

/**
 * Searches all records of an inode for a stamp of the contents that `record` describes. If there is
 * none, it returns the last stamp of earlier contents, or null.
 */
function lastStampFor(record: InodeRecord, all: readonly InodeRecord[]): Stamp | null {
  const isState = (other: InodeRecord, time: "ctime" | "mtime") =>
    other.version === record.version && `${other[time]}` === `${record[time]}`;
  let at = all.findLastIndex((other) =>
    isState(other, record.links.length > 0 ? "ctime" : "mtime")
  );
  // A negative `at` means that no restore point has this record. Then either the record is from a
  // manifest and the points describe another file, or it is from the volume and is newer than all
  // points.
  if (at < 0 && record.links.length === 0) return null;
  if (at < 0) at = all.length - 1;
  let last = all.slice(0, at + 1).map(stampOf).findLast((stamp) => stamp !== null) ?? null;
  for (let next = at + 1; next < all.length; next++) {
    if (startsOver(all[next - 1], all[next])) break;
    const stamp = stampOf(all[next]);
    if (stamp !== null && stamp.dataVersion <= versionOf(record)) last = stamp;
  }
  return last;
}

export interface InventoryInput {
  readonly env: ReadingEnv;
  readonly sources: Sources;
  readonly tell: TellRestoreEvent;
  readonly mayThaw: boolean;
}

/** The restore points, packs and manifests of one archive. See load.ts for how it is loaded. */
export class Inventory implements Disposable {
  readonly sources: Sources;
  readonly tables: Tables;
  readonly packs: KnownPacks;
  readonly history: History;
  readonly packed: PackedFiles;
  /** Resources that are disposed of together with the inventory. */
  readonly held = new DisposableStack();
  readonly #editions: Editions;

  constructor(readonly index: CatalogIndex, findings: Findings, reading: InventoryInput) {
    const { env, sources: { archive }, tell, mayThaw } = reading;
    this.sources = reading.sources;
    this.history = new History(index, findings);
    this.tables = this.held.use(new Tables(env.spool));
    const packs = this.packs = new KnownPacks(index.packs, this.tables, tell);
    const manifests = { packs, indexed: index.entries, archive, env, mayThaw, tell };
    this.packed = new PackedFiles(this.tables, manifests);
    this.#editions = new Editions(archive, this.tables);
  }

  [Symbol.dispose](): void {
    this.held.dispose();
  }

  /** Loads the manifests of the packs whose records first appear in these points. */
  async loadPacksOf(points: Iterable<Point>): Promise<void> {
    for (const { nr } of points) {
      await this.packed.loadPacks(this.index.packs.recordedIn(nr).map(({ id }) => id));
    }
  }

  /**
   * Loads the manifests of the packs that are named in the inode's stamps. Only stamps with a data
   * version above `after` are used.
   */
  async loadCopiesOf(era: number, ino: number, after = -1n): Promise<void> {
    const pieces = this.history.recordsOf(era, ino)
      .flatMap(({ xattrs }) => stampedPieces(new Map(xattrs)))
      .filter(({ dataVersion }) => dataVersion > after);
    const ids = new Set(pieces.map(({ piece }) => piece.pack));
    for (const id of [...ids]) {
      await this.packs.locate(id);
      for (const edition of this.packs.editionsOf(id)) ids.add(edition.id);
    }
    await this.packed.loadPacks(ids);
  }

  /** The known eras, newest first. */
  get eras(): number[] {
    return [...new Set([...this.history.points.eras.keys(), ...this.packed.eras])].sort((a, b) =>
      b - a
    );
  }

  /**
   * Returns the newest contents of the file that have a copy. These can be the record's own
   * contents, earlier ones, or later ones that `accepts` allows.
   */
  async itemOf(
    era: number,
    record: InodeRecord,
    accepts: (later: PackedVersion) => boolean,
  ): Promise<Item> {
    if (!isFile(record)) return { record, pieces: [] };
    const plain = this.#onlyContents(era, record);
    if (plain !== null) return plain;
    let best = await this.#inLatestEditions(this.#stamped(era, record));
    const isSound = best?.pieces?.every(({ pack }) =>
      this.packs.get(pack).locations.length > 0 && !this.packs.isBad(pack)
    );
    // If a pack is lost or bad, look for another copy of the same contents, made after a rename or
    // a change of rules.
    const isLost = isSound === false && this.packs.isListComplete;
    if (isLost || best !== null && versionOf(best.record) > versionOf(record)) {
      await this.loadCopiesOf(era, record.ino);
    }
    const packed = await this.#packedVersions(era, record.ino, best);
    const versions = belongingTo(record, packed), own = versionOf(record);
    const later = versions.filter((v) => versionOf(v.record) > own && accepts(v));
    let wanted = later.length === 0 ? record : updated(record, later[0].record);
    for (const version of [...later, ...versions.filter((v) => versionOf(v.record) <= own)]) {
      // A version from a manifest also wins if the stamp's version is higher than the record's.
      // Such a stamp is left from before the version number was rolled back.
      const stamped = best === null ? null : versionOf(best.record);
      const confirms = best?.wanted !== undefined && versionOf(version.record) === own;
      const isBetter = stamped === null || stamped > own || versionOf(version.record) > stamped ||
        confirms || !isSound && isCopyOf(version, best!);
      if (!isBetter) continue;
      const pieces = await this.#soundPieces(version, versions);
      if (pieces === null) continue;
      best = await this.#inLatestEditions({ record: version.record, pieces });
      // After a rollback to a snapshot, different contents can have the same version number. If
      // this version is such a case, restore it with its own mtime and fields.
      const isTwin = versionOf(version.record) === own && wanted === record &&
        `${version.record.mtime}` !== `${record.mtime}`;
      if (isTwin && accepts(version)) wanted = updated(record, version.record);
      break;
    }
    if (best === null) return { record: wanted, pieces: null };
    const { record: { version, size }, pieces } = best;
    const isWanted = version === wanted.version && size === wanted.size && !best.wanted;
    if (isWanted) return { record: wanted, pieces };
    const isAlike = (v: PackedVersion) =>
      v.record.version === version && v.record.size === size && !contradict(v.pieces, pieces!);
    const earlier = (packed.find((v) => isCopyOf(v, best)) ?? versions.find(isAlike))?.record ??
      recordOfStamped(best, [...this.history.recordsOf(era, record.ino), record]);
    return { record: reverted(wanted, earlier ?? backdated(best.record)), pieces, wanted };
  }

  /**
   * A shortcut for the common case. It applies only if all packs have been listed, no known
   * manifest entry mentions the inode, and the file is one piece in a pack that is listed, was
   * verified and has no other edition. Returns null if it does not apply.
   */
  #onlyContents(era: number, record: InodeRecord): Item | null {
    const { packs } = this, piece = onlyPieceOf(record);
    if (piece === null || !packs.hasAll || this.packed.mayHave(era, record.ino)) return null;
    const isSound = packs.get(piece.pack).locations.length > 0 && packs.wasVerified(piece.pack);
    return isSound && packs.editionsOf(piece.pack).length === 1
      ? { record, pieces: [piece] }
      : null;
  }

  async #inLatestEditions(item: Item | null): Promise<Item | null> {
    const pieces: Piece[] = [];
    for (const piece of item?.pieces ?? []) pieces.push(await this.inLatestEdition(piece));
    return item && { ...item, pieces };
  }

  /**
   * Finds the piece in the latest edition of its pack. The stamps in restore points still name the
   * old pack after it was repacked.
   */
  async inLatestEdition(piece: Piece): Promise<Piece> {
    await this.packs.locate(piece.pack);
    const { packs } = this, own = packs.get(piece.pack), others = packs.otherEditions(own);
    if (others.length === 0) return piece;
    const listed = others.filter(({ locations }) => locations.length > 0);
    const found = await this.#editions.find(piece, listed).catch(unreadable);
    if (found !== null && !(found instanceof FsError)) return found;
    const mayBeElsewhere = found !== null || listed.length < others.length && !packs.isListComplete;
    if (mayBeElsewhere && own.locations.length === 0) packs.stranded.add(own.id);
    return piece;
  }

  /**
   * Returns the inode's versions from manifests. If a version lacks pieces, loads more manifests,
   * since the first pieces of a large file can be in packs of any age.
   */
  async #packedVersions(era: number, ino: number, stamped: Item | null): Promise<PackedVersion[]> {
    await this.packed.loadInode(era, ino);
    const versions = this.packed.versions(era, ino);
    const lacksPieces = ({ record, pieces }: PackedVersion) =>
      record.version !== stamped?.record.version && joined(pieces, record.size) === null;
    if (!versions.some(lacksPieces)) return versions;
    await this.loadCopiesOf(era, ino);
    return this.packed.versions(era, ino);
  }

  /**
   * Finds contents through a stamp in this record or in another record of the inode. If no stamp is
   * for the record's own contents, the result can hold another version. If the only stamp with the
   * record's version number is unconfirmed, that stamp is taken to describe earlier contents, and
   * the result has `wanted`.
   */
  #stamped(era: number, record: InodeRecord): Item | null {
    if (record.size === 0) return { record, pieces: [] };
    const own = versionOf(record);
    let stamp = stampOf(record);
    const unconfirmed = hasUnconfirmedStamp(record) ? stamp : null;
    const suffices = stamp?.dataVersion === own && unconfirmed === null &&
      stamp.pieces.every((p) => this.packs.wasVerified(p.pack));
    if (!suffices) stamp = lastStampFor(record, this.history.recordsOf(era, record.ino)) ?? stamp;
    if (stamp === null) return null;
    const mode = record.mode & ~0o6000;
    const stamped = { ...record, mode, version: `${stamp.dataVersion}`, size: stamp.size };
    if (!isRecord(stamped)) return null;
    const item = { record: stamped, pieces: stamp.size === 0 ? [] : stamp.pieces };
    return stamp.dataSeq === unconfirmed?.dataSeq ? { ...item, wanted: record } : item;
  }

  /**
   * Returns intact pieces that cover the version, or null. The packs are checked, because the
   * version comes from a manifest and its pack may be left from a failed attempt to copy. If there
   * is no catalog, that would mean reading all packs. The check is then made only if there is
   * another version or piece to choose. Staging verifies the checksums in any case.
   */
  async #soundPieces(
    version: PackedVersion,
    all: readonly PackedVersion[],
  ): Promise<Piece[] | null> {
    const { size } = version.record, whole = joined(version.pieces, size), sound: Piece[] = [];
    const hasChoice = all.length > 1 || whole?.length !== version.pieces.length;
    if (whole === null || this.history.points.newest === undefined && !hasChoice) return whole;
    // Load the manifests of the version's unverified packs. The entry for a file's last piece also
    // lists the earlier pieces, whose manifests may not be loaded yet.
    const ids = version.pieces.map(({ pack }) => pack);
    await this.packed.loadPacks(ids.filter((id) => !this.packs.wasVerified(id)));
    for (const piece of version.pieces) {
      // Try the pack's latest edition too. After a repack, the manifest entry of one piece still
      // names the old packs of the file's other pieces.
      const isSound = await this.packs.isSound(piece.pack) ||
        piece.table !== undefined &&
          await this.packs.isSound((await this.inLatestEdition(piece)).pack);
      if (isSound) sound.push(piece);
    }
    if (joined(sound, size) !== null) return joined(sound, size);
    // Check each remaining piece by itself. It may be intact although another file in its pack is
    // damaged.
    for (const piece of version.pieces.filter((piece) => !sound.includes(piece))) {
      if (await this.packs.hasWhole(await this.inLatestEdition(piece))) sound.push(piece);
    }
    return joined(sound, size);
  }
}
