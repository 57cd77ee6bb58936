/**
 * Reading a piece of a file back, from the first copy that has it right.
 *
 * Invariant: only wrong bytes, or their absence from a target that is provably there, make a copy
 * bad. Any other failure means "later".
 */

import { createHash } from "node:crypto";
import type { FsError } from "../../fs/io/errors.ts";
import type { Range } from "../../fs/live/volume.ts";
import { readLabelling } from "../catalog/documents.ts";
import {
  DamageError,
  isTargetFailure,
  obstacleAmong,
  survivable,
  TargetError,
} from "../base/errors.ts";
import { contentsOf, latestFirst, stemOf } from "../pack/editions.ts";
import {
  packKey,
  packOfKey,
  packPrefix,
  type Piece,
  readManifest,
  sha256Of,
} from "../pack/manifest.ts";
import { decodeMap } from "../pack/sparse_map.ts";
import type { Archive } from "../state/home.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { byReadCost, readRange, type Target } from "../base/target.ts";
import type { Copies } from "./copies.ts";

export interface Fetched {
  /** Where the piece has data, counted from its beginning. Checked. */
  readonly ranges: readonly Range[];
  /** Their bytes. **Not checked until the iteration has ended** without a DamageError. */
  readonly data: AsyncIterable<Uint8Array>;
}

async function rangesOf(target: Target, key: string, piece: Piece): Promise<Range[]> {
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

/** Returns an error that proves a copy bad; throws all others. */
export async function proofOfDamage(archive: Archive, name: string, e: unknown): Promise<FsError> {
  if (e instanceof DamageError) return e;
  if (!isTargetFailure(e, "missing")) throw e;
  const { label } = await readLabelling(archive.targets.get(name)!);
  if (label === null || label.target !== await archive.home.get(`target.${name}`)) {
    throw new TargetError(name, "foreign", "it has not the label that it had: is it mounted?");
  }
  return new DamageError("it is missing");
}

/** Records and reports a copy that was thought good. */
export async function markBad(
  { clock, monitor }: Archive,
  copies: Copies,
  { name, record }: { name: string; record: PackRecord },
  damage: FsError,
): Promise<void> {
  const copy = copies.on(name, record);
  if (copy?.state !== "verified") return;
  monitor.failures.badCopy++;
  monitor.log(`error: target ${name}: bad copy ${copy.key}: ${damage.message}`);
  const bad = { ...copy, state: "bad", at: clock.now() } as const;
  await copies.records.setCopy(record, copies.ids.get(name)!, bad);
}

/** Decides when `read` may read a piece from the copy at `key`. */
export type Via = <T>(
  target: Target,
  key: string,
  piece: Piece,
  read: () => Promise<T>,
) => Promise<T>;

export class Fetcher {
  /** `preferred`: names of targets that are read first. */
  constructor(
    private readonly archive: Archive,
    private readonly copies: Copies,
    private readonly preferred: readonly string[] = [],
    private readonly via: Via = (_target, _key, _piece, read) => read(),
  ) {}

  /**
   * Calls `use` with one copy after another until it returns. DamageError: all copies are bad.
   * TargetError: one that may be good cannot be read now.
   */
  async fetch<T>(piece: Piece, use: (fetched: Fetched) => Promise<T>): Promise<T> {
    const record = await this.copies.records.get(piece.pack), damages: string[] = [];
    const names = this.#order(record), obstacles: TargetError[] = [];
    for (const name of names) {
      try {
        const key = this.copies.on(name, record)?.key ?? packKey(piece.pack, 0);
        const read = () => this.#fetchFrom(name, record, piece, use);
        return await this.via(this.archive.targets.get(name)!, key, piece, read);
      } catch (e) {
        if (e instanceof DamageError) damages.push(`${name}: ${e.message}`);
        else if (e instanceof TargetError) obstacles.push(e);
        else throw e;
      }
    }
    const obstacle = obstacleAmong(obstacles);
    // A drain may have moved the pack since its record was read.
    const now = obstacle === null ? await this.copies.records.reread(piece.pack) : null;
    if (now && this.#order(now).some((name) => !names.includes(name))) {
      return this.fetch(piece, use);
    }
    const moved = obstacle === null && now === null ? await this.#inOtherEdition(piece) : null;
    if (moved !== null) return this.fetch(moved, use);
    throw obstacle ?? new DamageError(`no good copy in pack ${piece.pack} (${damages.join("; ")})`);
  }

  /** Its pack may have been repacked since the stamp was read, or before a late keeper set it. */
  async #inOtherEdition(piece: Piece): Promise<Piece | null> {
    const found: { record: PackRecord; target: Target; key: string }[] = [];
    for (const target of this.archive.targets.values()) {
      for await (const key of target.list(packPrefix(stemOf(piece.pack)).slice(0, -1))) {
        const id = packOfKey(key),
          record = id === null ? null : await this.copies.records.reread(id);
        if (record !== null && id !== piece.pack) found.push({ record, target, key });
      }
    }
    for (const { target, key } of found.sort((a, b) => latestFirst(a.record, b.record))) {
      const manifest = await readManifest(target, key).catch((e) =>
        e instanceof DamageError ? null : Promise.reject(e)
      );
      const entry = manifest?.entries.find((one) => contentsOf(one.piece) === contentsOf(piece));
      if (entry !== undefined) return entry.piece;
    }
    return null;
  }

  /** Bad copies come last: most of their files are good. Without a record any target may have it. */
  #order(record: PackRecord | null): string[] {
    const { targets } = this.archive;
    const others = [...targets.values()].sort(byReadCost).map(({ name }) => name);
    const all = [...new Set([...this.preferred, ...others])].filter((n) => targets.has(n));
    const known = all.filter((name) => record !== null && this.copies.belongs(name, record));
    const rank = (name: string) => this.copies.isVerified(name, record) ? 0 : 1;
    return known.length === 0 ? all : known.sort((a, b) => rank(a) - rank(b));
  }

  async #fetchFrom<T>(
    name: string,
    record: PackRecord | null,
    piece: Piece,
    use: (fetched: Fetched) => Promise<T>,
  ): Promise<T> {
    const { archive, copies } = this, target = archive.targets.get(name)!;
    let damage: FsError | null = null;
    for await (const key of keysOf(target, piece.pack, copies.on(name, record)?.key)) {
      try {
        const ranges = await rangesOf(target, key, piece);
        return await use({ ranges, data: dataOf(target, key, piece) });
      } catch (e) {
        damage = await proofOfDamage(archive, name, e);
        // A full metadata device must not keep a reader from the next copy.
        if (record) await markBad(archive, copies, { name, record }, damage).catch(survivable);
      }
    }
    throw damage ??
      await proofOfDamage(archive, name, new TargetError(name, "missing", piece.pack));
  }
}

async function* keysOf(target: Target, pack: string, recorded: string | undefined) {
  if (recorded !== undefined) yield recorded;
  for await (const key of target.list(packPrefix(pack))) if (key !== recorded) yield key;
}
