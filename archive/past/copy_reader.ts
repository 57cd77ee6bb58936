/**
 * Reads from the copies of packs for many users at once, who take turns at each target.
 *
 * Invariant: unless the administrator has allowed it, no user reads from tape or orders a thaw. Here the
 * rules and allowances of staging do not apply, and one `grep -r` could ask for all of the archive.
 */

import type { ReadingEnv } from "../base/env.ts";
import { ColdError, DamageError, TargetError } from "../base/errors.ts";
import { FairSlots } from "../base/fair_slots.ts";
import { firstReadable } from "../base/first_readable.ts";
import { readChecked } from "../base/media.ts";
import { byReadCost, type Target } from "../base/target.ts";
import type { CopyLocation } from "../copies/listing.ts";
import { orderThaw } from "../read/thaw.ts";

export interface Allowed {
  readonly tape?: boolean | undefined;
  readonly thaw?: boolean | undefined;
}

/** Of each target. One of them is kept for a user who has no other; so on tape each user has one. */
const SLOTS = 6, TAPE_SLOTS = 2;
/** For so long after a failure, a target is tried last. */
const SHUNNED_MS = 60_000;

export class CopyReader {
  readonly #slots = new Map<Target, FairSlots>();
  readonly #failedAt = new Map<Target, number>();

  constructor(private readonly env: ReadingEnv, private readonly allowed: Allowed) {
    for (const target of env.targets.values()) {
      this.#slots.set(target, new FairSlots(target.readCost === "cartridge" ? TAPE_SLOTS : SLOTS));
    }
  }

  /** Why the copy is not read, if so. */
  #refusalOf({ target }: CopyLocation): TargetError | null {
    if (target.readCost !== "cartridge" || this.allowed.tape) return null;
    return new TargetError(target.name, "unavailable", "the mount reads tapes only with --tape");
  }

  /** Throws what `read` would, if that is known without a request. */
  requireAllowed(copies: readonly CopyLocation[]): void {
    if (copies.every((copy) => this.#refusalOf(copy) !== null)) throw this.#refusalOf(copies[0]);
  }

  /** Calls `read` with one copy after another until it returns. Fails as `firstReadable` does. */
  async read<T>(
    copies: readonly CopyLocation[],
    uid: number,
    read: (copy: CopyLocation) => Promise<T>,
  ): Promise<T> {
    const now = this.env.clock.now();
    const rank = ({ target }: CopyLocation) =>
      +(Math.abs(now - (this.#failedAt.get(target) ?? -Infinity)) < SHUNNED_MS);
    const ranked = copies.toSorted((a, b) => rank(a) - rank(b) || byReadCost(a.target, b.target));
    try {
      return await firstReadable(ranked, (copy) => this.#readCopy(copy, uid, read));
    } catch (e) {
      if (!(e instanceof ColdError) || !this.allowed.thaw) throw e;
      return await orderThaw(this.env, e);
    }
  }

  async #readCopy<T>(copy: CopyLocation, uid: number, read: (copy: CopyLocation) => Promise<T>) {
    const { target, key } = copy, { clock, monitor } = this.env, refusal = this.#refusalOf(copy);
    if (refusal !== null) throw refusal;
    try {
      return await this.#slots.get(target)!.run(
        () => readChecked(target, key, () => read(copy)),
        uid,
        true,
      );
    } catch (e) {
      if (e instanceof TargetError && e.kind === "unavailable") {
        this.#failedAt.set(target, clock.now());
      }
      if (!(e instanceof DamageError)) throw e;
      const message = `target ${target.name}: ${key}: ${e.message}`;
      monitor.log(`warning: ${message}: run \`scoutfs archive verify\``);
      throw new DamageError(message);
    }
  }
}
