/**
 * Leads files that have no good copy to a surplus pack with the same bytes. A file has one after it was
 * copied again under another rule, until that is reclaimed; the kept restore points name it.
 */

import { unreadable } from "../base/first_readable.ts";
import { Copies } from "../copies/copies.ts";
import type { Agent } from "../copies/destinations.ts";
import type { Subject } from "../copies/survey.ts";
import { contentsOf, memberOf, movedTo, stemOf } from "../pack/editions.ts";
import type { Piece } from "../pack/manifest.ts";
import { Fetcher } from "../read/fetch.ts";
import type { Inventory } from "../restore/inventory.ts";
import { replayedInventory } from "../restore/load.ts";
import { Condemned } from "../state/condemned.ts";
import { changeAll } from "../state/inodes.ts";
import { TO_COPY } from "../state/queues.ts";
import { findSources } from "../state/sources.ts";
import { restamping, stampedPieces } from "../state/stamp.ts";

/** It reads the whole catalog, but only once and only if it is used. */
export class Surplus implements Disposable {
  #inventory: Inventory | null = null;

  constructor(private readonly agent: Agent) {}

  /** Queues the files that it has led out of the pack `bad`. Returns whether there were any. */
  async rescue(bad: string, files: readonly Subject[]): Promise<boolean> {
    const { agent } = this;
    let hasRescued = false;
    for (const { info: { ino, xattrs } } of files) {
      const pieces = stampedPieces(xattrs), found = new Map<Piece, Piece>();
      for (const { piece } of pieces.filter(({ piece }) => piece.pack === bad)) {
        const other = await this.#elsewhere(ino, piece);
        if (other !== null) found.set(piece, other);
      }
      if (found.size === 0) continue;
      const { set, remove } = restamping(pieces, bad, (piece) => found.get(piece));
      await changeAll(agent.volume, [{ ino, set: [...set, TO_COPY.entry(0)], remove }]);
      hasRescued = true;
    }
    return hasRescued;
  }

  async #elsewhere(ino: number, piece: Piece): Promise<Piece | null> {
    const { agent } = this, era = (await agent.home.get("era"))!;
    const { history } = this.#inventory ??= await replayedInventory({
      env: agent,
      sources: await findSources(agent),
      tell() {},
      mayThaw: false,
    });
    const fetcher = new Fetcher(agent, await Copies.of(agent)),
      tried = new Set([stemOf(piece.pack)]);
    const earlier = history.recordsOf(era, ino).flatMap(({ xattrs }) =>
      stampedPieces(new Map(xattrs))
    );
    for (const { piece: other } of earlier) {
      const stem = stemOf(other.pack);
      if (contentsOf(other) !== contentsOf(piece) || tried.has(stem)) continue;
      tried.add(stem);
      const moved = movedTo(piece, memberOf(other));
      const failure = await fetcher.fetch(moved, async ({ data }) => {
        for await (const _ of data) agent.signal.throwIfAborted();
      }).catch(unreadable);
      if (failure !== undefined) continue;
      const tooLate = await new Condemned(agent).pardon({ has: (id) => stemOf(id) === stem });
      if (tooLate.length === 0) return moved;
    }
    return null;
  }

  [Symbol.dispose](): void {
    this.#inventory?.[Symbol.dispose]();
  }
}
