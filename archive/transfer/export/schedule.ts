/**
 * The order in which an export reads the pieces of its files. It is kept in the spool, since there
 * can be a billion pieces.
 *
 * Invariant: packs are sorted by cartridge, and then by their position on the cartridge. The pieces
 * of a pack are sorted by their offset. The exception is `reads("file")`, which keeps each file's
 * pieces together.
 */

import { tapesOf } from "../../base/media.ts";
import type { Tables } from "../../base/tables.ts";
import { memberOf } from "../../stored/pack/editions.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import type { KnownPacks } from "../history/known_packs.ts";
import { decodeItem, encodeItem } from "../restore_plan/item_codec.ts";
import type { PlannedFile } from "../restore_plan/plan.ts";

/** One piece of one file. */
export interface ScheduledRead {
  /** The read's position in the order, from 1. */
  readonly id: number;
  /** The number that `add` gave to the file. */
  readonly file: number;
  readonly ino: number;
  readonly piece: Piece;
  /**
   * The file, if this is its only piece. Most files have one piece, and need no row in
   * `export_files`.
   */
  readonly whole: PlannedFile | null;
}

/**
 * The most unneeded bytes between two pieces that one request reads and discards. For a larger gap,
 * a new request is cheaper.
 */
const MAX_GAP_BYTES = 16 << 20;

/** Returns the offset in the pack at which to start reading a piece, including its map of holes. */
function startOf(piece: Piece): number {
  if (piece.map === undefined) return piece.at;
  const { at, map } = memberOf(piece);
  return at - map!.length;
}

const SMALL_BYTES = 1 << 20, RUN_FILES = 128;
export const RUN_BYTES = 4 << 20;

export const isSmall = ({ whole, piece }: ScheduledRead): boolean =>
  whole !== null && piece.map === undefined && piece.length <= SMALL_BYTES;

/**
 * Groups the reads, in order, into runs of small files from one pack. Any other piece is a run by
 * itself.
 */
export function* runsOf(reads: Iterable<ScheduledRead>): Generator<ScheduledRead[]> {
  let run: ScheduledRead[] = [], bytes = 0;
  for (const read of reads) {
    const { pack, length } = read.piece, [first] = run;
    const fits = first === undefined ||
      isSmall(first) && isSmall(read) && first.piece.pack === pack &&
        run.length < RUN_FILES && bytes + length <= RUN_BYTES;
    if (!fits) {
      yield run;
      [run, bytes] = [[], 0];
    }
    run.push(read);
    bytes += length;
  }
  if (run.length > 0) yield run;
}

type StoredFile = { item: string; paths: string };

const fileIn = ({ item, paths }: StoredFile): PlannedFile => (
  { item: decodeItem(item), paths: JSON.parse(paths) }
);

export class Schedule {
  #files = 0;
  #lastPack = "";
  /**
   * Caches the last result of `endOfRequest`: one request serves the reads with the ids `first` to
   * `last`, and ends at the offset `end`.
   */
  #request = { first: 0, last: 0, end: 0 };

  constructor(private readonly tables: Tables, private readonly packs: KnownPacks) {
    tables.define(`
      CREATE TABLE export_files (id INTEGER PRIMARY KEY, unread INT, item TEXT, paths TEXT);
      CREATE TABLE export_packs (pack TEXT PRIMARY KEY, cartridge TEXT, position INT) WITHOUT ROWID;
      CREATE TABLE export_pieces (id INTEGER PRIMARY KEY, file INT, ino INT, nr INT, pack TEXT,
        start INT, end INT, piece TEXT, item TEXT, paths TEXT);
      CREATE TABLE export_reads (id INTEGER PRIMARY KEY, piece INT, pack TEXT, start INT, end INT)`);
  }

