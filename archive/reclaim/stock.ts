/** The packs that the volume records or the targets list, and reading them from wherever they are. */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Copies } from "../data/copies.ts";
import { type Agent, checkSize, recheckCopy } from "../data/destinations.ts";
import { markBad, proofOfDamage } from "../data/fetch.ts";
import { spooled } from "./verify.ts";
import type { SpoolFile } from "../base/env.ts";
import { DamageError, obstacleAmong, TargetError } from "../base/errors.ts";
import { checkPack } from "../pack/check.ts";
import { type Manifest, packOfKey, parseManifest, readManifest } from "../pack/manifest.ts";
import { unreadText } from "../restore/known_packs.ts";
import { unreadable } from "../restore/sources.ts";
import { type PackFacts, type PackRecord, storedAt } from "../state/pack_records.ts";
import { tapesOf } from "../base/media.ts";
import { byReadCost, type Target } from "../base/target.ts";

export interface Place {
  readonly target: Target;
  readonly key: string;
}

export interface Stocked {
  readonly id: string;
  record: PackRecord | null;
  /** Without a record they may be known from elsewhere. */
  facts: PackFacts | null;
  readonly places: Place[];
  /** Its manifests on cold targets. */
  readonly manifests: Place[];
}

export class Stock {
  readonly #packs = new Map<string, Stocked>();

  private constructor(readonly agent: Agent, readonly copies: Copies) {}

  /** Records first: a pack that has one was stored before, and so is in the lists. */
  static async take(agent: Agent, copies: Copies, names: Iterable<string>): Promise<Stock> {
    const stock = new Stock(agent, copies);
    for await (const record of copies.records.all()) {
      Object.assign(stock.get(record.id), { record, facts: record });
    }
    for (const name of names) {
      const target = agent.targets.get(name)!;
      const unread = await tapesOf(target)?.unread() ?? [];
      if (unread.length > 0) {
        throw new FsError(EIO, `nothing is removed: ${unreadText(target, unread)}`);
      }
      for await (const key of target.list("packs/")) {
        const id = packOfKey(key);
        if (id !== null) stock.get(id).places.push({ target, key });
      }
      for await (const key of target.list("manifests/")) {
        const id = /\/([0-9a-f]{16})\.jsonl$/.exec(key)?.[1];
        if (id !== undefined) stock.get(id).manifests.push({ target, key });
      }
    }
    return stock;
  }

  all(): Stocked[] {
    return [...this.#packs.values()];
  }

  get(id: string): Stocked {
    if (!this.#packs.has(id)) {
      this.#packs.set(id, { id, record: null, facts: null, places: [], manifests: [] });
    }
    return this.#packs.get(id)!;
  }

  /** The targets that it has a copy on, or is to get one. */
  namesOf({ record }: Stocked): string[] {
    return [...this.agent.targets.keys()].filter((n) => record && this.copies.belongs(n, record));
  }

  /** When removing it from there costs nothing extra. `since`: for a copy of unknown age. */
  paidUntil({ record }: Stocked, name: string, since: number): number {
    const paidMs = this.agent.policy.reclaim.paidMs.get(name) ?? 0,
      copy = this.copies.on(name, record);
    return paidMs === 0 ? 0 : paidMs + (copy ? storedAt(copy) : since);
  }

  /** For a pack without a record. DamageError: no copy has a manifest of this archive. */
  async learnFacts(pack: Stocked): Promise<PackFacts> {
    return pack.facts = await this.#first(pack, async ({ target, key }) => {
      const { head: { archive, targets, repacked }, entries, trailer } = await readManifest(
        target,
        key,
      );
      if (archive !== this.agent.id) throw new DamageError("it is of another archive");
      const size = await target.sizeOf(key);
      return { id: pack.id, size, seal: trailer.seal, targets, pieces: entries.length, repacked };
    });
  }

  manifestOf(pack: Stocked): Promise<Manifest> {
    return this.#first(pack, async ({ target, key }) => {
      const manifest = await readManifest(target, key);
      if (manifest.trailer.seal === pack.facts!.seal) return manifest;
      throw new DamageError("it has another manifest");
    });
  }

  /** Puts a whole copy into the file. */
  spool(pack: Stocked, file: SpoolFile): Promise<Manifest> {
    return this.#first(pack, (place) =>
      this.#marking(pack.record, place, async () => {
        const chunks = spooled(place.target.read(place.key), file);
        return parseManifest(await checkPack(chunks, pack.facts!), pack.id);
      }));
  }

  /** Throws unless the copy is recorded as verified, and is there now. `reads`: and is whole. */
  async requireCopy(record: PackRecord | null, name: string, reads: boolean): Promise<void> {
    const target = this.agent.targets.get(name)!, copy = this.copies.on(name, record);
    if (record === null || copy?.state !== "verified") {
      throw new TargetError(name, "unavailable", "it has no verified copy");
    }
    const { key } = copy;
    await this.#marking<unknown>(
      record,
      { target, key },
      () => reads ? recheckCopy(target, key, record) : checkSize(target, key, record.size),
    );
  }

  async #marking<T>(
    record: PackRecord | null,
    { target: { name }, key }: Place,
    read: () => Promise<T>,
  ) {
    try {
      return await read();
    } catch (e) {
      const damage = await proofOfDamage(this.agent, name, e);
      if (record !== null && this.copies.on(name, record)?.key === key) {
        await markBad(this.agent, this.copies, { name, record }, damage);
      }
      throw new DamageError(`target ${name}: ${key}: ${damage.message}`);
    }
  }

  /** DamageError only if every place is damaged. */
  async #first<T>({ places, record }: Stocked, read: (place: Place) => Promise<T>): Promise<T> {
    const rank = ({ target, key }: Place) => {
      const copy = this.copies.on(target.name, record);
      return copy?.key === key && copy.state === "verified" ? 0 : 1;
    };
    const inOrder = places.toSorted((a, b) => rank(a) - rank(b) || byReadCost(a.target, b.target));
    const failures: FsError[] = [];
    for (const place of inOrder) {
      try {
        return await read(place);
      } catch (e) {
        failures.push(unreadable(e));
      }
    }
    throw obstacleAmong(failures.filter((e) => e instanceof TargetError)) ?? failures.at(-1) ??
      new DamageError("no target has it");
  }
}
