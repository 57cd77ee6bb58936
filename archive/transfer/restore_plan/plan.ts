/**
 * The *plan* of a restore or an export: the tree to create, and how much of it is done. It is kept
 * in a table in the spool, and planner.ts fills it. A *share* is the part of the plan that one node
 * restores.
 *
 * Invariants:
 * - The parent of each path is a directory of the plan.
 * - The first item that is added at a path stays there. The exception is an item added as
 *   *provisional*, which a later item can replace. Directories with the same path are merged,
 *   and the result lets in nobody whom one of them kept out.
 * - Everything below a directory belongs to the directory's share, unless that share is `JOINT`.
 */

import { createHash } from "node:crypto";
import { type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import { exposureOf, type Line, narrowed } from "../../stored/state/exposure.ts";
import { type Rights, rightsOf } from "../../stored/state/rights.ts";
import { isDirectory, millisecondsOf } from "../../stored/state/inodes.ts";
import type { Item } from "../history/inventory.ts";
import { parentOf } from "../history/paths.ts";
import { decodeItem, encodeItem } from "./item_codec.ts";
import { PlannedPacks } from "./planned_packs.ts";
import { escaped, type Tables, unescaped } from "../../base/tables.ts";

/**
 * The share number for directories whose contents are divided among several nodes. If the work is
 * not divided, all paths have this number.
 */
export const JOINT = 0;

/**
 * Whether the item has changed later than `record`, which may be an old state from a snapshot.
 * Returns false if `record` was built from a manifest, since it then has no true ctime. Such a
 * record is recognized by having no links.
 */
function supersedes(item: Item, record: InodeRecord): boolean {
  const changedAt = ({ ctime }: InodeRecord) => millisecondsOf(timeOf(ctime));
  return record.links.length > 0 && changedAt(item.wanted ?? item.record) > changedAt(record);
}

const stateOf = ({ crtime, mtime, version, size }: InodeRecord): string =>
  `${crtime} ${mtime} ${version} ${size}`;

/**
 * Returns what to plan when `item` replaces a provisional item. Contents that have a copy are never
 * replaced by contents that have none. If the result is only a substitute for the latest contents,
 * it has `wanted`, so that the restore reports the latest contents as missing.
 */
function replacing(provisional: Item, item: Item): Item {
  const { record, pieces } = provisional, latest = item.wanted ?? item.record;
  if (pieces === null) return supersedes(item, record) ? item : { ...item, wanted: record };
  if (item.pieces !== null && item.wanted === undefined) return item;
  if (stateOf(record) === stateOf(latest)) return { record: latest, pieces };
  return item.pieces === null ? { record, pieces, wanted: latest } : item;
}

/**
 * Returns the record for a directory that is planned as `had`, and also gets files that were in
 * `other`.
 */
function merging(had: InodeRecord, other: InodeRecord): InodeRecord {
  const [ours, theirs] = [[rightsOf(had)], [rightsOf(other)]];
  if (exposureOf(theirs, ours) === null) return had;
  return narrowed(other, ours, []);
}

export interface PlannedDirectory {
  readonly id: number;
  readonly path: string;
  /**
   * Null if the directory has no usable record, for example if it is known only from the paths of
   * files below it.
   */
  readonly item: Item | null;
  readonly era: number;
  readonly share: number;
  /** Whether the restore or export has already tried to find or create the directory. */
  readonly isTaken: boolean;
  /**
   * The directory's inode in the volume, or a placeholder such as `DELETED`. Null before the
   * lookup, if the directory could not be restored, and in an export.
   */
  readonly ino: number | null;
  readonly isUnfinished: boolean;
  /** Whether this restore created the directory. */
  readonly isNew: boolean;
}

/** An inode other than a directory, with all of its names. */
export interface PlannedFile {
  readonly item: Item;
  readonly paths: readonly string[];
}

export interface FileOfEra extends PlannedFile {
  readonly era: number;
}

interface Origin {
  readonly path: string;
  readonly era: number;
  readonly ino: number;
}

interface PlanRow {
  id: number;
  path: string;
  era: number;
  item: string | null;
  inode: string | null;
  isDir: number;
  provisional: number;
  share: number;
  taken: number;
  ino: number | null;
  unfinished: number;
  made: number;
}

const PAGE_ROWS = 512;

const itemIn = (row: PlanRow | undefined): Item | null => row?.item ? decodeItem(row.item) : null;

const directoryOf = (row: PlanRow): PlannedDirectory => ({
  id: row.id,
  path: unescaped(row.path),
  item: itemIn(row),
  era: row.era,
  share: row.share,
  isTaken: row.taken === 1,
  ino: row.ino,
  isUnfinished: row.unfinished === 1,
  isNew: row.made === 1,
});

/**
 * Returns a key that identifies the item's inode. Paths with the same key become hard links. An
 * item that substitutes for another inode, which has no copy, gets a separate key. Otherwise the
 * substitute would become a hard link to the item's own path.
 */
function inodeKeyOf(era: number, { record: { ino, version, crtime }, wanted }: Item): string {
  const standsFor = wanted === undefined || wanted.ino === ino ? "" : ` for ${wanted.ino}`;
  return `${era} ${ino} ${version} ${crtime[0]},${crtime[1]}${standsFor}`;
}

export class RestorePlan {
  readonly packs: PlannedPacks;
  /** Caches the directory that the last path was added to, since most paths follow a sibling. */
  #last: { path: string; id: number } | null = null;
  readonly #rootsAbove = new Map<string, Rights>();

  constructor(private readonly tables: Tables) {
    this.packs = new PlannedPacks(tables);
    tables.define(`
      CREATE TABLE plan (id INTEGER PRIMARY KEY, path TEXT UNIQUE, up INT, isDir INT,
        provisional INT, inode TEXT, bytes REAL, share INT DEFAULT ${JOINT}, taken INT DEFAULT 0,
        walkedFor INT, ino INT, unfinished INT DEFAULT 0, made INT, era INT, item TEXT);
      CREATE INDEX plan_by_inode ON plan (inode);
      CREATE INDEX plan_by_parent ON plan (up, isDir);
      CREATE TABLE plan_origins (path TEXT, era INT, ino INT, PRIMARY KEY (path, era, ino))
        WITHOUT ROWID`);
  }

  /** Returns the number of paths and bytes in a share. Call it before the work begins. */
  amount(share: number): { files: number; bytes: number } {
    const sql = `SELECT count(*) AS files, total(bytes) AS bytes FROM plan
      WHERE path != '' AND NOT taken AND (share = ? OR isDir AND share = ${JOINT})`;
    return { ...this.tables.one<{ files: number; bytes: number }>(sql, share)! };
  }

  typeAt(path: string): "directory" | "other" | null {
    const row = this.#find(path);
    return row === undefined ? null : row.isDir ? "directory" : "other";
  }

  /**
   * Returns the item that is planned at the path. Returns null for an unplanned path, and for a
   * directory that has no usable record.
   */
  itemAt(path: string): Item | null {
    return itemIn(this.#find(path));
  }

  /** Returns the file that a later era has put at the path, unless that file is provisional. */
  laterFileAt(path: string, era: number): Item | null {
    const row = this.#find(path);
    return row && row.era > era && !row.isDir && !row.provisional ? itemIn(row) : null;
  }

  isProvisional(path: string): boolean {
    return this.#find(path)?.provisional === 1;
  }

  /**
   * Adds a path. Returns false if its type conflicts with the plan: the path is already planned
   * with the other type (directory or not), or one of its ancestors is planned as a non-directory.
   */
  add(path: string, era: number, item: Item | null, isProvisional: boolean): boolean {
    const up = path === "" ? 0 : this.#directory(parentOf(path));
    if (up === null) return false;
    const isDir = item === null || isDirectory(item.record);
    const insert = (id: number | null, item: Item | null): boolean => {
      const sql = `INSERT OR IGNORE INTO plan
        (id, path, up, era, isDir, provisional, inode, bytes, item)
        VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)`;
      const ofItem = item
        ? [inodeKeyOf(era, item), bytesOf(item), encodeItem(item)]
        : [null, null, null];
      const row = [id, escaped(path), up, era, +isDir, +isProvisional, ...ofItem];
      if (this.tables.changedBy(sql, ...row) === 0) return false;
      for (const { pack } of item?.pieces ?? []) this.packs.add(pack);
      return true;
    };
    // Nearly every path is new, so it is not looked up first.
    const had = insert(null, item) ? null : this.#find(path)!;
    if (had !== null && had.isDir !== +isDir) return false;
    if (item !== null && isDir) this.#addOrigin(path, era, item.record);
    if (had === null || item === null) return true;
    if (!had.provisional) {
      if (isDir && had.item) this.#merge(had, era, item.record);
      return true;
    }
    if (had.item) item = replacing(decodeItem(had.item), item);
    this.tables.run("DELETE FROM plan WHERE id = ?", had.id);
    return insert(had.id, item);
  }

  #merge(row: PlanRow, era: number, other: InodeRecord): void {
    const had = itemIn(row)!;
    // A restore keeps the crtime. So a later era has this very directory, and knows its rights best.
    if (row.era !== era && `${had.record.crtime}` === `${other.crtime}`) return;
    const record = merging(had.record, other);
    if (record !== had.record) this.setRecord(unescaped(row.path), record);
  }

  /** Replaces the record of a directory that has one. */
  setRecord(path: string, record: InodeRecord): void {
    const item = encodeItem({ ...this.itemAt(path)!, record });
    this.tables.run("UPDATE plan SET item = ? WHERE path = ?", item, escaped(path));
  }

  /** Replaces the record of an inode other than a directory, under all of its names. */
  setFileRecord(path: string, record: InodeRecord): void {
    const row = this.#find(path)!, item = encodeItem({ ...itemIn(row)!, record });
    this.tables.run("UPDATE plan SET item = ? WHERE inode = ?", item, row.inode);
  }

  /** Yields the paths that are not directories. */
  *filePaths(): Generator<{ path: string; era: number }> {
    const sql = "SELECT id, path, era FROM plan WHERE NOT isDir";
    for (const { path, era } of this.tables.paged<PlanRow>(sql, "id")) {
      yield { path: unescaped(path), era };
    }
  }

  #addOrigin(path: string, era: number, { ino }: InodeRecord): void {
    this.tables.run("REPLACE INTO plan_origins VALUES (?, ?, ?)", escaped(path), era, ino);
  }

  /**
   * Yields the archived directories whose files go to each path, parents first. Only the root can
   * lack an item.
   */
  *origins(): Generator<Origin> {
    const sql = `SELECT * FROM plan_origins WHERE (path, era, ino) > (?, ?, ?)
      ORDER BY path, era, ino LIMIT ${PAGE_ROWS}`;
    for (let last: Origin | undefined = { path: "", era: -1, ino: 0 }; last !== undefined;) {
      const rows: Origin[] = this.tables.all(sql, last.path, last.era, last.ino);
      yield* rows.map((row) => ({ ...row, path: unescaped(row.path) }));
      last = rows.at(-1);
    }
  }

  /** Notes the root of a restore point that gives some paths. That root is not itself restored. */
  addRootAbove(era: number, root: InodeRecord): void {
    this.#addOrigin("", era, root);
    this.addRootBarrier(root);
  }

  /** Adds a state of the root to `rootLine`. */
  addRootBarrier(root: InodeRecord): void {
    const rights = rightsOf(root);
    this.#rootsAbove.set(JSON.stringify(rights), rights);
  }

  /** The roots that everybody had to pass on the way to the planned paths. */
  get rootLine(): Line {
    const own = this.itemAt("");
    return [...this.#rootsAbove.values(), ...own ? [rightsOf(own.record)] : []];
  }

  /**
   * Sorts the paths, and divides them into `count` equal shares, numbered from 1. The sorting keeps
   * most trees within one share. A directory that spans several shares gets the number `JOINT`. If
   * a file has names in several shares, the first node to reach the file creates all of them.
   * Returns a checksum, which is equal on nodes with the same plan.
   */
  divide(count: number): string {
    const { tables } = this, hash = createHash("sha256");
    tables.run(
      `UPDATE plan SET share = ranked.share
        FROM (SELECT id, ntile(?) OVER (ORDER BY path) AS share FROM plan) AS ranked
        WHERE ranked.id = plan.id`,
      count,
    );
    tables.define(`
      UPDATE plan SET share = ${JOINT} WHERE path = '';
      WITH RECURSIVE above (id) AS (
        SELECT up.id FROM plan JOIN plan AS up ON up.id = plan.up WHERE up.share != plan.share
        UNION SELECT up FROM plan JOIN above USING (id))
      UPDATE plan SET share = ${JOINT} WHERE id IN above`);
    const sql = "SELECT path, inode, bytes, share FROM plan WHERE path > ? ORDER BY path LIMIT ?";
    for (let rows: PlanRow[], after = ""; (rows = tables.all(sql, after, PAGE_ROWS)).length > 0;) {
      hash.update(JSON.stringify(rows));
      after = rows.at(-1)!.path;
    }
    return hash.digest("hex");
  }

  /** `path` must be a directory of the plan. */
  directoryAt(path: string): PlannedDirectory {
    return directoryOf(this.#find(path)!);
  }

  /**
   * Yields all directories in the given order. Sorting by id is enough, because a directory's row
   * is always added after its parent's row.
   */
  *directories(order: "parents first" | "children first"): Generator<PlannedDirectory> {
    const isUp = order === "children first";
    const sql = `SELECT * FROM plan WHERE isDir = 1 AND id ${isUp ? "<" : ">"} ?
      ORDER BY id ${isUp ? "DESC" : "ASC"} LIMIT ${PAGE_ROWS}`;
    let last = isUp ? Number.MAX_SAFE_INTEGER : 0;
    for (
      let rows: PlanRow[];
      (rows = this.tables.all(sql, last)).length > 0;
      last = rows.at(-1)!.id
    ) {
      yield* rows.map(directoryOf);
    }
  }

  setDirectory(
    { id }: PlannedDirectory,
    ino: number | null,
    isUnfinished: boolean,
    isNew = false,
  ): void {
    const sql = "UPDATE plan SET taken = 1, ino = ?, unfinished = ?, made = ? WHERE id = ?";
    this.tables.run(sql, ino, +isUnfinished, +isNew, id);
  }

  /**
   * Notes that the share begins its work below the directory. Returns false if the share has no
   * work there, or has already begun it.
   */
  beginTree({ id }: PlannedDirectory, share: number): boolean {
    const sql = `UPDATE plan SET walkedFor = ?1
      WHERE id = ?2 AND share IN (?1, ${JOINT}) AND walkedFor IS NOT ?1`;
    return this.tables.changedBy(sql, share, id) > 0;
  }

  /** Yields batches of the subdirectories of `dir` that belong to the share or are `JOINT`. */
  *directoriesIn(dir: PlannedDirectory, share: number): Generator<PlannedDirectory[]> {
    const sql = `SELECT * FROM plan WHERE up = ? AND isDir = 1 AND share IN (?, ${JOINT})`;
    for (const rows of this.tables.pages<PlanRow>(sql, "id", dir.id, share)) {
      yield rows.map(directoryOf);
    }
  }

  /**
   * Returns directories that will soon be needed. It searches the `count` paths that were added
   * after `dir`, since paths are mostly added in the order of their restore. The result has the
   * share's directories below `top` that have not been looked up or created yet.
   */
  directoriesAfter(dir: PlannedDirectory, count: number, top: string, share: number) {
    const sql = `SELECT * FROM plan WHERE id > ?1 AND id <= ?1 + ?2 AND isDir = 1 AND NOT taken
      AND share IN (?3, ${JOINT}) AND (?4 = '' OR instr(path, ?4 || '/') = 1) ORDER BY id`;
    return this.tables.all<PlanRow>(sql, dir.id, count, share, escaped(top)).map(directoryOf);
  }

  /**
   * Yields batches of the share's files that have a name in `dir`. A file with several names is
   * yielded only once.
   */
  *takeFilesIn(dir: PlannedDirectory, share: number): Generator<FileOfEra[]> {
    const sql = `SELECT id, path, era, item,
        (SELECT inode FROM plan AS same WHERE same.inode = plan.inode AND same.id != plan.id) AS inode
      FROM plan WHERE up = ? AND isDir = 0 AND share = ? AND NOT taken`;
    // Mark a file as `taken` only if it has several names. Any other file comes up only once.
    for (const rows of this.tables.pages<PlanRow>(sql, "id", dir.id, share)) {
      yield rows.flatMap(({ path, era, item, inode }) =>
        inode === null
          ? { era, item: decodeItem(item!), paths: [unescaped(path)] }
          : this.#take(inode)
      );
    }
  }

  /**
   * Returns the file at `path` with all its names, and marks it as `taken`. Returns an empty list
   * if the file belongs to another share or was already handed out.
   */
  takeFileAt(path: string, share: number): FileOfEra[] {
    const row = this.#find(path)!, isMet = this.#wasWalked(parentOf(path), share);
    return row.share === share && !isMet ? this.#take(row.inode!) : [];
  }

  #wasWalked(path: string, share: number): boolean {
    const sql = "SELECT id FROM plan WHERE path = ? AND walkedFor = ?";
    return this.tables.one(sql, escaped(path), share) !== undefined;
  }

  #take(inode: string): FileOfEra[] {
    const sql = "SELECT path, era, item FROM plan WHERE inode = ? AND NOT taken ORDER BY id";
    const rows = this.tables.all<PlanRow>(sql, inode);
    if (rows.length === 0) return [];
    this.tables.run("UPDATE plan SET taken = 1 WHERE inode = ?", inode);
    const [{ era, item }] = rows;
    return [{ era, item: decodeItem(item!), paths: rows.map(({ path }) => unescaped(path)) }];
  }

  #find(path: string): PlanRow | undefined {
    return this.tables.one("SELECT * FROM plan WHERE path = ?", escaped(path));
  }

  /**
   * Returns the id of the directory's row, adding the row and its ancestors if needed. Returns null
   * if the path or one of its ancestors is planned as a non-directory.
   */
  #directory(path: string): number | null {
    if (this.#last?.path === path) return this.#last.id;
    const missing: string[] = [];
    let row: PlanRow | undefined;
    for (let dir = path; (row = this.#find(dir)) === undefined; dir = parentOf(dir)) {
      missing.push(dir);
      if (dir === "") break;
    }
    if (row?.isDir === 0) return null;
    for (const dir of missing.toReversed()) this.add(dir, 0, null, true);
    this.#last = { path, id: missing.length === 0 ? row!.id : this.#find(path)!.id };
    return this.#last.id;
  }
}

export const bytesOf = ({ record, pieces }: Item): number => pieces?.length ? record.size : 0;
