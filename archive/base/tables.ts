/** A temporary database in the spool, which keeps the memory of long work flat. */

import { Database } from "./database.ts";
import type { Spool } from "./env.ts";

const PLAIN = /^[ !#-[\]-~]*$/;

/** Names need not be UTF-8, which SQLite's text must be. Slashes and prefixes stay what they are. */
export const escaped = (name: string): string =>
  PLAIN.test(name) ? name : JSON.stringify(name).slice(1, -1);
export const unescaped = (text: string): string =>
  text.includes("\\") ? JSON.parse(`"${text}"`) : text;

export class Tables extends Database implements Disposable {
  constructor(spool: Spool) {
    super(spool.database(), "the spool cannot hold the catalog", false);
    // Never committed: pages are written only when the cache is full.
    this.define("PRAGMA page_size = 16384; PRAGMA cache_size = -32768; BEGIN");
  }

  [Symbol.dispose](): void {
    this.sqlite.close();
  }
}
