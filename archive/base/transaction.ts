/** A transaction in SQLite, for the databases that a host keeps. */

import type { DatabaseSync } from "node:sqlite";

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
