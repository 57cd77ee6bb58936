/** The contents that kept points and files refer to, in a temporary database. */

import { ENOENT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Volume } from "../../fs/live/volume.ts";
import { recordsFrom } from "../catalog/reader.ts";
import type { InodeRecord } from "../catalog/record.ts";
import type { ArchiveEnv } from "../base/env.ts";
import { contentsOf, stemOf } from "../pack/editions.ts";
import type { Piece } from "../pack/manifest.ts";
import { paddingOf } from "../pack/tar.ts";
import { KnownPacks } from "../restore/known_packs.ts";
import { Tables } from "../base/tables.ts";
import { newestStamp, packTag, type Stamp } from "../state/stamp.ts";
import { type Keeping, requireHeads } from "./points.ts";

/** About what a piece takes in a pack beside its data: headers, and a line of the manifest. */
const PIECE_OVERHEAD = 1000;
/** For `KnownPack.since`. */
const EXPIRED = 0, KEPT = 1;

export interface Stamped {
  readonly ino: number;
  readonly stamp: Stamp;
}

/** The files whose last copied contents are in the pack. Throws if one cannot be looked at. */
export async function* filesIn(volume: Volume, pack: string): AsyncIterable<Stamped[]> {
  for await (const inos of volume.search(packTag(pack))) {
    const files = (await volume.describe(inos)).flatMap((info) => {
      if (info instanceof FsError && info.errno !== ENOENT) throw info;
      const stamp = info instanceof FsError ? null : newestStamp(info.xattrs);
      if (info instanceof FsError || !stamp?.pieces.some((piece) => piece.pack === pack)) return [];
      return [{ ino: info.ino, stamp }];
    });
    if (files.length > 0) yield files;
  }
}

export class Needs implements Disposable {
  /** What the kept points say of packs. */
  readonly catalog = new KnownPacks(() => {});
  /** Inodes that some point has with a piece whose pack they have no tag of. */
  readonly untagged = new Set<number>();
  readonly #tables: Tables;
  /** By stem: the packs that stamps name. */
  readonly #named = new Map<string, Set<string>>();
  /** Sums of the segments that were taken in: targets have the same. */
  readonly #seen = new Set<string>();

  constructor(private readonly env: ArchiveEnv) {
    this.#tables = new Tables(env.spool);
    this.#tables.define(`CREATE TABLE needs (stem TEXT, contents TEXT, bytes INT,
      PRIMARY KEY (stem, contents)) WITHOUT ROWID`);
  }

  /** Reads all that is kept on a target, and throws unless it can. */
  async addPoints({ shelf, cut, base }: Keeping): Promise<void> {
    requireHeads(shelf, base);
    if (base?.head.merged?.retired) return;
    for await (const { point, lines } of recordsFrom(shelf, cut, this.#seen)) {
      this.env.signal.throwIfAborted();
      const age = point === cut ? EXPIRED : KEPT;
      for (const { record } of lines) this.#addRecord(record, age, point.head.era);
    }
  }

  /** Returns whether there are any. */
  async addFilesIn(pack: string): Promise<boolean> {
    let hasFiles = false;
    for await (const files of filesIn(this.env.volume, pack)) {
      for (const { stamp } of files) this.#add(stamp);
      hasFiles = true;
    }
    return hasFiles;
  }

  /** Whether an expired point has the pack's record. If not, its manifest may be all that tells of a version. */
  isOld(pack: string): boolean {
    return this.catalog.get(pack).since === EXPIRED;
  }

  /** The editions of the pack that stamps name, whether or not they still exist. */
  namedEditions(pack: string): ReadonlySet<string> {
    return this.#named.get(stemOf(pack)) ?? new Set();
  }

  /** An estimate for a pack of only what is needed. */
  bytesIn(pack: string): number {
    const sql = "SELECT total(bytes) AS bytes FROM needs WHERE stem = ?";
    return this.#tables.one<{ bytes: number }>(sql, stemOf(pack))!.bytes;
  }

  /** Of `contentsOf`, in any edition. */
  contentsIn(pack: string): Set<string> {
    const sql = "SELECT contents FROM needs WHERE stem = ?";
    return new Set(
      this.#tables.all<{ contents: string }>(sql, stemOf(pack)).map((r) => r.contents),
    );
  }

  [Symbol.dispose](): void {
    this.#tables[Symbol.dispose]();
  }

  #addRecord(record: InodeRecord, age: number, era: number): void {
    if (record.xattrs.length === 0) return;
    this.catalog.learnRecord(record, age, era);
    const xattrs = new Map(record.xattrs), stamp = newestStamp(xattrs);
    if (stamp === null) return;
    this.#add(stamp);
    if (stamp.pieces.some(({ pack }) => !xattrs.has(packTag(pack)))) this.untagged.add(record.ino);
  }

  #add({ pieces }: Stamp): void {
    for (const piece of pieces) {
      const stem = stemOf(piece.pack), sql = "INSERT OR IGNORE INTO needs VALUES (?, ?, ?)";
      this.#named.set(stem, (this.#named.get(stem) ?? new Set<string>()).add(piece.pack));
      this.#tables.run(sql, stem, contentsOf(piece), spaceOf(piece));
    }
  }
}

export const spaceOf = ({ length, map }: Piece): number =>
  length + paddingOf(length) + (map?.length ?? 0) + PIECE_OVERHEAD;