  /** Adds a file, which must have at least one piece. */
  add(file: PlannedFile): void {
    const { tables } = this, pieces = file.item.pieces!, id = ++this.#files;
    const stored = [encodeItem(file.item), JSON.stringify(file.paths)],
      isWhole = pieces.length === 1;
    if (!isWhole) {
      tables.run("INSERT INTO export_files VALUES (?, ?, ?, ?)", id, pieces.length, ...stored);
    }
    for (const [nr, piece] of pieces.entries()) {
      const { pack, at, length } = piece;
      const texts = isWhole ? [null, ...stored] : [JSON.stringify(piece), null, null];
      const row = [id, file.item.record.ino, nr, pack, startOf(piece), at + length, ...texts];
      tables.run("INSERT INTO export_pieces VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?)", ...row);
      if (pack !== this.#lastPack) this.#addPack(this.#lastPack = pack);
    }
  }

  /**
   * Records where the pack's first copy on tape lies, for sorting. The tape's position is used even
   * if other copies are tried first, since those may turn out to be cold.
   */
  #addPack(pack: string): void {
    const places = this.packs.get(pack).locations.values().flatMap(({ target, key }) => {
      const place = tapesOf(target)?.placeOf(key);
      return place ? [[`${target.name} ${place.barcode}`, place.file]] : [];
    });
    const [place = [null, null]] = places;
    this.tables.run("INSERT OR IGNORE INTO export_packs VALUES (?, ?, ?)", pack, ...place);
  }

  /**
   * Yields the reads in order. Call it once, after all files were added. With `"file"`, a file's
   * further pieces directly follow its first piece, wherever they lie.
   */
  *reads(by: "pack" | "file"): Generator<ScheduledRead> {
    const lead = by === "pack" ? "own.id" : "own.id - own.nr";
    this.tables.define(`
      INSERT INTO export_reads SELECT NULL, own.id, own.pack, own.start, own.end
      FROM export_pieces AS own
        JOIN export_pieces AS lead ON lead.id = ${lead}
        JOIN export_packs AS place ON place.pack = lead.pack
      ORDER BY place.cartridge, place.position, lead.pack, lead.start, own.id`);
    const sql = `SELECT read.id, file, ino, own.piece, item, paths FROM export_reads AS read
      JOIN export_pieces AS own ON own.id = read.piece WHERE true`;
    type ScheduleRow = StoredFile & { file: number; ino: number; piece: string | null };
    for (const row of this.tables.paged<ScheduleRow>(sql, "read.id")) {
      const whole = row.piece === null ? fileIn(row) : null;
      const piece: Piece = whole === null ? JSON.parse(row.piece!) : whole.item.pieces![0];
      yield { id: row.id, file: row.file, ino: row.ino, piece, whole };
    }
  }

  /** Returns the offset up to which one request can serve this read and the following reads. */
  endOfRequest({ id }: ScheduledRead): number {
    if (this.#request.first <= id && id <= this.#request.last) return this.#request.end;
    const sql = `SELECT own.id AS last, own.end FROM export_reads AS own
        LEFT JOIN export_reads AS next ON next.id = own.id + 1
      WHERE own.id >= ? AND (next.pack IS NOT own.pack
        OR next.start NOT BETWEEN own.end AND own.end + ${MAX_GAP_BYTES})
      ORDER BY own.id LIMIT 1`;
    this.#request = { first: id, ...this.tables.one<{ last: number; end: number }>(sql, id)! };
    return this.#request.end;
  }

  fileOf({ file, whole }: ScheduledRead): PlannedFile {
    const sql = "SELECT item, paths FROM export_files WHERE id = ?";
    return whole ?? fileIn(this.tables.one<StoredFile>(sql, file)!);
  }

  /**
   * Returns how many pieces of the read's file have yet to be written, or null if the file was
   * given up.
   */
  unread({ file, whole }: ScheduledRead): number | null {
    const sql = "SELECT unread FROM export_files WHERE id = ?";
    return whole !== null ? 1 : this.tables.one<{ unread: number | null }>(sql, file)!.unread;
  }

  setUnread({ file }: ScheduledRead, pieces: number | null): void {
    this.tables.run("UPDATE export_files SET unread = ? WHERE id = ?", pieces, file);
  }
}
