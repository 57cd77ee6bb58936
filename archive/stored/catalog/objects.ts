/**
 * Reads and stores the two kinds of objects that make up the labels and the catalog
 * (docs/spec/archive-format.md). A *document* is a line of JSON followed by its checksum. A
 * *segment* is compressed data, whose checksum is stored in a document.
 *
 * Invariant: no byte is parsed or decompressed before its checksum has been verified. This matters
 * because the runtime's zstd returns part of a truncated frame without an error.
 */

import { zstdCompressSync, zstdDecompressSync } from "node:zlib";
import * as v from "valibot";
import { bytesOfText, textOfBytes } from "../../../format/text.ts";
import { DamageError, isTargetFailure, NotUnderstoodError } from "../../base/errors.ts";
import { NEWEST_FORMAT } from "../../base/format.ts";
import { COUNT, parseJson } from "../../base/json.ts";
import { sha256Of } from "../pack/manifest.ts";
import { sourceOf, type Target } from "../../base/target.ts";

/** The size limit for a document or segment, both as stored and after decompression. */
export const MAX_OBJECT_BYTES = 256 << 20;
const CHECKSUM_LINE_BYTES = 65;
const VERSIONED = v.object({ format: COUNT });

export interface Segment {
  readonly key: string;
  readonly length: number;
  readonly sha256: string;
}

/** Whether the error means that the target answered, and the object is damaged or missing. */
export const isLost = (e: unknown): boolean =>
  e instanceof DamageError || isTargetFailure(e, "missing");

/** A `catch` handler that returns null for a damaged or missing object, and rethrows the rest. */
export function nullIfLost(e: unknown): null {
  if (!isLost(e)) throw e;
  return null;
}

const damage = (target: Target, key: string, what: string): DamageError =>
  new DamageError(`target ${target.name}: ${key} ${what}`);

async function readObject(target: Target, key: string, most: number): Promise<Uint8Array> {
  const chunks: [Uint8Array, at: number][] = [];
  let length = 0;
  for await (const chunk of target.read(key, { uncached: true })) {
    chunks.push([new Uint8Array(chunk), length]);
    length += chunk.length;
    if (length > most) throw damage(target, key, "is too long");
  }
  const bytes = new Uint8Array(length);
  for (const [chunk, at] of chunks) bytes.set(chunk, at);
  return bytes;
}

export async function hasObject(target: Target, key: string): Promise<boolean> {
  try {
    await target.sizeOf(key);
    return true;
  } catch (e) {
    if (isTargetFailure(e, "missing")) return false;
    if (e instanceof DamageError) return true;
    throw e;
  }
}

export async function storeVerified(target: Target, key: string, bytes: Uint8Array): Promise<void> {
  await target.store(key, sourceOf(bytes));
  if (sha256Of(await readObject(target, key, bytes.length)) === sha256Of(bytes)) return;
  throw damage(target, key, "does not read back as it was stored");
}

/**
 * Encodes a document as a line of JSON followed by its checksum. The document gets format 1, unless
 * `fields` has a `format`. Only labels and heads have one, since other documents are the same in
 * all formats.
 */
export function encodeDocument(fields: object): Uint8Array {
  const line = `${JSON.stringify({ format: 1, ...fields })}\n`;
  return bytesOfText(`${line}${sha256Of(bytesOfText(line))}\n`);
}

export async function readDocument<T>(
  target: Target,
  key: string,
  schema: v.GenericSchema,
): Promise<T> {
  const bytes = await readObject(target, key, MAX_OBJECT_BYTES);
  const line = bytes.subarray(0, -CHECKSUM_LINE_BYTES);
  if (textOfBytes(bytes.subarray(line.length)) !== `${sha256Of(line)}\n`) {
    throw damage(target, key, "has a wrong checksum");
  }
  const value = parseJson<T & { format: number }>(textOfBytes(line), VERSIONED);
  if (value !== null && value.format > NEWEST_FORMAT) {
    const what = `${key} has format ${value.format}: it needs a newer scoutfs`;
    throw new NotUnderstoodError(`target ${target.name}: ${what}`);
  }
  if (value === null || !v.is(schema, value)) throw damage(target, key, "is damaged");
  return value;
}

/** The approximate factor by which zstd shrinks inode records. */
const SHRINKAGE = 5;
/**
 * Chooses zstd's buffer size for an expected output of `bytes`. With the runtime's small default
 * buffers, zstd can take twice as long.
 */
const chunkFor = (bytes: number): number => Math.min(1024 + Math.ceil(1.5 * bytes), 2 << 20);

export function encodeSegment(key: string, plain: Uint8Array): [Segment, Uint8Array] {
  const bytes = zstdCompressSync(plain, { chunkSize: chunkFor(plain.length / SHRINKAGE) });
  return [{ key, length: bytes.length, sha256: sha256Of(bytes) }, bytes];
}

/**
 * Returns the prefix shared by a segment's key and the keys of its spares. A spare is a copy that
 * is read when the segment is damaged or missing.
 */
export const sparesPrefix = ({ key }: Segment): string => key.replace(/zst$/, "");

/**
 * Returns a segment's verified, still compressed bytes. Tries the spares if the segment is lost.
 */
export async function readCompressed(target: Target, segment: Segment): Promise<Uint8Array> {
  const read = async (key: string) => {
    const bytes = await readObject(target, key, segment.length);
    if (sha256Of(bytes) !== segment.sha256) throw damage(target, key, "has a wrong checksum");
    return bytes;
  };
  try {
    return await read(segment.key);
  } catch (e) {
    for await (const key of isLost(e) ? target.list(sparesPrefix(segment)) : []) {
      const bytes = key === segment.key ? null : await read(key).catch(nullIfLost);
      if (bytes !== null) return bytes;
    }
    throw e;
  }
}

export async function readSegment(target: Target, segment: Segment): Promise<Uint8Array> {
  const { key } = segment, bytes = await readCompressed(target, segment);
  const chunkSize = chunkFor(SHRINKAGE * bytes.length);
  try {
    return zstdDecompressSync(bytes, { maxOutputLength: MAX_OBJECT_BYTES, chunkSize });
  } catch (e) {
    throw damage(target, key, `cannot be decompressed: ${(e as Error).message}`);
  }
}

/** A folder of documents, such as the labels, that are numbered from 1 on each target. */
export class Series<T> {
  constructor(readonly folder: string, private readonly schema: v.GenericSchema) {}

  key(nr: number): string {
    return `${this.folder}${`${nr}`.padStart(10, "0")}`;
  }

  /** Lists the documents' numbers above `after`, in ascending order. */
  async numbers(target: Target, after = 0): Promise<number[]> {
    const keys = target.list(this.folder, after > 0 ? this.key(after) : "");
    return this.numbersIn(await Array.fromAsync(keys));
  }

  /** Extracts the documents' numbers from a listing of the folder, and skips other keys. */
  numbersIn(keys: readonly string[]): number[] {
    return keys.map((key) => key.slice(this.folder.length)).filter((nr) => /^\d{10}$/.test(nr))
      .map(Number);
  }

  read(target: Target, nr: number): Promise<T> {
    return readDocument(target, this.key(nr), this.schema);
  }

  /** Reads a document, or returns null if it is damaged or missing. */
  find(target: Target, nr: number): Promise<T | null> {
    return this.read(target, nr).catch(nullIfLost);
  }

  store(target: Target, nr: number, value: T & object): Promise<void> {
    return storeVerified(target, this.key(nr), encodeDocument(value));
  }
}
