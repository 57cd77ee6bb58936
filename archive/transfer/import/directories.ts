/**
 * Creates and updates the directories of an import. As in a restore, a new directory belongs to
 * root until everything below it exists. Until then it has the attribute `UNFINISHED`, which tells
 * a repeated import that it may finish the directory.
 *
 * Invariants:
 * - Each step uses one name in a directory that is known by its inode, so no step follows a
 *   symbolic link.
 * - No file goes into a directory that lets in more people than the source did, unless somebody has
 *   opened that directory in the volume since an earlier run.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { EINVAL } from "../../../format/errno.ts";
import { S_IFDIR } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo, Link } from "../../../fs/live/volume.ts";
import type { SourceListing } from "../../base/import_source.ts";
import { escaped, type Tables, unescaped } from "../../base/tables.ts";
import { type InodeRecord, storedTime, timeOf } from "../../stored/catalog/record.ts";
import { UNFINISHED } from "../../stored/index/inodes.ts";
import { newDirectory } from "../inode_builder/new_inodes.ts";
import { isWithin, nameOf, parentOf } from "../history/paths.ts";
import {
  closeUntilFinished,
  differenceOf,
  exposureIn,
  lastingLineOf,
} from "../inode_builder/taken_names.ts";
import type { FilledDirectory } from "../inode_builder/staging_directory.ts";
import {
  exposureText,
  type Line,
  narrowed,
  rightsText,
  type Surroundings,
} from "../../stored/state/exposure.ts";
import { type Rights, rightsOf } from "../../stored/state/rights.ts";
import { describeOne, isDirectory } from "../../stored/state/inodes.ts";
import {
  baselineAt,
  baselineAttribute,
  baselineOf,
  changesOf,
  hasAccessOf,
  hasSide,
  type ImportBaseline,
  isAsImported,
  merged,
} from "./baseline.ts";
import type { ListedPaths } from "./listed_paths.ts";
import { CONFLICT, type ImportContext, UNMOUNTED } from "./context.ts";

/** A directory that the source describes. */
export interface GivenDirectory {
  readonly record: InodeRecord;
  readonly baseline: ImportBaseline;
  /** Who could enter it in the source. Only the source's root has its ancestors here. */
  readonly source: Line;
}

interface DirectoriesRequest {
  readonly to: string;
  /** Applies to the directories that the source does not describe. */
  readonly umask: number;
  readonly above?: Surroundings | undefined;
  readonly listing: Pick<SourceListing, "kind" | "entryAhead">;
}

/**
 * A directory to create or find. `given` is undefined if the source has no entry for the directory,
 * which is then needed only as the parent of other paths.
 */
interface WantedDirectory {
  readonly path: string;
  readonly given: GivenDirectory | undefined;
  /** True if this run may have put files into it before a stream described it. */
  readonly isInUse?: boolean;
}

/**
 * A directory that the import is working in. `ino` is null if nothing can be created in it. `due`
 * says which fields of `record` must still be set on the directory.
 */
interface DirectoryRow {
  readonly id: number;
  readonly path: string;
  readonly ino: number | null;
  readonly project: string;
  readonly record: string | null;
  readonly due: "all" | "times" | null;
}

const FINISHED_AT_ONCE = 128;
const OPEN: Rights = { mode: 0o755, uid: 0, gid: 0, acl: "" };

const depthOf = ({ path }: WantedDirectory): number => path.split("/").length;

export class Directories {
  /** Caches the last row, since most paths are in the same directory as the previous path. */
  #last: DirectoryRow | undefined;

  constructor(
    private readonly context: ImportContext,
    private readonly tables: Tables,
    private readonly request: DirectoriesRequest,
    private readonly listed: ListedPaths,
  ) {
    tables.define(
      "CREATE TABLE directories(id INTEGER PRIMARY KEY, path TEXT UNIQUE, ino, project, record, due)",
    );
  }

  /**
   * Returns the parent inode and name for a path. Call it after `ensure`. Returns null if the
   * parent was reported as unusable.
   */
  linkOf(path: string): Link | null {
    const parent = this.#row(parentOf(path))!.ino;
    return parent === null ? null : { parent, name: nameOf(path) };
  }

  /** Returns the project that a new inode at this path inherits, as if a user had created it. */
  projectOf(path: string): string {
    return this.#row(parentOf(path))!.project;
  }

