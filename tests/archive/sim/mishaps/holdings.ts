/** What the targets have at one moment, by their bytes alone: no record of the volume is asked. */

import { Buffer } from "node:buffer";
import { stemOf } from "../../../../archive/pack/editions.ts";
import { packOfKey } from "../../../../archive/pack/manifest.ts";
import { stampForStaging } from "../../../../archive/state/stamp.ts";
import type { Node } from "../../model/disk.ts";
import type { ModelPlace } from "../../model/target.ts";
import { dataOf, piecesIn } from "../audit.ts";
import type { Version } from "./versions.ts";

interface Held {
  /** The same for all editions of its pack. */
  readonly stem: string;
  readonly data: Uint8Array;
}

const isPartOf = ({ bytes }: Version, offset: number, { data }: Held): boolean =>
  Buffer.compare(data, bytes.subarray(offset, offset + data.length)) === 0;

export class Holdings {
  /** By their offset in their file. */
  readonly #pieces = new Map<number, Held[]>();

  /** `asIf`: for some packs, the bytes to take in place of those that they have. */
  constructor(places: Record<string, ModelPlace>, asIf = new Map<Uint8Array, Uint8Array>()) {
    for (const place of Object.values(places)) {
      for (const key of place.packs()) {
        const pack = place.objects.get(key)!;
        for (const stored of piecesIn(asIf.get(pack) ?? pack, packOfKey(key)!)) {
          const { offset, pack } = stored.piece;
          if (!this.#pieces.has(offset)) this.#pieces.set(offset, []);
          this.#pieces.get(offset)!.push({ stem: stemOf(pack), data: dataOf(stored) });
        }
      }
    }
  }

  /** Whether all of the version lies in packs, whichever they are. */
  has(version: Version, offset = 0): boolean {
    return offset === version.bytes.length ||
      this.#at(version, offset).some(({ data }) => this.has(version, offset + data.length));
  }

  /** Whether the file's own stamp leads to all of the version. */
  canStage(node: Node, version: Version): boolean {
    const stamp = stampForStaging(node);
    return stamp?.size === version.bytes.length &&
      stamp.pieces.every(({ offset, length, pack }) =>
        this.#at(version, offset).some((p) => p.stem === stemOf(pack) && p.data.length === length)
      );
  }

  #at(version: Version, offset: number): Held[] {
    return this.#pieces.get(offset)?.filter((piece) => isPartOf(version, offset, piece)) ?? [];
  }
}
