/**
 * The stock of all packs for a pass of reclaiming. It is in the spool, and only the editions of one pack
 * are in memory at a time.
 *
 * Invariant: the records are read before the targets are listed. A pack that has a record was stored
 * before, and so is in the lists.
 */

import { Tables } from "../base/tables.ts";
import { stemOf } from "../pack/editions.ts";
import type { PackRecord } from "../state/pack_records.ts";
import type { Stock, Stocked } from "./stock.ts";

/** A copy or a manifest has its `target`, and its key in `text`. A record has its JSON there. */
interface Row {
  readonly pack: string;
  readonly kind: "record" | "locations" | "manifests" | "mention";
  readonly target: string;
  readonly text: string;
}

const PAGE_ROWS = 2048;
const COLUMNS = "SELECT pack, kind, target, text FROM stock";

export class SpooledStock implements Disposable {
  readonly #tables: Tables;
  #rows = 0;

  /** `stock` is empty, and holds the packs that were loaded last. Its methods work on earlier ones too. */
  constructor(readonly stock: Stock) {
    this.#tables = new Tables(stock.agent.spool);
    this.#tables.define(`CREATE TABLE stock (pack TEXT, kind TEXT, target TEXT, text TEXT,
      nr INT, PRIMARY KEY (pack, nr)) WITHOUT ROWID`);
  }

  /** Reads all records, and lists the targets. */
  async take(): Promise<void> {
    using phase = this.stock.agent.monitor.begin("listing packs", "object");
    for await (const record of this.stock.copies.records.all()) {
      phase.count++;
      this.#add(record.id, "record", "", JSON.stringify({ ...record, copies: [...record.copies] }));
    }
    for await (const { id, kind, target, key } of this.stock.objects()) {
      phase.count++;
      this.#add(id, kind, target.name, key);
    }
  }

  /** Adds a pack that may have neither a record nor a copy. */
  mention(id: string): void {
    this.#add(id, "mention", "", "");
  }

  /** Loads the editions of each pack in turn, and yields them. */
  async *editions(): AsyncIterable<Stocked[]> {
    const sql = `${COLUMNS} WHERE pack > ? ORDER BY pack, nr LIMIT ${PAGE_ROWS}`;
    using phase = this.stock.agent.monitor.begin("checking packs", "pack");
    for (let after = "", rows: Row[]; (rows = this.#tables.all(sql, after)).length > 0;) {
      const last = stemOf(rows.at(-1)!.pack);
      for (const [stem, own] of Map.groupBy(rows, ({ pack }) => stemOf(pack))) {
        phase.count++;
        // The page may end among the rows of its last pack.
        yield this.#load(stem === last ? this.#rowsOf(stem) : own);
      }
      after = `${last}g`;
      // Most packs are dealt with without waiting, which would keep signals and recalls waiting.
      if (rows.length === PAGE_ROWS) await this.stock.agent.clock.sleep(0);
    }
  }

  /** Loads the pack as it was when the stock was taken. */
  get(id: string): Stocked {
    this.#load(this.#rowsOf(stemOf(id)));
    return this.stock.get(id);
  }

  /** As `get`, of all packs that have the stem. */
  editionsOf(stem: string): Stocked[] {
    return this.#load(this.#rowsOf(stem));
  }

  [Symbol.dispose](): void {
    this.#tables[Symbol.dispose]();
  }

  #add(id: string, kind: Row["kind"], target: string, text: string): void {
    this.#tables.run(
      "INSERT INTO stock VALUES (?, ?, ?, ?, ?)",
      id,
      kind,
      target,
      text,
      this.#rows++,
    );
  }

  #rowsOf(stem: string): Row[] {
    return this.#tables.all(
      `${COLUMNS} WHERE pack > ?1 AND pack < ?1 || 'g' ORDER BY pack, nr`,
      stem,
    );
  }

  #load(rows: readonly Row[]): Stocked[] {
    const { stock } = this;
    stock.clear();
    for (const { pack: id, kind, target, text } of rows) {
      const pack = stock.get(id);
      if (kind === "record") {
        const stored = JSON.parse(text),
          record: PackRecord = { ...stored, copies: new Map(stored.copies) };
        pack.facts = pack.record = record;
      } else if (kind !== "mention") {
        pack[kind].push({ target: stock.agent.targets.get(target)!, key: text });
      }
    }
    return stock.all();
  }
}