  /**
   * Returns the directory's inode. Returns null if it was reported as unusable, or is already
   * finished.
   */
  inoOf(path: string): number | null {
    return this.#row(path)?.ino ?? null;
  }

  /**
   * Returns the record for the source's root. It is narrowed if the directories above the source
   * keep out more people than those above the destination.
   */
  async topFor(record: InodeRecord, source: Line): Promise<InodeRecord> {
    const { context, request: { to, above } } = this;
    if (above === undefined) return record;
    let nearest = null;
    for (let path = to; path !== "" && nearest === null;) {
      nearest = await context.findPath(path = parentOf(path));
    }
    const inVolume = nearest === null ? [] : await lastingLineOf(context.archive.volume, nearest);
    const own = narrowed(record, source, [...above.destination, ...inVolume]);
    if (own !== record && await context.findPath(to) === null) {
      const why = "not everybody could reach the source";
      context.note(to, `${why}, so this directory is closed too (${rightsText(rightsOf(own))})`);
    }
    return own;
  }

  /**
   * Creates the directories in `given` and their ancestors, and also the ancestors of each path in
   * `others`.
   */
  async ensure(
    given: ReadonlyMap<string, GivenDirectory>,
    others: readonly string[],
  ): Promise<void> {
    const inUse = new Set(given.keys().filter((path) => this.inoOf(path) !== null));
    if (this.#row("") === undefined || given.has("") && inUse.has("")) {
      await this.#useRoot({ path: "", given: given.get(""), isInUse: inUse.has("") });
    }
    // Forget earlier rows for these paths, since a stream can describe a directory after its
    // contents.
    for (const path of given.keys()) {
      if (path !== "") this.tables.run("DELETE FROM directories WHERE path = ?", escaped(path));
    }
    this.#last = undefined;
    const wanted = new Map<string, WantedDirectory>();
    for (let path of [...given.keys(), ...others.map(parentOf)]) {
      for (; !wanted.has(path) && this.#row(path) === undefined; path = parentOf(path)) {
        wanted.set(path, { path, given: given.get(path), isInUse: inUse.has(path) });
      }
    }
    const levels = [...Map.groupBy(wanted.values(), depthOf)].sort(([a], [b]) => a - b);
    for (const [, level] of levels) await this.#ensureLevel(level);
  }

