/**
 * The tables of the catalog's index that describe packs: each pack's newest record, and how many of
 * its bytes the stamps in the restore points need. Restoring uses them to find copies, and
 * reclaiming to estimate unused space.
 *
 * A pack can also hold *loose* entries, which no point mentions. These are versions of files that
 * were replaced or deleted before any point recorded them, or that were recorded only in points
 * which have expired. Only the pack's manifest lists them. So if a pack has more pieces than the
 * stamps name, its manifest is read and the loose entries are stored (loose_entries.ts).
 */

import * as v from "valibot";
import { NotUnderstoodError } from "../../base/errors.ts";
import { COUNT, ID } from "../../base/json.ts";
import { type InodeRecord, timeOf } from "../catalog/record.ts";
import { spaceOf, stemOf } from "../pack/editions.ts";
import { packOfKey, type Piece } from "../pack/manifest.ts";
import { millisecondsOf } from "../state/inodes.ts";
import { type Copy, type PackFacts, type PackRecord, recordOf } from "../state/pack_records.ts";
import type { StampPiece } from "../state/stamp.ts";
import type { Database } from "../../base/database.ts";
import { Table } from "./table.ts";
import type { PointNumber, Recorded } from "./inodes.ts";
import { onlyPieceOf, piecesIn } from "./record_codec.ts";

type NumberRange = readonly [first: number, last: number];

export interface IndexedPack {
  readonly id: string;
  /** The first point that contains the pack's record, or Infinity if no point does. */
  readonly since: number;
  readonly facts: PackFacts | null;
  /** The pack's copies, each with the id of its target. */
  readonly copies: readonly (readonly [string, Copy])[];
  /** The inode of the pack's newest record. */
  readonly recordedAs: { readonly eraNr: number; readonly ino: number } | null;
  /** True if the inode `recordedAs` has been deleted, which means that the pack was reclaimed. */
  readonly isGone: boolean;
  /**
   * How many of the pack's pieces are named by the stamp in some inode record, for that record's
   * own version of the file. The count can be too low (`PackChanges.#count`).
   */
  readonly pieces: number;
  /** The offsets in the pack of the first and the last piece that `pieces` counts. */
  readonly counted: NumberRange | null;
  /**
   * The *gaps*: ranges of offsets within `counted` in which no piece has been counted yet. The list
   * may be incomplete. Both ends of a gap are exclusive.
   */
  readonly gaps?: readonly NumberRange[] | undefined;
  /** The approximate space in the pack of the pieces that stamps have named. */
  readonly bytes: number;
  /**
   * 0 unless the pack's manifest must be read to find its loose entries. Then this is 1 plus the
   * number of failed attempts.
   */
  readonly unread: number;
  readonly hasLooseEntries: boolean;
}

interface PackRow {
  readonly id: string;
  /** Rows store 0 in place of Infinity. */
  readonly since: number;
  readonly unread: number;
  readonly data: string;
}

/** A *drop*: `bytes` of the pack are needed only by points before point `nr`. */
interface DropRow {
  readonly pack: string;
  readonly nr: number;
  readonly bytes: number;
}

const PAGE_ROWS = 1024;
/** The most gaps that the index stores for one pack. */
const MAX_GAPS = 64;
/**
 * A narrower gap cannot contain a piece, because such a gap would also have to contain two tar
 * headers: that of the piece, and that of the next piece.
 */
const LEAST_GAP = 1024;
const MOST_RECENT_PACKS = 16;

/**
 * The complete lists of gaps (`IndexedPack.gaps`) for the packs that a point's latest segments have
 * named, with the most recent pack last. A point spreads a pack's files over several segments, and
 * not in the pack's order. So while only some of these segments are applied, a pack has far more
 * gaps than the index stores, and the lists are kept in memory.
 */
export type RecentGaps = Map<string, readonly NumberRange[]>;

const PACK_RECORD = v.pipe(
  v.object({
    id: ID,
    size: COUNT,
    seal: v.string(),
    targets: v.array(v.string()),
    repacked: v.optional(v.object({ origin: ID, edition: COUNT })),
    copies: v.map(ID, v.object({ key: v.string(), at: COUNT, stored: v.nullish(COUNT) })),
  }),
  v.check(({ id, copies }) =>
    copies.values().every(({ key }) =>
      packOfKey(key) === id && key.startsWith(`packs/${id.slice(0, 2)}/`)
    )
  ),
);

