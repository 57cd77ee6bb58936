/** What a restore knows of each pack: from its newest record in the catalog, and from the targets. */

import { firstReadable, unreadable } from "../base/first_readable.ts";
import { DamageError } from "../base/errors.ts";
import type { Target } from "../base/target.ts";
import { cheapestFirst, type ListedPack, listingGap, PackListing } from "../data/listing.ts";
import { type PackTables, unknownPack } from "../index/packs.ts";
import { checkPack } from "../pack/check.ts";
import { latestFirst, stemOf } from "../pack/editions.ts";
import type { Archive } from "../state/home.ts";
import { type Copy, PackRecords } from "../state/pack_records.ts";
import type { Source } from "../state/sources.ts";
import type { Tell } from "./results.ts";

export interface KnownPack extends ListedPack {
  /** The first point with its record. */
  readonly since: number;
  /** Its record was deleted: it was reclaimed. */
  readonly isGone: boolean;
  /** The stamp of some record names it. */
  readonly isNamed: boolean;
  /** By the id of the target. */
  readonly copies: ReadonlyMap<string, Copy>;
  isSound?: boolean;
  /** It is not listed, and a later edition that may have its pieces cannot be read now. */
  isStranded?: boolean;
}

/** A pack has its `locations` after `locate` or `listAll`. */
export class KnownPacks extends PackListing<KnownPack> {
  /** Whether every configured target can be listed, so that a pack without locations is on none. */
  isListComplete = false;
  /** Whether `listAll` has run. */
  hasAll = false;
  /** The targets whose listing has not failed. */
  readonly #targets = new Set<Target>();
  /** By stem. */
  readonly #located = new Map<string, Promise<void>>();

  constructor(private readonly indexed: PackTables, private readonly tell: Tell) {
    super(({ id, locations }) => {
      const { since, facts, copies, isGone, bytes } = indexed.get(id) ?? unknownPack(id);
      return { id, locations, facts, since, isGone, isNamed: bytes > 0, copies: new Map(copies) };
    });
  }

  /** Call it first. `configured`: how many targets there are. */
  async open(sources: readonly Source[], configured: number): Promise<void> {
    this.isListComplete = sources.length === configured;
    for (const { target } of sources) this.#targets.add(target);
    await this.#eachTarget(async (target) => {
      const gap = await listingGap(target);
      if (gap !== null) this.#tellIncomplete(gap);
    });
  }

  /** Finds the copies of the pack and of its other editions, with one request to each target. */
  async locate(id: string): Promise<void> {
    if (this.hasAll) return;
    if (!this.#located.has(stemOf(id))) {
      for (const edition of this.indexed.editionsOf(id)) this.get(edition.id);
      this.#located.set(stemOf(id), this.#eachTarget((target) => this.list(target, id)));
    }
    await this.#located.get(stemOf(id));
  }

  /** Makes `all` complete: the packs of the catalog, and those on the targets. */
  async listAll(): Promise<void> {
    if (this.hasAll) return;
    await Promise.all(this.#located.values());
    for (const pack of this.all()) pack.locations.length = 0;
    for (const { id } of this.indexed.all()) this.get(id);
    await this.#eachTarget((target) => this.list(target));
    this.hasAll = true;
  }

  async #eachTarget(work: (target: Target) => Promise<void>): Promise<void> {
    for (const target of this.#targets) {
      await work(target).catch((e) => {
        const { message } = unreadable(e);
        if (this.#targets.delete(target)) this.#tellIncomplete(message);
      });
    }
  }

  #tellIncomplete(message: string): void {
    this.isListComplete = false;
    this.tell({ kind: "damage", path: null, message });
  }

  wasVerified(id: string): boolean {
    return this.get(id).copies.values().some((copy) => copy.state === "verified");
  }

  isLater(edition: KnownPack, than: KnownPack): boolean {
    return edition.facts?.repacked !== undefined &&
      latestFirst(edition.facts, than.facts ?? than) < 0;
  }

  /**
   * The editions to take the pack's pieces from, the best first. Later ones that were verified come
   * before the pack itself. The others count only if it is on no target: they may be what a failed
   * attempt left, or what a target had before it went back in time.
   */
  otherEditions(own: KnownPack): KnownPack[] {
    const others = this.editionsOf(own.id).filter((pack) => pack !== own)
      .sort((a, b) => latestFirst(a.facts ?? a, b.facts ?? b));
    const later = others.filter((pack) => this.isLater(pack, own) && this.wasVerified(pack.id));
    if (own.locations.length > 0) return later;
    const mayServe = (pack: KnownPack) => pack.locations.length > 0 || this.isLater(pack, own);
    return [...new Set([...later, ...others.filter(mayServe)])];
  }

  /** False if all copies are damaged. It reads a pack that the agent is not known to have read back. */
  async isSound(id: string): Promise<boolean> {
    const pack = this.get(id);
    return pack.isSound ??= this.wasVerified(id) || await this.#check(pack);
  }

  #check({ locations, facts }: KnownPack): Promise<boolean> {
    return firstReadable(cheapestFirst(locations), async ({ target, key }) => {
      // A cold target has checked the sums when it took the pack.
      if (target.isCold) return true;
      await checkPack(target.read(key), facts!).catch((e: unknown) => {
        const message = `target ${target.name}: ${key}: ${unreadable(e).message}`;
        this.tell({ kind: "note", path: null, message });
        throw e;
      });
      return true;
    }).catch((e: unknown) => e instanceof DamageError ? false : Promise.reject(e));
  }

  /** Adds to the volume's records what they lack. The agent then looks for missing copies. */
  async writeRecord(archive: Archive, id: string): Promise<void> {
    const { facts, copies, locations, isSound } = this.get(id), records = new PackRecords(archive);
    if (facts === null) return;
    const record = await records.get(id) ?? await records.add(facts);
    for (const [target, copy] of copies) {
      if (!record.copies.has(target)) await records.setCopy(record, target, copy);
    }
    for (
      const name of isSound === false ? [] : new Set(locations.map(({ target }) => target.name))
    ) {
      const isRecorded = record.copies.has(await archive.home.get(`target.${name}`) ?? "");
      if (!isRecorded && record.targets.includes(name)) await records.setUnread(record, name, true);
    }
  }
}
