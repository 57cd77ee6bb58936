/**
 * The tables of the catalog's index that hold inode records and names, so that a restore can look
 * up any inode or path at any restore point. Each row is valid from point `since` up to, but
 * excluding, point `until`. A record that is repeated unchanged adds no row, and renaming a
 * directory changes only the rows of the directory itself.
 *
 * The rows do not store an era's own number, but count the eras from 0. That saves space, because
 * SQLite needs no extra bytes for the values 0 and 1.
 */

import { Buffer } from "node:buffer";
import { byteLengthOf } from "../../../format/text.ts";
import { escaped, unescaped } from "../../base/tables.ts";
import { InodeSet } from "../catalog/inode_set.ts";
import type { InodeRecord } from "../catalog/record.ts";
import { PREFIX } from "../state/home.ts";
import { isDirectory } from "../state/inodes.ts";
import type { Database } from "../../base/database.ts";
import { Table } from "./table.ts";
import { decodeRecord, encodeRecord } from "./record_codec.ts";

/**
 * The attribute that marks an inode as unfinished: a restore or an import has linked the inode into
 * its directory, but has more to do on it.
 */
export const UNFINISHED = `${PREFIX}restoring`;
/** The `until` of a record or name that is still valid at the newest point of its era. */
export const STILL = 2 ** 31 - 1;

export const isUnfinished = ({ xattrs }: InodeRecord): boolean =>
  xattrs.some((pair) => pair[0] === UNFINISHED);

export interface PointSpan {
  readonly since: number;
  readonly until: number;
}

export interface Recorded extends PointSpan {
  readonly record: InodeRecord;
  /** The record's position among the records of point `since`. */
  readonly line: number;
}

export interface LastRecorded extends Recorded {
  /** The number of the last point that contained this record. */
  readonly seen: number;
}

type Links = InodeRecord["links"];

export interface Deletion extends Recorded {
  /** The record's names that were deleted. The inode may still exist under other names. */
  readonly links: Links;
}

const KINDS = ["other", "directory", "unfinished"] as const;

export interface NameSpan extends PointSpan {
  readonly name: string;
  readonly ino: number;
  readonly kind: typeof KINDS[number];
}

export interface NamePage {
  readonly named: NameSpan[];
  readonly next: string | null;
}

/** Identifies a point as the rows do: by the index's numbers for the era and the point. */
export interface PointNumber {
  readonly eraNr: number;
  readonly nr: number;
}

/** A stored record. Rows store 0 in `until` in place of `STILL`. */
interface RecordRow extends PointSpan {
  readonly era: number;
  readonly ino: number;
  readonly line: number;
  /** The number of the last point that contained this record. */
  readonly seen: number;
  readonly data: Uint8Array;
}

interface NameRow extends PointSpan {
  readonly era: number;
  readonly parent: number;
  readonly name: string;
  readonly ino: number;
  readonly kind: number;
}

interface PageRow {
  readonly era: number;
  readonly page: number;
  readonly bits: Uint8Array;
}

interface SizeRow {
  readonly era: number;
  readonly dir: number;
  readonly bytes: number;
}

const PAGE_ROWS = 1024;
const HOLDS = "since <= ? AND (until = 0 OR until > ?)";
const ENDED = "(until) WHERE until > 0";

const kindOf = (record: InodeRecord): number =>
  KINDS.indexOf(isUnfinished(record) ? "unfinished" : isDirectory(record) ? "directory" : "other");

const recordedOf = ({ ino, since, until, line, data }: RecordRow): Recorded => (
  { record: decodeRecord(ino, data), since, until: until || STILL, line }
);

const namedOf = ({ name, ino, since, until, kind }: NameRow): NameSpan => (
  { name: unescaped(name), ino, since, until: until || STILL, kind: KINDS[kind] }
);

/**
 * Removes duplicate links, since a name has one row and must count once in its directory's size.
 */
const distinct = (links: InodeRecord["links"]): InodeRecord["links"] =>
  links.length < 2 ? links : [...new Map(links.map((link) => [link.join("/"), link])).values()];

function without(all: Links, others: Links): Links {
  const keys = new Set(others.map((link) => link.join("/")));
  return all.filter((link) => !keys.has(link.join("/")));
}

/**
 * Returns the links of `record` that `other` lacks. If the two records differ in kind, returns all
 * links, because each name's row stores the kind and must be rewritten.
 */
