/**
 * The tree index: a SQLite database on this host that describes the volume's current tree, for
 * `find`, `du` and quotas. Unlike the catalog's index, it knows which files are offline, and
 * includes files that are in no restore point yet. update.ts fills it.
 *
 * Invariants:
 * - The index is derived from the volume alone, and can be deleted at any time.
 * - The entries form no cycle. A directory may lack an entry for a while, but keeps its totals.
 */

import type { Position } from "../../../fs/live/volume.ts";
import { escaped } from "../../base/tables.ts";
import type { Database, Value } from "../../base/database.ts";
import { StateTable, Table } from "../index/table.ts";
import { START } from "../state/queues.ts";
import { NO_PARENT, type TreeEntry } from "./entry.ts";
import { TotalsTable } from "./totals.ts";

/** Raise this when the tables or their meaning change. An index of another version is rebuilt. */
const VERSION = 3;
const PAGE_ROWS = 1024;

export interface TreeState {
  readonly version: number;
  /** The fsid and era of the volume that the index describes. */
  readonly source: string;
  /** The first position in meta_seq that has not been indexed. */
  readonly next: Position;
  /** The meta_seq that was committed at the start of the last completed update. */
  readonly seq: number;
  /**
   * The index includes all changes before this time, unless the first update could not wait for all
   * nodes to commit. Null until the first update has finished.
   */
  readonly asOf: number | null;
  /**
   * A counter that each update raises. The volume stores the counter too, and a lower value there
   * shows that the volume was rolled back (update.ts).
   */
  readonly serial: number;
  /** The time of the volume's last lossy fsck repair when the index was created. Absent if none. */
  readonly repairedAt?: number;
}

/**
 * The pending work for an inode:
 * - `look`: read the inode.
 * - `check`: read the inode and, if it is a directory, compare its size with its entries.
 * - `listed`: this update has listed the directory, and the next update checks it again.
 * - `later`: the next update checks the inode.
 * - `join`: the directory has got a project, which the files below it may lack. This step waits for
 *   transfer/space/project_trees.ts, and not for an update.
 */
const STEPS = ["look", "check", "listed", "later", "join"] as const;
export type TreeStep = typeof STEPS[number];

/** A condition in SQL on the columns of an entry, and its values. */
export type Condition = readonly [sql: string, ...values: Value[]];

export class TreeIndex {
  readonly entries: Table<TreeEntry>;
  readonly totals: TotalsTable;
  /** The total length of the indexed names in each non-empty directory. */
  readonly #sizes: Table<{ dir: number; bytes: number }>;
  readonly #stored: StateTable<TreeState>;

  /** Creates the tables if the database is empty. */
  constructor(readonly db: Database, source: string) {
    this.entries = new Table(db, {
      name: "entries",
      key: ["parent", "isDir", "name", "ino"],
      values: [
        ...["mode", "uid", "gid", "acl", "project", "size", "atime", "mtime", "ctime"] as const,
        ...["offline", "uncopied", "packs", "links", "metaSeq"] as const,
        ...["allocated", "unwritten", "behindEnd", "holder"] as const,
      ],
      texts: ["name", "acl", "project", "packs"],
      indexes: ["(ino)", "(uid, ino) WHERE behindEnd > 0", "(uid, ino) WHERE unwritten > 0"],
    });
    this.totals = new TotalsTable(db);
    this.#sizes = new Table(db, { name: "sizes", key: ["dir"], values: ["bytes"] });
    this.#stored = new StateTable(db, VERSION, () => this.#create(source));
    if (this.state.source !== source) throw db.damage("it is of another volume");
  }

  get state(): TreeState {
    return this.#stored.get();
  }

  /** Updates the state. Like every change of the index, it must run within `Database.change`. */
  setState(changed: Partial<TreeState>): void {
    this.#stored.put({ ...this.state, ...changed });
  }

  /** Returns the entries of these inodes, by inode number. Inodes without an entry are omitted. */
  entriesOf(inos: readonly number[]): Map<number, TreeEntry[]> {
    const where = "ino IN (SELECT value FROM json_each(?))";
    return Map.groupBy(this.entries.select(where, JSON.stringify(inos)), ({ ino }) => ino);
  }

  lookup(parent: number, name: string): TreeEntry | undefined {
    return this.entries.select("parent = ? AND isDir IN (0, 1) AND name = ?", parent, escaped(name))
      .at(-1);
  }

