/**
 * The files of manifests: they have what was copied between two points or after the last one, and
 * everything when the catalog is lost.
 */

import { S_IFREG } from "../../format/linux.ts";
import type { ArchiveEnv } from "../base/env.ts";
import { unreadable } from "../base/first_readable.ts";
import { type InodeRecord, isRecord, storedTime } from "../catalog/record.ts";
import { ColdError, isColdFailure, isObstacle } from "../base/errors.ts";
import { ForeignPackError, readListedManifest } from "../data/listing.ts";
import { orderThaw } from "../data/thaw.ts";
import { type Manifest, type ManifestEntry, type Piece } from "../pack/manifest.ts";
import { millisecondsOf } from "../state/inodes.ts";
import { inFlight } from "../base/in_flight.ts";
import type { KnownPack, KnownPacks } from "./known_packs.ts";
import { isUsersPath } from "./paths.ts";
import type { Tell } from "./results.ts";
import { escaped, type Tables } from "../base/tables.ts";

/** One version of a file, with the pieces that any pack has of it. */
export interface PackedVersion {
  /** A time at which it had been written. */
  readonly time: number;
  readonly record: InodeRecord;
  /** Whether the record's `crtime` is the file's. Older packs do not have it. */
  readonly hasCrtime: boolean;
  readonly paths: readonly string[];
  readonly pieces: Piece[];
}

/** A file can enter a pack for some time after the pack was begun. */
const MAX_OPEN_MS = 600_000;

function recordOf(
  { ino, mode, uid, gid, size, version, xattrs, ...entry }: ManifestEntry,
): InodeRecord {
  const mtime = storedTime(entry.mtime), crtime = storedTime(entry.crtime ?? entry.mtime);
  const times = { atime: mtime, mtime, ctime: mtime, crtime };
  return {
    ino,
    mode: S_IFREG | mode & 0o7777,
    uid,
    gid,
    size,
    version,
    ...times,
    links: [],
    xattrs,
  };
}

/** Pieces that follow each other from 0 to `size`. Two attempts may have cut a file differently. */
export function joined(pieces: readonly Piece[], size: number): Piece[] | null {
  const leadsToEnd = new Map<number, Piece>(), chain: Piece[] = [];
  for (const piece of pieces.toSorted((a, b) => b.offset - a.offset)) {
    const end = piece.offset + piece.bytes;
    if (piece.bytes > 0 && (end === size || leadsToEnd.has(end))) {
      leadsToEnd.set(piece.offset, piece);
    }
  }
  for (let offset = 0; offset < size; offset += chain.at(-1)!.bytes) {
    if (!leadsToEnd.has(offset)) return null;
    chain.push(leadsToEnd.get(offset)!);
  }
  return chain;
}

export class PackedFiles {
  readonly eras = new Set<number>();
  /** The packs whose manifests could not be read, and may be at another try. */
  readonly unread: KnownPack[] = [];
  readonly #loaded = new Set<KnownPack>();
  #loadedSince: number | null = null;

  constructor(
    private readonly tables: Tables,
    private readonly packs: KnownPacks,
    private readonly tell: Tell,
    private readonly archive: string,
    private readonly env: Pick<ArchiveEnv, "signal" | "targets">,
    private readonly mayThaw: boolean,
  ) {
    tables.define(`
      CREATE TABLE entries (era INT, ino INT, time INT, line TEXT);
      CREATE TABLE entry_paths (era INT, path TEXT, ino INT, time INT);
      CREATE INDEX entries_by_inode ON entries (era, ino);
      CREATE INDEX entries_by_path ON entry_paths (era, path);
      CREATE TABLE found (id INTEGER PRIMARY KEY, ino INT)`);
  }