  /** Returns the line of the source's root, for a source that has not described that root. */
  #aboveTop(own = OPEN): Line {
    return [...this.request.above?.source ?? [], own];
  }

  /** The volume's root never gets the fields of the source's root. */
  async #useRoot(dir: WantedDirectory): Promise<void> {
    const { context } = this, root = await describeOne(context.archive.volume, ROOT_INO);
    this.tables.run("DELETE FROM directories WHERE path = ''");
    this.#last = undefined;
    try {
      await this.#requireAsPrivate(dir, root);
      this.#keep("", root);
    } catch (e) {
      this.#keep("", null);
      context.fail("", e);
    }
  }

  /** Throws if a directory that is not this import's own would expose the source's files. */
  async #requireAsPrivate({ path, given, isInUse }: WantedDirectory, info: InodeInfo) {
    const { context, context: { archive: { volume } }, request: { to, listing, above } } = this;
    if (!isWithin(path, to) || baselineAt(info, context.nr, context.inSource(path))) return;
    const ahead = given ? null : listing.entryAhead?.(context.inSource(path));
    const own = ahead && isDirectory(ahead) ? rightsOf(ahead) : OPEN;
    const source = given?.source ?? (path === to ? this.#aboveTop(own) : [own]);
    const barrier = await exposureIn(volume, info, source, above?.destination);
    if (barrier === null) return;
    if (!isInUse) throw new FsError(EINVAL, exposureText(barrier, "imported"));
    const what = `only after its files does the stream say that it is private (${
      rightsText(barrier)
    })`;
    if (info.ino === ROOT_INO) {
      const cure = "remove them, and import into a new directory";
      throw new FsError(EINVAL, `${what}: others can read those that were imported: ${cure}`);
    }
    // It is too late to refuse, so close the directory. It keeps its owner, since it can hold other
    // people's files.
    if (context.stagingDir !== null) await volume.setFields(info.ino, { mode: info.mode & 0o7700 });
    context.problem(path, `${what}: others could read them meanwhile, and now only its owner can`);
  }

  async #ensureLevel(all: readonly WantedDirectory[]): Promise<void> {
    const { context } = this, now = context.archive.clock.now();
    const plain = this.#plainRecord(now), top = all.find(({ path }) => path === this.request.to);
    const plainTop = top && !top.given ? await this.topFor(plain, this.#aboveTop()) : plain;
    const reachable = all.flatMap((dir) => {
      const link = this.linkOf(dir.path);
      const fields = dir.given?.record ?? (dir === top ? plainTop : plain);
      if (link === null) this.#keep(dir.path, null);
      return link === null
        ? []
        : [{ ...dir, link, fields, project: BigInt(this.projectOf(dir.path)) }];
    });
    const found = await context.find(reachable.map(({ link }) => link));
    for (const [i, { path, link }] of reachable.entries()) {
      if (await this.#givesWay(path, link, found[i]).catch((e) => context.fail(path, e))) {
        found[i] = null;
      }
    }
    const made = await context.makeDirectories(
      reachable.filter((_, i) => found[i] === null).map((dir) => {
        const baseline = this.#baselineOf(dir), usual = newDirectory(dir.link, dir.fields, now);
        // A stream may still say that a directory is private, so let nobody pass until the end.
        const isInDoubt = baseline && !dir.given && this.request.listing.kind === "stream";
        const inode = { ...usual, project: dir.project, ...isInDoubt && { mode: S_IFDIR | 0o700 } };
        return baseline
          ? { ...inode, xattrs: [...inode.xattrs, baselineAttribute(baseline)] }
          : inode;
      }),
    );
    for (const [i, dir] of reachable.entries()) {
      const one = found[i] ?? made.shift()!;
      const fail = (e: unknown) => {
        this.#keep(dir.path, null);
        context.fail(dir.path, e);
      };
      if (typeof one === "number") {
        this.#keep(dir.path, { ino: one, project: dir.project }, dir.fields, "all");
        this.touch(dir.path);
        context.countImported(dir.path, 0);
      } else if (one instanceof FsError) fail(one);
      else await this.#useExisting(dir, one).catch(fail);
    }
  }

  /** Returns the directory's baseline, or null for a directory above the import's destination. */
  #baselineOf(
    { path, given, fields }: WantedDirectory & { fields: InodeRecord },
  ): ImportBaseline | null {
    const { context } = this;
    if (!isWithin(path, this.request.to)) return null;
    return given?.baseline ?? baselineOf(context.nr, { path: context.inSource(path) }, fields);
  }

  /**
   * Removes the imported file at a path where the source now has a directory, unless a user has
   * changed the file. Returns whether it removed the file.
   */
  async #givesWay(path: string, link: Link, found: InodeInfo | FsError | null): Promise<boolean> {
    if (found === null || found instanceof FsError || isDirectory(found)) return false;
    // Keep the file if the source still lists it. A zip file or a bucket can have both `a` and
    // `a/b`.
    if (this.listed.isEntered(path) === false) return false;
    const { context } = this;
    const base = isWithin(path, this.request.to) &&
      baselineAt(found, context.nr, context.inSource(path));
    if (!base) return false;
    return !hasSide(changesOf(base, found, base), "volume") &&
      await context.removeIfStill(link, found);
  }

  #plainRecord(nowMs: number): InodeRecord {
    const now = timeOf([Math.floor(nowMs / 1000), 0]), mode = S_IFDIR | 0o777 & ~this.request.umask;
    const rest = { rdev: 0, target: null, xattrs: [], location: null };
    return this.context.recordOf({ mode, uid: 0, gid: 0, atime: now, mtime: now, ...rest });
  }

  async #useExisting(
    dir: WantedDirectory & { fields: InodeRecord },
    info: InodeInfo,
  ): Promise<void> {
    const { context } = this, { path, given, fields } = dir;
    const base = given && baselineAt(info, context.nr, context.inSource(path));
    const obstacle = !isDirectory(info)
      ? "it is not a directory"
      : base?.isMountPoint && !given?.baseline.isMountPoint
      ? UNMOUNTED
      : null;
    if (obstacle !== null) {
      throw new FsError(EINVAL, `${obstacle}, so nothing below it was imported`);
    }
    if (info.xattrs.has(UNFINISHED)) {
      const baseline = this.#baselineOf(dir);
      if (baseline !== null) await context.setBaseline(info, baseline);
      if (given) context.counts.present++;
      if (context.stagingDir !== null) {
        await closeUntilFinished(context.archive.volume, info, fields);
      }
      return this.#keep(path, info, fields, "all");
    }
    await this.#requireAsPrivate(dir, info);
    if (given === undefined) return this.#keep(path, info);
    const { record, baseline } = given, changes = base && changesOf(base, info, baseline);
    const difference = changes
      ? null
      : differenceOf(info, record) ?? (hasAccessOf(info, record) ? null : "another ACL");
    if (difference !== null) {
      context.counts.present++;
      context.note(path, `exists with ${difference}, and was left as it is`);
      return this.#keep(path, info);
    }
    // If both sides have changed the directory's permissions, import nothing below it. The source
    // may have restricted access, and the new files must not become more visible here.
    if (changes?.access === "both") {
      throw new FsError(EINVAL, `${CONFLICT}. Nothing below it was imported`);
    }
    if (changes?.attributes === "both") context.problem(path, CONFLICT);
    else {
      const isDue = changes && hasSide(changes, "source");
      const isOwn = base ? !base.isAdopted : isAsImported(info, context.inSource(path));
      const own = { ...baseline, isAdopted: !isOwn || undefined };
      await context.update(path, info, isDue ? merged(record, info, changes) : null, own);
    }
    this.#keep(
      path,
      info,
      record,
      `${storedTime(info.mtime)}` === `${record.mtime}` ? null : "times",
    );
  }

  /** Notes that a path was created. Its directory's times must then be set again. */
  touch(path: string): void {
    const row = this.#row(parentOf(path));
    if (row === undefined || row.due !== null || row.record === null) return;
    this.tables.run("UPDATE directories SET due = 'times' WHERE id = ?", row.id);
    this.#last = undefined;
  }

  #keep(
    path: string,
    dir: Pick<InodeInfo, "ino" | "project"> | null,
    record?: InodeRecord,
    due: DirectoryRow["due"] = null,
  ): void {
    const sql = "INSERT INTO directories(path, ino, project, record, due) VALUES(?, ?, ?, ?, ?)";
    const project = `${dir?.project ?? 0}`,
      text = record ? JSON.stringify({ ...record, project }) : null;
    this.tables.run(sql, escaped(path), dir?.ino ?? null, project, text, due);
    if (dir === null) this.listed.note(path, false);
  }

  #row(path: string): DirectoryRow | undefined {
    const key = escaped(path);
    if (this.#last?.path === key) return this.#last;
    return this.#last = this.tables.one<DirectoryRow>(
      "SELECT * FROM directories WHERE path = ?",
      key,
    );
  }

  /**
   * Gives directories their final owner, mode and times. Nothing may be added below them
   * afterwards.
   */
  finish(paths: readonly string[]): Promise<void> {
    return this.#finish(paths.flatMap((path) => this.#row(path) ?? []));
  }

  /** Finishes all remaining directories, each before its parent. */
  async finishAll(): Promise<void> {
    const sql = `SELECT * FROM directories ORDER BY path DESC LIMIT ${FINISHED_AT_ONCE}`;
    for (let rows; (rows = this.tables.all<DirectoryRow>(sql)).length > 0;) {
      await this.#finish(rows);
    }
  }

  async #finish(rows: readonly DirectoryRow[]): Promise<void> {
    const { context, context: { stagingDir, archive: { volume } } } = this;
    const filled: (FilledDirectory & { path: string })[] = [];
    this.#last = undefined;
    for (const row of rows) {
      this.tables.run("DELETE FROM directories WHERE id = ?", row.id);
      if (row.due === null || stagingDir === null) continue;
      const record: InodeRecord = JSON.parse(row.record!),
        ino = row.ino!,
        path = unescaped(row.path);
      if (row.due === "all") {
        filled.push({ path, ino, record, onRefusal: (why) => context.refused(path, ino, why) });
      } else {
        const times = { atime: timeOf(record.atime), mtime: timeOf(record.mtime) };
        await volume.setFields(ino, { times }).catch((e) => context.fail(path, e));
      }
    }
    if (filled.length === 0) return;
    const failures = await stagingDir!.finishDirectories(filled);
    for (const { ino, path } of filled) {
      if (failures.has(ino)) context.fail(path, failures.get(ino));
    }
  }
}
