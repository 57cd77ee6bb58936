/**
 * Decides what becomes of each pack, and changes nothing. The editions of a pack are judged together.
 *
 * Invariant: a pack is dead only if no file has a stamp of it, and either nothing of its editions is
 * needed, or the latest has all that is, with every copy verified.
 */

import type { FsError } from "../../fs/io/errors.ts";
import { DamageError, isColdFailure, NotUnderstoodError, survivable } from "../base/errors.ts";
import { isLost } from "../catalog/objects.ts";
import { ForeignPackError } from "../data/listing.ts";
import { LEAST_GAIN, MOSTLY, PACK_OVERHEAD } from "../index/waste.ts";
import { contentsOf, latestFirst, spaceOf } from "../pack/editions.ts";
import type { Needs } from "./needs.ts";
import { isAtHand } from "../base/target.ts";
import type { Stock, Stocked } from "./stock.ts";

/** A new edition adds to a target until the old one is removed: at most this share of the needed data. */
const REPACK_LIMIT = 0.1;

export interface Dead {
  readonly pack: Stocked;
  /** The edition that has what is needed of it. */
  readonly heir: Stocked | null;
  /** No expired point has its record: it may be all that has a version of a file. */
  readonly mayBeYoung: boolean;
}

export interface Repacking {
  /** The latest first. */
  readonly editions: readonly Stocked[];
  /** About the size of the new one. */
  readonly bytes: number;
}

export interface Judging {
  readonly now: number;
  /** Packs whose removal has begun. */
  readonly removing: ReadonlySet<string>;
  /** Whether packs may be thawed, and cartridges loaded, to make them smaller. */
  readonly fetchesAll: boolean;
  /** Whether this pass removes it. */
  readonly isDue: (dead: Dead) => boolean;
}

export class Judgement {
  readonly dead: Dead[] = [];
  readonly repackings: Repacking[] = [];
  /** Packs whose files belong in a later edition. */
  readonly restampings: { readonly from: readonly string[]; readonly to: Stocked }[] = [];
  /** Needed, and without a record: after `adopt`, or an interruption. */
  readonly unrecorded: Stocked[] = [];
  /** Not worth repacking, with the bytes that seemed needed. */
  readonly lean: [Stocked, number][] = [];
  readonly failures: [pack: string, FsError][] = [];
  /** Worth repacking, once there is room. */
  readonly postponed: Stocked[] = [];
  /** About, in all copies. */
  #neededBytes = 0;
  readonly #shrinkable: Stocked[] = [];
  /** Those of them that are too young to lose an entry, and have bad copies that were replaced. */
  readonly #young = new Set<Stocked>();
  /** The latest editions that stand beside earlier ones, with those. */
  readonly #successions = new Map<Stocked, readonly Stocked[]>();

  private constructor(
    private readonly stock: Stock,
    private readonly needs: Needs,
    private readonly judging: Judging,
  ) {}

  static async of(stock: Stock, needs: Needs, judging: Judging): Promise<Judgement> {
    const judgement = new Judgement(stock, needs, judging), known: Stocked[] = [];
    for (const pack of stock.all()) {
      pack.facts ??= needs.facts.get(pack.id) ?? null;
      if (pack.facts === null) await judgement.#attempt(pack, () => judgement.#stray(pack));
      if (pack.facts !== null) known.push(pack);
    }
    known.sort((a, b) => latestFirst(a.facts!, b.facts!));
    for (const all of Map.groupBy(known, (p) => p.facts!.repacked?.origin ?? p.id).values()) {
      await judgement.#attempt(all[0], () => judgement.#editions(all));
    }
    await judgement.#chooseRepackings();
    return judgement;
  }

