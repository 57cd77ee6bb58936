/**
 * The one place where reclaiming and draining remove objects.
 *
 * Invariant: the target is this volume's, and the keeper has its term, just before. Either can end
 * right after the check, so callers remove only what no later owner or keeper can come to need.
 */

import { isTargetFailure, type TargetError } from "../base/errors.ts";
import { isSegmentKey } from "../catalog/documents.ts";
import { packOfKey } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import { LastStored } from "../state/last_stored.ts";
import { requireOwned } from "../state/ownership.ts";
import type { Term } from "../state/term.ts";

const KEYS_PER_OWNER_CHECK = 16;
/** After so many in a row, it is the target that lets nothing go. */
const MOST_REFUSALS = 4;

/** Gets the failure to remove an object, which then stops no other work. */
export type OnRefusal = (e: TargetError) => void;

export class Remover {
  /** The names of the targets that have let something go. */
  readonly obeyed = new Set<string>();

  constructor(readonly archive: Archive, private readonly term?: Term) {}

  async requireTerm(): Promise<void> {
    this.archive.signal.throwIfAborted();
    await this.term?.require();
  }

  /** As `remove`, but it stops at the first object that is still locked. Returns whether all are gone. */
  async removeUnlocked(
    name: string,
    keys: readonly string[],
    onRefusal?: OnRefusal,
  ): Promise<boolean> {
    try {
      return await this.remove(name, keys, onRefusal);
    } catch (e) {
      if (isTargetFailure(e, "locked")) return false;
      throw e;
    }
  }

  /**
   * In their order. Returns whether all are gone, which is always so without `onRefusal`. Only a segment
   * is passed over: without its head it is a leftover, while heads must go in order.
   */
  async remove(name: string, keys: readonly string[], onRefusal?: OnRefusal): Promise<boolean> {
    const { archive } = this, target = archive.targets.get(name)!;
    let id = "", areAllGone = true, refusals = 0;
    for (const [i, key] of keys.entries()) {
      if (i % KEYS_PER_OWNER_CHECK === 0) id = await requireOwned(archive, name);
      const last = new LastStored(archive, target, id);
      if (packOfKey(key) !== null && await last.get() === key) await last.set(null);
      await this.requireTerm();
      try {
        await target.remove(key);
        this.obeyed.add(name);
        refusals = 0;
      } catch (e) {
        if (onRefusal === undefined || !isTargetFailure(e, "unavailable")) throw e;
        onRefusal(e as TargetError);
        areAllGone = false;
        if (!isSegmentKey(key) || ++refusals === MOST_REFUSALS) break;
      }
    }
    return areAllGone;
  }
}
