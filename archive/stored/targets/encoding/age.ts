/**
 * Encrypts and decrypts objects in the format of age (age-encryption.org/v1). keyring.ts handles
 * the header. This file handles the payload, which consists of 64 KiB chunks encrypted with
 * ChaCha20-Poly1305. It uses the host's cipher (cipher.ts), which is several times as fast as the
 * cipher in age's library.
 *
 * Invariant: no nonce encrypts two different plaintexts. Each object has a new file key, and a
 * chunk's nonce is its number. A chunk is encrypted again with the same nonce if it is read again,
 * but the `ByteSource` then supplies the same plaintext.
 */

import { Buffer } from "node:buffer";
import { hkdfSync, randomBytes } from "node:crypto";
import type { Bytes } from "../../../base/bytes.ts";
import { DamageError } from "../../../base/errors.ts";
import type { ByteSource } from "../../../base/target.ts";
import { hostCipher, TAG_BYTES } from "./cipher.ts";
import { blocksIn, type Codec, copyOverlap, type ObjectLayout } from "./codec.ts";
import type { Keyring } from "./keyring.ts";

export const AGE_MAGIC = new TextEncoder().encode("age-encryption.org/v1\n");
const CHUNK_BYTES = 64 << 10, SEALED_BYTES = CHUNK_BYTES + TAG_BYTES;
const NONCE_BYTES = 16, KEY_BYTES = 32;
/** The limit on a header's size. Even with the most recipients allowed, a header is far smaller. */
const MOST_HEADER_BYTES = 16 << 10;
const CHUNKS_PER_READ = 16;
const NEWLINE = 0x0a;

/** The payload of an age file: the positions of its chunks, and their encryption and decryption. */
export class Payload implements ObjectLayout {
  readonly blockBytes = CHUNK_BYTES;
  readonly blocks: number;
  readonly #key: Uint8Array;
  readonly #start: number;

  constructor(readonly size: number, fileKey: Uint8Array, { header, nonce }: AgeHead) {
    this.blocks = blocksIn(size, CHUNK_BYTES);
    this.#key = new Uint8Array(hkdfSync("sha256", fileKey, nonce, "payload", KEY_BYTES));
    this.#start = header.length + nonce.length;
  }

  startOf(chunk: number): number {
    return this.#start + Math.min(this.size, chunk * CHUNK_BYTES) + chunk * TAG_BYTES;
  }

  /**
   * A nonce is the chunk's number in eleven bytes, followed by a byte that marks the last chunk.
   */
  #nonceOf(chunk: number): Uint8Array {
    const nonce = Buffer.alloc(12);
    nonce.writeUIntBE(chunk, 5, 6);
    nonce[11] = Number(chunk === this.blocks - 1);
    return nonce;
  }

  /** Encrypts `data` into `sealed`, whose length must be that of `data` plus a tag. */
  encode(chunk: number, data: Uint8Array, sealed: Uint8Array): void {
    hostCipher().seal(this.#key, this.#nonceOf(chunk), data, sealed);
  }

  decode(chunk: number, sealed: Uint8Array, into: Uint8Array): void {
    if (hostCipher().open(this.#key, this.#nonceOf(chunk), sealed, into)) return;
    throw new DamageError(`the encrypted chunk at byte ${this.startOf(chunk)} was changed`);
  }
}

/** The part of an age file that precedes the first chunk. */
export interface AgeHead {
  readonly header: Uint8Array;
  readonly nonce: Uint8Array;
}

/**
 * Reads the header and the nonce without interpreting them. The header's last line begins with
 * `---`.
 */
export async function readAgeHead(bytes: Bytes): Promise<AgeHead> {
  const header = Buffer.alloc(MOST_HEADER_BYTES);
  header.set(await bytes.take(AGE_MAGIC.length));
  let length = AGE_MAGIC.length, line = length;
  if (!header.subarray(0, length).equals(AGE_MAGIC)) throw new DamageError("it is not encrypted");
  while (length < header.length) {
    [header[length++]] = await bytes.take(1);
    if (header[length - 1] !== NEWLINE) continue;
    if (header.toString("latin1", line, line + 3) === "---") {
      const nonce = new Uint8Array(await bytes.take(NONCE_BYTES));
      return { header: header.subarray(0, length), nonce };
    }
    line = length;
  }
  throw new DamageError("its encryption header has no end");
}

/**
 * Encrypts one chunk into `into`, which holds the encrypted object's bytes from `offset` on. If the
 * chunk only partly overlaps `into`, only that part is copied.
 */
function sealInto(
  into: Uint8Array,
  offset: number,
  payload: Payload,
  chunk: number,
  data: Uint8Array,
) {
  const from = payload.startOf(chunk) - offset, to = from + data.length + TAG_BYTES;
  if (from >= 0 && to <= into.length) return payload.encode(chunk, data, into.subarray(from, to));
  const sealed = new Uint8Array(to - from);
  payload.encode(chunk, data, sealed);
  copyOverlap(sealed, offset + from, into, offset);
}

function encryptedSource(source: ByteSource, head: AgeHead, payload: Payload): ByteSource {
  const start = Buffer.concat([head.header, head.nonce]);
  let spare: Uint8Array | null = null;
  return {
    size: payload.startOf(payload.blocks),
    async read(into, offset) {
      copyOverlap(start, 0, into, offset);
      const buffer = spare ?? new Uint8Array(Math.min(source.size, CHUNKS_PER_READ * CHUNK_BYTES));
      spare = null;
      const end = Math.ceil((offset + into.length - start.length) / SEALED_BYTES);
      let chunk = Math.max(0, Math.floor((offset - start.length) / SEALED_BYTES));
      while (chunk < end) {
        const first = chunk, stop = Math.min(end, first + CHUNKS_PER_READ);
        const from = first * CHUNK_BYTES;
        const data = buffer.subarray(0, Math.min(source.size, stop * CHUNK_BYTES) - from);
        await source.read(data, from);
        for (; chunk < stop; chunk++) {
          const at = (chunk - first) * CHUNK_BYTES;
          sealInto(into, offset, payload, chunk, data.subarray(at, at + CHUNK_BYTES));
        }
      }
      spare = buffer;
    },
  };
}

export const ageCodec = (keyring: () => Promise<Keyring>): Codec => ({
  magic: AGE_MAGIC,
  prefixBytes: (decoded) =>
    MOST_HEADER_BYTES + NONCE_BYTES + Math.ceil(decoded / CHUNK_BYTES) * SEALED_BYTES,
  async encode(key, source) {
    const { header, fileKey } = await (await keyring()).makeHeader(key, source.size);
    const head = { header, nonce: randomBytes(NONCE_BYTES) };
    return encryptedSource(source, head, new Payload(source.size, fileKey, head));
  },
  async readHead(key, bytes) {
    const head = await readAgeHead(bytes);
    const { size, fileKey } = await (await keyring()).openHeader(key, head.header);
    return new Payload(size, fileKey, head);
  },
});