  /** Adds the manifests of the packs that no point before `since` has a record of. */
  async load(since: number): Promise<void> {
    if (this.#loadedSince !== null && since >= this.#loadedSince) return;
    const isDue = (pack: KnownPack) =>
      pack.since >= since && pack.locations.length > 0 && !this.#loaded.has(pack);
    await inFlight(4, this.packs.all().filter(isDue), async (pack) => {
      this.env.signal.throwIfAborted();
      this.#loaded.add(pack);
      const isUnrecorded = pack.since === Infinity;
      try {
        const { manifest, facts } = await readListedManifest(pack, this.archive)
          .catch((e) => this.mayThaw && isUnrecorded ? orderThaw(this.env, e) : Promise.reject(e));
        pack.facts = facts;
        this.#insert(manifest);
      } catch (e) {
        if (e instanceof ForeignPackError) return;
        if (isObstacle(e)) this.unread.push(pack);
        const unknown = isColdFailure(e) ? "its list of files is unknown: " : "";
        const advice = isUnrecorded && e instanceof ColdError
          ? "; `restore --thaw` asks for that"
          : "";
        const message = `pack ${pack.id}: ${unknown}${unreadable(e).message}${advice}`;
        this.tell({ kind: isUnrecorded ? "damage" : "note", path: null, message });
      }
    });
    this.#loadedSince = since;
  }

  /** Newest first. */
  versions(era: number, ino: number): PackedVersion[] {
    const versions = new Map<string, PackedVersion>();
    const sql = "SELECT time, line FROM entries WHERE era = ? AND ino = ? ORDER BY time";
    for (const { time, line } of this.tables.all<{ time: number; line: string }>(sql, era, ino)) {
      const entry: ManifestEntry = JSON.parse(line), paths = [entry.path, ...entry.links];
      // After a snapshot was put back, one inode number and version can mean two files.
      const key = JSON.stringify([entry.version, entry.size, entry.mtime, entry.crtime]);
      const version = versions.get(key) ??
        { time, record: recordOf(entry), hasCrtime: entry.crtime !== undefined, paths, pieces: [] };
      version.pieces.push(entry.piece);
      versions.set(key, version);
    }
    return [...versions.values()]
      .sort((a, b) =>
        Number(BigInt(b.record.version) - BigInt(a.record.version)) || b.time - a.time
      );
  }

  /** The versions, newest first, of each file that has had the inode number. */
  files(era: number, ino: number): PackedVersion[][] {
    const versions = this.versions(era, ino);
    if (!versions.every(({ hasCrtime }) => hasCrtime)) return [versions];
    return [...Map.groupBy(versions, ({ record }) => `${record.crtime}`).values()];
  }

  inodesAt(era: number, path: string): number[] {
    const sql = "SELECT DISTINCT ino FROM entry_paths WHERE era = ? AND path = ?";
    return this.tables.all<{ ino: number }>(sql, era, escaped(path)).map(({ ino }) => ino);
  }

  /** The inodes that were copied at or below a path, the last copied first. One search at a time. */
  inodesWithin(era: number, path: string): Iterable<{ ino: number }> {
    const insert = "INSERT INTO found SELECT NULL, ino FROM entry_paths WHERE era = ?";
    const order = "GROUP BY ino ORDER BY max(time) DESC, ino DESC", key = escaped(path);
    this.tables.run("DELETE FROM found");
    if (path === "") this.tables.run(`${insert} ${order}`, era);
    else {
      // The character after the slash is 0.
      const within = "path >= ? AND path < ? AND (path = ? OR path > ?)";
      this.tables.run(`${insert} AND ${within} ${order}`, era, key, `${key}0`, key, `${key}/`);
    }
    return this.tables.paged<{ ino: number }>("SELECT id, ino FROM found WHERE TRUE", "id");
  }

  #insert({ head: { era, created, pack }, entries }: Manifest): void {
    this.eras.add(era);
    for (const entry of entries) {
      const { ino } = entry, paths = [entry.path, ...entry.links];
      if (!paths.every(isUsersPath) || !isRecord(recordOf(entry))) {
        const message = `pack ${pack} lists a file that cannot be restored: ${entry.path}`;
        this.tell({ kind: "damage", path: null, message });
        continue;
      }
      const written = millisecondsOf(entry.mtime),
        isLater = written > created && written < created + MAX_OPEN_MS;
      const time = Math.min((isLater ? written : created) + 1, Number.MAX_SAFE_INTEGER);
      this.tables.run(
        "INSERT INTO entries VALUES (?, ?, ?, ?)",
        era,
        ino,
        time,
        JSON.stringify(entry),
      );
      for (const path of paths) {
        this.tables.run(
          "INSERT INTO entry_paths VALUES (?, ?, ?, ?)",
          era,
          escaped(path),
          ino,
          time,
        );
      }
    }
  }
}
