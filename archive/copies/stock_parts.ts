/**
 * The stock of all packs, a 256th at a time, so that comparing the records with the targets needs
 * little memory. Each target is listed once, into the spool. All editions of a pack are in one part.
 *
 * A part's records are read after the listing, so a new pack can have a record and no location. Such a
 * stock is good for reconcile.ts, which asks the target before it calls a copy missing, and not for
 * whatever removes. A target whose listing fails is an alert, and is left out of the stock.
 */

import { TargetError } from "../base/errors.ts";
import { Tables } from "../base/tables.ts";
import { Copies } from "./copies.ts";
import type { Agent } from "./destinations.ts";
import { packOfKey } from "../pack/manifest.ts";
import { folderOf, FOLDERS, RecordFolders } from "../state/record_folders.ts";
import { Stock } from "./stock.ts";

export interface StockPart {
  readonly stock: Stock;
  /** Its packs that files name. */
  readonly inUse: ReadonlySet<string>;
}

export class StockParts implements Disposable {
  /** Whether every listing has come to its end. */
  isWhole = true;
  readonly #tables: Tables;

  constructor(private readonly agent: Agent) {
    this.#tables = new Tables(agent.spool);
    this.#tables.define(`
      CREATE TABLE used (folder TEXT, pack TEXT, PRIMARY KEY (folder, pack)) WITHOUT ROWID;
      CREATE TABLE listed (folder TEXT, target TEXT, key TEXT);
      CREATE INDEX listed_by_folder ON listed (folder);
    `);
  }

  addInUse(pack: string): void {
    this.#tables.run("INSERT OR IGNORE INTO used VALUES (?, ?)", folderOf(pack), pack);
  }

  /** Only the packs in use and their editions, which are looked for one by one on the targets. */
  async *ofUsed(names: string[]): AsyncIterable<StockPart> {
    for (const folder of FOLDERS) {
      const inUse = this.#usedIn(folder);
      if (inUse.size > 0) yield { stock: await this.#takeSome(names, inUse), inUse };
    }
  }

  async #takeSome(names: string[], inUse: ReadonlySet<string>): Promise<Stock> {
    try {
      return await Stock.takeSome(this.agent, await Copies.of(this.agent), names, inUse);
    } catch (e) {
      return await this.#takeSome(this.#without(names, e), inUse);
    }
  }

  /** Leaves out the target whose listing has failed. Throws all other failures. */
  #without(names: readonly string[], e: unknown): string[] {
    if (!(e instanceof TargetError) || !names.includes(e.target)) throw e;
    this.isWhole = false;
    this.agent.monitor.raise(`listing ${e.target}`, `cannot look for missing packs: ${e.message}`);
    return names.filter((name) => name !== e.target);
  }

  /** All packs that are in use, have a record, or are listed by the targets with these names. */
  async *ofAll(names: string[]): AsyncIterable<StockPart> {
    const { agent } = this;
    for (const name of [...names]) {
      await this.#list(name).catch((e) => {
        names = this.#without(names, e);
        this.#tables.run("DELETE FROM listed WHERE target = ?", name);
      });
    }
    const folders = await new RecordFolders(agent).list();
    for (const folder of FOLDERS) {
      const inUse = this.#usedIn(folder), ino = folders.get(folder);
      const listed = this.#tables.all<{ target: string; key: string }>(
        "SELECT target, key FROM listed WHERE folder = ? ORDER BY rowid",
        folder,
      );
      if (ino === undefined && inUse.size + listed.length === 0) continue;
      const copies = await Copies.of(agent), stock = new Stock(agent, copies, names);
      for await (const record of ino === undefined ? [] : copies.records.allIn(ino)) {
        Object.assign(stock.get(record.id), { record, facts: record });
      }
      for (const { target, key } of listed) {
        stock.get(packOfKey(key)!).locations.push({ target: agent.targets.get(target)!, key });
      }
      yield { stock, inUse };
    }
  }

  async #list(name: string): Promise<void> {
    for await (const key of this.agent.targets.get(name)!.list("packs/")) {
      const pack = packOfKey(key);
      if (pack === null) continue;
      this.#tables.run("INSERT INTO listed VALUES (?, ?, ?)", folderOf(pack), name, key);
    }
    this.agent.monitor.clear(`listing ${name}`);
  }

  #usedIn(folder: string): Set<string> {
    const rows = this.#tables.all<{ pack: string }>(
      "SELECT pack FROM used WHERE folder = ?",
      folder,
    );
    return new Set(rows.map(({ pack }) => pack));
  }

  [Symbol.dispose](): void {
    this.#tables[Symbol.dispose]();
  }
}