function linksOnlyIn(record: InodeRecord | null, other: InodeRecord | null): Links {
  if (record === null) return [];
  const links = distinct(record.links);
  return other !== null && kindOf(other) === kindOf(record) ? without(links, other.links) : links;
}

/**
 * Returns the names that an inode has lost by deletion rather than by rename. Each gained name is
 * taken to be the rename of one lost name: preferably a link with the same file name, otherwise a
 * link in the same directory, otherwise any link.
 */
function unlinked(before: Links, after: Links): Links {
  let lost = without(before, after), gained = without(after, before);
  const likenesses: ((link: Links[number]) => unknown)[] = [(l) => l[1], (l) => l[0], () => 0];
  for (const keyOf of likenesses) {
    const byKey = Map.groupBy(lost, keyOf);
    gained = gained.filter((link) => byKey.get(keyOf(link))?.pop() === undefined);
    lost = [...byKey.values()].flat();
  }
  return lost;
}

export class InodeTables {
  readonly records: Table<RecordRow>;
  readonly names: Table<NameRow>;
  /** A bitmap of the inodes that exist at the newest point of each era. */
  readonly alive: Table<PageRow>;
  /** The total length of each non-empty directory's names, at the newest point of its era. */
  readonly sizes: Table<SizeRow>;

  constructor(private readonly db: Database) {
    this.records = new Table(db, {
      name: "records",
      key: ["era", "ino", "since", "line"],
      values: ["until", "seen", "data"],
      indexes: [ENDED],
    });
    this.names = new Table(db, {
      name: "names",
      key: ["era", "parent", "name", "ino", "since"],
      values: ["until", "kind"],
      texts: ["name"],
      indexes: [ENDED],
    });
    this.alive = new Table(db, { name: "alive", key: ["era", "page"], values: ["bits"] });
    this.sizes = new Table(db, { name: "sizes", key: ["era", "dir"], values: ["bytes"] });
  }

  create(): void {
    for (const table of [this.records, this.names, this.alive, this.sizes]) table.create();
  }

  /** Returns all records of the inode, oldest first. */
  recordsOf(eraNr: number, ino: number): Recorded[] {
    return this.records.find(eraNr, ino).map(recordedOf);
  }

  recordAt({ eraNr, nr }: PointNumber, ino: number): Recorded | null {
    const row = this.#lastRow(eraNr, ino, nr);
    return row === undefined || row.until > 0 && row.until <= nr ? null : recordedOf(row);
  }

  /**
   * Like `recordAt`, for an inode that must exist at the point. Throws if the record is missing,
   * because the index is then damaged.
   */
  requireAt(point: PointNumber, ino: number): Recorded {
    const found = this.recordAt(point, ino);
    if (found === null) throw this.db.damage(`a restore point lacks inode ${ino}`);
    return found;
  }

  /** Returns the records of the `named` inodes, which must all exist at the point. */
  recordsOfNamed(
    { eraNr, nr }: PointNumber,
    named: readonly { ino: number }[],
  ): Map<number, Recorded> {
    const where = `era = ? AND ino IN (SELECT value FROM json_each(?)) AND ${HOLDS}`;
    const rows = this.records.select(
      where,
      eraNr,
      JSON.stringify(named.map(({ ino }) => ino)),
      nr,
      nr,
    );
    const found = new Map(rows.map((row) => [row.ino, recordedOf(row)]));
    const lacking = named.find(({ ino }) => !found.has(ino));
    if (lacking) throw this.db.damage(`inode ${lacking.ino} has a name and no record`);
    return found;
  }

  /** Returns the inode's row at the era's newest point, or null if it has none there. */
  current(eraNr: number, ino: number): RecordRow | null {
    const row = this.#lastRow(eraNr, ino, STILL);
    return row?.until === 0 ? row : null;
  }

  /** Returns the `until` of the inode's last record. The inode must have a record. */
  endOf(eraNr: number, ino: number): number {
    return this.#lastRow(eraNr, ino, STILL)!.until || STILL;
  }

