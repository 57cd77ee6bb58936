/**
 * Encodes and decodes a file on tape (docs/spec/tape-format.md). A file consists of a head that
 * describes it, a body, and a trailer with the checksum of both. The head and the body together
 * form one tar archive.
 */

import * as v from "valibot";
import { EOPNOTSUPP } from "../../../../format/errno.ts";
import { bytesOfText, textOfBytes } from "../../../../format/text.ts";
import type { Hasher, Hashers } from "../../../base/hasher.ts";
import { COUNT, ID, parseJson } from "../../../base/json.ts";
import { sha256Of } from "../../pack/manifest.ts";
import { headerOf, TAR_BLOCK } from "../../pack/tar.ts";
import { isKey } from "../../../base/keys.ts";
import { TapeError } from "./hardware.ts";

const TAPE_FORMAT = 1;
export const RECORD_BYTES = 256 << 10;
export const HEAD_BYTES = 4 * TAR_BLOCK;
/** The length of a file's trailer, which is a SHA-256 in hexadecimal. */
export const TRAILER_BYTES = 64;
export const FOLDER = ".archive/tape/";

const BARCODE = v.pipe(v.string(), v.regex(/^[\w-]{1,32}$/));
export const isBarcode = (text: unknown): boolean => v.is(BARCODE, text);

/**
 * The kinds of tape files that are not packs. Files of the kind `test` are written by `scoutfs
 * archive tape test`, and belong to no target.
 */
const KINDS_WITHOUT_KEY = ["label", "checkpoint", "manifests", "test"] as const;

export type TapeFileContents =
  | { readonly kind: typeof KINDS_WITHOUT_KEY[number] }
  | { readonly kind: "pack"; readonly key: string; readonly size: number };

export type TapeFileHead = TapeFileContents & {
  /** The id of the cartridge *set*, which consists of all cartridges of one target. */
  readonly set: string;
  /** The cartridge's random id, which changes each time the cartridge is labelled. */
  readonly cartridge: string;
  readonly barcode: string;
  readonly file: number;
  /** A number that increases with each file that is written to any of the target's cartridges. */
  readonly serial: number;
};

const POSITION = { set: ID, cartridge: ID, barcode: BARCODE, file: COUNT, serial: COUNT };
const HEAD = v.variant("kind", [
  v.object({ ...POSITION, kind: v.picklist(KINDS_WITHOUT_KEY) }),
  v.object({
    ...POSITION,
    kind: v.literal("pack"),
    key: v.pipe(v.string(), v.check(isKey)),
    size: COUNT,
  }),
]);

export const memberHeader = (name: string, size: number, { serial }: TapeFileHead): Uint8Array =>
  headerOf({
    ...{ path: FOLDER + name, size, mode: 0o600, uid: 0, gid: 0 },
    mtime: { sec: Math.floor(serial / 1000), nsec: 0 },
  });

function encodeHead(head: TapeFileHead): Uint8Array {
  const line = `${JSON.stringify({ format: TAPE_FORMAT, ...head })}\n`;
  const bytes = new Uint8Array(HEAD_BYTES).fill(0x0a), size = HEAD_BYTES - TAR_BLOCK;
  bytes.set(memberHeader(`${head.barcode}.${head.file}.json`, size, head));
  bytes.set(bytesOfText(line + sha256Of(bytesOfText(line))), TAR_BLOCK);
  return bytes;
}

/** Returns null if the record is not the first record of one of our files. */
export function decodeHead(record: Uint8Array): TapeFileHead | null {
  const [line, checksum] = textOfBytes(record.subarray(TAR_BLOCK, HEAD_BYTES)).split("\n");
  if (sha256Of(bytesOfText(`${line}\n`)) !== checksum) return null;
  const head = parseJson<TapeFileHead & { format: number }>(line, v.object({ format: COUNT }));
  if (head !== null && head.format > TAPE_FORMAT) {
    throw new TapeError(`the tape has format ${head.format}: it needs a newer scoutfs`, EOPNOTSUPP);
  }
  return head !== null && v.is(HEAD, head) ? head : null;
}

/**
 * Computes a file's checksum record by record. The last bytes of each record are hashed only when
 * the next record arrives, because they are the trailer if the file ends there.
 */
export class TapeFileChecksum implements Disposable {
  readonly #hasher: Hasher;
  #last: Uint8Array | null = null;
  #bytes = 0;
  #endsPadded = false;

  constructor(hashers: Hashers, private readonly head: TapeFileHead | null) {
    this.#hasher = hashers.begin({ length: head?.kind === "pack" ? head.size : Infinity });
  }

  async add(record: Uint8Array): Promise<void> {
    if (this.#last !== null) await this.#hasher.update(this.#last);
    await this.#hasher.update(record.subarray(0, -TRAILER_BYTES));
    this.#last = record.slice(-TRAILER_BYTES);
    this.#bytes += record.length;
    this.#endsPadded = record.at(-TRAILER_BYTES - 1) === 0;
  }

  /**
   * Whether the records so far reach the trailer, so that the file was not cut off. Only a pack's
   * head gives its size. For other files, this checks whether the last bytes look like a trailer.
   */
  get isComplete(): boolean {
    const { head } = this;
    return head?.kind === "pack"
      ? this.#bytes >= HEAD_BYTES + head.size + 2 * TAR_BLOCK + TRAILER_BYTES
      : this.#endsPadded && /^[0-9a-f]{64}$/.test(textOfBytes(this.#last!));
  }

  /** Returns the checksum of all bytes except the trailer. Can be called only once. */
  async digest(): Promise<string> {
    return (await this.#hasher.finish()).sha256;
  }

  async matches(): Promise<boolean> {
    return this.#last !== null && textOfBytes(this.#last) === await this.digest();
  }

  [Symbol.dispose](): void {
    this.#hasher[Symbol.dispose]();
  }
}

/**
 * Yields the records of a file. Two buffers alternate, so each record stays valid while the next
 * one is built.
 */
export async function* recordsOf(
  head: TapeFileHead,
  body: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  hashers: Hashers,
) {
  const pair = [new Uint8Array(RECORD_BYTES), new Uint8Array(RECORD_BYTES)];
  using checksum = new TapeFileChecksum(hashers, head);
  let used = 0;
  async function* add(chunk: Uint8Array) {
    for (let at = 0; at < chunk.length;) {
      const part = chunk.subarray(at, at + RECORD_BYTES - used);
      pair[0].set(part, used);
      at += part.length;
      if ((used += part.length) < RECORD_BYTES) return;
      await checksum.add(pair[0]);
      yield pair[0];
      pair.reverse();
      used = 0;
    }
  }
  yield* add(encodeHead(head));
  for await (const chunk of body) yield* add(chunk);
  // Two blocks of zeros end the archive.
  yield* add(new Uint8Array(2 * TAR_BLOCK));
  if (used > RECORD_BYTES - TRAILER_BYTES) yield* add(new Uint8Array(RECORD_BYTES - used));
  await checksum.add(pair[0].fill(0, used));
  pair[0].set(bytesOfText(await checksum.digest()), RECORD_BYTES - TRAILER_BYTES);
  yield pair[0];
}
