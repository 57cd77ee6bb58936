/**
 * Reads from the copies of packs for many users at once, who take turns at each target.
 *
 * Invariant: unless the administrator has allowed it, no user reads from tape or orders a thaw. Here the
 * rules and allowances of staging do not apply, and one `grep -r` could ask for all of the archive.
 */

import type { ReadingEnv } from "../base/env.ts";
import { TargetError } from "../base/errors.ts";
import { FairSlots } from "../base/fair_slots.ts";
import type { Target } from "../base/target.ts";
import type { Piece } from "../pack/manifest.ts";
import { Fetcher, type ReadCopy, type Via } from "../read/fetch.ts";
import { dataSpan } from "../read/piece.ts";
import { orderThaw } from "../read/thaw.ts";
import { ListedCopies } from "../restore/listed_copies.ts";
import type { Views } from "./views.ts";

export interface Allowed {
  readonly tape?: boolean | undefined;
  readonly thaw?: boolean | undefined;
}

/** Of each target. One of them is kept for a user who has no other; so on tape each user has one. */
const SLOTS = 6, TAPE_SLOTS = 2;

export class CopyReader {
  /** By the name of the target. */
  readonly #slots = new Map<string, FairSlots>();
  readonly #copies: ListedCopies;

  constructor(private readonly env: ReadingEnv, views: Views, private readonly allowed: Allowed) {
    for (const { name, readCost } of env.targets.values()) {
      this.#slots.set(name, new FairSlots(readCost === "cartridge" ? TAPE_SLOTS : SLOTS));
    }
    this.#copies = new ListedCopies(
      env,
      views.current.inventory.sources.archive,
      (work) => views.use(({ inventory }) => work(inventory)),
      (damage) => env.monitor.log(`warning: ${damage}: run \`scoutfs archive verify\``),
    );
  }

  #requireAllowed({ name, readCost }: Target): void {
    if (readCost !== "cartridge" || this.allowed.tape) return;
    throw new TargetError(name, "unavailable", "the mount reads tapes only with --tape");
  }

  /** Throws what `read` would, if that is known without reading. */
  requireCopy(ino: number, piece: Piece): Promise<void> {
    const fetcher = new Fetcher(this.env, this.#copies, ino);
    const check = (target: Target) => Promise.try(() => this.#requireAllowed(target));
    return fetcher.fromCopies(piece, dataSpan, check);
  }

  /** As `Fetcher.fromCopies`. */
  read<T>(
    ino: number,
    uid: number,
    piece: Piece,
    read: ReadCopy<T>,
    ofAnyVersion = false,
  ): Promise<T> {
    const via: Via = (target, _key, _span, work) => {
      this.#requireAllowed(target);
      return this.#slots.get(target.name)!.run(work, uid, true);
    };
    return new Fetcher(this.env, this.#copies, ino, via).fromCopies(
      piece,
      dataSpan,
      read,
      ofAnyVersion,
    )
      .catch((e) => this.allowed.thaw ? orderThaw(this.env, e) : Promise.reject(e));
  }
}
