/** What a restore knows of each pack: from its newest record in the catalog, and from the targets. */

import type { FsError } from "../../fs/io/errors.ts";
import { isCount, isId, isListOf, isText } from "../base/json.ts";
import type { InodeRecord } from "../catalog/record.ts";
import { DamageError } from "../base/errors.ts";
import { checkPack } from "../pack/check.ts";
import { isSoundEdition } from "../pack/editions.ts";
import { packOfKey } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import {
  type Copy,
  type PackFacts,
  type PackRecord,
  PackRecords,
  recordOf,
} from "../state/pack_records.ts";
import { tapesOf } from "../base/media.ts";
import { byReadCost, type Target } from "../base/target.ts";
import type { Tell } from "./results.ts";
import { type Source, unreadable } from "./sources.ts";

export interface KnownPack {
  readonly id: string;
  facts: PackFacts | null;
  /** The first point with its record. */
  since: number;
  /** The inode of its newest record. */
  recordedAs?: { readonly era: number; readonly ino: number };
  /** By the id of the target. */
  readonly copies: Map<string, Copy>;
  /** Where it is listed. */
  readonly places: { readonly target: Target; readonly key: string }[];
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

export const unreadText = ({ name }: Target, barcodes: readonly string[]): string =>
  `target ${name}: cartridges that were not read may have packs (${barcodes.join(", ")}): ` +
  "run `scoutfs archive tape rebuild` with them, or `tape forget`";

export class KnownPacks {
  readonly #packs = new Map<string, KnownPack>();
  /** Whether every configured target was listed, so that a pack without places is on none. */
  isListComplete = false;

  constructor(private readonly tell: Tell) {}

  all(): KnownPack[] {
    return [...this.#packs.values()];
  }

  get(id: string): KnownPack {
    if (!this.#packs.has(id)) {
      this.#packs.set(id, { id, facts: null, since: Infinity, copies: new Map(), places: [] });
    }
    return this.#packs.get(id)!;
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
      if (!(e instanceof SyntaxError)) throw e;
    }
  }

  async list(sources: readonly Source[], configured: number): Promise<void> {
    let listed = 0;
    for (const { target } of sources) {
      try {
        for await (const key of target.list("packs/")) {
          const id = packOfKey(key);
          if (id !== null) this.get(id).places.push({ target, key });
        }
        const unread = await tapesOf(target)?.unread() ?? [];
        if (unread.length === 0) listed++;
        else this.tell({ kind: "damage", path: null, message: unreadText(target, unread) });
      } catch (e) {
        this.tell({ kind: "damage", path: null, message: unreadable(e).message });
      }
    }
    this.isListComplete = listed === configured;
  }

  wasVerified(id: string): boolean {
    return this.get(id).copies.values().some((copy) => copy.state === "verified");
  }

  /** False if all copies are damaged. It reads a pack that the agent is not known to have read back. */
  async isSound(id: string): Promise<boolean> {
    const pack = this.get(id);
    return pack.isSound ??= this.wasVerified(id) || await this.#check(pack);
  }

  async #check({ places, facts }: KnownPack): Promise<boolean> {
    let away: FsError | undefined;
    for (const { target, key } of places.toSorted((a, b) => byReadCost(a.target, b.target))) {
      try {
        // A cold target has checked the sums when it took the pack.
        if (!target.isCold) await checkPack(target.read(key), facts!);
        return true;
      } catch (e) {
        const failure = unreadable(e);
        if (!(failure instanceof DamageError)) away = failure;
        this.tell({
          kind: "note",
          path: null,
          message: `target ${target.name}: ${key}: ${failure.message}`,
        });
      }
    }
    if (away !== undefined) throw away;
    return false;
  }

  /** Adds to the volume's records what they lack. The agent then looks for missing copies. */
  async writeRecord(archive: Archive, id: string): Promise<void> {
    const { facts, copies, places, isSound } = this.get(id), records = new PackRecords(archive);
    if (facts === null) return;
    const record = await records.get(id) ?? await records.add(facts);
    for (const [target, copy] of copies) {
      if (!record.copies.has(target)) await records.setCopy(record, target, copy);
    }
    for (const name of isSound === false ? [] : new Set(places.map(({ target }) => target.name))) {
      const isRecorded = record.copies.has(await archive.home.get<string>(`target.${name}`) ?? "");
      if (!isRecorded && record.targets.includes(name)) await records.setUnread(record, name, true);
    }
  }
}
