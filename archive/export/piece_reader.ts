/**
 * Reads the pieces of a schedule from the copies that the targets list.
 *
 * Invariants:
 * - One request is open at a time, so that one tape drive is enough.
 * - A copy that has failed is tried last for the rest of its pack.
 */

import type { Range } from "../../fs/live/volume.ts";
import { ColdError, DamageError, TargetError } from "../base/errors.ts";
import { firstReadable } from "../base/first_readable.ts";
import { readChecked, tapesOf } from "../base/media.ts";
import { byReadCost, readRange, type Target } from "../base/target.ts";
import type { CopyLocation } from "../copies/listing.ts";
import { orderThaw } from "../read/thaw.ts";
import type { Piece } from "../pack/manifest.ts";
import type { Reading } from "../restore/inventory.ts";
import type { KnownPacks } from "../restore/known_packs.ts";
import { ForwardReader } from "./forward_reader.ts";
import type { Read, Schedule, TapePosition } from "./schedule.ts";
import { type Fetched, fetchPiece, type FromCopies, readRanges } from "../read/piece.ts";

interface Copy extends CopyLocation {
  /** Why it cannot be read at all. It is not asked again for each file. */
  obstacle?: TargetError;
  isDamaged?: true;
}

/** Of the first copy on tape. Even if it is not read first, the others may turn out to be cold. */
export function tapePositionOf(packs: KnownPacks, pack: string): TapePosition | null {
  for (const { target, key } of packs.get(pack).locations) {
    const place = tapesOf(target)?.placeOf(key);
    if (place) return { cartridge: `${target.name} ${place.barcode}`, file: place.file };
  }
  return null;
}

export class PieceReader implements AsyncDisposable {
  #pack: { id: string; copies: Copy[] } | null = null;
  #reader: ForwardReader | null = null;
  /** Targets whose last answer was that they are away. */
  readonly #away = new Set<Target>();
  /** By target and barcode: whether the cartridge is in its library. */
  readonly #atHand = new Map<string, boolean>();

  constructor(
    private readonly reading: Reading,
    private readonly packs: KnownPacks,
    private readonly schedule: Schedule,
  ) {}

  /** As `fetchPiece`. */
  read<T>(read: Read, use: (fetched: Fetched) => Promise<T>): Promise<T> {
    const { piece } = read;
    const from: FromCopies = (_span, readCopy) =>
      this.#fromCopies(piece, async ({ target, key }) => {
        if (this.#reader?.target !== target) await this.#endRequest();
        const reader = this.#reader ??= new ForwardReader(target);
        reader.aheadTo = () => this.schedule.endOfRun(read);
        return await readCopy(reader, key, piece);
      });
    return fetchPiece(from, this.reading.env.hashers, piece, use);
  }

  /** Where the piece has data. It reads only the map, and nothing of a piece without holes. */
  async rangesOf(piece: Piece): Promise<Range[]> {
    if (piece.map === undefined) return [{ offset: 0, length: piece.length }];
    await this.#endRequest();
    return await this.#fromCopies(piece, ({ target, key }) => readRanges(target, key, piece));
  }

  /** Throws if the piece's pack is lost, cold or out of its library. It loads no cartridge. */
  requireAtHand(piece: Piece): Promise<void> {
    return this.#fromCopies(piece, async ({ target, key }) => {
      if (target.isCold) await readRange(target, key, { offset: 0, length: 1 });
    });
  }

  async #fromCopies<T>({ pack }: Piece, read: (copy: Copy) => Promise<T>): Promise<T> {
    const { env, mayThaw } = this.reading;
    env.signal.throwIfAborted();
    if (this.#pack?.id !== pack) this.#pack = { id: pack, copies: await this.#copiesOf(pack) };
    const { copies } = this.#pack;
    try {
      return await firstReadable([...copies], async (copy) => {
        if (copy.obstacle !== undefined) throw copy.obstacle;
        try {
          const result = await readChecked(
            copy.target,
            copy.key,
            () =>
              read(copy).catch(async (e: unknown) => {
                await this.#endRequest();
                throw e;
              }),
          );
          this.#away.delete(copy.target);
          return result;
        } catch (e) {
          copies.push(...copies.splice(copies.indexOf(copy), 1));
          throw this.#noteFailure(copy, e);
        }
      });
    } catch (e) {
      if (!(e instanceof ColdError) || !mayThaw) throw e;
      const outcome: unknown = await orderThaw(env, e).catch((outcome) => outcome);
      for (const copy of copies) {
        if (copy.obstacle?.kind === "cold" && outcome instanceof TargetError) {
          copy.obstacle = outcome;
        }
      }
      throw outcome;
    }
  }

  /** Returns the failure as it is to be reported. */
  #noteFailure(copy: Copy, e: unknown): unknown {
    const { target, key } = copy;
    if (e instanceof TargetError) {
      copy.obstacle = e;
      if (e.kind === "unavailable") this.#away.add(target);
    }
    if (!(e instanceof DamageError)) return e;
    const message = `target ${target.name}: ${key}: ${e.message}`;
    if (!copy.isDamaged && this.#pack!.copies.length > 1) {
      this.reading.tell({ kind: "note", path: null, message: `${message}: trying another copy` });
    }
    copy.isDamaged = true;
    return new DamageError(message);
  }

  /** The best first: on a target that answers, not known to be bad, and cheap to read. */
  async #copiesOf(pack: string): Promise<Copy[]> {
    const { locations, copies: recorded } = this.packs.get(pack), copies: Copy[] = [];
    if (locations.length === 0) throw this.#absenceOf(pack);
    for (const location of locations) {
      const obstacle = await this.#missingCartridge(location);
      copies.push(obstacle === null ? { ...location } : { ...location, obstacle });
    }
    const isBad = ({ target, key }: Copy) => {
      const source = this.reading.sources.usable.find((source) => source.target === target);
      const copy = recorded.get(source?.labelling.label?.target ?? "");
      return copy !== undefined && (copy.key !== key || copy.state === "bad");
    };
    const rank = (copy: Copy) => this.#away.has(copy.target) ? 2 : +isBad(copy);
    return copies.sort((a, b) => rank(a) - rank(b) || byReadCost(a.target, b.target));
  }

  #absenceOf(pack: string): DamageError {
    const which = this.packs.isListComplete ? "no target" : "none of the targets that were read";
    return new DamageError(`${which} has pack ${pack}`);
  }

  async #missingCartridge({ target, key }: CopyLocation): Promise<TargetError | null> {
    const tapes = tapesOf(target), barcode = tapes?.placeOf(key)?.barcode;
    if (barcode === undefined) return null;
    const cartridge = `${target.name} ${barcode}`;
    try {
      if (!this.#atHand.has(cartridge)) this.#atHand.set(cartridge, await tapes!.isAtHand(barcode));
    } catch (e) {
      if (e instanceof TargetError) return e;
      throw e;
    }
    if (this.#atHand.get(cartridge)) return null;
    return new TargetError(target.name, "unavailable", `cartridge ${barcode} is not at hand`);
  }

  async #endRequest(): Promise<void> {
    const reader = this.#reader;
    this.#reader = null;
    await reader?.[Symbol.asyncDispose]();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#endRequest();
  }
}
