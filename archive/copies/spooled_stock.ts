/**
 * The one inventory of a volume's packs, for reclaiming, draining, verifying and comparing the records
 * with the targets. It is in the spool, and only a few packs are in memory at a time, with all their
 * editions.
 *
 * Invariant: the records are read before the targets are listed. A pack that has a record was stored
 * before, and so is in the lists.
 */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { TargetError } from "../base/errors.ts";
import { Tables } from "../base/tables.ts";
import { stemOf } from "../pack/editions.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { Copies } from "./copies.ts";
import type { Agent } from "./destinations.ts";
import { listingGap, packsOn } from "./listing.ts";
import { Stock, type Stocked } from "./stock.ts";

/** A copy or a manifest has its `target`, and its key in `text`. A record has its JSON there. */
interface Row {
  readonly pack: string;
  readonly kind: "record" | "locations" | "manifests" | "mention";
  readonly target: string;
  readonly text: string;
}

export interface StockPart {
  readonly stock: Stock;
  /** Those of its packs that were mentioned. */
  readonly mentioned: ReadonlySet<string>;
}

interface TakeOptions {
  /** Only the packs that were mentioned, and their editions, which are looked for one by one. */
  readonly onlyMentioned?: boolean | undefined;
  /** A target whose listing fails is an alert, and is left out, as are manifests. Not for whatever removes. */
  readonly mayLeaveOut?: boolean | undefined;
}

const PAGE_ROWS = 2048;
const COLUMNS = "SELECT pack, kind, target, text FROM stock";

export class SpooledStock implements Disposable {
  /** Whether every listing has come to its end. */
  isWhole = true;
  /** It holds the packs that were loaded last. Its methods work on earlier ones too. */
  stock!: Stock;
  readonly #tables: Tables;
  #rows = 0;

  constructor(private readonly agent: Agent) {
    this.#tables = new Tables(agent.spool);
    this.#tables.define(`CREATE TABLE stock (pack TEXT, kind TEXT, target TEXT, text TEXT,
      nr INT, PRIMARY KEY (pack, nr)) WITHOUT ROWID`);
  }

  /** Adds a pack that may have neither a record nor a copy. */
  mention(id: string): void {
    this.#tables.run("INSERT OR IGNORE INTO stock VALUES (?, 'mention', '', '', -1)", id);
  }

  /** Reads the records, and lists the targets with these names. */
  async take(names: readonly string[], { onlyMentioned, mayLeaveOut }: TakeOptions = {}) {
    const { agent } = this, { monitor } = agent, copies = await Copies.of(agent);
    using phase = monitor.begin("listing packs", "object");
    const add = (id: string, kind: Row["kind"], target: string, text: string) => {
      phase.count++;
      this.#tables.run(
        "INSERT INTO stock VALUES (?, ?, ?, ?, ?)",
        id,
        kind,
        target,
        text,
        this.#rows++,
      );
    };
    this.stock = new Stock(agent, copies, []);
    for await (const record of onlyMentioned ? this.#recordsOfMentioned() : copies.records.all()) {
      add(record.id, "record", "", JSON.stringify({ ...record, copies: [...record.copies] }));
    }
    for (const name of names) {
      try {
        for await (const [id, kind, key] of this.#objectsOn(name, { onlyMentioned, mayLeaveOut })) {
          add(id, kind, name, key);
        }
        this.stock.listed.push(name);
        if (!onlyMentioned) monitor.clear(`listing ${name}`);
      } catch (e) {
        if (!mayLeaveOut || !(e instanceof TargetError)) throw e;
        this.isWhole = false;
        this.#tables.run("DELETE FROM stock WHERE target = ?", name);
        monitor.raise(`listing ${name}`, `cannot look for missing packs: ${e.message}`);
      }
    }
  }

  async *#recordsOfMentioned(): AsyncIterable<PackRecord> {
    for await (const { stock, mentioned } of this.parts()) {
      for (const id of mentioned) {
        const record = await stock.copies.records.get(id);
        if (record !== null) yield record;
      }
    }
  }

  async *#objectsOn(name: string, { onlyMentioned, mayLeaveOut }: TakeOptions) {
    const target = this.agent.targets.get(name)!, gap = await listingGap(target);
    if (gap !== null) throw new FsError(EIO, `nothing is removed: ${gap}`);
    const named = this.#pages().flatMap((stems) => stems.map(([{ pack }]) => pack));
    for (const pack of onlyMentioned ? named : [undefined]) {
      for await (const [id, key] of packsOn(target, pack)) yield [id, "locations", key] as const;
    }
    for await (const key of mayLeaveOut ? [] : target.list("manifests/")) {
      const id = /\/([0-9a-f]{16})\.jsonl$/.exec(key)?.[1];
      if (id !== undefined) yield [id, "manifests", key] as const;
    }
  }

  /** Each page has all rows of its stems, by stem. */
  *#pages(): Generator<Row[][]> {
    const sql = `${COLUMNS} WHERE pack > ? ORDER BY pack, nr LIMIT ${PAGE_ROWS}`;
    for (let after = "", rows: Row[]; (rows = this.#tables.all(sql, after)).length > 0;) {
      const last = stemOf(rows.at(-1)!.pack), stems = Map.groupBy(rows, ({ pack }) => stemOf(pack));
      // The page may end among the rows of its last pack.
      yield [...stems.set(last, this.#rowsOf(last)).values()];
      after = `${last}g`;
    }
  }

  /** Many packs at a time, each part with records of its own to remember. */
  async *parts(): AsyncIterable<StockPart> {
    for (const page of this.#pages()) {
      const stock = new Stock(this.agent, await Copies.of(this.agent), this.stock.listed);
      const rows = page.flat(), mentions = rows.filter(({ kind }) => kind === "mention");
      load(stock, rows);
      yield { stock, mentioned: new Set(mentions.map(({ pack }) => pack)) };
    }
  }

  /** Loads the editions of each pack in turn, and yields them. */
  async *editions(): AsyncIterable<Stocked[]> {
    using phase = this.agent.monitor.begin("checking packs", "pack");
    for (const page of this.#pages()) {
      // Most packs are dealt with without waiting, which would keep signals and recalls waiting.
      if (phase.count > 0) await this.agent.clock.sleep(0);
      for (const rows of page) {
        phase.count++;
        yield load(this.stock, rows);
      }
    }
  }

  /** Loads the pack as it was when the stock was taken. */
  get(id: string): Stocked {
    this.editionsOf(stemOf(id));
    return this.stock.get(id);
  }

  /** As `get`, of all packs that have the stem. */
  editionsOf(stem: string): Stocked[] {
    return load(this.stock, this.#rowsOf(stem));
  }

  [Symbol.dispose](): void {
    this.#tables[Symbol.dispose]();
  }

  #rowsOf(stem: string): Row[] {
    const sql = `${COLUMNS} WHERE pack > ?1 AND pack < ?1 || 'g' ORDER BY pack, nr`;
    return this.#tables.all(sql, stem);
  }
}

function load(stock: Stock, rows: readonly Row[]): Stocked[] {
  stock.clear();
  for (const { pack: id, kind, target, text } of rows) {
    const pack = stock.get(id);
    if (kind === "record") {
      const stored = JSON.parse(text);
      pack.facts = pack.record = { ...stored, copies: new Map(stored.copies) };
    } else if (kind !== "mention") {
      pack[kind].push({ target: stock.agent.targets.get(target)!, key: text });
    }
  }
  return stock.all();
}
