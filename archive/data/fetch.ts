/** Reading a piece of a file back, from the first copy or edition of its pack that has it right. */

import { createHash } from "node:crypto";
import type { Range } from "../../fs/live/volume.ts";
import { DamageError, TargetError } from "../base/errors.ts";
import { type Piece, sha256Of } from "../pack/manifest.ts";
import { decodeMap } from "../pack/sparse_map.ts";
import type { Archive } from "../state/home.ts";
import { readRange, type Target } from "../base/target.ts";
import type { Copies } from "./copies.ts";
import { PackListing } from "./listing.ts";
import { PackReader } from "./pack_reader.ts";

export interface Fetched {
  /** Where the piece has data, counted from its beginning. Checked. */
  readonly ranges: readonly Range[];
  /** Their bytes. **Not checked until the iteration has ended** without a DamageError. */
  readonly data: AsyncIterable<Uint8Array>;
}

/** Where the piece has data, from the map in one copy of its pack. */
export async function readRanges(target: Target, key: string, piece: Piece): Promise<Range[]> {
  const { map, at, bytes, length } = piece;
  if (map === undefined) return [{ offset: 0, length }];
  const found = await readRange(target, key, { offset: at - map.length, length: map.length });
  if (sha256Of(found) === map.sha256) return decodeMap(found, bytes, length);
  throw new DamageError(`the map of holes before byte ${at} has a wrong checksum`);
}

async function* dataOf(target: Target, key: string, { at, length, sha256 }: Piece) {
  const hash = createHash("sha256");
  let left = length;
  for await (const chunk of length > 0 ? target.read(key, { range: { offset: at, length } }) : []) {
    if ((left -= chunk.length) < 0) break;
    hash.update(chunk);
    yield chunk;
  }
  if (left !== 0 || hash.digest("hex") !== sha256) {
    throw new DamageError(`the data at byte ${at} has a wrong checksum`);
  }
}

/** Decides when `read` may read a piece from the copy at `key`. */
export type Via = <T>(
  target: Target,
  key: string,
  piece: Piece,
  read: () => Promise<T>,
) => Promise<T>;

export class Fetcher {
  readonly #reader: PackReader;

  /** `preferred`: names of targets that are read first. */
  constructor(
    private readonly archive: Archive,
    private readonly copies: Copies,
    preferred: readonly string[] = [],
    private readonly via: Via = (_target, _key, _piece, read) => read(),
  ) {
    this.#reader = new PackReader(archive, copies, preferred);
  }

  /**
   * Calls `use` with one copy after another until it returns. DamageError: all copies are bad.
   * TargetError: one that may be good cannot be read now.
   */
  async fetch<T>(piece: Piece, use: (fetched: Fetched) => Promise<T>): Promise<T> {
    const tried = new Set<string>();
    let damage: DamageError | undefined;
    for (let next: Piece | null = piece; next !== null;) {
      try {
        return await this.#fromPack(next, use);
      } catch (e) {
        if (!(e instanceof DamageError)) throw e;
        damage ??= e;
      }
      next = await this.#inOtherEdition(piece, tried.add(next.pack));
    }
    throw new DamageError(`no good copy in pack ${piece.pack} (${damage!.message})`);
  }

  /** Where the piece has data. It reads only the map. */
  rangesOf(piece: Piece): Promise<readonly Range[]> {
    return this.fetch(piece, ({ ranges }) => Promise.resolve(ranges));
  }

  async #fromPack<T>(piece: Piece, use: (fetched: Fetched) => Promise<T>): Promise<T> {
    const { pack: id } = piece, { records } = this.copies, record = await records.get(id);
    const reader = this.#reader, targets = reader.targetsOf(record);
    try {
      return await reader.read(
        { id, record },
        ({ target, key }) =>
          this.via(target, key, piece, async () => {
            const ranges = await readRanges(target, key, piece);
            return await use({ ranges, data: dataOf(target, key, piece) });
          }),
      );
    } catch (e) {
      if (!(e instanceof DamageError)) throw e;
      // A drain may have moved the pack since its record was read.
      const now = await records.reread(id);
      if (now === null || reader.targetsOf(now).every((one) => targets.includes(one))) throw e;
      return await this.#fromPack(piece, use);
    }
  }

  /** The pack may have been repacked after the stamp was set, or after the volume's snapshot. */
  async #inOtherEdition(piece: Piece, tried: ReadonlySet<string>): Promise<Piece | null> {
    const listing = new PackListing((pack) => pack), obstacles: TargetError[] = [];
    for (const target of this.archive.targets.values()) {
      await listing.list(target, piece.pack).catch((e: unknown) => {
        if (!(e instanceof TargetError)) throw e;
        obstacles.push(e);
      });
    }
    const others = listing.all().filter(({ id }) => !tried.has(id));
    const found = await this.copies.editions.find(piece, others);
    if (found !== null) return found;
    // An edition goes to the targets of the pack that it replaces.
    const targets = this.#reader.targetsOf(await this.copies.records.get(piece.pack));
    const obstacle = obstacles.find((e) => targets.some(({ name }) => name === e.target));
    if (obstacle !== undefined) throw obstacle;
    return null;
  }
}