/**
 * Extracts a pack's record from an inode record. Returns null if the inode is not a pack's record,
 * or if the pack's record is malformed. In the second case, the facts about the pack can still be
 * read from its manifest.
 */
export function packRecordIn({ ino, size, xattrs }: InodeRecord): PackRecord | null {
  try {
    const record = size === 0 && xattrs.length > 0
      ? recordOf({ ino, xattrs: new Map(xattrs) })
      : null;
    return record !== null && v.is(PACK_RECORD, record) ? record : null;
  } catch (e) {
    if (e instanceof NotUnderstoodError) return null;
    throw e;
  }
}

const packOf = ({ id, since, unread, data }: PackRow): IndexedPack => (
  { id, since: since || Infinity, unread, ...JSON.parse(data) }
);

export const unknownPack = (id: string): IndexedPack => ({
  id,
  since: Infinity,
  facts: null,
  copies: [],
  recordedAs: null,
  isGone: false,
  pieces: 0,
  counted: null,
  bytes: 0,
  unread: 0,
  hasLooseEntries: false,
});

export class PackTables {
  readonly #packs: Table<PackRow>;
  readonly #drops: Table<DropRow>;

  constructor(db: Database) {
    this.#packs = new Table(db, {
      name: "packs",
      key: ["id"],
      values: ["since", "unread", "data"],
      texts: ["id", "data"],
      indexes: ["(since)", "(unread) WHERE unread > 0"],
    });
    this.#drops = new Table(db, {
      name: "drops",
      key: ["pack", "nr"],
      values: ["bytes"],
      texts: ["pack"],
      indexes: ["(nr)"],
    });
  }

  create(): void {
    this.#packs.create();
    this.#drops.create();
  }

  get(id: string): IndexedPack | undefined {
    return this.#packs.find(id).map(packOf)[0];
  }

  put({ id, since, unread, ...data }: IndexedPack): void {
    const first = since === Infinity ? 0 : since;
    this.#packs.put({ id, since: first, unread, data: JSON.stringify(data) });
  }

  remove(id: string): void {
    this.#packs.remove(id);
    this.#drops.remove(id);
  }

  /** Returns all editions of the pack that the index knows, including the pack itself. */
  editionsOf(id: string): IndexedPack[] {
    const stem = stemOf(id), where = "id > ?1 AND id < ?1 || 'g' ORDER BY id";
    const rows = this.#packs.select(where, stem);
    this.#packs.checkAround([stem], rows.at(-1));
    return rows.map(packOf);
  }

  hasMoreThan(count: number): boolean {
    return this.#packs.hasMoreThan(count);
  }

  all(): Generator<IndexedPack> {
    return this.#where("TRUE");
  }

  /** Yields the packs whose record first appeared in point `nr`. */
  recordedIn(nr: number): Generator<IndexedPack> {
    return this.#where("since = ?", nr);
  }

  /**
   * Returns packs whose manifests must be read. "new" selects packs that were never tried, and
   * "tried" selects the others, those with the fewest attempts first.
   */
  unread(which: "new" | "tried", most = -1): IndexedPack[] {
    const where = `unread > 0 AND unread ${which === "new" ? "=" : ">"} 1 ORDER BY unread LIMIT ?`;
    return this.#packs.select(where, most).map(packOf);
  }

  *#where(condition: string, ...values: number[]): Generator<IndexedPack> {
    for (let after = "";;) {
      const where = `${condition} AND id > ? ORDER BY id LIMIT ${PAGE_ROWS}`;
      const rows = this.#packs.select(where, ...values, after);
      if (rows.length === 0) return;
      yield* rows.map(packOf);
      after = rows.at(-1)!.id;
    }
  }

  addDrop(pack: string, nr: number, bytes: number): void {
    const [before] = this.#drops.select("pack = ? AND nr = ?", pack, nr);
    this.#drops.put({ pack, nr, bytes: bytes + (before?.bytes ?? 0) });
  }

  /**
   * Schedules another read of the manifests of the packs with a drop at point `nr`. Call it when
   * the points before `nr` expire: the dropped versions are then loose entries until their pack is
   * repacked.
   */
  markDroppedAt(nr: number): void {
    for (const drop of this.#drops.select("nr = ? AND bytes > 0", nr)) {
      const pack = this.get(drop.pack);
      if (pack?.facts && !pack.isGone) this.put({ ...pack, unread: 1 });
    }
  }

  /** Yields each pack with data that only points before `nr` need, and the size of that data. */
  *droppedBy(nr: number): Generator<[pack: string, bytes: number]> {
    let pack = "", last = 0, bytes = 0;
    for (;;) {
      const where = `(pack, nr) > (?, ?) AND nr <= ? ORDER BY pack, nr LIMIT ${PAGE_ROWS}`;
      const rows = this.#drops.select(where, pack, last, nr);
      if (rows.length === 0) break;
      for (const row of rows) {
        if (row.pack !== pack && pack !== "") yield [pack, bytes];
        bytes = row.bytes + (row.pack === pack ? bytes : 0);
        ({ pack, nr: last } = row);
      }
    }
    if (pack !== "") yield [pack, bytes];
  }
}

