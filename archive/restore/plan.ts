/**
 * The tree that a restore is to make.
 *
 * Invariants:
 * - The parent of each path is a directory of the plan.
 * - What claims a path first keeps it, unless it is provisional. Directories with one path merge.
 */

import { isDirectory } from "../state/inodes.ts";
import type { Item } from "./inventory.ts";
import { namesOf, parentOf } from "./paths.ts";
import { escaped, type Tables, unescaped } from "../base/tables.ts";

export interface Place {
  readonly path: string;
  /** The inode of its directory; null if that is not there. */
  readonly parent: number | null;
}

export interface PlannedDirectory extends Place {
  /** Null: only the paths of files tell of it. */
  readonly item: Item | null;
  readonly ino: number | null;
}

export interface PlannedFile {
  readonly item: Item;
  readonly places: readonly Place[];
}

interface Row {
  id: number;
  path: string;
  item: string | null;
  isDir: number;
  provisional: number;
  ino: number | null;
  parent: number | null;
}

const WITH_PARENT = "FROM plan LEFT JOIN plan AS up ON up.id = plan.up";

export class Plan {
  /** Of the deepest directory; the root has 0. */
  depth = 0;
  readonly packs = new Set<string>();

  constructor(private readonly tables: Tables) {
    tables.define(`
      CREATE TABLE plan (id INTEGER PRIMARY KEY, path TEXT UNIQUE, up INT, depth INT, isDir INT,
        provisional INT, inode TEXT, bytes REAL, item TEXT, ino INT, unfinished INT);
      CREATE INDEX plan_by_inode ON plan (inode);
      CREATE INDEX plan_by_depth ON plan (isDir, depth)`);
  }

  get amount(): { files: number; bytes: number } {
    const sql = "SELECT count(*) AS files, total(bytes) AS bytes FROM plan WHERE path != ''";
    return { ...this.tables.one<{ files: number; bytes: number }>(sql)! };
  }

  typeAt(path: string): "directory" | "other" | null {
    const row = this.#find(path);
    return row === undefined ? null : row.isDir ? "directory" : "other";
  }

  isProvisional(path: string): boolean {
    return this.#find(path)?.provisional === 1;
  }

  /** False if a directory and something else want this path or one above it. */
  add(path: string, era: number, item: Item | null, isProvisional: boolean): boolean {
    const isDir = item === null || isDirectory(item.record), had = this.#find(path);
    if (had !== undefined && had.isDir !== +isDir) return false;
    if (had !== undefined && (!had.provisional || item === null)) return true;
    if (had?.item && item !== null) {
      // A file without a copy gives way to the one that had its name before, and is still reported.
      const { record, pieces }: Item = JSON.parse(had.item);
      if (pieces === null) item = { ...item, wanted: record };
    }
    const up = path === "" ? 0 : this.#directory(parentOf(path)), depth = namesOf(path).length;
    if (up === null) return false;
    if (isDir) this.depth = Math.max(this.depth, depth);
    for (const { pack } of item?.pieces ?? []) this.packs.add(pack);
    const inode = item && `${era} ${item.record.ino} ${item.record.version} ${item.record.crtime}`;
    const fields = [
      +isDir,
      +isProvisional,
      inode,
      item && bytesOf(item),
      item && JSON.stringify(item),
    ];
    const sql = "INSERT OR REPLACE INTO plan VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, NULL, 0)";
    this.tables.run(sql, had?.id ?? null, escaped(path), up, depth, ...fields);
    return true;
  }

  *directories(depth: number, unfinished: boolean): Generator<PlannedDirectory> {
    const sql = `SELECT plan.*, up.ino AS parent ${WITH_PARENT}
      WHERE plan.isDir = 1 AND plan.depth = ? AND plan.unfinished = ?`;
    for (
      const { path, item, ino, parent } of this.tables.paged<Row>(
        sql,
        "plan.id",
        depth,
        +unfinished,
      )
    ) {
      yield { path: unescaped(path), item: item && JSON.parse(item), ino, parent };
    }
  }

  setDirectory(path: string, ino: number, unfinished: boolean): void {
    const sql = "UPDATE plan SET ino = ?, unfinished = ? WHERE path = ?";
    this.tables.run(sql, ino, +unfinished, escaped(path));
  }

  /** All that is no directory: each inode once, with its names. */
  *files(): Generator<PlannedFile> {
    const firsts = `SELECT id, inode, item FROM plan NOT INDEXED WHERE isDir = 0
      AND id = (SELECT min(id) FROM plan AS same WHERE same.inode = plan.inode)`;
    const names = `SELECT plan.path, up.ino AS parent ${WITH_PARENT} WHERE plan.inode = ?`;
    for (
      const { inode, item } of this.tables.paged<{ inode: string; item: string }>(firsts, "id")
    ) {
      const rows = this.tables.all<Row>(names, inode);
      const places = rows.map(({ path, parent }) => ({ path: unescaped(path), parent }));
      yield { item: JSON.parse(item), places };
    }
  }

  #find(path: string): Row | undefined {
    return this.tables.one("SELECT * FROM plan WHERE path = ?", escaped(path));
  }

  /** Its row, added with those above it if need be. */
  #directory(path: string): number | null {
    const missing: string[] = [];
    let row: Row | undefined;
    for (let dir = path; (row = this.#find(dir)) === undefined; dir = parentOf(dir)) {
      missing.push(dir);
      if (dir === "") break;
    }
    if (row?.isDir === 0) return null;
    for (const dir of missing.toReversed()) this.add(dir, 0, null, true);
    return missing.length === 0 ? row!.id : this.#find(path)!.id;
  }
}

export const bytesOf = ({ record, pieces }: Item): number => pieces?.length ? record.size : 0;
