/**
 * The *records* of a tape target: a SQLite database on the host that has the drives. It lists the
 * cartridges and the position of each pack. It also stores the bytes of all objects other than
 * packs, which are called *held* objects. These can therefore be read without loading a tape.
 *
 * Invariants:
 * - The records can be rebuilt from the tapes, with all packs, and with the held objects of the
 *   newest checkpoint.
 * - Reading from tape works even if the records' disk is full. What a reader learns about
 *   cartridges and drives is then kept in memory.
 */

import type { DatabaseSync, SQLInputValue, StatementSync } from "node:sqlite";
import { EINVAL } from "../../../../format/errno.ts";
import { inTransaction } from "../../../base/database.ts";
import { type TapeEnv, TapeError } from "./hardware.ts";

export interface Cartridge {
  readonly barcode: string;
  /** The cartridge's random id, from its label. */
  readonly id: string;
  /**
   * The serial in the cartridge's label. The later a label was written, the higher is its serial.
   */
  readonly serial: number;
  /**
   * Only an `open` cartridge is written to. A cartridge becomes `closed` when it is drained or
   * found damaged.
   */
  readonly state: "open" | "full" | "closed";
  /** The number of tape files that the records know on the cartridge, including its label. */
  readonly files: number;
  /** The file number of the last complete file, not counting files of manifests. */
  readonly last: number;
  /** The total size of the packs that were written to the cartridge, including removed ones. */
  readonly bytes: number;
  /** The file numbers of the cartridge's files of manifests, in ascending order. */
  readonly manifests?: readonly number[];
  /** True if the cartridge has not been read to its end yet, and so may have unrecorded packs. */
  readonly isUnread?: boolean;
  /**
   * True if the cartridge is known only from checkpoints or outdated records, and has not been
   * loaded. It may have been labelled again since those were written.
   */
  readonly isUnseen?: boolean;
  /**
   * What is wrong with the cartridge, and what the administrator should do. While this is set, the
   * cartridge is not chosen for writing.
   */
  readonly trouble?: string | null;
  /** When a different tape was found under this cartridge's barcode. */
  readonly mistakenAt?: number | null;
  /**
   * The number of the first lost file, if the tape was found blank, too short or replaced by
   * another. Packs from this file on do not count as copies.
   */
  readonly lostFrom?: number | null;
  /** The file numbers of the packs that `salvage` could read only in part. */
  readonly damagedFiles?: readonly number[];
  readonly writeFailures?: number;
}

export type Work = "load" | "read" | "write";

/** Why a drive, cartridge or slot is set aside (set_aside.ts). */
export interface Fault {
  readonly work: Work;
  readonly reason: string;
  readonly at: number;
  /**
   * For a drive's fault, the cartridge with which the drive failed, and which may be the real
   * cause.
   */
  readonly cartridge?: string;
}

/**
 * Facts that are learned while reading, or before the records exist. They are kept in memory if
 * they cannot be stored.
 */
interface TapeNotes {
  /** The fault of each part that is set aside: see set_aside.ts. */
  setAside: Record<string, Fault>;
  /**
   * The names of the cartridges without barcodes, by their position in the library: see
   * barcodes.ts.
   */
  untagged: Record<string, string>;
  /** The last known serial number of each drive, by path. */
  serials: Record<string, string>;
}

export interface PackOnTape {
  readonly key: string;
  readonly size: number;
  readonly barcode: string;
  readonly file: number;
  readonly serial: number;
}

