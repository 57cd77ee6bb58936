/**
 * Verifies a copy of a pack by reading it once from start to end. The checksums in the manifest
 * verify the files' data, and the seal (manifest.ts) verifies the headers and the manifest. However
 * damaged the input is, memory use is bounded by the size of the largest possible manifest.
 *
 * A process that has just written the pack need not compute the SHA-256 of large members again.
 * Instead it compares a faster hash, the *fingerprint* (base/hasher.ts), with the one that it
 * computed while writing. A match shows that the data is unchanged, and the seal shows that the
 * SHA-256 checksums in the manifest are unchanged.
 */

import { createHash, type Hash } from "node:crypto";
import { textOfBytes } from "../../../format/text.ts";
import { Bytes } from "../../base/bytes.ts";
import { DamageError } from "../../base/errors.ts";
import { type Hashers, inThisThread } from "../../base/hasher.ts";
import { manifestPath, MAX_MANIFEST_BYTES, scanManifest } from "./manifest.ts";
import { MAX_MAP_BYTES } from "./sparse_map.ts";
import {
  announcesList,
  announcesSparse,
  beginsWith,
  MAX_PAX_BYTES,
  paddingOf,
  parseHeader,
  TAR_BLOCK,
  TYPE_FILE,
  TYPE_PAX,
} from "./tar.ts";

/** The most pieces of files in a valid pack. Each needs a manifest line of more than 200 bytes. */
const MAX_MEMBERS = MAX_MANIFEST_BYTES / 200;

export interface ExpectedPack {
  readonly id: string;
  readonly seal: string;
  /**
   * Fingerprints of the members that this process has hashed, by their data's offset in the pack.
   */
  readonly fingerprints?: ReadonlyMap<number, string> | undefined;
  /** Called whenever a check has received more of the pack. */
  readonly onChunk?: (() => void) | undefined;
}

/** The position of a member's data in the pack, and the result of hashing that data. */
type MemberDigest =
  & { readonly at: number; readonly length: number }
  & ({ readonly sha256: string } | { readonly hasItsFingerprint: boolean });

/**
 * Returns the bytes of the manifest. Throws `DamageError` unless `chunks` are exactly the expected
 * pack.
 */
export async function checkPack(
  chunks: AsyncIterable<Uint8Array>,
  pack: ExpectedPack,
  hashers = inThisThread,
): Promise<Uint8Array> {
  const iterator = chunks[Symbol.asyncIterator](),
    next = () => iterator.next().then((one) => (pack.onChunk?.(), one));
  const bytes = new Bytes({ next });
  try {
    const seal = createHash("sha256"), seen: MemberDigest[] = [];
    const size = await readMembers(bytes, seal, pack, seen, hashers);
    const manifest = new Uint8Array(await bytes.take(atMost(size, MAX_MANIFEST_BYTES, bytes)));
    const { entries, trailer } = scanManifest(manifest, pack.id);
    const found = seal.update(manifest.subarray(0, trailer.length)).digest("hex");
    const wrongHeaders = () => new DamageError("its headers have a wrong checksum");
    if (found !== pack.seal || found !== trailer.seal) throw wrongHeaders();
    const members = seen.values();
    for (const { path, piece } of entries) {
      const data = members.next().value;
      if (data === undefined) throw wrongHeaders();
      const isRight = "sha256" in data ? data.sha256 === piece.sha256 : data.hasItsFingerprint;
      if (isRight && data.at === piece.at && data.length === piece.length) continue;
      throw new DamageError(`${path} at byte ${piece.at} has a wrong checksum`);
    }
    if (!members.next().done) throw wrongHeaders();
    const end = await bytes.take(paddingOf(size) + 2 * TAR_BLOCK);
    if (end.some(Boolean) || !await bytes.isAtEnd()) throw new DamageError("its end is damaged");
    return manifest;
  } finally {
    await iterator.return?.();
  }
}

function atMost(n: number, limit: number, { position }: Bytes): number {
  if (n <= limit) return n;
  throw new DamageError(`the member before byte ${position} is damaged`);
}

/**
 * Reads all members before the manifest, and the manifest's tar header. Returns the manifest's
 * size.
 */
async function readMembers(
  bytes: Bytes,
  seal: Hash,
  pack: ExpectedPack,
  seen: MemberDigest[],
  hashers: Hashers,
): Promise<number> {
  const last = `${manifestPath(pack.id)}\0`;
  for (let isSparse = false, isList = false, isExtended = false;;) {
    const start = bytes.position, block = await bytes.take(TAR_BLOCK);
    const { type, size } = parseHeader(block, start);
    seal.update(block);
    if (!isExtended && beginsWith(block, last)) return size;
    isExtended = type === TYPE_PAX;
    if (type !== TYPE_FILE || start === 0) {
      const body = await bytes.take(atMost(size, MAX_PAX_BYTES, bytes) + paddingOf(size));
      seal.update(body);
      isSparse = isExtended && announcesSparse(body);
      isList = isExtended && announcesList(body);
      continue;
    }
    if (isList) {
      await bytes.pass(size + paddingOf(size), (part) => seal.update(part));
      isList = false;
      continue;
    }
    const length = size - (isSparse ? await readMap(bytes, seal, size) : 0);
    atMost(seen.push(await readData(bytes, length, pack, hashers)), MAX_MEMBERS, bytes);
    if (paddingOf(size) > 0) seal.update(await bytes.take(paddingOf(size)));
    isSparse = false;
  }
}

async function readData(
  bytes: Bytes,
  length: number,
  pack: ExpectedPack,
  hashers: Hashers,
): Promise<MemberDigest> {
  const at = bytes.position, fingerprint = pack.fingerprints?.get(at);
  if (fingerprint !== undefined && hashers.beginFingerprint !== undefined) {
    using digest = hashers.beginFingerprint();
    await bytes.pass(length, (part) => digest.update(part));
    return { at, length, hasItsFingerprint: digest.finish() === fingerprint };
  }
  using hasher = hashers.begin({ length });
  await bytes.pass(length, (part) => hasher.update(part));
  return { at, length, sha256: (await hasher.finish()).sha256 };
}

/**
 * Reads a sparse member's map, and returns its length in bytes. The map is a line with the number
 * of ranges, followed by two lines for each range.
 */
async function readMap(bytes: Bytes, seal: Hash, size: number): Promise<number> {
  for (let length = TAR_BLOCK, linesLeft: number | undefined;; length += TAR_BLOCK) {
    atMost(length, Math.min(size, MAX_MAP_BYTES), bytes);
    const block = await bytes.take(TAR_BLOCK), lines = textOfBytes(block).split("\n");
    seal.update(block);
    linesLeft = (linesLeft ?? 1 + 2 * Number(lines[0])) - (lines.length - 1);
    if (linesLeft <= 0) return length;
  }
}
