/**
 * Finds a good copy of a piece's bytes. Staging, repairing, copying, exporting and the tree of
 * restore points (past/) all use this search. It tries, in this order:
 * 1. the known copies of the piece's pack;
 * 2. the copies of that pack and of its other editions that the targets list;
 * 3. the objects that `ignore_writes` hides;
 * 4. surplus packs that hold the same contents of the file;
 * 5. the file's other versions.
 *
 * Invariants:
 * - Only the checksum of the caller's piece decides whether bytes are good, so no location has to
 *   be trusted.
 * - Copies that are bad in different chunks still yield a whole piece.
 */

import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Range } from "../../../fs/live/volume.ts";
import type { ReadingEnv } from "../../base/env.ts";
import { DamageError, damageFrom, TargetError } from "../../base/errors.ts";
import { firstReadable, unreadable } from "../../base/first_readable.ts";
import { readChecked } from "../../base/media.ts";
import { filledFrom, isAtHand, type Target } from "../../base/target.ts";
import type { Editions } from "../../stored/copies/editions.ts";
import type { CopyLocation } from "../../stored/copies/listing.ts";
import { contentsOf, memberOf, movedTo, stemOf } from "../../stored/pack/editions.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { dataOf, dataSpan, type Fetched, type PieceCopy, readRanges, readTable } from "./piece.ts";
import { chunksOf, tableRange } from "../../stored/pack/chunks.ts";

/** Tells the search where packs are, based on the volume's records or on the catalog. */
export interface KnownCopies {
  readonly editions: Editions;
  /**
   * Calls `read` with each copy of the pack, or each copy in `only`, best first, until one call
   * succeeds. Fails as `firstReadable` does.
   */
  read<T>(
    pack: string,
    read: (copy: CopyLocation) => Promise<T>,
    only?: readonly CopyLocation[],
  ): Promise<T>;
  /** Lists the target's copies of the pack and of its other editions. */
  list(target: Target, pack: string): Promise<[pack: string, key: string][]>;
  /** Whether the target should have the pack now. */
  isExpected(target: Target, pack: string): Promise<boolean>;
  /** The pieces that restore points name for the inode. */
  piecesOf(ino: number): Promise<Piece[]>;
}

/**
 * Runs `read` when its turn has come. `read` accesses only the bytes `span` of the copy at `key`.
 */
export type ScheduleRead = <T>(
  target: Target,
  key: string,
  span: Range,
  read: () => Promise<T>,
) => Promise<T>;

export const readAtOnce: ScheduleRead = (_target, _key, _span, read) => read();

/** The next copy needs a cartridge or a thaw, and the caller has ruled that out (`atHandOnly`). */
export class NotAtHandError extends FsError {
  constructor() {
    super(EIO, "it is on tape or in cold storage");
  }
}

export const atHandOnly = (scheduleRead: ScheduleRead): ScheduleRead => (target, ...rest) =>
  isAtHand(target) ? scheduleRead(target, ...rest) : Promise.reject(new NotAtHandError());

/**
 * Reads a piece from one copy. The copy may be of a different pack than the one in which the piece
 * was first sought.
 */
export type ReadCopy<T> = (found: PieceCopy) => Promise<T>;
/** Lets a caller wrap each read, for example to supply a `PieceCopy.source`. */
export type WrapRead = <T>(found: PieceCopy, read: ReadCopy<T>) => Promise<T>;

/**
 * The largest piece without a table of chunk checksums that is also sought in the file's other
 * versions. Such a piece must be fetched whole to learn whether another version has the same bytes.
 */
const MOST_GUESSED_BYTES = 16 << 20;

/** Fetches the pieces of one file. */
export class Fetcher {
  #earlier: Promise<Piece[]> | undefined;

  constructor(
    private readonly env: Pick<ReadingEnv, "targets" | "hashers">,
    private readonly known: KnownCopies,
    private readonly ino: number,
    private readonly scheduleRead: ScheduleRead = readAtOnce,
    private readonly wrapRead: WrapRead = (found, read) => read(found),
  ) {}