const piecesOf = (record: InodeRecord | null): StampPiece[] =>
  record === null ? [] : piecesIn(record);

/**
 * Returns the pieces that a finished copy has stored for the record's own version. A changed file
 * keeps the stamp of its earlier contents. That stamp's pieces are left out, because the record
 * lacks the times of those contents. A piece that is shared with an earlier version is left out
 * too, because it was stored for that earlier version.
 */
const ofVersion = (pieces: StampPiece[], record: InodeRecord | null): StampPiece[] =>
  pieces.filter(({ dataVersion, piece, isUnfinished }) =>
    `${dataVersion}` === record!.version && !isUnfinished && piece.within === undefined
  );

const keyOf = ({ dataVersion, piece }: StampPiece): string =>
  `${dataVersion} ${piece.pack} ${piece.at} ${piece.offset}`;

function without(pieces: StampPiece[], others: readonly StampPiece[]): StampPiece[] {
  if (pieces.length === 0 || others.length === 0) return pieces;
  const keys = new Set(others.map(keyOf));
  return pieces.filter((piece) => !keys.has(keyOf(piece)));
}

/** Returns one piece for each tar member that `pieces` need and `others` do not. */
function membersOnlyIn(pieces: readonly StampPiece[], others: readonly StampPiece[]): Piece[] {
  if (pieces.length <= 1 && others.length === 0) return pieces.map(({ piece }) => piece);
  const memberKey = (piece: Piece) => `${piece.pack} ${(piece.within ?? piece).at}`;
  const members = new Map(pieces.map(({ piece }) => [memberKey(piece), piece]));
  for (const { piece } of others) members.delete(memberKey(piece));
  return [...members.values()];
}

/**
 * Updates the tables of packs from a point's changed inode records, within one transaction. Call
 * `save` before the transaction ends.
 */
export class PackChanges {
  readonly #packs = new Map<string, { -readonly [K in keyof IndexedPack]: IndexedPack[K] }>();
  /** The end offset of each piece that has newly appeared in a record, by pack and start offset. */
  readonly #ends = new Map<string, Map<number, number>>();
  readonly #dropped = new Map<string, number>();

  /** `lastPointAt` is the time of the previous point in the same era. */
  constructor(
    private readonly tables: PackTables,
    private readonly point: PointNumber,
    private readonly recentGaps: RecentGaps,
    private readonly lastPointAt = -Infinity,
  ) {}

  /**
   * Accounts for the replacement of an inode's record. `replaced` is null for a new inode, and
   * `after` is null for a deleted inode.
   */
  replace(replaced: Recorded | null, after: InodeRecord | null): void {
    const only = replaced === null ? onlyPieceOf(after!) : null;
    // Fast path: most records are the first record of a small file, and need no comparison.
    if (only !== null) {
      this.#pack(only.pack).bytes += spaceOf(only);
      if (!this.#isRestored(null, after!)) this.#addEnd(only);
      return;
    }
    const before = replaced?.record ?? null, had = piecesOf(before), has = piecesOf(after);
    for (const piece of membersOnlyIn(has, had)) this.#pack(piece.pack).bytes += spaceOf(piece);
    const own = after === null || this.#isRestored(before, after) ? [] : ofVersion(has, after);
    for (const { piece } of without(own, ofVersion(had, before))) this.#addEnd(piece);
    // A record that is replaced within its own point is valid at no point. Only the pack's manifest
    // then lists that version of the file. So take its pieces out of the pack's count again, which
    // makes the index read the manifest.
    const brief = replaced?.since === this.point.nr ? ofVersion(had, before) : [];
    for (const { piece } of without(brief, ofVersion(has, after))) {
      const pack = this.#pack(piece.pack);
      pack.pieces--;
      if (pack.facts !== null) pack.unread = 1;
    }
    for (const piece of membersOnlyIn(had, has)) {
      this.#dropped.set(piece.pack, (this.#dropped.get(piece.pack) ?? 0) + spaceOf(piece));
    }
    const record = packRecordIn(after ?? before!);
    if (record === null) return;
    if (after !== null) return this.#learn(record);
    const pack = this.#pack(record.id);
    pack.isGone ||= pack.recordedAs?.eraNr === this.point.eraNr &&
      pack.recordedAs.ino === record.ino;
  }

  #addEnd({ pack, at, length }: Piece): void {
    let ends = this.#ends.get(pack);
    if (ends === undefined) this.#ends.set(pack, ends = new Map());
    ends.set(at, at + length);
  }