interface TapeSetFacts extends TapeNotes {
  set: string;
  /** The highest serial that these records have issued, or have seen on a pack or checkpoint. */
  serial: number;
  /** The serial of the newest checkpoint that we have begun to write, or have read and applied. */
  checkpoint: number;
  /**
   * Describes the last checkpoint. `cartridge` is the id of the cartridge that has it, or null if
   * the records learned of the checkpoint by reading a tape. `upTo` is the last row of the table
   * `held` that it covers. `allAt` is when a checkpoint last contained the bytes of all rows.
   */
  saved: { cartridge: string | null; upTo: number; allAt?: number };
  /**
   * The time of the earliest change that no checkpoint has saved yet. The value 0 makes a
   * checkpoint due at once.
   */
  unsavedSince: number;
  /** The number of changes so far, whether saved or not. */
  changes: number;
  /** True while a rebuild that began without records has not finished. */
  isPartial: boolean;
  /**
   * Set while a rebuild of existing records has not finished. `serial` is the highest serial that
   * the records knew when it began. `isOutdated` says that they have proved older than the tapes.
   */
  unfinishedRebuild: { serial: number; isOutdated: boolean };
  /**
   * Equals `checkpoint` while a cartridge that a rebuild has not read may have a newer checkpoint.
   * A rebuild that succeeds removes it. Writing a checkpoint makes the two differ.
   */
  doubtedCheckpoint: number;
  /**
   * True if a cartridge was taken out of use because writes to it failed, and no write has
   * succeeded since. The drive is then suspected, so further write failures only set their
   * cartridges aside for a while.
   */
  suspectsDrive: boolean;
  /** The drives and cartridges that an operator has taken out of service. */
  disabled: string[];
}

const SCHEMA = `
  PRAGMA busy_timeout = 600000; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
  PRAGMA journal_size_limit = 67108864;
  CREATE TABLE IF NOT EXISTS facts (name TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS cartridges (barcode TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS packs (
    key TEXT PRIMARY KEY, size INT, barcode TEXT, file INT, serial INT) WITHOUT ROWID;
  CREATE INDEX IF NOT EXISTS packs_by_place ON packs (barcode, file, size);
  CREATE TABLE IF NOT EXISTS held (id INTEGER PRIMARY KEY AUTOINCREMENT, key TEXT UNIQUE, bytes BLOB);
  CREATE TABLE IF NOT EXISTS arriving (serial INT, name TEXT, bytes BLOB, UNIQUE (serial, name))`;

export const PAGE_ROWS = 5000;

export const isPackKey = (key: string): boolean => key.startsWith("packs/");

export class TapeRecords implements Disposable {
  #database: DatabaseSync | null = null;
  readonly #statements = new Map<string, StatementSync>();

  /** The notes that could not be written to the database. */
  #unstored: Partial<TapeNotes> = {};
  /** The changes to cartridges that could not be written to the database, by barcode. */
  readonly #unstoredOf = new Map<string, Partial<Cartridge>>();
  #hasWarned = false;
  /**
   * True if the database was closed temporarily to let other processes use it. The next access
   * reopens it.
   */
  #isLent = false;
  /** The result of `TapeHost.recordsFile` when the database was opened. */
  #file: string | null | undefined;

  constructor(private readonly env: Pick<TapeEnv, "host" | "clock" | "monitor" | "name">) {}

  /**
   * Returns whether the records exist and belong to a set. Call this or `create` before any other
   * method.
   */
  exist(): boolean {
    return this.#open(false) && this.get("set") !== null;
  }

  create(): void {
    this.#open(true);
  }

