/**
 * The interface that encryption (age.ts) and compression (zstd.ts) share. A codec turns an object
 * into a head followed by blocks that can be decoded independently. Codecs can be stacked. A list
 * of codecs is in decoding order, so its first codec is the one that reads the stored bytes.
 *
 * Invariant: no byte of a block is returned before the whole block has been verified.
 */

import { Bytes } from "../../../base/bytes.ts";
import { DamageError } from "../../../base/errors.ts";
import type { ByteSource } from "../../../base/target.ts";

/** The layout of one encoded object, as its head describes it. */
export interface ObjectLayout {
  /** The object's decoded size. */
  readonly size: number;
  /** The decoded size of each block. Only the last block can be shorter. */
  readonly blockBytes: number;
  readonly blocks: number;
  /**
   * Returns a block's offset in the encoded object. `startOf(blocks)` is the object's encoded size.
   */
  startOf(block: number): number;
  /** Fills `into`, which has the block's decoded size, or throws a DamageError. */
  decode(block: number, encoded: Uint8Array, into: Uint8Array): void;
}

export interface Codec {
  /** The bytes with which each encoded object begins. */
  readonly magic: Uint8Array;
  /** Returns an upper bound for the encoded size of the head and the first `decoded` bytes. */
  prefixBytes(decoded: number): number;
  /**
   * Returns a `ByteSource` with the encoded form of `source`. The result keeps reading from
   * `source`. Any temporary files that the result needs are added to `resources`.
   */
  encode(key: string, source: ByteSource, resources: DisposableStack): Promise<ByteSource>;
  /** Parses the head, and consumes exactly the head's length from `bytes`. */
  readHead(key: string, bytes: Bytes): Promise<ObjectLayout>;
}

export type ByteChunks = AsyncIterable<Uint8Array>;

/** An empty object has one empty block. */
export const blocksIn = (size: number, blockBytes: number): number =>
  Math.max(1, Math.ceil(size / blockBytes));

export const encodedSize = (layout: ObjectLayout): number => layout.startOf(layout.blocks);

/**
 * `part` and `into` are two ranges of one object, which begin at the offsets `at` and `offset`.
 * This copies the bytes that the ranges have in common from `part` to `into`.
 */
export function copyOverlap(part: Uint8Array, at: number, into: Uint8Array, offset: number): void {
  const from = Math.max(at, offset), to = Math.min(at + part.length, offset + into.length);
  if (from < to) into.set(part.subarray(from - at, to - at), from - offset);
}

/**
 * Decodes the blocks from `first` up to, but excluding, `end`. `bytes` must contain exactly these
 * blocks. The decoded blocks share one buffer, so each is valid only until the caller asks for the
 * next. The last block stays valid.
 */
export async function* decodeBlocks(
  layout: ObjectLayout,
  bytes: Bytes,
  first: number,
  end: number,
) {
  const sizeOf = (block: number) =>
    Math.min(layout.blockBytes, layout.size - block * layout.blockBytes);
  const buffer = new Uint8Array(sizeOf(first));
  const spare = end - first > 1 ? new Uint8Array(layout.blockBytes) : undefined;
  for (let block = first; block < end; block++) {
    const length = layout.startOf(block + 1) - layout.startOf(block);
    const data = buffer.subarray(0, sizeOf(block));
    layout.decode(block, await bytes.take(length, spare), data);
    yield data;
  }
  if (!await bytes.isAtEnd()) throw new DamageError(`it goes on after byte ${bytes.position}`);
}

async function* decodeWith(codec: Codec, key: string, chunks: ByteChunks): ByteChunks {
  const iterator = chunks[Symbol.asyncIterator](), bytes = new Bytes(iterator);
  try {
    const layout = await codec.readHead(key, bytes);
    for await (const block of decodeBlocks(layout, bytes, 0, layout.blocks)) {
      if (block.length > 0) yield block;
    }
  } finally {
    await iterator.return?.();
  }
}

/** Decodes a whole object in one pass. */
export const decodeObject = (
  codecs: readonly Codec[],
  key: string,
  chunks: ByteChunks,
): ByteChunks => codecs.reduce((encoded, codec) => decodeWith(codec, key, encoded), chunks);

/** Returns how many bytes from the start of an object `readLayouts` may need. */
export const headBytes = (codecs: readonly Codec[]): number =>
  codecs.reduceRight((decoded, codec) => codec.prefixBytes(decoded), 0);

/** Returns a layout for each codec, from the beginning of an object. */
export async function readLayouts(
  codecs: readonly Codec[],
  key: string,
  chunks: ByteChunks,
): Promise<ObjectLayout[]> {
  const iterator = chunks[Symbol.asyncIterator](), layouts: ObjectLayout[] = [];
  try {
    let bytes = new Bytes(iterator);
    for (const codec of codecs) {
      const layout = await codec.readHead(key, bytes);
      layouts.push(layout);
      bytes = new Bytes(decodeBlocks(layout, bytes, 0, layout.blocks));
    }
    return layouts;
  } finally {
    await iterator.return?.();
  }
}
