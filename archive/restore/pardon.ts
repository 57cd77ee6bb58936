/**
 * Keeps reclaiming away from the packs of a restore.
 *
 * Invariant: a file is made only while its packs' pardon is younger than the grace that any new
 * sentence has. From then on the file itself keeps them.
 */

import { ENOENT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { unreadable } from "../base/first_readable.ts";
import { hasObject } from "../catalog/objects.ts";
import type { Piece } from "../pack/manifest.ts";
import { Condemned, shortGraceMs } from "../state/condemned.ts";
import type { Archive } from "../state/home.ts";
import { PackRecords } from "../state/pack_records.ts";
import { inFlight } from "../base/in_flight.ts";
import type { KnownPacks } from "./known_packs.ts";
import type { Tell } from "./results.ts";

/** Within one grace. */
const RENEWALS = 4;

export class Pardon {
  /** Packs for which it came too late. */
  readonly missed = new Set<string>();
  readonly #used = new Set<string>();
  #renewal = { at: 0, done: Promise.resolve() };

  constructor(
    private readonly archive: Archive,
    private readonly packs: KnownPacks,
    private readonly ids: ReadonlySet<string>,
  ) {}

  renew(): Promise<void> {
    this.#renewal = { at: this.archive.clock.now(), done: this.#pardon() };
    return this.#renewal.done;
  }

  /** Before a file is made of them. */
  async require(pieces: readonly Piece[]): Promise<void> {
    await (this.#isStale ? this.renew() : this.#renewal.done);
    const missed = pieces.find(({ pack }) => this.missed.has(pack));
    if (missed) {
      throw new FsError(ENOENT, `pack ${missed.pack} is being reclaimed: run the restore again`);
    }
    for (const { pack } of pieces) this.#used.add(pack);
  }

  /** A process can stand still between its check and a file. */
  async finish(tell: Tell): Promise<void> {
    if (this.#isStale) await this.renew();
    for (const id of this.missed.intersection(this.#used)) {
      const message =
        `pack ${id} was reclaimed during the restore: run \`scoutfs archive reclaim\`` +
        ", which finds its files if they were repacked";
      tell({ kind: "damage", path: null, message });
    }
  }

  get #isStale(): boolean {
    const { clock, policy } = this.archive;
    return Math.abs(clock.now() - this.#renewal.at) >= shortGraceMs(policy) / RENEWALS;
  }

  async #pardon(): Promise<void> {
    const records = new PackRecords(this.archive);
    for (const id of await new Condemned(this.archive).pardon(this.ids)) this.missed.add(id);
    // A removal that has ended since the packs were listed has left no trace in the volume.
    await inFlight(8, this.ids, async (id) => {
      if (await records.get(id) === null && await this.#hasVanished(id)) this.missed.add(id);
    });
  }

  async #hasVanished(id: string): Promise<boolean> {
    const { locations } = this.packs.get(id);
    for (const { target, key } of locations) {
      if (await hasObject(target, key).catch(unreadable) !== false) return false;
    }
    return locations.length > 0;
  }
}