  /**
   * Calls `use` with the data of one copy after another, until a call succeeds. Throws a
   * DamageError if some part is bad in all copies, and a TargetError if a copy that may be good
   * cannot be read now.
   */
  async fetch<T>(piece: Piece, use: (fetched: Fetched) => Promise<T>): Promise<T> {
    let isFound = false;
    const readWhole = async (found: PieceCopy) => {
      isFound = true;
      return await use({ ranges: await readRanges(found), data: dataOf(found, this.env.hashers) });
    };
    try {
      return await this.fromCopies(piece, readWhole, dataSpan, piece.table === undefined);
    } catch (e) {
      if (!(e instanceof DamageError) || piece.table === undefined || !isFound) throw e;
      const ranges = await this.rangesOf(piece);
      return await use({ ranges, data: this.#chunkByChunk(piece, ranges) });
    }
  }

  async *#chunkByChunk(piece: Piece, ranges: readonly Range[]): AsyncIterable<Uint8Array> {
    // A piece of one chunk needs no table: its own checksum is that chunk's.
    const checksums = piece.length > piece.table!.chunkBytes &&
      await this.fromCopies(piece, readTable, tableRange);
    for (
      const { piece: chunk } of checksums ? chunksOf({ piece, ranges }, checksums) : [{ piece }]
    ) {
      const within = ({ at }: Piece) => ({ ...chunk, at: at + chunk.at - piece.at });
      const read = (found: PieceCopy) => {
        const data = dataOf({ ...found, piece: within(found.piece) }, this.env.hashers);
        return filledFrom(data, new Uint8Array(chunk.length));
      };
      yield await this.fromCopies(piece, read, (found) => dataSpan(within(found)), true);
    }
  }

  /**
   * Returns the ranges in which the piece has data. Reads only the map of holes, if there is one.
   */
  async rangesOf(piece: Piece): Promise<readonly Range[]> {
    if (piece.map === undefined) return [{ offset: 0, length: piece.length }];
    return piece.length === 0 ? [] : await this.fromCopies(piece, readRanges);
  }

  /**
   * Calls `read` with one copy after another until a call succeeds. `read` must stay within the
   * bytes that `spanOf` returns. With `ofAnyVersion`, `read` is also given the same part of the
   * file's other versions, so it must check the bytes.
   */
  async fromCopies<T>(piece: Piece, read: ReadCopy<T>, spanOf = dataSpan, ofAnyVersion = false) {
    const tried: CopyLocation[] = [];
    const use: ReadCopy<T> = (found) => {
      const { target, key } = found;
      tried.push(found);
      const checked = () => readChecked(target, key, () => this.wrapRead(found, read));
      return this.scheduleRead(target, key, spanOf(found.piece), checked);
    };
    try {
      return await this.known.read(piece.pack, (copy) => use({ ...copy, piece }));
    } catch (e) {
      if (!(e instanceof DamageError)) throw e;
      const listed = (one: Piece) => this.#fromListed(one, tried, use);
      const others = [
        () => listed(piece),
        () => this.#fromIgnored(piece, use),
        async () => await firstReadable(await this.#duplicatesOf(piece), listed),
        ...ofAnyVersion ? [() => this.#fromOtherVersions(piece, spanOf, use)] : [],
      ];
      return await firstReadable(others, (read) => read()).catch((other: unknown) => {
        if (!(other instanceof DamageError)) throw other;
        throw damageFrom([e, other], `no good copy in pack ${piece.pack} (${e.message})`);
      });
    }
  }

  /**
   * Lists the pack's copies on all targets, and reads those that are not in `tried`. The pack may
   * have been moved to another target or repacked since the caller learnt its location.
   */
  async #fromListed<T>(
    piece: Piece,
    tried: readonly CopyLocation[],
    use: ReadCopy<T>,
    read: KnownCopies["read"] = (...request) => this.known.read(...request),
  ): Promise<T> {
    const { known } = this, obstacles: TargetError[] = [];
    const untried: (CopyLocation & { id: string })[] = [];
    for (const target of this.env.targets.values()) {
      try {
        for (const [id, key] of await known.list(target, piece.pack)) {
          const isTried = tried.some((copy) => copy.target === target && copy.key === key);
          if (!isTried) untried.push({ id, target, key });
        }
      } catch (e) {
        if (!(e instanceof TargetError)) throw e;
        // Remember the target's failure only if the target should have the pack. Otherwise a reader
        // would wait for a target that never had a copy.
        if (await known.isExpected(target, piece.pack)) obstacles.push(e);
      }
    }
    const readFrom = async ([id, locations]: [string, CopyLocation[]]) => {
      const found = id === piece.pack
        ? piece
        : await known.editions.find(piece, [{ id, facts: null, locations }]);
      if (found === null) throw new DamageError(`pack ${id} has other contents`);
      return await read(id, (copy) => use({ ...copy, piece: found }), locations);
    };
    return await firstReadable(Map.groupBy(untried, ({ id }) => id), readFrom).catch((e) => {
      throw e instanceof DamageError ? obstacles.at(0) ?? e : e;
    });
  }

  /**
   * Tries the objects that `ignore_writes` hides. This is safe, because the checksum distinguishes
   * the agent's data from an intruder's.
   */
  #fromIgnored<T>(piece: Piece, use: ReadCopy<T>): Promise<T> {
    const { known } = this;
    return firstReadable(this.env.targets.values(), async (filtered) => {
      const target = filtered.unfiltered;
      const listed = target && await known.isExpected(filtered, piece.pack)
        ? await known.list(target, piece.pack)
        : [];
      const copies = listed.flatMap(([id, key]) =>
        id === piece.pack ? { target: target!, key } : []
      );
      return await known.read(piece.pack, (copy) => use({ ...copy, piece }), copies);
    });
  }

  /**
   * Tries the same offsets in the file's other versions, since a change leaves most of a file in
   * place. This is only a guess: a mismatch does not mark a copy as bad, and the search does not
   * load a cartridge, order a thaw or wait for a target.
   */
  async #fromOtherVersions<T>(piece: Piece, spanOf: (piece: Piece) => Range, use: ReadCopy<T>) {
    const own = memberOf(piece), end = piece.offset + piece.bytes;
    const mayGuess = !own.map && (piece.table !== undefined || piece.length <= MOST_GUESSED_BYTES);
    const others = (mayGuess ? await this.#piecesInPoints() : []).map(memberOf).filter((other) =>
      !other.map && contentsOf(other) !== contentsOf(own) &&
      other.offset < end && piece.offset < other.offset + other.bytes
    );
    const guess: KnownCopies["read"] = (_pack, read, copies) =>
      firstReadable(copies!.filter(({ target }) => isAtHand(target)), read);
    const useInPlace: ReadCopy<T> = ({ piece: { pack, at, offset }, ...copy }) => {
      const moved = movedTo(piece, { ...own, pack, at: at + own.offset - offset });
      if (spanOf(moved).offset >= 0) return use({ ...copy, piece: moved });
      return Promise.reject(new DamageError("it begins later"));
    };
    const distinct = new Map(others.toReversed().map((other) => [contentsOf(other), other]));
    const fromOther = (one: Piece) => this.#fromListed(one, [], useInPlace, guess);
    return await firstReadable(distinct.values(), fromOther)
      .catch((e) => Promise.reject(new DamageError(unreadable(e).message)));
  }

  #piecesInPoints(): Promise<Piece[]> {
    return this.#earlier ??= this.known.piecesOf(this.ino);
  }

  /**
   * Returns the pieces in other packs that have the same contents as `piece`. A file that was
   * copied again under another rule has such duplicates until they are reclaimed.
   */
  async #duplicatesOf(piece: Piece): Promise<Piece[]> {
    const earlier = await this.#piecesInPoints();
    const same = earlier.filter((other) => contentsOf(other) === contentsOf(piece));
    const byStem = new Map(same.map((other) => [stemOf(other.pack), other]));
    byStem.delete(stemOf(piece.pack));
    return [...byStem.values()].map((other) => movedTo(piece, memberOf(other)));
  }
}
