/**
 * The points of all targets as one history. They are numbered in their order; a record holds from the
 * point `since` to before the point `until`.
 *
 * Invariant: what no target can supply is told, and the rest is used.
 */

import { ROOT_INO } from "../../format/constants.ts";
import { isObstacle } from "../base/errors.ts";
import { unreadable } from "../base/first_readable.ts";
import type { PointHead } from "../catalog/documents.ts";
import { type Gap, gapKey } from "../catalog/gaps.ts";
import { InodeSet } from "../catalog/inode_set.ts";
import { type PointCopy, readInodes, readRecords } from "../catalog/reader.ts";
import { type InodeRecord } from "../catalog/record.ts";
import { comparePoints, readShelf } from "../catalog/shelf.ts";
import { PREFIX } from "../state/home.ts";
import { isDirectory } from "../state/inodes.ts";
import type { Target } from "../base/target.ts";
import { stampedPieces } from "../state/stamp.ts";
import type { KnownPacks } from "./known_packs.ts";
import { namesOf } from "./paths.ts";
import type { Tell } from "./results.ts";
import { type Sources } from "../state/sources.ts";
import { escaped, type Tables, unescaped } from "../base/tables.ts";

/** The attribute of an inode that a restore has put in its place and not finished. */
export const UNFINISHED = `${PREFIX}restoring`;
export const STILL = 2 ** 31 - 1;

export const isUnfinished = ({ xattrs }: InodeRecord): boolean =>
  xattrs.some(([name]) => name === UNFINISHED);

export interface Point extends PointHead {
  nr: number;
  /** Their segments have the same contents, under keys of their own. */
  readonly holders: PointCopy[];
  /** The ids of the points that it adds to, one for each holder. Any of them will do. */
  readonly bases: (string | null)[];
  /** Why records up to here may be missing. */
  damage: string | null;
}

export interface Sighting {
  readonly record: InodeRecord;
  readonly since: number;
  readonly until: number;
}

interface Span {
  ino: number;
  since: number;
  until: number;
}

interface Row extends Span {
  id: number;
  line: string;
}

const NAMED = "FROM names JOIN records ON records.id = record WHERE names.era = ? AND parent = ?";
const HOLDS = "since <= ? AND until > ?";

export class History {
  points: Point[] = [];
  /** Why a point that is newer than all of `points` may be missing. */
  lostEnd: string | null = null;
  /** Some of the catalog could not be read, and another try may get it. */
  hasObstacle = false;
  /** By key: targets have the same. */
  readonly gaps = new Map<string, Gap>();
  /** By era: the inodes of its newest point. */
  readonly alive = new Map<number, InodeSet>();

  constructor(
    private readonly tables: Tables,
    private readonly packs: KnownPacks,
    private readonly tell: Tell,
  ) {
    tables.define(`
      CREATE TABLE records (id INTEGER PRIMARY KEY, era INT, ino INT, since INT, until INT, line TEXT);
      CREATE INDEX records_by_inode ON records (era, ino, until);
      CREATE TABLE names (era INT, parent INT, name TEXT, record INT,
        PRIMARY KEY (era, parent, name, record)) WITHOUT ROWID`);
  }

  async load(sources: Sources, signal: AbortSignal): Promise<void> {
    const found = new Map<string, Point>();
    let hasSoundEnd = false;
    for (const { target } of sources.usable) {
      hasSoundEnd = await this.#readHeads(target, sources.archive, found) || hasSoundEnd;
    }
    if (hasSoundEnd) this.lostEnd = null;
    this.points = [...found.values()].sort(comparePoints);
    const loaded = new Map<string, Point>();
    for (const [nr, point] of this.points.entries()) {
      const damages = point.bases.map((id) => {
        const base = id === null ? { damage: null } : loaded.get(id);
        return base === undefined ? `point ${id} of the catalog is lost` : base.damage;
      });
      point.nr = nr;
      point.damage = damages.includes(null) ? null : damages[0];
      await this.#apply(point, signal);
      // One target can have it merged, and another as it was written.
      if (loaded.get(point.id)?.damage === null) point.damage = null;
      loaded.set(point.id, point);
    }
  }

  recordAt(point: Point, ino: number): InodeRecord | null {
    const sql = `SELECT line FROM records WHERE era = ? AND ino = ? AND ${HOLDS} LIMIT 1`;
    const row = this.tables.one<Row>(sql, point.era, ino, point.nr, point.nr);
    return row === undefined ? null : JSON.parse(row.line);
  }

  /** Those of the points up to `nr`, oldest first. */
  recordsOf(era: number, ino: number, nr = STILL): InodeRecord[] {
    const sql =
      "SELECT line FROM records WHERE era = ? AND ino = ? AND since <= ? ORDER BY until, id";
    return this.tables.all<Row>(sql, era, ino, nr).map(({ line }) => JSON.parse(line));
  }

  inodesAt({ era, nr }: Point): Iterable<{ ino: number }> {
    const sql = `SELECT id, ino FROM records NOT INDEXED WHERE era = ? AND ${HOLDS}`;
    return this.tables.paged<Row>(sql, "id", era, nr, nr);
  }

  /** The ids of the packs that the stamps of any record name. It reads all records. */
  namedPacks(): Set<string> {
    const packs = new Set<string>();
    for (
      const { line } of this.tables.paged<Row>("SELECT id, line FROM records WHERE TRUE", "id")
    ) {
      const { xattrs }: InodeRecord = JSON.parse(line);
      for (const { piece } of stampedPieces(new Map(xattrs))) packs.add(piece.pack);
    }
    return packs;
  }

