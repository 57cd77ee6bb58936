/** The packs that the volume has on record or the targets list, for reclaiming and draining. */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Copies } from "./copies.ts";
import { checkSize, recheckCopy } from "./copy_checks.ts";
import { type Agent } from "./destinations.ts";
import type { SpoolFile } from "../base/env.ts";
import { TargetError } from "../base/errors.ts";
import {
  type CopyLocation,
  type ListedPack,
  listingGap,
  PackListing,
  packsOn,
  readListedManifest,
} from "./listing.ts";
import { PackReader } from "./pack_reader.ts";
import { stemOf } from "../pack/editions.ts";
import { type Manifest } from "../pack/manifest.ts";
import { type PackFacts, type PackRecord, storedAt } from "../state/pack_records.ts";

export interface Stocked extends ListedPack {
  record: PackRecord | null;
  /** Its manifests on cold targets and tapes. */
  readonly manifests: CopyLocation[];
}

export class Stock extends PackListing<Stocked> {
  readonly #reader: PackReader;

  /** `listed`: the names of the targets whose packs it knows. */
  constructor(readonly agent: Agent, readonly copies: Copies, readonly listed: string[]) {
    super((pack) => ({ ...pack, record: null, manifests: [] }));
    this.#reader = new PackReader(agent, copies);
  }

  /** Records first: a pack that has one was stored before, and so is in the lists. */
  static async take(agent: Agent, copies: Copies, names: Iterable<string>): Promise<Stock> {
    const stock = new Stock(agent, copies, [...names]);
    for await (const record of copies.records.all()) {
      Object.assign(stock.get(record.id), { record, facts: record });
    }
    for await (const { id, kind, target, key } of stock.objects()) {
      stock.get(id)[kind].push({ target, key });
    }
    return stock;
  }

  /** Lists the copies and manifests on its targets. Throws if one may have packs that it does not list. */
  async *objects(): AsyncIterable<CopyLocation & { id: string; kind: "locations" | "manifests" }> {
    for (const name of this.listed) {
      const target = this.agent.targets.get(name)!, gap = await listingGap(target);
      if (gap !== null) throw new FsError(EIO, `nothing is removed: ${gap}`);
      for await (const [id, key] of packsOn(target)) yield { id, kind: "locations", target, key };
      for await (const key of target.list("manifests/")) {
        const id = /\/([0-9a-f]{16})\.jsonl$/.exec(key)?.[1];
        if (id !== undefined) yield { id, kind: "manifests", target, key };
      }
    }
  }

  /** As `take`, but only of some packs and their editions. */
  static async takeSome(agent: Agent, copies: Copies, names: string[], ids: Iterable<string>) {
    const stock = new Stock(agent, copies, names), stems = new Set<string>();
    for (const id of ids) {
      const record = await copies.records.reread(id);
      Object.assign(stock.get(id), { record, facts: record });
      if (stems.has(stemOf(id))) continue;
      stems.add(stemOf(id));
      for (const name of names) await stock.list(agent.targets.get(name)!, id);
    }
    return stock;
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
    return pack.facts = (await readListedManifest(pack, this.agent.id)).facts;
  }

  async manifestOf(pack: Stocked): Promise<Manifest> {
    return (await readListedManifest(pack, this.agent.id)).manifest;
  }

  /** Puts a whole copy into the file. */
  spool(pack: Stocked, file: SpoolFile): Promise<Manifest> {
    return this.#reader.spool(pack, pack.facts!, file);
  }

  /** Throws unless the copy is recorded as verified, and is there now. `reads`: and is whole. */
  async requireCopy(record: PackRecord | null, name: string, reads: boolean): Promise<void> {
    const target = this.agent.targets.get(name)!, copy = this.copies.on(name, record);
    if (record === null || copy?.state !== "verified") {
      throw new TargetError(name, "unavailable", "it has no verified copy");
    }
    await this.#reader.readCopy(record, { target, key: copy.key }, async ({ key }) => {
      await (reads
        ? recheckCopy(target, key, record, this.agent.hashers)
        : checkSize(target, key, record.size));
    });
  }
}
