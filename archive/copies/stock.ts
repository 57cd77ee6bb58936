/** Some packs of the inventory (spooled_stock.ts), and what can be asked of each. */

import type { Copies } from "./copies.ts";
import { checkSize, recheckCopy } from "./copy_checks.ts";
import { type Agent } from "./destinations.ts";
import type { SpoolFile } from "../base/env.ts";
import { TargetError } from "../base/errors.ts";
import { type CopyLocation, type ListedPack, PackListing, readListedManifest } from "./listing.ts";
import { PackReader } from "./pack_reader.ts";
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
