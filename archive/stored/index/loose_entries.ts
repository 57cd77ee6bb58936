/**
 * Stores entries of packs' manifests, so that a restore can look them up by inode and by path. The
 * catalog's index holds only the *loose* entries, which no restore point mentions (packs.ts). A
 * restore adds the entries of further manifests to temporary tables with the same layout.
 */

import { escaped } from "../../base/tables.ts";
import type { Manifest, ManifestEntry } from "../pack/manifest.ts";
import { millisecondsOf } from "../state/inodes.ts";
import type { Database } from "../../base/database.ts";
import { Table } from "./table.ts";

export interface TimedEntry {
  readonly era: number;
  /** The entry's position in its manifest. */
  readonly line: number;
  /** An estimate of the time by which this version of the file had been written. */
  readonly time: number;
  readonly entry: ManifestEntry;
}

interface EntryRow extends Omit<TimedEntry, "entry"> {
  readonly ino: number;
  readonly pack: string;
  readonly data: string;
}

interface PathRow extends Omit<EntryRow, "data"> {
  readonly path: string;
}

/** A pack is assumed to accept further files for at most this long after its creation. */
export const MAX_OPEN_MS = 600_000;
const PAGE_ROWS = 1024;

export const timedEntries = ({ head: { era, created }, entries }: Manifest): TimedEntry[] =>
  entries.map((entry, line) => {
    const written = millisecondsOf(entry.mtime);
    const isLater = written > created && written < created + MAX_OPEN_MS;
    const time = Math.min((isLater ? written : created) + 1, Number.MAX_SAFE_INTEGER);
    return { era, line, time, entry };
  });

export class EntryTables {
  readonly #entries: Table<EntryRow>;
  readonly #paths: Table<PathRow>;

  constructor(db: Database) {
    this.#entries = new Table(db, {
      name: "entries",
      key: ["era", "ino", "pack", "line"],
      values: ["time", "data"],
      texts: ["pack", "data"],
      indexes: ["(pack)"],
    });
    this.#paths = new Table(db, {
      name: "entry_paths",
      key: ["era", "path", "ino", "pack", "line"],
      values: ["time"],
      texts: ["path", "pack"],
    });
  }

  create(): void {
    this.#entries.create();
    this.#paths.create();
  }

  add({ entry, ...fields }: TimedEntry): void {
    const row = { ...fields, ino: entry.ino, pack: entry.piece.pack };
    this.#entries.put({ ...row, data: JSON.stringify(entry) });
    for (const path of [entry.path, ...entry.links]) {
      this.#paths.put({ ...row, path: escaped(path) });
    }
  }

  removePack(id: string): void {
    for (const row of this.#entries.select("pack = ?", id)) {
      const { path, links }: ManifestEntry = JSON.parse(row.data);
      for (const one of [path, ...links]) this.#paths.removeRow({ ...row, path: escaped(one) });
      this.#entries.removeRow(row);
    }
  }

  /** Yields the eras that have entries, newest first. */
  *eras(): Generator<number> {
    for (let below = Number.MAX_VALUE;;) {
      const [row] = this.#entries.select("era < ? ORDER BY era DESC LIMIT 1", below);
      if (row === undefined) return;
      yield below = row.era;
    }
  }

  entriesOf(era: number, ino: number): TimedEntry[] {
    return this.#entries.find(era, ino).map(({ line, time, data }) => ({
      era,
      line,
      time,
      entry: JSON.parse(data),
    }));
  }

  inodesAt(era: number, path: string): number[] {
    return this.#paths.find(era, escaped(path)).map(({ ino }) => ino);
  }

  /** Yields the inodes of the entries at or below `path`. An inode can occur several times. */
  *within(era: number, path: string): Generator<{ ino: number; time: number }> {
    const key = escaped(path);
    if (path !== "") yield* this.#paths.find(era, key);
    // The upper bound: "0" is the character after "/", and SQLite sorts a blob after all texts.
    const [first, end] = path === "" ? ["", new Uint8Array(1)] : [`${key}/`, `${key}0`];
    const where = "era = ? AND (path, ino, pack, line) > (?, ?, ?, ?) AND path < ? " +
      `ORDER BY path, ino, pack, line LIMIT ${PAGE_ROWS}`;
    for (let last = { path: first, ino: -1, pack: "", line: 0 };;) {
      const rows = this.#paths.select(where, era, last.path, last.ino, last.pack, last.line, end);
      this.#paths.checkAround([era, last.path, last.ino, last.pack, last.line], rows.at(-1));
      if (rows.length === 0) return;
      yield* rows;
      last = rows.at(-1)!;
    }
  }
}