  #lastRow(era: number, ino: number, nr: number): RecordRow | undefined {
    const where = "era = ? AND ino = ? AND since <= ? ORDER BY since DESC, line DESC LIMIT 1";
    const [row] = this.records.select(where, era, ino, nr);
    // If the row is missing or has ended, the inode may have a later row that the search missed
    // because the row's key is damaged. So verify the neighbouring rows.
    if (row?.until !== 0) this.records.checkAround([era, ino, nr + 1]);
    return row;
  }

  /** Yields the inodes that exist at the point, in ascending order. */
  *inodesAt({ eraNr, nr }: PointNumber): Generator<number> {
    for (const { ino, since, until } of this.#rowsOf(eraNr)) {
      if (since <= nr && nr < (until || STILL)) yield ino;
    }
  }

  /**
   * Yields the last record of each inode that one of the points `nrs` was the last to record.
   * Inodes that share a number are told apart by their crtimes.
   */
  *lastRecordsIn(eraNr: number, nrs: ReadonlySet<number>): Generator<LastRecorded> {
    for (const row of this.#rowsOf(eraNr)) {
      if (!nrs.has(row.seen)) continue;
      const found = recordedOf(row);
      const last = this.recordsOf(eraNr, row.ino)
        .findLast(({ record }) => `${record.crtime}` === `${found.record.crtime}`)!;
      if (last.since === row.since && last.line === row.line) yield { ...found, seen: row.seen };
    }
  }

  /**
   * Yields all records of the era. Callers filter them, since SQL would skip a row with a damaged
   * `since` or `until` before its checksum is checked.
   */
  *#rowsOf(eraNr: number): Generator<RecordRow> {
    const where = `era = ? AND (ino, since, line) > (?, ?, ?)
      ORDER BY ino, since, line LIMIT ${PAGE_ROWS}`;
    for (let after = [eraNr, -1, 0, 0];;) {
      const rows = this.records.select(where, ...after), last = rows.at(-1);
      this.records.checkAround(after, last);
      if (last === undefined) return;
      yield* rows;
      after = [eraNr, last.ino, last.since, last.line];
    }
  }

  /** Yields the directories whose record ended at this point, but that still contain names. */
  *filledEndedAt({ eraNr, nr }: PointNumber): Generator<number> {
    const sql =
      `SELECT DISTINCT ino FROM records WHERE until > 0 AND until = ? AND era = ? AND ino > ?
      AND EXISTS (SELECT 1 FROM sizes WHERE sizes.era = records.era AND dir = ino)
      ORDER BY ino LIMIT ${PAGE_ROWS}`;
    for (let after = -1;;) {
      const rows = this.db.lists(sql, nr, eraNr, after);
      if (rows.length === 0) return;
      for (const [ino] of rows) yield after = ino as number;
    }
  }

  /**
   * Yields the records that ended at point `nr` or later and lost a name other than by a rename.
   */
  *deletedFrom(nr: number): Generator<Deletion> {
    const where = `until > 0 AND (until, era, ino, since, line) > (?, ?, ?, ?, ?)
      ORDER BY until, era, ino, since, line LIMIT ${PAGE_ROWS}`;
    for (let after = [nr, -1, 0, 0, 0];;) {
      const rows = this.records.select(where, ...after);
      for (const row of rows) {
        const recorded = recordedOf(row), links = this.#deletedLinks(row, recorded.record);
        if (links.length > 0) yield { ...recorded, links };
      }
      if (rows.length < PAGE_ROWS) return;
      const { until, era, ino, since, line } = rows.at(-1)!;
      after = [until, era, ino, since, line];
    }
  }

  #deletedLinks({ era, ino, since, line }: RecordRow, { links }: InodeRecord): Links {
    const last = this.#lastRow(era, ino, STILL)!;
    if (last.since === since && last.line === line) return links;
    if (links.length < 2) return [];
    const where = "era = ? AND ino = ? AND (since, line) > (?, ?) ORDER BY since, line LIMIT 1";
    const [next] = this.records.select(where, era, ino, since, line);
    return unlinked(links, decodeRecord(ino, next.data).links);
  }

  highestIno(eraNr: number): number {
    return this.records.select("era = ? ORDER BY ino DESC LIMIT 1", eraNr)[0]?.ino ?? 0;
  }

  /** Returns the size that the directory should have, given its names at the newest point. */
  sizeByNames(eraNr: number, dir: number): number {
    return this.sizes.select("era = ? AND dir = ?", eraNr, dir)[0]?.bytes ?? 0;
  }

  /** Returns every inode that has had this name in `parent`, with the points at which it had it. */
  holdersOf(eraNr: number, parent: number, name: string): NameSpan[] {
    return this.names.find(eraNr, parent, escaped(name)).map(namedOf);
  }

  /**
   * Yields the directory's names at the point, in sorted batches. Several inodes can have the same
   * name, because a point is not a snapshot: its inodes were recorded at different moments.
   */
  *namesIn({ eraNr, nr }: PointNumber, dir: number): Generator<NameSpan[]> {
    // Filter here rather than in SQL, which would skip a row with a damaged `since` or `until`
    // before its checksum is checked.
    for (const batch of this.#namesWhere("TRUE", eraNr, dir)) {
      yield batch.filter(({ since, until }) => since <= nr && nr < until);
    }
  }

  /**
   * Returns one batch of the directory's names at the point, for a reader that holds no database
   * snapshot between batches. Pass "" as `after` for the first batch.
   */
  namesAfter({ eraNr, nr }: PointNumber, dir: number, after: string, count: number): NamePage {
    const { named, next } = this.#pageOfNames("TRUE", eraNr, dir, after, count);
    return { named: named.filter(({ since, until }) => since <= nr && nr < until), next };
  }

  /**
   * Yields the directory's names at the era's newest point, in sorted batches. This is faster than
   * `namesIn` in a directory with many former names.
   */
  currentNamesIn(eraNr: number, dir: number): Generator<NameSpan[]> {
    return this.#namesWhere("until = 0", eraNr, dir);
  }

  /**
   * Yields the directory's names that satisfy `condition`. The condition must match all current
   * names, because this method detects a missing row by comparing the total length of those names
   * with the table `sizes`.
   */
  *#namesWhere(condition: string, era: number, dir: number): Generator<NameSpan[]> {
    let bytes = 0;
    for (let after: string | null = ""; after !== null;) {
      const { named, next } = this.#pageOfNames(condition, era, dir, after, PAGE_ROWS);
      after = next;
      for (const { name, until } of named) if (until === STILL) bytes += byteLengthOf(name);
      yield named;
    }
    if (this.db.isKept && bytes !== this.sizeByNames(era, dir)) {
      throw this.db.damage(`some names of the directory with inode ${dir} are missing`);
    }
  }

  /**
   * Returns about `count` rows, and never splits the rows of one name between pages. The result's
   * `next` is the `after` for the next page, or null on the last page.
   */
  #pageOfNames(
    condition: string,
    era: number,
    dir: number,
    after: string,
    count: number,
  ): NamePage {
    const inDir = `era = ? AND parent = ? AND ${condition}`;
    const page = `${inDir} AND name > ? ORDER BY name LIMIT ${count}`;
    let rows = this.names.select(page, era, dir, after);
    const next = rows.length < count ? null : rows.at(-1)!.name;
    if (next !== null) {
      const same = this.names.select(`${inDir} AND name = ?`, era, dir, next);
      rows = [...rows.filter((row) => row.name !== next), ...same];
    }
    this.names.checkAround([era, dir, after], rows.at(-1));
    return { named: rows.map(namedOf), next };
  }

  /**
   * Returns the inodes that exist at the era's newest point. `firstPage` and `pages` can limit the
   * result to a part of the bitmap.
   */
  aliveIn(eraNr: number, firstPage = 0, pages = Infinity): InodeSet {
    const inodes = new InodeSet();
    while (pages > 0) {
      const where = "era = ? AND page >= ? ORDER BY page LIMIT ?";
      const rows = this.alive.select(where, eraNr, firstPage, Math.min(pages, PAGE_ROWS));
      if (rows.length === 0) break;
      for (const { page, bits } of rows) inodes.addPage(page, bits);
      firstPage = rows.at(-1)!.page + 1;
      pages -= rows.length;
    }
    return inodes;
  }

  /**
   * Deletes one batch of the rows that ended at point `nr` or earlier. Returns the deleted records,
   * or null if no such rows were left.
   */
  expire(nr: number): InodeRecord[] | null {
    const where = `until > 0 AND until <= ? LIMIT ${PAGE_ROWS}`;
    const names = this.names.select(where, nr), records = this.records.select(where, nr);
    for (const row of names) this.names.removeRow(row);
    for (const row of records) this.records.removeRow(row);
    return names.length + records.length === 0 ? null : records.map((r) => recordedOf(r).record);
  }
}

