/**
 * Finds the directories that a repeated import can skip. This costs one `statx` for each path of
 * the source and one lookup for each directory of the volume.
 *
 * If a run imports a directory with nothing to report, it stores a *fingerprint* on the directory.
 * The fingerprint is a hash that covers the digest of the source's directory, and the times and
 * size of the volume's directory. These times change whenever a name is added or removed.
 *
 * The fingerprint ignores a user's changes to the files themselves, because an import keeps such
 * changes anyway. The exception is a file that is overwritten before its first copy. That must be
 * reported, so it invalidates all fingerprints.
 *
 * Invariants:
 * - Whatever is unknown, unreadable or was reported counts as changed.
 * - A fingerprint is stored only if a listing of the directory, made after its times were read, has
 *   all the source's names.
 * - A fingerprint that does not match is removed before the directory is changed, because the
 *   source may later return to its old state.
 * - A file with several names is never skipped. Otherwise a new hard link to it could not be
 *   created.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { ENOENT } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo } from "../../../fs/live/volume.ts";
import type { SourceListing } from "../../base/import_source.ts";
import { escaped, type Tables, unescaped } from "../../base/tables.ts";
import { join, nameOf, parentOf } from "../history/paths.ts";
import { changeAll, isDirectory } from "../../stored/state/inodes.ts";
import { hashOf } from "./baseline.ts";
import type { IsExcluded } from "./exclusions.ts";
import { keyOf, type ListedPaths } from "./listed_paths.ts";
import type { ImportContext } from "./context.ts";

const FINGERPRINT = `${LOCAL_PREFIX}listed`;
/**
 * The suffix of a fingerprint if the volume's directory has names that the source's directory
 * lacks.
 */
const MORE = "+";
/**
 * A version number that is hashed into each fingerprint. It invalidates the fingerprints of older
 * versions of scoutfs, which excluded and compared files by other rules.
 */
const EDITION = 2;

interface SurveyRequest {
  readonly listing: SourceListing;
  readonly to: string;
  readonly excludes?: readonly string[] | undefined;
  readonly deletes?: boolean | undefined;
}

/** All paths in this class are relative to the source's root. */
export class ImportSurvey {
  /** The number of files in unchanged directories, which the listing skips. */
  skippedFiles = 0;
  /** The inputs that all fingerprints of this run share. */
  #terms = "";
  #hasUnchanged = false;
  #maySkip = false;

  constructor(
    private readonly context: ImportContext,
    private readonly tables: Tables,
    private readonly request: SurveyRequest,
  ) {
    tables.define(`CREATE TABLE surveyed(id INTEGER PRIMARY KEY, path, parent);
      CREATE TABLE unchanged(path TEXT PRIMARY KEY) WITHOUT ROWID;
      CREATE TABLE due(id INTEGER PRIMARY KEY, dir, name, UNIQUE(dir, name));
      CREATE INDEX due_in ON due(dir);
      CREATE TABLE digests(id INTEGER PRIMARY KEY, path, ino, digest);
      CREATE TABLE remarked(path TEXT PRIMARY KEY) WITHOUT ROWID`);
  }

