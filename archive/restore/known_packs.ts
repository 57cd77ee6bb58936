/** What a restore knows of each pack: from its newest record in the catalog, and from the targets. */

import { firstReadable, unreadable } from "../base/first_readable.ts";
import { isCount, isId, isListOf, isText } from "../base/json.ts";
import type { InodeRecord } from "../catalog/record.ts";
import { DamageError, NotUnderstoodError } from "../base/errors.ts";
import { cheapestFirst, type ListedPack, listingGap, PackListing } from "../data/listing.ts";
import { checkPack } from "../pack/check.ts";
import { isSoundEdition, latestFirst } from "../pack/editions.ts";
import { packOfKey } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import { type Copy, type PackRecord, PackRecords, recordOf } from "../state/pack_records.ts";
import type { Tell } from "./results.ts";
import { type Source } from "../state/sources.ts";

export interface KnownPack extends ListedPack {
  /** The first point with its record. */
  since: number;
  /** The inode of its newest record. */
  recordedAs?: { readonly era: number; readonly ino: number };
  /** By the id of the target. */
  readonly copies: Map<string, Copy>;
  isSound?: boolean;
  /** It is not listed, and a later edition that may have its pieces cannot be read now. */
  isStranded?: boolean;
}

const isPackRecord = (r: PackRecord): boolean =>
  isId(r.id) && isCount(r.size) && isText(r.seal) && isListOf(r.targets, isText) &&
  isSoundEdition(r) &&
  r.copies.entries().every(([target, copy]) =>
    isId(target) && isText(copy?.key) && packOfKey(copy.key) === r.id &&
    copy.key.startsWith(`packs/${r.id.slice(0, 2)}/`) && isCount(copy.at) &&
    isCount(copy.stored ?? 0)
  );

export class KnownPacks extends PackListing<KnownPack> {
  /** Whether every configured target was listed, so that a pack without locations is on none. */
  isListComplete = false;

  constructor(private readonly tell: Tell) {
    super((pack) => ({ ...pack, since: Infinity, copies: new Map() }));
  }

  /** Ignores other inodes, and a record that makes no sense: the pack's manifest replaces it. */
  learnRecord({ ino, size, xattrs }: InodeRecord, point: number, era: number): void {
    try {
      const record = size === 0 ? recordOf({ ino, xattrs: new Map(xattrs) }) : null;
      if (record === null || !isPackRecord(record)) return;
      const pack = this.get(record.id);
      pack.facts = record;
      pack.since = Math.min(pack.since, point);
      pack.recordedAs = { era, ino };
      // A copy that it no longer has was drained.
      if (record.copies.size > 0) pack.copies.clear();
      for (const [target, copy] of record.copies) pack.copies.set(target, copy);
    } catch (e) {
      if (!(e instanceof NotUnderstoodError)) throw e;
    }
  }

  async listAll(sources: readonly Source[], configured: number): Promise<void> {
    let listed = 0;
    for (const { target } of sources) {
      try {
        await this.list(target);
        const gap = await listingGap(target);
        if (gap === null) listed++;
        else this.tell({ kind: "damage", path: null, message: gap });
      } catch (e) {
        this.tell({ kind: "damage", path: null, message: unreadable(e).message });
      }
    }
    this.isListComplete = listed === configured;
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