/** Caches pages of the bitmap of existing inodes. Create a new instance for each batch of work. */
export class AliveInodes {
  readonly #inodes = new InodeSet();
  readonly #read = new Set<number>();
  readonly #changed = new Set<number>();

  constructor(private readonly tables: InodeTables, private readonly eraNr: number) {}

  has(ino: number): boolean {
    const page = InodeSet.pageOf(ino);
    if (!this.#read.has(page)) {
      this.#read.add(page);
      for (const { bits } of this.tables.alive.find(this.eraNr, page)) {
        this.#inodes.addPage(page, bits);
      }
    }
    return this.#inodes.has(ino);
  }

  set(ino: number, isAlive: boolean): void {
    if (this.has(ino) === isAlive) return;
    if (isAlive) this.#inodes.add(ino);
    else this.#inodes.delete(ino);
    this.#changed.add(InodeSet.pageOf(ino));
  }

  save(): void {
    for (const page of this.#changed) {
      const bits = this.#inodes.bitsOf(page);
      if (bits.some(Boolean)) this.tables.alive.put({ era: this.eraNr, page, bits });
      else this.tables.alive.remove(this.eraNr, page);
    }
  }
}

/** Applies a point's records and deletions within one transaction. Call `save` before it ends. */
export class InodeChanges {
  readonly #alive: AliveInodes;
  /** The change in the total length of each directory's names. */
  readonly #growths = new Map<number, number>();

