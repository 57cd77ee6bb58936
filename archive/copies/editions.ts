/**
 * Finds a piece in another edition of its pack (archive/pack/editions.ts), for staging, restoring and
 * reclaiming alike.
 *
 * Invariant: only the manifests on the targets decide. The volume may have no record of an edition,
 * as after a snapshot was put back.
 */

import { DamageError, obstacleAmong, TargetError } from "../base/errors.ts";
import { unreadable } from "../base/first_readable.ts";
import type { Tables } from "../base/tables.ts";
import { contentsOf, movedTo } from "../pack/editions.ts";
import type { Piece } from "../pack/manifest.ts";
import { type ListedPack, readListedManifest } from "./listing.ts";

/** Remembers manifests, which never change. */
export interface ManifestCache {
  /** Null: the pack has no such contents. Undefined: its manifest is not remembered. */
  get(pack: string, contents: string): Piece | null | undefined;
  set(pack: string, pieces: ReadonlyMap<string, Piece>): void;
}

/** Keeps only the last manifest: files that are staged together are sorted by pack. */
export class LastManifest implements ManifestCache {
  #last: { pack: string; pieces: ReadonlyMap<string, Piece> } | null = null;

  get(pack: string, contents: string): Piece | null | undefined {
    return this.#last?.pack === pack ? this.#last.pieces.get(contents) ?? null : undefined;
  }

  set(pack: string, pieces: ReadonlyMap<string, Piece>): void {
    this.#last = { pack, pieces };
  }
}

/** Keeps all manifests, in the spool: a restore goes from pack to pack in the order of the tree. */
export class SpooledManifests implements ManifestCache {
  readonly #packs = new Set<string>();

  constructor(private readonly tables: Tables) {
    tables.define(`CREATE TABLE editions (pack TEXT, contents TEXT, piece TEXT,
      PRIMARY KEY (pack, contents)) WITHOUT ROWID`);
  }

  get(pack: string, contents: string): Piece | null | undefined {
    if (!this.#packs.has(pack)) return undefined;
    const sql = "SELECT piece FROM editions WHERE pack = ? AND contents = ?";
    return JSON.parse(this.tables.one<{ piece: string }>(sql, pack, contents)?.piece ?? "null");
  }

  set(pack: string, pieces: ReadonlyMap<string, Piece>): void {
    const sql = "INSERT OR IGNORE INTO editions VALUES (?, ?, ?)";
    for (const [contents, piece] of pieces) {
      this.tables.run(sql, pack, contents, JSON.stringify(piece));
    }
    this.#packs.add(pack);
  }
}

export class Editions {
  /** So that a manifest which cannot be read is asked for once, and not for each file. */
  readonly #failures = new WeakMap<ListedPack, TargetError | DamageError>();

  constructor(
    private readonly archive: string,
    private readonly cache: ManifestCache = new LastManifest(),
  ) {}

  /** The pieces that an edition holds, by their `contentsOf`. */
  async piecesOf(edition: ListedPack): Promise<Map<string, Piece>> {
    const { entries } = (await readListedManifest(edition, this.archive)).manifest;
    return new Map(entries.map(({ piece }) => [contentsOf(piece), piece]));
  }

  /**
   * Returns the same contents in the first of `editions` that has them, or null if none does. Throws a
   * TargetError instead of returning null while some manifest cannot be read.
   */
  async find(piece: Piece, editions: readonly ListedPack[]): Promise<Piece | null> {
    const contents = contentsOf(piece), obstacles: TargetError[] = [];
    for (const edition of editions) {
      let found = this.cache.get(edition.id, contents);
      if (found === undefined && !this.#failures.has(edition)) {
        try {
          const pieces = await this.piecesOf(edition);
          this.cache.set(edition.id, pieces);
          found = pieces.get(contents);
        } catch (e) {
          this.#failures.set(edition, unreadable(e) as TargetError | DamageError);
        }
      }
      if (found) return movedTo(piece, found);
      const failure = this.#failures.get(edition);
      if (failure instanceof TargetError) obstacles.push(failure);
    }
    const obstacle = obstacleAmong(obstacles);
    if (obstacle !== null) throw obstacle;
    return null;
  }
}
