/**
 * Stores, for each directory, the totals of all regular files below it, by owner, group, project
 * and day of modification. `du`, reports and quotas read these totals instead of walking the tree.
 *
 * Invariant: a directory's totals are those of its entries, plus the totals of its subdirectories.
 * A file counts once for each of its names.
 */

import type { Database } from "../../base/database.ts";
import { Table } from "../index/table.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { isFile } from "../state/inodes.ts";
import type { Rights } from "../state/rights.ts";
import { isNameless, type TreeEntry } from "./entry.ts";
import { holdingsOf, speculativeOf } from "./holders.ts";

/**
 * The ways in which totals are broken down. The last three are special:
 * - `rights` counts the directories that have an ACL, or that not everybody may read and search,
 *   keyed by `rightsKey`.
 * - `linked` counts the names of files that have several names.
 * - `holder` counts files and their bytes on the data device. Its keys are a holder (holders.ts)
 *   and a uid. It exists only for `VOLUME`.
 *
 * A query checks `rights` and `linked` to learn whether it can use the totals unchanged.
 */
const DIMENSIONS = ["user", "group", "project", "day", "rights", "linked", "holder"] as const;
export type Dimension = typeof DIMENSIONS[number];

/**
 * A pseudo-directory whose totals count every inode once, including unlinked files and `.archive`.
 */
export const VOLUME = 0;

/** The sums are bigints, so that subtracting a file exactly undoes adding it. */
export type Sums = [
  files: bigint,
  bytes: bigint,
  offlineFiles: bigint,
  offlineBytes: bigint,
  uncopiedFiles: bigint,
  uncopiedBytes: bigint,
  allocatedBytes: bigint,
  speculativeBytes: bigint,
];

export const noSums = (): Sums => [0n, 0n, 0n, 0n, 0n, 0n, 0n, 0n];
const oneFile = (bytes: number): Sums => [1n, BigInt(bytes), 0n, 0n, 0n, 0n, 0n, 0n];
const ONE = oneFile(0);
const OPEN_TO_ALL = 0o555;

export function addSums(to: Sums, sums: Sums, sign: 1 | -1 = 1): Sums {
  for (let i = 0; i < to.length; i++) to[i] += sign > 0 ? sums[i] : -sums[i];
  return to;
}

/** Returns what an entry adds to the totals. An unlinked file adds only its allocated space. */
function sumsOf(entry: TreeEntry): Sums {
  const { size, offline, uncopied } = entry;
  const space = [BigInt(entry.allocated), BigInt(speculativeOf(entry))] as const;
  if (isNameless(entry)) return [0n, 0n, 0n, 0n, 0n, 0n, ...space];
  const bytes = BigInt(size), count = BigInt(uncopied);
  return [1n, bytes, offline > 0 ? 1n : 0n, BigInt(offline), count, count * bytes, ...space];
}

const rightsKey = ({ mode, uid, gid, acl }: Rights): string => `${mode} ${uid} ${gid} ${acl}`;

export function rightsOfKey(key: string): Rights {
  const [mode, uid, gid, acl] = key.split(" ");
  return { mode: Number(mode), uid: Number(uid), gid: Number(gid), acl };
}

/** Sums by dimension and key. */
export class Totals {
  readonly #sums = DIMENSIONS.map(() => new Map<string, Sums>());

  /** Returns the dimension's keys whose sums are not all zero, with those sums. */
  by(dimension: Dimension): [key: string, Sums][] {
    return [...this.#sums[DIMENSIONS.indexOf(dimension)]].filter(([, sums]) => sums.some(Boolean));
  }

  /** The sums of all files. The totals must have been read with the dimension `project`. */
  get all(): Sums {
    return this.by("project").reduce((all, [, sums]) => addSums(all, sums), noSums());
  }

  add(dimension: Dimension, key: string, sums: Sums, sign: 1 | -1 = 1): void {
    const byKey = this.#sums[DIMENSIONS.indexOf(dimension)];
    let known = byKey.get(key);
    if (known === undefined) byKey.set(key, known = noSums());
    addSums(known, sums, sign);
  }

  addAll(other: Totals, sign: 1 | -1 = 1): void {
    for (const dimension of DIMENSIONS) {
      for (const [key, sums] of other.by(dimension)) this.add(dimension, key, sums, sign);
    }
  }

  /** Adds or subtracts one entry. For a directory, this does not include its contents. */
  addEntry(entry: TreeEntry, sign: 1 | -1 = 1): void {
    if (entry.isDir && ((entry.mode & OPEN_TO_ALL) !== OPEN_TO_ALL || entry.acl !== "")) {
      this.add("rights", rightsKey(entry), ONE, sign);
    }
    if (!isFile(entry)) return;
    const sums = sumsOf(entry);
    this.add("user", `${entry.uid}`, sums, sign);
    this.add("group", `${entry.gid}`, sums, sign);
    this.add("project", entry.project, sums, sign);
    this.add("day", `${Math.floor(entry.mtime / DAY_MS)}`, sums, sign);
    if (entry.links > 1) this.add("linked", "", ONE, sign);
  }

  addHoldings(entry: TreeEntry, sign: 1 | -1 = 1): void {
    for (const [holder, bytes] of holdingsOf(entry)) {
      this.add("holder", `${holder} ${entry.uid}`, oneFile(bytes), sign);
    }
  }
}

interface TotalsRow {
  readonly dir: number;
  readonly dimension: number;
  readonly key: string;
  readonly sums: string;
}

const parsed = ({ sums }: TotalsRow): Sums => sums.split(" ").map(BigInt) as Sums;

export class TotalsTable {
  readonly #rows: Table<TotalsRow>;

  constructor(db: Database) {
    const key = ["dir", "dimension", "key"] as const, texts = ["key", "sums"] as const;
    this.#rows = new Table(db, { name: "totals", key, values: ["sums"], texts });
  }

  create(): void {
    this.#rows.create();
  }

  /** Reads a directory's totals in one query, so that all dimensions show the same moment. */
  of(dir: number, dimensions: readonly Dimension[] = DIMENSIONS): Totals {
    const totals = new Totals(), numbers = dimensions.map((one) => DIMENSIONS.indexOf(one));
    for (const row of this.#rows.select(`dir = ? AND dimension IN (${numbers})`, dir)) {
      totals.add(DIMENSIONS[row.dimension], row.key, parsed(row));
    }
    return totals;
  }

  /**
   * Returns the totals of the whole volume without `.archive` (`home`), counting each inode once.
   */
  ofUsersFiles(home: number, dimensions: readonly Dimension[]): Totals {
    const totals = this.of(VOLUME, dimensions);
    totals.addAll(this.of(home, dimensions), -1);
    return totals;
  }

  /** Adds `change` to this directory's totals, but not to those of its ancestors. */
  add(dir: number, change: Totals): void {
    const changed = DIMENSIONS.flatMap((name, dimension) =>
      change.by(name).map(([key, sums]) => {
        const [row] = this.#rows.select(
          "dir = ? AND dimension = ? AND key = ?",
          dir,
          dimension,
          key,
        );
        return { dimension, key, sums: addSums(row ? parsed(row) : noSums(), sums) };
      })
    );
    for (const { dimension, key, sums } of changed) {
      if (sums.some(Boolean)) this.#rows.put({ dir, dimension, key, sums: sums.join(" ") });
      else this.#rows.remove(dir, dimension, key);
    }
  }
}