  constructor(private readonly tables: InodeTables, private readonly point: PointNumber) {
    this.#alive = new AliveInodes(tables, point.eraNr);
  }

  /**
   * Adds a record. Returns the record that it replaces, null for a new inode, or "same" if the
   * record is unchanged.
   */
  add(record: InodeRecord, line: number): Recorded | null | "same" {
    const { eraNr: era, nr } = this.point, { records } = this.tables, { ino } = record;
    const data = encodeRecord(record), row = this.#currentRow(ino);
    if (row !== undefined && Buffer.compare(row.data, data) === 0) {
      records.put({ ...row, seen: nr });
      return "same";
    }
    const before = row === undefined ? null : recordedOf(row);
    if (row !== undefined) records.put({ ...row, until: nr });
    records.put({ era, ino, since: nr, line, until: 0, seen: nr, data });
    this.#alive.set(ino, true);
    this.#rename(before?.record ?? null, record);
    return before;
  }

  /**
   * Marks an inode as existing. A point with a full scan can list an inode as existing, although
   * the inode's record could not be written.
   */
  addWithoutRecord(ino: number): void {
    this.#alive.set(ino, true);
  }

  /** Marks the inode as deleted at this point, and returns its last record. */
  end(ino: number): Recorded | null {
    const row = this.#currentRow(ino);
    this.#alive.set(ino, false);
    if (row === undefined) return null;
    const before = recordedOf(row);
    this.tables.records.put({ ...row, until: this.point.nr });
    this.#rename(before.record, null);
    return before;
  }

  save(): void {
    const { tables, point: { eraNr: era } } = this;
    this.#alive.save();
    for (const [dir, growth] of this.#growths) {
      const bytes = tables.sizeByNames(era, dir) + growth;
      if (bytes > 0) tables.sizes.put({ era, dir, bytes });
      else tables.sizes.remove(era, dir);
    }
  }

  #grow(dir: number, bytes: number): void {
    this.#growths.set(dir, (this.#growths.get(dir) ?? 0) + bytes);
  }

  #currentRow(ino: number): RecordRow | undefined {
    if (!this.#alive.has(ino)) return undefined;
    return this.tables.current(this.point.eraNr, ino) ?? undefined;
  }

  #rename(before: InodeRecord | null, after: InodeRecord | null): void {
    const { eraNr: era, nr } = this.point, { names } = this.tables;
    for (const [parent, name] of linksOnlyIn(before, after)) {
      const where = "era = ? AND parent = ? AND name = ? AND ino = ? AND until = 0";
      for (const row of names.select(where, era, parent, escaped(name), before!.ino)) {
        if (row.since === nr) names.removeRow(row);
        else names.put({ ...row, until: nr });
        this.#grow(parent, -byteLengthOf(name));
      }
    }
    for (const [parent, name] of linksOnlyIn(after, before)) {
      const { ino } = after!, kind = kindOf(after!);
      names.put({ era, parent, name: escaped(name), ino, since: nr, until: 0, kind });
      this.#grow(parent, byteLengthOf(name));
    }
  }
}