  /**
   * Yields a directory's subdirectories if `isDir`, and otherwise its other entries, sorted by
   * name.
   */
  *entriesIn(
    dir: number,
    isDir: boolean,
    [sql, ...values]: Condition = ["TRUE"],
  ): Generator<TreeEntry> {
    const where = `parent = ? AND isDir = ? AND (name, ino) > (?, ?) AND ${sql}
      ORDER BY name, ino LIMIT ${PAGE_ROWS}`;
    for (let after = { name: "", ino: 0 };;) {
      const page = this.entries.select(where, dir, Number(isDir), after.name, after.ino, ...values);
      yield* page;
      if (page.length < PAGE_ROWS) return;
      after = page.at(-1)!;
    }
  }

  /**
   * Yields batches of the files that have preallocated bytes in `column`, except unlinked files.
   * Each file occurs once.
   */
  *preallocated(
    column: "behindEnd" | "unwritten",
    [sql, ...values]: Condition,
    owner?: number,
  ): Generator<TreeEntry[]> {
    // Select the owner by a range: with `uid = ?`, SQLite would start each page at the owner's
    // first file.
    const where = `${column} > 0 AND (uid, ino) > (?, ?) AND uid <= ? AND parent <> ${NO_PARENT}
      AND ${sql} ORDER BY uid, ino LIMIT ${PAGE_ROWS}`;
    for (let after = { uid: owner ?? 0, ino: 0 };;) {
      const page = this.entries.select(where, after.uid, after.ino, owner ?? 2 ** 32, ...values);
      if (page.length === 0) return;
      yield page.filter(({ ino }, i) => ino !== page[i - 1]?.ino);
      after = page.at(-1)!;
    }
  }

  /** Batches of the inodes that have an entry in a directory. */
  *inodesIn(dir: number): Generator<number[]> {
    const sql = `SELECT isDir, name, ino FROM entries WHERE parent = ?
      AND (isDir, name, ino) > (?, ?, ?) ORDER BY isDir, name, ino LIMIT ${PAGE_ROWS}`;
    for (let after: Value[] | undefined = [0, "", 0]; after !== undefined;) {
      const page = this.db.lists(sql, dir, ...after);
      yield page.map(([, , ino]) => ino as number);
      after = page.at(PAGE_ROWS - 1);
    }
  }

  /** Returns the size that the directory should have, given its entries in the index. */
  sizeByNames(dir: number): number {
    return this.#sizes.select("dir = ?", dir)[0]?.bytes ?? 0;
  }

  grow(dir: number, by: number): void {
    const bytes = this.sizeByNames(dir) + by;
    if (bytes === 0) this.#sizes.remove(dir);
    else this.#sizes.put({ dir, bytes });
  }

  /** Returns one batch of the inodes that wait for `step`. */
  due(step: TreeStep): number[] {
    const sql = `SELECT ino FROM pending WHERE step = ? LIMIT ${PAGE_ROWS}`;
    return this.db.lists(sql, STEPS.indexOf(step)).map(([ino]) => ino as number);
  }

  isDue(step: TreeStep, ino: number): boolean {
    const sql = "SELECT 1 FROM pending WHERE step = ? AND ino = ?";
    return this.db.lists(sql, STEPS.indexOf(step), ino).length > 0;
  }

  schedule(step: TreeStep, inos: Iterable<number>): void {
    const sql = "INSERT OR IGNORE INTO pending SELECT ?, value FROM json_each(?)";
    this.db.run(sql, STEPS.indexOf(step), JSON.stringify([...inos]));
  }

  finish(step: TreeStep, inos: readonly number[]): void {
    const sql = "DELETE FROM pending WHERE step = ? AND ino IN (SELECT value FROM json_each(?))";
    this.db.run(sql, STEPS.indexOf(step), JSON.stringify(inos));
  }

  /** Turns the `listed` and `later` steps into `check`. Call it at the beginning of an update. */
  carryOver(): void {
    const sql = "UPDATE OR REPLACE pending SET step = ?1 WHERE step IN (?2, ?3)";
    this.db.run(sql, ...(["check", "listed", "later"] as const).map((one) => STEPS.indexOf(one)));
  }

  #create(source: string): TreeState {
    for (const table of [this.entries, this.totals, this.#sizes]) table.create();
    this.db.define(
      "CREATE TABLE pending (step INT, ino INT, PRIMARY KEY (step, ino)) WITHOUT ROWID",
    );
    return { version: VERSION, source, next: START, seq: 0, asOf: null, serial: 0 };
  }
}