  /**
   * Closes the database if its file was deleted or replaced, as by a rebuild beside the running
   * agent. No other process would see what we wrote to the old file.
   */
  #closeIfReplaced(): void {
    if (this.#database === null || this.#database.isTransaction) return;
    if (this.env.host.recordsFile?.() === this.#file) return;
    this[Symbol.dispose]();
    this.#unstored = {};
    this.#unstoredOf.clear();
  }

  #open(creates: boolean): boolean {
    this.#closeIfReplaced();
    this.#database ??= this.#guarded(() => {
      try {
        return this.#connect(creates, "");
      } catch (e) {
        if (!/disk I.O error|disk is full/.test((e as Error).message)) throw e;
        // Open the database in exclusive mode. Sharing it between processes needs an extra file,
        // for which the disk has no space. Exclusive mode locks other processes out, so close the
        // database again as soon as the current synchronous code has finished.
        const database = this.#connect(creates, "PRAGMA locking_mode = EXCLUSIVE;");
        queueMicrotask(() => {
          if (this.#database !== database) return;
          this[Symbol.dispose]();
          this.#isLent = true;
        });
        return database;
      }
    });
    this.#isLent = false;
    return this.#database !== null;
  }

  #connect(creates: boolean, mode: string): DatabaseSync | null {
    using opening = new DisposableStack();
    const database = this.env.host.openRecords(creates);
    if (database === null) return null;
    opening.adopt(database, this.env.host.closeRecords).exec(mode + SCHEMA);
    opening.move();
    this.#file = this.env.host.recordsFile?.();
    return database;
  }

  get #connection(): DatabaseSync {
    if (this.#isLent) this.#open(false);
    if (this.#database === null) throw new TapeError("it is closed", EINVAL);
    return this.#database;
  }

  #guarded<T>(call: () => T): T {
    try {
      return call();
    } catch (e) {
      if ((e as { code?: string }).code !== "ERR_SQLITE_ERROR") throw e;
      const { message } = e as Error,
        advice = /malformed|not a database/.test(message)
          ? ": move it away, and run `scoutfs archive tape rebuild`"
          : "";
      throw new TapeError(`${this.env.host.recordsPath}: ${message}${advice}`, EINVAL);
    }
  }

  all<T>(sql: string, ...values: SQLInputValue[]): T[] {
    return this.#guarded(() => {
      const database = this.#connection;
      if (!this.#statements.has(sql)) this.#statements.set(sql, database.prepare(sql));
      return this.#statements.get(sql)!.all(...values) as T[];
    });
  }

  run(sql: string, ...values: SQLInputValue[]): void {
    this.all(sql, ...values);
  }

  /**
   * Runs a statement without waiting for the disk. The change becomes durable with the next
   * ordinary change.
   */
  runLazily(sql: string, ...values: SQLInputValue[]): void {
    // Do not use a cached statement, because this pragma takes effect when it is prepared.
    const setMode = (mode: string) =>
      this.#guarded(() => this.#connection.exec(`PRAGMA synchronous = ${mode}`));
    setMode("NORMAL");
    try {
      this.run(sql, ...values);
    } finally {
      setMode("FULL");
    }
  }

  /** Runs `change` in one durable transaction. */
  atomically<T>(change: () => T): T {
    return inTransaction(this.#connection, (sql) => this.run(sql), change);
  }

  get<K extends keyof TapeSetFacts>(name: K): TapeSetFacts[K] | null {
    const [row] = this.all<{ value: string }>("SELECT value FROM facts WHERE name = ?", name);
    return row === undefined ? null : JSON.parse(row.value);
  }

  set<K extends keyof TapeSetFacts>(name: K, value: TapeSetFacts[K] | null): void {
    this.run("REPLACE INTO facts VALUES (?, ?)", name, JSON.stringify(value));
  }

  /**
   * Returns a new serial. Serials are based on the clock, so they keep increasing even if rebuilt
   * records lack the highest serial that is on the tapes.
   */
  nextSerial(): number {
    return this.atomically(() => {
      const serial = Math.max((this.get("serial") ?? 0) + 1, this.env.clock.now());
      this.set("serial", serial);
      return serial;
    });
  }

  /**
   * Runs `change` in one durable transaction, and notes that the records have a change that the
   * next checkpoint must save.
   */
  change(change: () => void): void {
    this.atomically(() => {
      change();
      this.set("changes", (this.get("changes") ?? 0) + 1);
      this.set("unsavedSince", this.get("unsavedSince") ?? this.env.clock.now());
    });
  }

  // ---- notes ----

  /**
   * Runs `change`. If the records cannot be written, this returns false instead of throwing,
   * because that failure must not stop anybody from reading a tape.
   */
  tryTo(change: () => void): boolean {
    const { monitor, name } = this.env;
    try {
      change();
      return true;
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      if (!this.#hasWarned) monitor.log(`warning: target ${name}: cannot write ${e.message}`);
      this.#hasWarned = true;
      return false;
    }
  }

  noted<K extends keyof TapeNotes>(name: K): TapeNotes[K] {
    return this.#unstored[name] ?? (this.exist() ? this.get(name) : null) ?? {};
  }

  /**
   * Replaces a note with the result of `revised`. That function runs within the transaction, so if
   * it calls `noted`, no other process can change the note in between.
   */
  revise<K extends keyof TapeNotes>(name: K, revised: () => TapeSetFacts[K]): void {
    const store = () => this.atomically(() => this.set(name, revised()));
    if (this.exist() && this.tryTo(store)) delete this.#unstored[name];
    else this.#unstored[name] = revised();
  }

  /** Updates a cartridge's record. Keeps the change in memory if the database cannot be written. */
  note(barcode: string, fields: Partial<Cartridge>): void {
    const all = { ...this.#unstoredOf.get(barcode), ...fields };
    if (this.tryTo(() => this.update(barcode, all))) this.#unstoredOf.delete(barcode);
    else this.#unstoredOf.set(barcode, all);
  }

  /** Tries again to store the notes and changes that are only in memory. */
  storeNotes(): void {
    for (const barcode of [...this.#unstoredOf.keys()]) this.note(barcode, {});
    for (const name of Object.keys(this.#unstored) as (keyof TapeNotes)[]) {
      this.revise(name, () => this.noted(name));
    }
  }

  // ---- cartridges ----

  /**
   * Returns cartridges, sorted by barcode. `where` is an SQL condition, in which `value` is a
   * cartridge's JSON.
   */
  cartridges(where = "TRUE", ...values: SQLInputValue[]): Cartridge[] {
    const sql = `SELECT value FROM cartridges WHERE ${where} ORDER BY barcode`;
    return this.all<{ value: string }>(sql, ...values).map(({ value }) => {
      const cartridge: Cartridge = JSON.parse(value);
      return { ...cartridge, ...this.#unstoredOf.get(cartridge.barcode) };
    });
  }

  /** Returns the cartridges whose `trouble` is set. */
  troubled(): Cartridge[] {
    const where = "value ->> 'trouble' NOT NULL OR barcode IN (SELECT value FROM json_each(?))";
    return this.cartridges(where, JSON.stringify([...this.#unstoredOf.keys()]))
      .filter(({ trouble }) => trouble);
  }

  cartridge(barcode: string): Cartridge | null {
    return this.cartridges("barcode = ?", barcode).at(0) ?? null;
  }

  put(cartridge: Cartridge): void {
    this.run("REPLACE INTO cartridges VALUES (?, ?)", cartridge.barcode, JSON.stringify(cartridge));
    this.#unstoredOf.delete(cartridge.barcode);
  }

  update(barcode: string, fields: Partial<Cartridge>): void {
    const sql = "UPDATE cartridges SET value = json_patch(value, ?) WHERE barcode = ?";
    this.run(sql, JSON.stringify(fields), barcode);
  }

  forget(barcode: string): void {
    this.run("DELETE FROM packs WHERE barcode = ?", barcode);
    this.run("DELETE FROM cartridges WHERE barcode = ?", barcode);
  }

  // ---- objects ----

  placeOf(key: string): PackOnTape | null {
    return this.all<PackOnTape>("SELECT * FROM packs WHERE key = ?", key).at(0) ?? null;
  }

  /**
   * Records a pack's position on tape. If the pack already has a position, the position with the
   * higher serial is kept. But a position in a damaged file is always replaced.
   */
  addPlace({ key, size, barcode, file, serial }: PackOnTape): void {
    this.run(
      `INSERT INTO packs VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE
        SET (size, barcode, file, serial) = (?2, ?3, ?4, ?5) WHERE serial < ?5 OR file IN (
          SELECT d.value FROM cartridges AS c, json_each(c.value, '$.damagedFiles') AS d
          WHERE c.barcode = packs.barcode)`,
      ...[key, size, barcode, file, serial],
    );
  }

  /** Records the position of a partly unreadable pack, unless the pack already has a position. */
  addDamagedPlace(place: PackOnTape): void {
    const { key, barcode, file } = place;
    if (this.placeOf(key) !== null) return;
    this.addPlace(place);
    this.update(barcode, { damagedFiles: [...this.cartridge(barcode)!.damagedFiles ?? [], file] });
  }

  packsOn(barcode: string): PackOnTape[] {
    return this.all<PackOnTape>("SELECT * FROM packs WHERE barcode = ? ORDER BY file", barcode);
  }

  amountOn(barcode: string): { objects: number; bytes: number } {
    const sql = "SELECT count(*) AS objects, total(size) AS bytes FROM packs WHERE barcode = ?";
    return { ...this.all<{ objects: number; bytes: number }>(sql, barcode)[0] };
  }

  held(key: string): Uint8Array | null {
    const [row] = this.all<{ bytes: Uint8Array | null }>(
      "SELECT bytes FROM held WHERE key = ?",
      key,
    );
    return row === undefined ? null : row.bytes ?? new Uint8Array(0);
  }

  /**
   * Returns the highest row id in the table `held`. A new row always gets a higher id than any
   * before.
   */
  lastHeld(): number {
    return this.all<{ id: number }>("SELECT ifnull(max(id), 0) AS id FROM held")[0].id;
  }

  /**
   * Returns whether the cartridge with the last checkpoint was erased or forgotten, or has lost
   * files.
   */
  isCheckpointLost(): boolean {
    const id = this.get("saved")?.cartridge ?? null;
    return id !== null &&
      this.cartridges("value ->> 'id' = ?", id).every(({ lostFrom }) => Number.isInteger(lostFrom));
  }

  /** Notes that a cartridge which is still to be read may have a newer checkpoint. */
  doubtCheckpoint(): void {
    this.set("doubtedCheckpoint", this.get("checkpoint") ?? 0);
  }

  isCheckpointDoubted(): boolean {
    return this.get("doubtedCheckpoint") === (this.get("checkpoint") ?? 0);
  }

  /**
   * Returns the highest key with this prefix among the objects that the last checkpoint has saved
   * to tape. Packs are not considered.
   */
  lastSaved(prefix: string): string | null {
    const upTo = this.isCheckpointLost() ? 0 : this.get("saved")?.upTo ?? 0;
    const sql =
      "SELECT key FROM held WHERE key >= ? AND key < ? AND +id <= ? ORDER BY key DESC LIMIT 1";
    return this.all<{ key: string }>(sql, prefix, `${prefix}~`, upTo).at(0)?.key ?? null;
  }

  sizeOf(key: string): number | null {
    if (isPackKey(key)) return this.placeOf(key)?.size ?? null;
    const sql = "SELECT ifnull(length(bytes), 0) AS size FROM held WHERE key = ?";
    return this.all<{ size: number }>(sql, key).at(0)?.size ?? null;
  }

  /**
   * Returns one page of the keys that begin with `prefix` and sort after `after`. `~` works as an
   * upper bound, because no key has a character above `z`.
   */
  keys(prefix: string, after: string): string[] {
    const page = (
      table: string,
    ) => `SELECT * FROM (SELECT key FROM ${table} WHERE key >= ?1 AND key < ?2
        ORDER BY key LIMIT ${PAGE_ROWS})`;
    const sql = `${page("packs")} UNION ALL ${page("held")} ORDER BY key LIMIT ${PAGE_ROWS}`;
    const first = after < prefix ? prefix : `${after} `;
    return this.all<{ key: string }>(sql, first, `${prefix}~`).map(({ key }) => key);
  }

  [Symbol.dispose](): void {
    if (this.#database !== null) this.env.host.closeRecords(this.#database);
    this.#database = null;
    this.#isLent = false;
    this.#statements.clear();
  }
}
