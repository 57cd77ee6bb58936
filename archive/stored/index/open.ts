/**
 * Opens the index that a host keeps, or replays the catalog into a temporary one.
 *
 * Invariants:
 * - A kept index that is damaged, stale or out of room is told of in one line, and removed.
 * - Processes need no lock. Of two that update the index, the one that loses a step waits for the other.
 */

import type { KeptDatabase, ReadingEnv } from "../../base/env.ts";
import { Tables } from "../../base/tables.ts";
import type { Sources } from "../state/sources.ts";
import { CatalogIndex, IndexOvertaken } from "./catalog_index.ts";
import { Database, IndexError } from "../../base/database.ts";
import { type Findings, replayInto, updateIndex } from "./update.ts";

const CACHE_KIB = 32 << 10;
/** A transaction takes a fraction of a second. */
const BUSY_MS = 10_000;
const POLL_MS = 1000;
const POLLS_PER_LINE = 10;

export interface Replay extends Disposable {
  readonly index: CatalogIndex;
  readonly findings: Findings;
}

/** Reads all points of the sources. What is damaged is noted at its point, and the rest is used. */
export async function replay(env: ReadingEnv, sources: Sources): Promise<Replay> {
  using opening = new DisposableStack();
  const index = new CatalogIndex(opening.use(new Tables(env.spool)), sources.archive);
  const findings = await replayInto(env, index, sources), opened = opening.move();
  return { index, findings, [Symbol.dispose]: () => opened.dispose() };
}

/** An index in a database that several processes use at once. */
export class Kept<Index> implements Disposable {
  #file: KeptDatabase | null = null;
  #index: Index | null = null;

  constructor(
    protected readonly env: ReadingEnv,
    private readonly name: string,
    private readonly open: (db: Database) => Index,
  ) {}

  get file(): KeptDatabase {
    return this.#file ??= this.env.spool.keptDatabase(this.name);
  }

  /** Opens it at the first use. */
  get index(): Index {
    if (this.#index !== null) return this.#index;
    const db = new Database(this.file.sqlite, `the index in ${this.file.name}`, true);
    db.define(`PRAGMA busy_timeout = ${BUSY_MS}; PRAGMA cache_size = -${CACHE_KIB};
      PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA cell_size_check = ON`);
    return this.#index = this.open(db);
  }

  /**
   * Runs `work`, and once more on a new index if this one turns out to be damaged or stale. So `work`
   * must have no effect until it has read all that it needs. Without `mayRepeat` it only removes the index.
   */
  async repairing<T>(work: () => T | Promise<T>, mayRepeat = true): Promise<T> {
    try {
      return await work();
    } catch (e) {
      if (!(e instanceof IndexError) || e.kind === "unavailable") throw e;
      this.discard();
      if (e.kind === "full" || !mayRepeat) throw e;
      this.env.monitor.log(`warning: ${e.message}: it is built anew`);
      return await this.repairing(work, false);
    }
  }

  discard(): void {
    this.#file?.discard();
    this.#file = this.#index = null;
  }

  [Symbol.dispose](): void {
    this.#file?.[Symbol.dispose]();
  }
}

export class KeptIndex extends Kept<CatalogIndex> {
  constructor(env: ReadingEnv, archive: string) {
    super(env, `${archive}.index`, (db) => new CatalogIndex(db, archive));
  }

  /** Returns whether it is complete. If so, other processes change nothing that this one sees. */
  freeze(): boolean {
    const { index } = this;
    index.db.endSnapshot();
    index.db.beginSnapshot();
    index.reread();
    return index.state.isComplete;
  }

  /** Brings it up to date, and freezes it. */
  async update(sources: Sources): Promise<Findings> {
    for (;;) {
      const findings = await this.tryUpdate(sources);
      if (findings !== null && this.freeze()) return findings;
      await this.#awaitRest();
    }
  }

  /** Null if another process is at it, or if there is more to do than `mostSteps`: then it does nothing. */
  async tryUpdate(sources: Sources, mostSteps?: number): Promise<Findings | null> {
    const { index } = this;
    index.db.endSnapshot();
    index.reread();
    try {
      return await updateIndex(this.env, index, sources, mostSteps);
    } catch (e) {
      const isOvertaken = e instanceof IndexOvertaken || e instanceof IndexError && index.reread();
      if (isOvertaken) return null;
      throw e;
    }
  }

  async #awaitRest(): Promise<void> {
    const { index, env: { clock, monitor } } = this;
    index.db.endSnapshot();
    index.reread();
    for (let polls = 1; !index.state.isComplete; polls++) {
      await clock.sleep(POLL_MS);
      if (!index.reread()) return;
      if (polls % POLLS_PER_LINE > 0) continue;
      const { last, begun } = index.state, point = (last?.nr ?? 0) + 1;
      const where = `restore point ${point}, segment ${begun?.segments ?? 0}`;
      monitor.log(`another process is indexing the catalog: ${where}`);
    }
  }
}
