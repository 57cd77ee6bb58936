/** Finds the pieces of a pack that was repacked in its latest edition (archive/pack/editions.ts). */

import { FsError } from "../../fs/io/errors.ts";
import { contentsOf, latestFirst, stemOf } from "../pack/editions.ts";
import { type Piece, readManifest } from "../pack/manifest.ts";
import type { KnownPack, KnownPacks } from "./known_packs.ts";
import type { Tell } from "./results.ts";
import { firstReadable } from "./sources.ts";
import type { Tables } from "../base/tables.ts";

export class Forwarding {
  /** By stem, the latest first. */
  #editions: Map<string, KnownPack[]> | null = null;
  /** Whether its manifest could be read. */
  readonly #loaded = new Map<KnownPack, boolean>();

  constructor(
    private readonly tables: Tables,
    private readonly packs: KnownPacks,
    private readonly tell: Tell,
  ) {
    tables.define(`CREATE TABLE forwarded (pack TEXT, contents TEXT, piece TEXT,
      PRIMARY KEY (pack, contents)) WITHOUT ROWID`);
  }

  /** Once the packs are listed. */
  async of(pieces: readonly Piece[]): Promise<Piece[]> {
    this.#editions ??= Map.groupBy(
      this.packs.all().filter(({ facts }) => facts?.repacked)
        .sort((a, b) => latestFirst(a.facts!, b.facts!)),
      ({ id }) => stemOf(id),
    );
    const found: Piece[] = [];
    for (const piece of pieces) found.push(await this.#latest(piece));
    return found;
  }

  async #latest(piece: Piece): Promise<Piece> {
    const { packs, tables } = this, own = packs.get(piece.pack);
    let mayBeElsewhere = false;
    for (const pack of this.#editions!.get(stemOf(piece.pack)) ?? []) {
      if (pack === own) break;
      // It may be what a failed attempt left.
      if (!packs.wasVerified(pack.id) && this.#hasVerifiedOther(piece)) continue;
      if (pack.places.length === 0) mayBeElsewhere ||= !packs.isListComplete;
      else if (!await this.#load(pack)) mayBeElsewhere = true;
      const sql = "SELECT piece FROM forwarded WHERE pack = ? AND contents = ?";
      const row = tables.one<{ piece: string }>(sql, pack.id, contentsOf(piece));
      if (row !== undefined) return JSON.parse(row.piece);
    }
    if (mayBeElsewhere && own.places.length === 0) own.isStranded = true;
    return piece;
  }

  #hasVerifiedOther({ pack }: Piece): boolean {
    const { packs } = this;
    return packs.get(pack).places.length > 0 ||
      this.#editions!.get(stemOf(pack))!.some(({ id, places }) =>
        places.length > 0 && packs.wasVerified(id)
      );
  }

  async #load(pack: KnownPack): Promise<boolean> {
    if (this.#loaded.has(pack)) return this.#loaded.get(pack)!;
    const found = await firstReadable(pack.places, ({ target, key }) => readManifest(target, key));
    this.#loaded.set(pack, !(found instanceof FsError));
    if (found instanceof FsError) {
      this.tell({ kind: "note", path: null, message: `pack ${pack.id}: ${found.message}` });
      return false;
    }
    for (const { piece } of found.entries) {
      const sql = "INSERT OR IGNORE INTO forwarded VALUES (?, ?, ?)";
      this.tables.run(sql, pack.id, contentsOf(piece), JSON.stringify(piece));
    }
    return true;
  }
}