  highestIno(era: number): number {
    return this.tables.one<Row>("SELECT max(ino) AS ino FROM records WHERE era = ?", era)?.ino ?? 0;
  }

  /** A point is no snapshot: of several records with one name the newest counts. */
  *children(point: Point, dir: number): Generator<[name: string, InodeRecord]> {
    const sql = `SELECT name, line, max(record) ${NAMED} AND name > ? AND ${HOLDS}
      GROUP BY name ORDER BY name LIMIT 512`;
    for (let after = "";;) {
      const rows = this.tables.all<Row & { name: string }>(
        sql,
        point.era,
        dir,
        after,
        point.nr,
        point.nr,
      );
      if (rows.length === 0) return;
      for (const { name, line } of rows) yield [unescaped(name), JSON.parse(line)];
      after = rows.at(-1)!.name;
    }
  }

  /** What had the path during an era, in the order of recording. */
  sightings(era: number, path: string): Sighting[] {
    if (path === "") {
      const sql =
        "SELECT * FROM records WHERE era = ? AND ino = ? AND since < until ORDER BY until";
      return this.tables.all<Row>(sql, era, ROOT_INO).map((row) => sightingOf(row, row));
    }
    let dirs: Span[] = [{ ino: ROOT_INO, since: 0, until: STILL }], found: Sighting[] = [];
    for (const name of namesOf(path)) {
      found = dirs.flatMap((dir) => {
        const sql = `SELECT records.* ${NAMED} AND name = ? ORDER BY record`;
        return this.tables.all<Row>(sql, era, dir.ino, escaped(name)).map((row) =>
          sightingOf(row, dir)
        );
      }).filter(({ since, until, record }) => since < until && !isUnfinished(record));
      dirs = spansOf(found.filter(({ record }) => isDirectory(record)));
    }
    return found;
  }

  /** Returns whether the target has points and the newest can be read. */
  async #readHeads(target: Target, archive: string, found: Map<string, Point>): Promise<boolean> {
    const fail = (e: unknown, isEnd: boolean) => {
      const { message } = unreadable(e);
      this.hasObstacle ||= isObstacle(e);
      this.tell({ kind: "note", path: null, message });
      if (isEnd) this.lostEnd = message;
    };
    const shelf = await readShelf(target, archive).catch((e) => fail(e, true));
    if (shelf === undefined) return false;
    for (const { error, nr } of shelf.unreadable) fail(error, nr === shelf.lastNr);
    for (const gap of shelf.gaps) this.gaps.set(gapKey(gap), gap);
    for (const { head } of shelf.live) {
      const key = [
        head.id,
        head.records.length,
        ...[...head.records, ...head.inodes].map((s) => s.sha256),
      ].join();
      const point = found.get(key) ?? { ...head, nr: 0, holders: [], bases: [], damage: null };
      point.holders.push({ target, head });
      point.bases.push(head.previous?.id ?? null);
      found.set(key, point);
    }
    return shelf.live.length > 0 && shelf.unreadable.every(({ nr }) => nr !== shelf.lastNr);
  }

  async #apply(point: Point, signal: AbortSignal): Promise<void> {
    const alive = this.alive.get(point.era) ?? new InodeSet();
    this.alive.set(point.era, alive);
    const note = (e: unknown): undefined => {
      point.damage = unreadable(e).message;
      this.hasObstacle ||= isObstacle(e);
    };
    for (const nr of point.records.keys()) {
      signal.throwIfAborted();
      const found = await readRecords(point.holders, nr).catch(note);
      if (found?.damage) note(found.damage);
      for (const { record, text } of found?.lines ?? []) this.#insert(point, record, text, alive);
    }
    const counted = point.census ? await readInodes(point.holders).catch(note) : undefined;
    if (counted === undefined) return;
    for (const ino of alive.without(counted)) this.#end(point, ino);
    this.alive.set(point.era, counted);
  }

  #insert(point: Point, record: InodeRecord, line: string, alive: InodeSet): void {
    const { era, nr } = point, { ino } = record;
    if (alive.has(ino)) this.#end(point, ino);
    alive.add(ino);
    const id = this.tables.run(
      "INSERT INTO records VALUES (NULL, ?, ?, ?, ?, ?)",
      era,
      ino,
      nr,
      STILL,
      line,
    );
    for (const [parent, name] of record.links) {
      this.tables.run(
        "INSERT OR IGNORE INTO names VALUES (?, ?, ?, ?)",
        era,
        parent,
        escaped(name),
        id,
      );
    }
    this.packs.learnRecord(record, nr, era);
  }

  #end({ era, nr }: Point, ino: number): void {
    const sql = "UPDATE records SET until = ? WHERE era = ? AND ino = ? AND until = ?";
    this.tables.run(sql, nr, era, ino, STILL);
  }
}

const sightingOf = (row: Row, within: Span): Sighting => ({
  record: JSON.parse(row.line),
  since: Math.max(row.since, within.since),
  until: Math.min(row.until, within.until),
});

/** A directory is recorded with each change below it: its records become one span. */
function spansOf(sightings: readonly Sighting[]): Span[] {
  const spans: Span[] = [];
  for (const { record: { ino }, since, until } of sightings) {
    const last = spans.at(-1);
    if (last?.ino === ino && last.until === since) last.until = until;
    else spans.push({ ino, since, until });
  }
  return spans;
}