  /**
   * Whether a restore has created the inode. Such an inode is new in this point, but its creation
   * time precedes the previous point. Its pieces must not be counted, because they were stored for
   * the original inode. If no record of the original inode names them, they are loose entries, and
   * counting them would hide that.
   */
  #isRestored(before: InodeRecord | null, { crtime }: InodeRecord): boolean {
    return millisecondsOf(timeOf(crtime)) < this.lastPointAt && `${before?.crtime}` !== `${crtime}`;
  }

  save(): void {
    for (const [id, ends] of this.#ends) this.#count(id, ends);
    for (const pack of this.#packs.values()) this.tables.put(pack);
    for (const [id, bytes] of this.#dropped) this.tables.addDrop(id, this.point.nr, bytes);
  }

  /**
   * Adds newly named pieces to the pack's count. A restored file names a piece a second time. If
   * that piece were counted twice, the count could reach the pack's total although the pack has a
   * loose entry. So a piece counts only if it is sure to be new, because it lies outside the range
   * `counted` or in a known gap. Counting too few is safe: it only causes a read of the manifest.
   */
  #count(id: string, ends: ReadonlyMap<number, number>): void {
    const pack = this.#pack(id), { counted } = pack, { recentGaps } = this;
    const gaps = recentGaps.get(id) ?? pack.gaps?.toSorted((a, b) => a[0] - b[0]) ?? [];
    const open: readonly NumberRange[] = counted === null
      ? [[-Infinity, Infinity]]
      : [[-Infinity, counted[0]], ...gaps, [counted[1], Infinity]];
    const offsets = [...ends.keys()].sort((a, b) => a - b), left: NumberRange[] = [];
    let next = 0;
    for (let [after, before] of open) {
      while (offsets[next] <= after) next++;
      for (let at; (at = offsets[next]) < before; next++) {
        pack.pieces++;
        pack.counted = [
          Math.min(pack.counted?.[0] ?? at, at),
          Math.max(pack.counted?.[1] ?? at, at),
        ];
        left.push([after, at]);
        after = Math.max(at, ends.get(at)! - 1);
      }
      left.push([after, before]);
    }
    // Keep only the gaps that are wide enough to hold a piece, and store the widest of them. A
    // narrow gap is merely the tar header between two adjacent pieces.
    const widthOf = (gap: NumberRange) => gap[1] - gap[0];
    const inner = left.filter((gap) => widthOf(gap) >= LEAST_GAP && widthOf(gap) < Infinity);
    recentGaps.delete(id);
    recentGaps.set(id, inner);
    if (recentGaps.size > MOST_RECENT_PACKS) recentGaps.delete(recentGaps.keys().next().value!);
    pack.gaps = pack.pieces === pack.facts?.pieces
      ? undefined
      : inner.toSorted((a, b) => widthOf(b) - widthOf(a)).slice(0, MAX_GAPS);
  }

  #learn({ id, ino, size, seal, targets, pieces, repacked, copies }: PackRecord): void {
    const pack = this.#pack(id), { eraNr, nr } = this.point;
    if (pack.since === Infinity) pack.unread = 1;
    pack.since = Math.min(pack.since, nr);
    pack.facts = { id, size, seal, targets, pieces, repacked };
    pack.recordedAs = { eraNr, ino };
    pack.isGone = false;
    // Replace the list of copies, because a copy that the new record lacks has been drained.
    if (copies.size > 0) pack.copies = [...copies];
  }

  #pack(id: string) {
    let pack = this.#packs.get(id);
    if (pack === undefined) {
      this.#packs.set(id, pack = { ...this.tables.get(id) ?? unknownPack(id) });
    }
    return pack;
  }
}
