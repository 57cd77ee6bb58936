/** Reading a piece of a file back, from the first copy or edition of its pack that has it right. */

import type { Range } from "../../fs/live/volume.ts";
import { DamageError, damageFrom, TargetError } from "../base/errors.ts";
import { firstReadable } from "../base/first_readable.ts";
import { inThisThread } from "../base/hasher.ts";
import { readChecked } from "../base/media.ts";
import type { ChunkPiece } from "../pack/chunks.ts";
import { type Piece, sha256Of } from "../pack/manifest.ts";
import { clipped, decodeMap } from "../pack/sparse_map.ts";
import type { Archive } from "../state/home.ts";
import { type Readable, readRange, type Target } from "../base/target.ts";
import type { Copies } from "../copies/copies.ts";
import { type ListedPack, PackListing } from "../copies/listing.ts";
import { PackReader, type PackToRead } from "../copies/pack_reader.ts";

export interface Fetched {
  /** Where the piece has data, counted from its beginning. Checked. */
  readonly ranges: readonly Range[];
  /** Their bytes. **Not checked until the iteration has ended** without a DamageError. */
  readonly data: AsyncIterable<Uint8Array>;
}

/** Where the piece has data, from the map in one copy of its pack. */
export async function readRanges(target: Readable, key: string, piece: Piece): Promise<Range[]> {
  if (piece.map === undefined) return [{ offset: 0, length: piece.length }];
  const { map, at, offset, bytes, length } = piece.within ?? piece;
  const found = await readRange(target, key, { offset: at - map!.length, length: map!.length });
  if (sha256Of(found) !== map!.sha256) {
    throw new DamageError(`the map of holes before byte ${at} has a wrong checksum`);
  }
  const own = { offset: piece.offset - offset, length: piece.bytes };
  return clipped(decodeMap(found, bytes, length), own);
}

/** The data of a piece or a chunk, as `Fetched` has it. */
export async function* dataOf(
  target: Readable,
  key: string,
  { at, length, sha256, link }: ChunkPiece,
  hashers = inThisThread,
) {
  using hasher = hashers.begin({ length, link });
  let left = length;
  for await (const chunk of length > 0 ? target.read(key, { range: { offset: at, length } }) : []) {
    if ((left -= chunk.length) < 0) break;
    await hasher.update(chunk);
    yield chunk;
  }
  if (left !== 0 || (await hasher.finish()).sha256 !== sha256) {
    throw new DamageError(`the data at byte ${at} has a wrong checksum`);
  }
}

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

  /**
   * Calls `use` with one copy after another until it returns. DamageError: all copies are bad.
   * TargetError: one that may be good cannot be read now.
   */
  fetch<T>(piece: Piece, use: (fetched: Fetched) => Promise<T>): Promise<T> {
    const spanOf = ({ at, length }: Piece) => ({ offset: at, length });
    return this.fromCopies(piece, spanOf, async (target, key, found) => {
      const ranges = await readRanges(target, key, found);
      return await use({ ranges, data: dataOf(target, key, found, this.archive.hashers) });
    });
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
      return await this.#fromListed(piece, use).catch((other: unknown) => {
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

  #read<T>(pack: PackToRead, piece: Piece, use: ReadCopy<T>): Promise<T> {
    return this.#reader.read(pack, ({ target, key }) => use(target, key, piece));
  }
}
