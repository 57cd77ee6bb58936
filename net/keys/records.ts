/**
 * One direction of an authenticated TCP stream (cluster §32): records of a length, the bytes and a
 * tag. The tag covers the record's number, which is not sent, under a key of this socket and
 * direction: no record counts a second time, in another place, or on its way back.
 */

import { Buffer } from "node:buffer";
import { hash, timingSafeEqual } from "node:crypto";
import { TAG_BYTES } from "./keyring.ts";

const LENGTH_BYTES = 2;
const MAX_BYTES = 0xffff;
const EMPTY = new Uint8Array(0);
/** Of SHA-256. */
const BLOCK_BYTES = 64, SUM_BYTES = 32;
const NUMBER_BYTES = 8;

/** What is hashed: the padded key, the record's number, the record. One for all of a thread. */
const input = Buffer.alloc(BLOCK_BYTES + NUMBER_BYTES + LENGTH_BYTES + MAX_BYTES);
const output = new Uint8Array(LENGTH_BYTES + MAX_BYTES + TAG_BYTES);
const tag = Buffer.alloc(TAG_BYTES);

export class Records {
  readonly #innerPad = Buffer.alloc(BLOCK_BYTES, 0x36);
  /** The padded key, and room for the inner sum. */
  readonly #outer = Buffer.alloc(BLOCK_BYTES + SUM_BYTES, 0x5c);
  #count = 0;
  /** The beginning of a record whose end has not arrived. */
  #partial: Uint8Array = EMPTY;

  /** `key`: 32 bytes. */
  constructor(key: Uint8Array) {
    key.forEach((byte, i) => {
      this.#innerPad[i] ^= byte;
      this.#outer[i] ^= byte;
    });
  }

  /** Hands `bytes` to `send` as records, each valid only during the call. */
  seal(bytes: Uint8Array, send: (record: Uint8Array) => void): void {
    for (let at = 0; at < bytes.length; at += MAX_BYTES) {
      const piece = bytes.subarray(at, at + MAX_BYTES), end = LENGTH_BYTES + piece.length;
      output[0] = piece.length;
      output[1] = piece.length >>> 8;
      output.set(piece, LENGTH_BYTES);
      output.set(this.#nextTag(output.subarray(0, end)), end);
      send(output.subarray(0, end + TAG_BYTES));
    }
  }

  /** Hands the contents of complete records to `deliver`; false at one that is not authentic. */
  open(arrived: Uint8Array, deliver: (bytes: Uint8Array) => void): boolean {
    const bytes = joined(this.#partial, arrived);
    let at = 0;
    while (at + LENGTH_BYTES <= bytes.length) {
      const end = at + LENGTH_BYTES + (bytes[at] | bytes[at + 1] << 8);
      if (end + TAG_BYTES > bytes.length) break;
      const given = bytes.subarray(end, end + TAG_BYTES);
      if (!timingSafeEqual(this.#nextTag(bytes.subarray(at, end)), given)) return false;
      deliver(bytes.subarray(at + LENGTH_BYTES, end));
      at = end + TAG_BYTES;
    }
    this.#partial = at === bytes.length ? EMPTY : bytes.slice(at);
    return true;
  }

  /**
   * HMAC (RFC 2104) of two one-shot hashes with sums as text: `createHmac` builds three streams for
   * each message and takes four times as long. Valid until the next call.
   */
  #nextTag(record: Uint8Array): Uint8Array {
    input.set(this.#innerPad);
    input.writeUIntLE(this.#count++, BLOCK_BYTES, 6);
    input.set(record, BLOCK_BYTES + NUMBER_BYTES);
    const inner = new Uint8Array(
      input.buffer,
      input.byteOffset,
      BLOCK_BYTES + NUMBER_BYTES + record.length,
    );
    this.#outer.write(hash("sha256", inner), BLOCK_BYTES, "hex");
    tag.write(hash("sha256", this.#outer), "hex");
    return tag;
  }
}

/** `second` itself where `first` is empty. Never a Buffer, whose `slice` makes no copy. */
export function joined(first: Uint8Array, second: Uint8Array): Uint8Array {
  if (first.length === 0) return second;
  const both = new Uint8Array(first.length + second.length);
  both.set(first);
  both.set(second, first.length);
  return both;
}
