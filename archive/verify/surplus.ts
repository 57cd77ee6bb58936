/**
 * Leads files that have no good copy to any pack with the same contents. Readers find only those that
 * the index has for the file's inode (read/fetch.ts); this reads all manifests, once and only if needed.
 */

import { unreadable } from "../base/first_readable.ts";
import { Tables } from "../base/tables.ts";
import { Copies } from "../copies/copies.ts";
import type { Agent } from "../copies/destinations.ts";
import { SpooledStock } from "../copies/spooled_stock.ts";
import type { Subject } from "../copies/survey.ts";
import { contentsOf, movedTo } from "../pack/editions.ts";
import type { Piece } from "../pack/manifest.ts";
import { dataSpan, readPieceBack } from "../read/piece.ts";
import { fetcherOf } from "../read/recorded.ts";
import { Condemned } from "../state/condemned.ts";
import { changeAll } from "../state/inodes.ts";
import { TO_COPY } from "../state/queues.ts";
import { restamping, stampedPieces } from "../state/stamp.ts";
import { listableTargets } from "./reconcile.ts";

export class Surplus implements Disposable {
  #members: Tables | null = null;

  constructor(private readonly agent: Agent) {}

  /** Queues the files that it has led out of the pack `bad`. Returns whether there were any. */
  async rescue(bad: string, files: readonly Subject[]): Promise<boolean> {
    let hasRescued = false;
    for (const file of files) {
      const { ino, xattrs } = file.info, pieces = stampedPieces(xattrs);
      const found = new Map<Piece, Piece>();
      for (const { piece } of pieces.filter(({ piece }) => piece.pack === bad)) {
        const other = await this.#elsewhere(file, piece);
        if (other !== null) found.set(piece, other);
      }
      if (found.size === 0) continue;
      const { set, remove } = restamping(pieces, bad, (piece) => found.get(piece));
      await changeAll(this.agent.volume, [{ ino, set: [...set, TO_COPY.entry(0)], remove }]);
      hasRescued = true;
    }
    return hasRescued;
  }

  async #elsewhere(file: Subject, piece: Piece): Promise<Piece | null> {
    const { agent } = this, copies = await Copies.of(agent), members = await this.#read();
    const sql = "SELECT pack, at FROM members WHERE contents = ? AND pack <> ?";
    for (const place of members.all<Piece>(sql, contentsOf(piece), piece.pack)) {
      const good = await fetcherOf(agent, copies, file)
        .fromCopies(movedTo(piece, place), dataSpan, async (target, key, found) => {
          await readPieceBack({ target, key }, found, agent.hashers);
          return found;
        }).catch(unreadable);
      if (good instanceof Error) continue;
      if ((await new Condemned(agent).pardon(new Set([good.pack]))).length === 0) return good;
    }
    return null;
  }

  async #read(): Promise<Tables> {
    if (this.#members !== null) return this.#members;
    const { agent } = this, members = this.#members = new Tables(agent.spool);
    members.define(`CREATE TABLE members (contents TEXT, pack TEXT, at INT,
      PRIMARY KEY (contents, pack)) WITHOUT ROWID`);
    using spooled = new SpooledStock(agent);
    await spooled.take(await listableTargets(agent), { mayLeaveOut: true });
    for await (const editions of spooled.editions()) {
      for (const pack of editions) {
        const manifest = await spooled.stock.manifestOf(pack).catch(unreadable);
        for (const { piece } of manifest instanceof Error ? [] : manifest.entries) {
          const sql = "INSERT OR IGNORE INTO members VALUES (?, ?, ?)";
          members.run(sql, contentsOf(piece), pack.id, piece.at);
        }
      }
    }
    return members;
  }

  [Symbol.dispose](): void {
    this.#members?.[Symbol.dispose]();
  }
}
