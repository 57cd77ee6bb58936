/** Proves that one copy of a pack still has a piece, before the other place that has it is given up. */

import type { Hashers } from "../base/hasher.ts";
import type { Readable } from "../base/target.ts";
import type { CopyLocation } from "../copies/listing.ts";
import type { Piece } from "../pack/manifest.ts";
import { dataOf, readRanges } from "./fetch.ts";

/** It reads past this host's caches. DamageError: the bytes are wrong. */
export async function readBack(
  { target, key }: CopyLocation,
  piece: Piece,
  hashers: Hashers,
  onData: (bytes: number) => void = () => {},
): Promise<void> {
  const medium: Readable = {
    read: (key, options) => target.read(key, { ...options, uncached: true }),
  };
  await readRanges(medium, key, piece);
  for await (const part of dataOf(medium, key, piece, hashers)) onData(part.length);
}
