/** What the targets have at one moment, by their bytes alone: no record of the volume is asked. */

import { Buffer } from "node:buffer";
import { contentsOf, stemOf } from "../../../../archive/stored/pack/editions.ts";
import { packOfKey, type Piece } from "../../../../archive/stored/pack/manifest.ts";
import { stampForStaging } from "../../../../archive/stored/state/stamp.ts";
import type { Node } from "../../model/disk.ts";
import type { ModelPlace } from "../../model/target.ts";
import { dataOf, piecesIn } from "../audit.ts";
import type { Version } from "./versions.ts";

interface Held {
  /** The same for all editions of its pack. */
  readonly stem: string;
  readonly pack: string;
  readonly path: string;
  readonly data: Uint8Array;
  /** Of its piece, as `piecesInPoints` gives it. */
  readonly name: string;
  /** Reading it takes no cartridge and no thaw. */
  readonly isAtHand: boolean;
}

const isPartOf = ({ bytes }: Version, offset: number, { data }: Held): boolean =>
  Buffer.compare(data, bytes.subarray(offset, offset + data.length)) === 0;

export class Holdings {
  /** By their offset in their file. */
  readonly #pieces = new Map<number, Held[]>();

  /** Of all good members. */
  readonly #contents = new Set<string>();

  /** `asIf`: for some packs, the bytes to take in place of those that they have. */
  constructor(places: readonly ModelPlace[], asIf = new Map<Uint8Array, Uint8Array>()) {
    for (const place of places) {
      const isAtHand = !place.isCold && !place.isTape;
      for (const key of place.packs()) {
        const pack = place.objects.get(key)!;
        for (const stored of piecesIn(asIf.get(pack) ?? pack, packOfKey(key)!)) {
          const { offset, pack, length, table } = stored.piece, step = table?.chunkBytes ?? length;
          this.#contents.add(contentsOf(stored.piece));
          // A later version can share any of a piece's chunks.
          for (let at = 0; at < length; at += step) {
            const data = dataOf(stored).subarray(at, at + step);
            const held = {
              stem: stemOf(pack),
              pack,
              path: stored.path,
              data,
              name: stored.name,
              isAtHand,
            };
            this.#pieces.set(offset + at, [...this.#pieces.get(offset + at) ?? [], held]);
          }
        }
      }
    }
  }

  /** Whether all of the version lies in packs, whichever they are. */
  has(version: Version): boolean {
    return this.#has(version, () => true, 0, version.bytes.length);
  }

  /** Those under which its beginning was copied. */
  pathsOf(version: Version): Set<string> {
    return new Set(this.#at(version, 0).map(({ path }) => path));
  }

  /** For the message of a failure. */
  describe(version: Version): string {
    const held = this.#at(version, 0).map(({ stem, path, data }) =>
      `${stem} ${path} ${data.length}`
    );
    return `${version.bytes.length} bytes begin in ${held.join(", ")}`;
  }

  /** Whether the file's own stamp leads to all of the version. */
  canStage(node: Node, version: Version): boolean {
    const stamp = stampForStaging(node);
    return stamp?.size === version.bytes.length &&
      stamp.pieces.every((piece) => this.hasPiece(version, piece));
  }

  /** Whether some of the version exists only as chunks of other versions. */
  isScattered(node: Node, version: Version): boolean {
    return this.#brokenPieces(node, version).length > 0 && this.has(version);
  }

  /** Whether those chunks lie at hand in the pieces `kept`, where the manual says that they are found. */
  canGather(node: Node, version: Version, kept: ReadonlySet<string>): boolean {
    const counts = ({ name, isAtHand }: Held) => isAtHand && kept.has(name);
    return this.#brokenPieces(node, version)
      .every(({ offset, length }) => this.#has(version, counts, offset, offset + length));
  }

  #brokenPieces(node: Node, version: Version): Piece[] {
    return stampForStaging(node)?.pieces.filter((piece) =>
      !this.hasPiece(version, piece) && !this.#contents.has(contentsOf(piece))
    ) ?? [];
  }

  /** Whether a piece of a stamp leads to its part of the version. */
  hasPiece(version: Version, { offset, length, pack }: Piece): boolean {
    return this.#has(version, ({ stem }) => stem === stemOf(pack), offset, offset + length);
  }

  /** Whether another pack, or another edition, has the beginning of the piece too. */
  hasBeside(version: Version, { offset, pack }: Piece): boolean {
    return this.#at(version, offset).some((held) => held.pack !== pack);
  }

  /** Each offset is looked at once: many packs can have the same chunk. */
  #has(version: Version, counts: (held: Held) => boolean, from: number, to: number): boolean {
    const reached = new Set([from]);
    for (const offset of reached) {
      for (const held of offset < to ? this.#at(version, offset) : []) {
        if (counts(held)) reached.add(offset + held.data.length);
      }
    }
    return reached.has(to);
  }

  #at(version: Version, offset: number): Held[] {
    return this.#pieces.get(offset)?.filter((piece) => isPartOf(version, offset, piece)) ?? [];
  }
}
