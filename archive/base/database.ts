/**
 * An SQLite database: one that a host keeps as an index, or a temporary one (tables.ts).
 *
 * Invariant: a kept one fails with an `IndexError`, and a temporary one without room with a `SpoolError`.
 */

import type { DatabaseSync, StatementSync } from "node:sqlite";
import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { SpoolError } from "./errors.ts";

export type Value = string | number | Uint8Array | null;

/**
 * - `damaged`: it has to be built anew. That includes one of another archive or version.
 * - `full`: its disk has no room.
 * - `unavailable`: it cannot be opened or written now.
 */
export type IndexFailure = "damaged" | "full" | "unavailable";

export class IndexError extends FsError {
  override readonly name = "IndexError";
  constructor(readonly kind: IndexFailure, index: string, why: string) {
    super(EIO, `${index}: ${why}`);
  }
}

function failureOf(message: string): IndexFailure {
  if (/is full/.test(message)) return "full";
  return /is locked|unable to open|readonly|I\/O error/.test(message) ? "unavailable" : "damaged";
}

/**
 * Stores all of `work`, or nothing. Other writers wait meanwhile. `run` executes a statement, and turns
 * SQLite's errors into the caller's.
 */
export function inTransaction<T>(
  sqlite: DatabaseSync,
  run: (sql: string) => void,
  work: () => T,
): T {
  run("BEGIN IMMEDIATE");
  try {
    const result = work();
    run("COMMIT");
    return result;
  } finally {
    // Some failures, such as a full disk, roll it back by themselves.
    if (sqlite.isTransaction) run("ROLLBACK");
  }
}

/** Rows that SQLite has yet to get. */
interface Held {
  write(): void;
  discard(): void;
}

const PAGE_ROWS = 512;

export class Database {
  /** Each `change` ends by writing them. */
  readonly held: Held[] = [];
  readonly #statements = new Map<string, { statement: StatementSync; columns: string[] }>();

  /**
   * `name` is for messages. One that is not kept has no other users and does not live long enough to
   * rot, so it has neither transactions nor checksums.
   */
  constructor(
    protected readonly sqlite: DatabaseSync,
    private readonly name: string,
    readonly isKept: boolean,
  ) {}

  define(sql: string): void {
    this.#call(() => this.sqlite.exec(sql));
  }

  /** Returns the id of an inserted row. */
  run(sql: string, ...values: Value[]): number {
    return Number(this.#call(() => this.#prepared(sql).statement.run(...values)).lastInsertRowid);
  }

  /** As `run`, and returns the number of rows that it has changed. */
  changedBy(sql: string, ...values: Value[]): number {
    return Number(this.#call(() => this.#prepared(sql).statement.run(...values)).changes);
  }

  /** Each row as the list of its values. */
  lists(sql: string, ...values: Value[]): Value[][] {
    return this.#call(() => this.#prepared(sql).statement.all(...values)) as unknown as Value[][];
  }

  all<Row>(sql: string, ...values: Value[]): Row[] {
    const lists = this.lists(sql, ...values), { columns } = this.#prepared(sql);
    return lists.map((list) => {
      const row: Record<string, Value> = {};
      for (let i = 0; i < list.length; i++) row[columns[i]] = list[i];
      return row as Row;
    });
  }

  one<Row>(sql: string, ...values: Value[]): Row | undefined {
    return this.all<Row>(sql, ...values).at(0);
  }

  /**
   * The rows of a query that ends in a condition, by a positive column that it selects as `id`. Each page
   * is read only when the one before has been dealt with, and tables may be changed meanwhile.
   */
  *pages<Row>(
    sql: string,
    column: string,
    ...values: Value[]
  ): Generator<(Row & { id: number })[]> {
    const page = `${sql} AND ${column} > ? ORDER BY ${column} LIMIT ${PAGE_ROWS}`;
    for (let after = 0;;) {
      const rows = this.all<Row & { id: number }>(page, ...values, after);
      if (rows.length > 0) yield rows;
      if (rows.length < PAGE_ROWS) return;
      after = rows.at(-1)!.id;
    }
  }

  /** As `pages`, row by row. */
  *paged<Row>(sql: string, column: string, ...values: Value[]): Generator<Row & { id: number }> {
    for (const rows of this.pages<Row>(sql, column, ...values)) yield* rows;
  }

  /** All of `work` is kept, or nothing. Other processes wait meanwhile, so keep it short. */
  change<T>(work: () => T): T {
    const all = () => {
      try {
        const result = work();
        for (const rows of this.held) rows.write();
        return result;
      } finally {
        for (const rows of this.held) rows.discard();
      }
    };
    return this.isKept ? inTransaction(this.sqlite, (sql) => this.define(sql), all) : all();
  }

  /** Hides the changes of other processes from the first read on. */
  beginSnapshot(): void {
    if (this.isKept) this.define("BEGIN");
  }

  endSnapshot(): void {
    if (this.isKept && this.sqlite.isTransaction) this.define("ROLLBACK");
  }

  damage(why: string): IndexError {
    return new IndexError("damaged", this.name, why);
  }

  #prepared(sql: string) {
    let prepared = this.#statements.get(sql);
    if (prepared !== undefined) return prepared;
    const statement = this.sqlite.prepare(sql);
    // The runtime takes several times as long to make objects. Its types lack this call.
    (statement as unknown as { setReturnArrays(isOn: boolean): void }).setReturnArrays(true);
    prepared = { statement, columns: statement.columns().map(({ name }) => name) };
    this.#statements.set(sql, prepared);
    return prepared;
  }

  #call<T>(call: () => T): T {
    try {
      return call();
    } catch (e) {
      const { message } = e as Error;
      if (this.isKept) throw new IndexError(failureOf(message), this.name, message);
      throw /disk|unable to open/.test(message)
        ? new SpoolError(EIO, `${this.name}: ${message}`)
        : e;
    }
  }
}
