/**
 * Reads from a pack by trying its copies in turn, and marks the copies that turn out to be bad.
 *
 * Verified copies are tried first, usually beginning with the cheapest to read. Bad copies come
 * next, since most of their files are still intact. Last come any keys on the targets that the
 * record does not list.
 */

import type { SpoolFile } from "../../base/env.ts";
import { DamageError, damageFrom, rethrowIfFatal, TargetError } from "../../base/errors.ts";
import { firstReadable } from "../../base/first_readable.ts";
import { readChecked } from "../../base/media.ts";
import { byReadCost, type Target } from "../../base/target.ts";
import { checkPack, type ExpectedPack } from "../pack/check.ts";
import {
  type Manifest,
  type ManifestEntry,
  packPrefix,
  parseManifest,
  readManifest,
} from "../pack/manifest.ts";
import type { PackFacts, PackRecord } from "../state/pack_records.ts";
import type { Copies } from "./copies.ts";
import { checkSize, proofOfDamage, whileLabelled } from "./copy_checks.ts";
import type { CopyLocation } from "./listing.ts";

export interface PackToRead {
  readonly id: string;
  readonly record: PackRecord | null;
  /** The only copies to try, if the caller has listed them. */
  readonly locations?: readonly CopyLocation[] | undefined;
}

export class PackReader {
  /** `preferred` names targets to read first, regardless of their cost, as long as they answer. */
  constructor(
    private readonly copies: Copies,
    private readonly preferred: readonly string[] = [],
  ) {}

  /**
   * Calls `read` on each copy until it succeeds. Throws a DamageError if all copies are bad, and a
   * TargetError if a copy that may be good cannot be read at present.
   */
  read<T>(pack: PackToRead, read: (location: CopyLocation) => Promise<T>): Promise<T> {
    const { record } = pack, targets = this.targetsOf(record);
    const recorded = this.copies.locationsOn(this.copies.names, record);
    const obstacles = new Map<Target, TargetError>();
    const readAt = (location: CopyLocation) =>
      this.#readCopy(record, location, read).catch((e: unknown) => {
        if (e instanceof TargetError) obstacles.set(location.target, e);
        throw e;
      });
    const readUnrecorded = async (target: Target) => {
      if (obstacles.has(target)) throw obstacles.get(target);
      return await firstReadable(await this.#unrecordedOn(target, pack), readAt);
    };
    const attempts = [
      ...this.#ranked(record, pack.locations ?? recorded).map((at) => () => readAt(at)),
      ...pack.locations ? [] : targets.map((target) => () => readUnrecorded(target)),
    ];
    return firstReadable(attempts, (attempt) => attempt());
  }

  /**
   * Reads from one copy. A failure that proves the copy bad is recorded and thrown as a
   * DamageError.
   */
  async #readCopy<T>(
    record: PackRecord | null,
    location: CopyLocation,
    read: (location: CopyLocation) => Promise<T>,
  ): Promise<T> {
    const { clock, progress } = this.copies.archive, began = clock.monotonic();
    try {
      return await read(location);
    } catch (e) {
      progress.outages.note(location.target, e, began, clock.monotonic());
      const damage = await proofOfDamage(this.copies.archive, location, e);
      // Ignore a failure to mark the copy as bad. A full metadata device must not keep the caller
      // from trying the next copy.
      await this.copies.markBad(record, location, damage).catch(rethrowIfFatal);
      throw damageFrom([damage], `${location.target.name}: ${damage.message}`);
    }
  }

  /**
   * Throws unless the copy is recorded as verified and passes `check`. The default check compares
   * the copy's size with the record.
   */
  async requireCopy(
    record: PackRecord | null,
    name: string,
    check = ({ target, key }: CopyLocation): Promise<unknown> =>
      checkSize(target, key, record!.size),
  ): Promise<void> {
    if (!this.copies.isVerified(name, record)) {
      throw new TargetError(name, "unavailable", "it has no verified copy");
    }
    await this.#readCopy(record, this.copies.locationsOn([name], record)[0], check);
  }

  /**
   * Returns the entries of the pack's manifest. This needs no cartridge and no thaw, as long as the
   * target has stored the manifest separately. Throws the same errors as `read`.
   */
  async entriesOf(id: string): Promise<readonly ManifestEntry[]> {
    const pack = { id, record: await this.copies.records.get(id) };
    return (await this.read(pack, ({ target, key }) => readManifest(target, key))).entries;
  }

  /** Copies the whole pack into `file` while checking it, and returns its manifest. */
  spool(pack: PackToRead, facts: PackFacts & ExpectedPack, file: SpoolFile): Promise<Manifest> {
    return this.read(pack, async ({ target, key }) => {
      const read = () =>
        checkPack(spooled(target.read(key), file, facts.size), facts, this.copies.archive.hashers);
      return parseManifest(await readChecked(target, key, read), pack.id);
    });
  }

  /**
   * Returns the targets that may have the pack, in the order in which to try them. Returns all
   * targets if the record is null or names no configured target.
   */
  targetsOf(record: PackRecord | null): Target[] {
    const all = [...this.copies.archive.targets.values()].sort((a, b) => this.#compare(a, b));
    const known = all.filter(({ name }) => record !== null && this.copies.belongs(name, record));
    return known.length === 0 ? all : known;
  }

  #compare(a: Target, b: Target): number {
    const { preferred } = this, { clock, progress } = this.copies.archive, now = clock.monotonic();
    const outage = (target: Target) => Number(progress.outages.has(target, now));
    const rank = ({ name }: Target) =>
      preferred.includes(name) ? preferred.indexOf(name) : preferred.length;
    return outage(a) - outage(b) || rank(a) - rank(b) || byReadCost(a, b);
  }

  #ranked(record: PackRecord | null, locations: readonly CopyLocation[]): CopyLocation[] {
    const rank = ({ target, key }: CopyLocation) => {
      const copy = this.copies.on(target.name, record);
      return copy?.key === key && copy.state === "verified" ? 0 : 1;
    };
    return locations.toSorted((a, b) => rank(a) - rank(b) || this.#compare(a.target, b.target));
  }

  async #unrecordedOn(target: Target, { id, record }: PackToRead): Promise<CopyLocation[]> {
    const { name } = target, recorded = this.copies.on(name, record)?.key;
    const list = () => Array.fromAsync(target.list(packPrefix(id)));
    let keys = await list();
    if (keys.length === 0) keys = await whileLabelled(this.copies.archive, target, list);
    const others = keys.filter((key) => key !== recorded).map((key) => ({ target, key }));
    if (others.length > 0) return others;
    throw new DamageError(
      `${name}: ${keys.length === 0 ? "it is missing" : "it has no other copy"}`,
    );
  }
}

async function* spooled(chunks: AsyncIterable<Uint8Array>, file: SpoolFile, size: number) {
  let at = 0;
  for await (const chunk of chunks) {
    // Stop at the expected size, since a small compressed object could expand and fill the spool.
    if (at + chunk.length > size) throw new DamageError(`it has more than its ${size} bytes`);
    await file.write(chunk, at);
    at += chunk.length;
    yield chunk;
  }
}