  /** Compares all directories. Unless `maySkip` is true, every directory counts as changed. */
  async run(maySkip: boolean, isExcluded: IsExcluded): Promise<void> {
    const { context, tables, request: { listing, to, excludes = [] } } = this;
    if (listing.digestOf === undefined) return;
    // Include the time of the last repair, since fsck can remove names without changing any times.
    const repaired = (await context.archive.volume.damage())?.lossyRepairAt ?? 0;
    this.#terms = JSON.stringify([
      EDITION,
      context.nr,
      excludes.toSorted(),
      repaired,
      context.overwritten,
    ]);
    this.#maySkip = maySkip;
    using phase = context.archive.monitor.begin("looking for changes", "directory");
    await this.#compare("", await context.findPath(to), isExcluded);
    const sql = "SELECT * FROM surveyed WHERE id > ? ORDER BY id LIMIT 512";
    type PathAndParent = { id: number; path: string; parent: number };
    for (
      let rows: PathAndParent[] = [];
      (rows = tables.all<PathAndParent>(sql, rows.at(-1)?.id ?? 0)).length > 0;
    ) {
      context.archive.signal.throwIfAborted();
      const paths = rows.map(({ path }) => unescaped(path));
      const found = await context.find(
        rows.map(({ parent }, i) => ({ parent, name: nameOf(paths[i]) })),
      );
      for (const [i, path] of paths.entries()) await this.#compare(path, found[i], isExcluded);
      phase.count += rows.length;
    }
  }

  async #compare(
    path: string,
    info: InodeInfo | FsError | null,
    isExcluded: IsExcluded,
  ): Promise<void> {
    const { context, tables, request: { listing, deletes } } = this;
    if (info === null || info instanceof FsError || !isDirectory(info)) return this.#setDue(path);
    let files = 0;
    const digest = await listing.digestOf!(path, isExcluded, (below, kind) => {
      if (kind === "single") files++;
      else if (kind === "linked") this.#setDue(below);
      else if (!isExcluded(below, true)) {
        tables.run("INSERT INTO surveyed(path, parent) VALUES(?, ?)", escaped(below), info.ino);
      }
    });
    const stored = info.xattrs.get(FINGERPRINT);
    const wanted = digest === null ? null : this.#fingerprintOf(path, digest, info);
    const isSame = wanted !== null && (stored === wanted || stored === wanted + MORE);
    // Also remove the fingerprint if this run examines all files, since it may find a problem.
    if (!(isSame && this.#maySkip) && stored !== undefined && context.stagingDir !== null) {
      await changeAll(context.archive.volume, [{ ino: info.ino, remove: [FINGERPRINT] }]);
    }
    if (!isSame || !this.#maySkip || (deletes && stored !== wanted)) return this.#setDue(path);
    tables.run("INSERT INTO unchanged VALUES(?)", escaped(path));
    this.#hasUnchanged = true;
    this.skippedFiles += files;
    context.counts.present += files + (path === "" || this.#isDue(path) ? 0 : 1);
  }

  #fingerprintOf(path: string, digest: string, { ino, size, mtime, ctime }: InodeInfo): string {
    const times = [mtime.sec, mtime.nsec, ctime.sec, ctime.nsec];
    return hashOf(JSON.stringify([this.#terms, path, digest, ino, size, times]), 32);
  }

  /** Notes that the listing must visit this path, and therefore all directories above it. */
  #setDue(path: string): void {
    for (; path !== "" && !this.#isDue(path); path = parentOf(path)) {
      this.tables.run("INSERT INTO due(dir, name) VALUES(?, ?)", ...keyOf(path));
      // Undo the survey's count of this directory as present, because the import will count it
      // again.
      if (this.#isUnchanged(path)) this.context.counts.present--;
    }
  }

  #isDue(path: string): boolean {
    const sql = "SELECT 1 FROM due WHERE dir = ? AND name = ?";
    return this.tables.lists(sql, ...keyOf(path)).length > 0;
  }

  #isUnchanged(dir: string): boolean {
    const sql = "SELECT 1 FROM unchanged WHERE path = ?";
    return this.#hasUnchanged && this.tables.lists(sql, escaped(dir)).length > 0;
  }

  /** Whether there is nothing new at or below the path. */
  isSkipped(path: string): boolean {
    return (this.#isUnchanged(path) || this.#isUnchanged(parentOf(path))) && !this.#isDue(path);
  }

  /**
   * Returns the names in `dir` that the import must visit, or null if it must read the whole
   * directory.
   */
  dueIn(dir: string): Iterable<string> | null {
    if (!this.#isUnchanged(dir)) return null;
    const sql = "SELECT id, name FROM due WHERE dir = ?";
    return this.tables.paged<{ name: string }>(sql, "id", escaped(dir))
      .map(({ name }) => unescaped(name));
  }

  /**
   * Notes the source's digest of a directory that was listed completely. `ino` is its inode in the
   * volume.
   */
  noteDigest(path: string, ino: number, digest: string): void {
    const sql = "INSERT INTO digests(path, ino, digest) VALUES(?, ?, ?)";
    this.tables.run(sql, escaped(path), ino, digest);
  }

  /**
   * Prevents the path and its parent from getting a fingerprint, so that the next run examines the
   * path again.
   */
  noteRemark(path: string): void {
    for (const one of [path, parentOf(path)]) {
      this.tables.run("INSERT OR IGNORE INTO remarked VALUES(?)", escaped(one));
    }
  }

  /** Call it after the run has made all of its changes. */
  async storeFingerprints(listed: ListedPaths): Promise<void> {
    const { volume, signal } = this.context.archive;
    const sql = "SELECT * FROM digests WHERE path NOT IN remarked";
    type DigestRow = { path: string; ino: number; digest: string };
    for (const rows of this.tables.pages<DigestRow>(sql, "id")) {
      signal.throwIfAborted();
      const changes: InodeChange[] = [];
      for (const [i, info] of (await volume.describe(rows.map(({ ino }) => ino))).entries()) {
        if (info instanceof FsError) continue;
        const path = unescaped(rows[i].path);
        const end = await this.#compareNames(path, info.ino, listed).catch(nullFor(ENOENT));
        const value = this.#fingerprintOf(path, rows[i].digest, info) + end;
        if (end === null || info.xattrs.get(FINGERPRINT) === value) continue;
        changes.push({ ino: info.ino, set: [[FINGERPRINT, value]] });
      }
      await changeAll(volume, changes);
    }
  }

  /**
   * Compares the directory's names in the volume with those in the source. Returns null if a name
   * is missing from the volume, `MORE` if the volume has extra names, and otherwise an empty
   * string.
   */
  async #compareNames(path: string, ino: number, listed: ListedPaths): Promise<string | null> {
    const dir = join(this.request.to, path);
    let missing = listed.countIn(dir), end = "";
    for await (const entries of this.context.archive.volume.list(ino)) {
      for (const { name } of entries) {
        if (listed.isEntered(join(dir, name)) !== undefined) missing--;
        else if (!listed.isExcluded(join(dir, name))) end = MORE;
      }
    }
    return missing === 0 ? end : null;
  }
}
