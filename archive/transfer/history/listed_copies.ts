/**
 * Tells the search in read/fetch.ts where the copies of packs are, based on the catalog and the
 * targets' listings. It needs no volume, and records nothing.
 */

import type { ReadingEnv } from "../../base/env.ts";
import { DamageError, isTargetFailure } from "../../base/errors.ts";
import { firstReadable } from "../../base/first_readable.ts";
import { Outages } from "../../base/outages.ts";
import { byReadCost, type Target } from "../../base/target.ts";
import { Editions } from "../../stored/copies/editions.ts";
import { type CopyLocation, packsOn } from "../../stored/copies/listing.ts";
import type { KnownCopies } from "../read/fetch.ts";
import type { Inventory } from "./inventory.ts";

/**
 * The least time for which a failed target is tried last. Also the time for which a listing is
 * cached.
 */
const SHUNNED_MS = 60_000;
const MOST_REMEMBERED = 4096;

export type UseInventory = <T>(work: (inventory: Inventory) => Promise<T>) => Promise<T>;

export class ListedCopies implements KnownCopies {
  readonly editions: Editions;
  readonly #outages = new Outages(SHUNNED_MS);
  /** The copies that were found damaged, each as "TARGET KEY". */
  readonly #damaged = new Set<string>();
  /**
   * Caches each target's last listing, so that the files of a lost pack do not each list the
   * targets.
   */
  readonly #listings = new WeakMap<
    Target,
    { pack: string; at: number; found: [string, string][] }
  >();

  /** `onDamage` is called for a damaged copy, unless `#damaged` already holds that copy. */
  constructor(
    private readonly env: Pick<ReadingEnv, "clock">,
    archive: string,
    private readonly use: UseInventory,
    private readonly onDamage: (message: string, isOnlyCopy: boolean) => void,
  ) {
    this.editions = new Editions(archive);
  }

  async read<T>(
    pack: string,
    read: (copy: CopyLocation) => Promise<T>,
    only?: readonly CopyLocation[],
  ): Promise<T> {
    const { clock } = this.env, copies = await this.use((known) => this.#ranked(known, pack, only));
    return await firstReadable(copies, async (copy) => {
      const { target, key } = copy, began = clock.monotonic();
      try {
        return await read(copy);
      } catch (e) {
        this.#outages.note(target, e, began, clock.monotonic());
        // A missing copy counts as damage: it was listed, so it has been reclaimed or lost since.
        const isGone = isTargetFailure(e, "missing");
        if (!(e instanceof DamageError) && !isGone) throw e;
        const why = isGone ? "it is missing" : (e as Error).message;
        const message = `target ${target.name}: ${key}: ${why}`, name = `${target.name} ${key}`;
        if (!this.#damaged.has(name)) this.onDamage(message, copies.length === 1);
        if (this.#damaged.size === MOST_REMEMBERED) this.#damaged.clear();
        this.#damaged.add(name);
        throw new DamageError(message);
      }
    });
  }

  /**
   * Returns the pack's copies, the best first: on a target that answers, not known to be bad, and
   * cheap to read.
   */
  async #ranked({ packs, sources }: Inventory, pack: string, only?: readonly CopyLocation[]) {
    await packs.locate(pack);
    const { locations, copies: recorded } = packs.get(pack), now = this.env.clock.monotonic();
    if (only === undefined && locations.length === 0) {
      const which = packs.isListComplete ? "no target" : "none of the targets that were read";
      throw new DamageError(`${which} has pack ${pack}`);
    }
    const rank = ({ target, key }: CopyLocation) => {
      if (this.#outages.has(target, now)) return 3;
      if (this.#damaged.has(`${target.name} ${key}`)) return 2;
      const source = sources.usable.find((source) => source.target === target);
      const copy = recorded.get(source?.labelling.label?.target ?? "");
      return +(copy !== undefined && (copy.key !== key || copy.state === "bad"));
    };
    return (only ?? locations).toSorted((a, b) =>
      rank(a) - rank(b) || byReadCost(a.target, b.target)
    );
  }

  async list(target: Target, pack: string): Promise<[string, string][]> {
    const last = this.#listings.get(target), at = this.env.clock.monotonic();
    if (last?.pack === pack && at - last.at < SHUNNED_MS) return last.found;
    // Skip a target that `--from` leaves out, or whose label belongs to another archive.
    const isUsable = await this.use(({ sources }) =>
      Promise.resolve(sources.usable.some((source) => source.target.name === target.name))
    );
    const found = isUsable ? await Array.fromAsync(packsOn(target, pack)) : [];
    this.#listings.set(target, { pack, at, found });
    return found;
  }

  /**
   * Whether the target should have the pack. Always true for a target with `ignore_writes`, because
   * its listing hides some objects.
   */
  isExpected(target: Target, pack: string): Promise<boolean> {
    return this.use(({ packs }) =>
      Promise.resolve(
        target.unfiltered !== undefined ||
          packs.get(pack).locations.some((copy) => copy.target === target),
      )
    );
  }

  piecesOf(ino: number) {
    return this.use(({ index }) => Promise.resolve(index.piecesOf(ino)));
  }
}