  async #attempt({ id }: Stocked, judge: () => Promise<void>): Promise<void> {
    this.stock.agent.signal.throwIfAborted();
    await judge().catch((e) => {
      if (e instanceof NotUnderstoodError) throw e;
      this.failures.push([id, survivable(e)]);
    });
  }

  /** What an interrupted store left, or a pack of which only its manifest tells. */
  async #stray(pack: Stocked): Promise<void> {
    const { needs, stock } = this;
    await needs.addFilesIn(pack.id);
    const named = needs.namedEditions(pack.id);
    if (named.size > 0) {
      try {
        return void await stock.learnFacts(pack);
      } catch (e) {
        // A failed attempt to repack, if what it came from is still there.
        const isSpare = !named.has(pack.id) &&
          stock.all().some((other) =>
            other.record && other.locations.length > 0 && named.has(other.id)
          );
        if (pack.locations.length > 0 && !(e instanceof DamageError && isSpare)) throw e;
      }
    } else if (!this.judging.removing.has(pack.id)) await this.#requireOwn(pack);
    this.dead.push({ pack, heir: null, mayBeYoung: named.size === 0 });
  }

  /** Throws for a pack of another archive or a newer format, and while that cannot be told. */
  async #requireOwn(pack: Stocked): Promise<void> {
    await this.stock.manifestOf(pack).catch((e: unknown) => {
      if (e instanceof ForeignPackError) throw new NotUnderstoodError(`${e.message}: move it away`);
      if (!isLost(e)) throw e;
    });
  }

  async #editions(all: readonly Stocked[]): Promise<void> {
    const { needs, judging: { removing } } = this, [{ id }] = all;
    const isOld = all.some((pack) => pack.facts!.repacked || needs.isOld(pack.id));
    const ids = new Set([...all.map((pack) => pack.id), ...needs.namedEditions(id)]);
    const inUse: string[] = [];
    // The usual case, one pack that points refer to, takes no search.
    if (ids.size > 1 || needs.namedEditions(id).size === 0) {
      for (const other of ids) if (await needs.addFilesIn(other)) inUse.push(other);
    }
    if (needs.namedEditions(id).size === 0) {
      for (const pack of all) this.dead.push({ pack, heir: null, mayBeYoung: !isOld });
      return;
    }
    const editions = all.filter((pack) => !removing.has(pack.id)), [latest] = editions;
    if (latest === undefined) throw new DamageError("it is needed, but its removal has begun");
    this.#neededBytes += this.#neededIn(latest) * this.stock.namesOf(latest).length;
    if (editions.length > 1) this.#successions.set(latest, editions.slice(1));
    const unrecorded = editions.filter(({ record }) => record === null);
    if (unrecorded.length > 0) return void this.unrecorded.push(...unrecorded);
    if (all.length === 1 && inUse.every((other) => other === id)) {
      if (!isOld && this.#spareKeysOf(latest) > 0) this.#young.add(latest);
      if (isOld || this.#young.has(latest)) this.#shrinkable.push(latest);
    } else await this.#succession(all, editions, inUse);
  }

  /** Of a pack whose latest edition is to take the place of the others. */
  async #succession(
    all: readonly Stocked[],
    editions: readonly Stocked[],
    inUse: readonly string[],
  ) {
    const { needs, stock, stock: { copies } } = this, [latest] = editions;
    const names = [...new Set(editions.flatMap((pack) => stock.namesOf(pack)))];
    const verified = names.filter((name) => copies.isVerified(name, latest.record));
    const again = () => void this.repackings.push({ editions, bytes: this.#neededIn(latest) });
    if (verified.length === 0 || stock.namesOf(latest).length < names.length) {
      return editions.length > 1 ? again() : undefined;
    }
    // The agent mends the other copies first.
    const isWhole = verified.length === names.length;
    const from = inUse.filter((id) =>
      id !== latest.id && (isWhole || !editions.some((p) => p.id === id))
    );
    if (from.length > 0) this.restampings.push({ from, to: latest });
    if (!isWhole || all.length === 1) return;
    const lacking = needs.contentsIn(latest.id).difference(await this.#contentsOf(latest));
    let lacksAny = false;
    for (const pack of all.filter((other) => other !== latest)) {
      const hasMore = lacking.size > 0 && pack.locations.length > 0 &&
        !lacking.isDisjointFrom(await this.#contentsOf(pack));
      lacksAny ||= hasMore && editions.includes(pack);
      if (!hasMore && !inUse.includes(pack.id)) {
        this.dead.push({ pack, heir: latest, mayBeYoung: false });
      }
    }
    if (lacksAny) again();
  }

  async #contentsOf(pack: Stocked): Promise<Set<string>> {
    return new Set((await this.stock.copies.editions.piecesOf(pack)).keys());
  }

  /** Without those that an unfinished drain has yet to remove. */
  #keysOf(pack: Stocked): number {
    const names = this.stock.namesOf(pack);
    return pack.locations.filter(({ target }) => names.includes(target.name)).length;
  }

  #spareKeysOf(pack: Stocked): number {
    return this.#keysOf(pack) - this.stock.namesOf(pack).length;
  }

  #neededIn({ id, facts }: Stocked): number {
    return Math.min(facts!.size, PACK_OVERHEAD + this.needs.bytesIn(id));
  }

  /**
   * Repacks the deadest pack first, until no more than `waste` is dead or `REPACK_LIMIT` is reached.
   * Bad copies that were replaced count as dead.
   */
  async #chooseRepackings(): Promise<void> {
    const { stock } = this, allowed = stock.agent.policy.reclaim.waste;
    const candidates = this.#shrinkable.map((pack) => {
      const needed = this.#neededIn(pack), held = this.#keysOf(pack) * pack.facts!.size;
      const waste = Math.max(0, held - needed * stock.namesOf(pack).length);
      return { pack, needed, waste, share: waste / held || 0 };
    }).sort((a, b) => b.share - a.share);
    let dead = candidates.reduce((sum, { waste }) => sum + waste, 0), added = this.#addedBytes();
    for (const { pack, needed, waste, share } of candidates) {
      const isMet = dead <= allowed * (dead + this.#neededBytes);
      if (share < LEAST_GAIN || isMet && share <= MOSTLY || allowed === 1) break;
      if (!this.#mayRepack(pack, needed)) continue;
      const adds = needed * stock.namesOf(pack).length, chosen = this.repackings.length;
      // The first may be of any size, or a large pack would never be repacked.
      if (added > 0 && added + adds > REPACK_LIMIT * this.#neededBytes) this.postponed.push(pack);
      else {
        await this.#attempt(pack, () => this.#measureOrThaw(pack, needed));
        if (this.repackings.length === chosen) continue;
        added += adds;
      }
      dead -= waste;
    }
  }

  /** What earlier passes have added by editions whose predecessors stay beyond this pass. */
  #addedBytes(): number {
    const leaving = new Set(this.dead.filter(this.judging.isDue).map(({ pack }) => pack));
    return this.#successions.entries()
      .filter(([, earlier]) => earlier.some((pack) => !leaving.has(pack)))
      .reduce((sum, [latest]) => sum + latest.facts!.size * latest.locations.length, 0);
  }

  #measureOrThaw(pack: Stocked, needed: number): Promise<void> {
    return this.#measure(pack, needed).catch((e) => {
      if (!isColdFailure(e) || !this.judging.fetchesAll || this.#young.has(pack)) throw e;
      // Its manifest is cold too. Repacking orders the thaw, and the next pass measures it.
      this.repackings.push({ editions: [pack], bytes: needed });
    });
  }

  #mayRepack(pack: Stocked, needed: number): boolean {
    const { stock, judging: { now, fetchesAll } } = this, names = stock.namesOf(pack);
    const sources = names.filter((name) => stock.copies.isVerified(name, pack.record));
    const isLean = needed > (1 - LEAST_GAIN) * (pack.record!.leanAt ?? Infinity) &&
      this.#spareKeysOf(pack) <= 0;
    return !isLean && names.every((name) => stock.paidUntil(pack, name, now) <= now) &&
      sources.some((name) => fetchesAll || isAtHand(stock.agent.targets.get(name)!));
  }

  /** By the manifest, since the estimate knows neither long names nor files with equal contents. */
  async #measure(pack: Stocked, estimate: number): Promise<void> {
    await this.needs.addFilesIn(pack.id);
    const needed = this.needs.contentsIn(pack.id), { entries } = await this.stock.manifestOf(pack);
    const dead = entries.filter(({ piece }) => !needed.has(contentsOf(piece)));
    if (this.#young.has(pack)) {
      // An edition has equal contents once.
      const distinct = new Set(entries.map(({ piece }) => contentsOf(piece)));
      if (dead.length > 0 || distinct.size < entries.length) return;
    }
    const sum = (all: typeof entries) => all.reduce((n, { piece }) => n + spaceOf(piece), 0);
    const bytes = Math.round(pack.facts!.size * (1 - sum(dead) / (PACK_OVERHEAD + sum(entries))));
    const gain = 1 -
      bytes * this.stock.namesOf(pack).length / (this.#keysOf(pack) * pack.facts!.size);
    if (gain < LEAST_GAIN || dead.length === entries.length) this.lean.push([pack, estimate]);
    else this.repackings.push({ editions: [pack], bytes });
  }
}
