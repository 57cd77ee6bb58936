/** The copies of a piece as the volume knows them, in the order in which they are tried. */

import type { Range } from "../../fs/live/volume.ts";
import { DamageError, damageFrom, TargetError } from "../base/errors.ts";
import { firstReadable } from "../base/first_readable.ts";
import { readChecked } from "../base/media.ts";
import type { Piece } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import type { Target } from "../base/target.ts";
import type { Copies } from "../copies/copies.ts";
import { type ListedPack, PackListing } from "../copies/listing.ts";
import { PackReader, type PackToRead } from "../copies/pack_reader.ts";
import { type Fetched, fetchPiece, type FromCopies } from "./piece.ts";

/** Decides when `read` may read from the copy at `key`, within the bytes `span`. */
export type Via = <T>(
  target: Target,
  key: string,
  span: Range,
  read: () => Promise<T>,
) => Promise<T>;

/** Reads from one copy. `piece` is as it lies there, which may be in another edition of its pack. */
type ReadCopy<T> = (target: Target, key: string, piece: Piece) => Promise<T>;

export class Fetcher {
  readonly #reader: PackReader;

  /** `preferred`: names of targets that are read first. */
  constructor(
    private readonly archive: Archive,
    private readonly copies: Copies,
    preferred: readonly string[] = [],
    private readonly via: Via = (_target, _key, _span, read) => read(),
  ) {
    this.#reader = new PackReader(archive, copies, preferred);
  }

  /** As `fetchPiece`. */
  fetch<T>(piece: Piece, use: (fetched: Fetched) => Promise<T>): Promise<T> {
    const from: FromCopies = (spanOf, read) => this.fromCopies(piece, spanOf, read);
    return fetchPiece(from, this.archive.hashers, piece, use);
  }

  /** As `fetch`, for a caller that reads and checks by itself, within the bytes of `spanOf`. */
  async fromCopies<T>(
    piece: Piece,
    spanOf: (piece: Piece) => Range,
    read: ReadCopy<T>,
  ): Promise<T> {
    const use: ReadCopy<T> = (target, key, found) => {
      const checked = () => readChecked(target, key, () => read(target, key, found));
      return this.via(target, key, spanOf(found), checked);
    };
    try {
      return await this.#fromRecorded(piece, use);
    } catch (e) {
      if (!(e instanceof DamageError)) throw e;
      const others = [() => this.#fromListed(piece, use), () => this.#fromIgnored(piece, use)];
      return await firstReadable(others, (read) => read()).catch((other: unknown) => {
        if (!(other instanceof DamageError)) throw other;
        throw damageFrom([e, other], `no good copy in pack ${piece.pack} (${e.message})`);
      });
    }
  }

  /** Where the piece has data. It reads only the map. */
  rangesOf(piece: Piece): Promise<readonly Range[]> {
    return this.fetch(piece, ({ ranges }) => Promise.resolve(ranges));
  }

  async #fromRecorded<T>(piece: Piece, use: ReadCopy<T>): Promise<T> {
    const record = await this.copies.records.get(piece.pack);
    return await this.#read({ id: piece.pack, record }, piece, use);
  }

  /**
   * Looks where the record does not lead. The pack may have been drained or repacked since its record
   * and the stamp were read, or since the volume's snapshot was taken.
   */
  async #fromListed<T>(piece: Piece, use: ReadCopy<T>): Promise<T> {
    const { records, editions } = this.copies, listing = new PackListing((pack) => pack);
    const tried = this.#reader.targetsOf(await records.get(piece.pack));
    const likely = this.#reader.targetsOf(await records.reread(piece.pack));
    const obstacles: TargetError[] = [];
    for (const target of this.archive.targets.values()) {
      await listing.list(target, piece.pack).catch((e: unknown) => {
        if (!(e instanceof TargetError)) throw e;
        // Any other target would make a reader wait for a copy that it has never had.
        if (likely.includes(target)) obstacles.push(e);
      });
    }
    const readFrom = async (pack: ListedPack) => {
      const { id } = pack, isOwn = id === piece.pack;
      const locations = pack.locations.filter(({ target }) => !isOwn || !tried.includes(target));
      const found = isOwn ? piece : await editions.find(piece, [pack]);
      if (found === null) throw new DamageError(`pack ${id} has other contents`);
      return await this.#read({ id, record: await records.get(id), locations }, found, use);
    };
    return await firstReadable(listing.all(), readFrom).catch((e: unknown) => {
      throw e instanceof DamageError ? obstacles.at(0) ?? e : e;
    });
  }

  /** The stamp's checksum tells what the agent wrote from what an intruder did. */
  async #fromIgnored<T>(piece: Piece, use: ReadCopy<T>): Promise<T> {
    const record = await this.copies.records.get(piece.pack);
    const locations = this.#reader.targetsOf(record).flatMap(({ name, unfiltered: target }) => {
      const key = this.copies.on(name, record)?.key;
      return target && key ? [{ target, key }] : [];
    });
    return await this.#read({ id: piece.pack, record: null, locations }, piece, use);
  }

  #read<T>(pack: PackToRead, piece: Piece, use: ReadCopy<T>): Promise<T> {
    return this.#reader.read(pack, ({ target, key }) => use(target, key, piece));
  }
}
