/**
 * One direction of an authenticated TCP stream (cluster §32): records of a length, the bytes and a
 * tag. The tag covers the record's number, which is not sent, under a key of this socket and
 * direction: no record counts a second time, in another place, or on its way back.
 */

import { Buffer } from "node:buffer";
import { hmac, isTagOf, TAG_BYTES, tagOf } from "./keyring.ts";

const LENGTH_BYTES = 2;
const MAX_BYTES = 0xffff;
const EMPTY = new Uint8Array(0);

export class Records {
  readonly #key: Uint8Array;
  readonly #number = Buffer.alloc(8);
  #count = 0;
  /** The beginning of a record whose end has not arrived. */
  #partial: Uint8Array = EMPTY;

  constructor(key: Uint8Array) {
    this.#key = key;
  }

  /** Hands `bytes` to `send` as records. */
  seal(bytes: Uint8Array, send: (record: Uint8Array) => void): void {
    for (let at = 0; at < bytes.length; at += MAX_BYTES) {
      const piece = bytes.subarray(at, at + MAX_BYTES), end = LENGTH_BYTES + piece.length;
      const record = new Uint8Array(end + TAG_BYTES);
      record[0] = piece.length;
      record[1] = piece.length >>> 8;
      record.set(piece, LENGTH_BYTES);
      record.set(tagOf(this.#nextSum(record.subarray(0, end))), end);
      send(record);
    }
  }

  /** Hands the contents of complete records to `deliver`; false at one that is not authentic. */
  open(arrived: Uint8Array, deliver: (bytes: Uint8Array) => void): boolean {
    const bytes = joined(this.#partial, arrived);
    let at = 0;
    while (at + LENGTH_BYTES <= bytes.length) {
      const end = at + LENGTH_BYTES + (bytes[at] | bytes[at + 1] << 8);
      if (end + TAG_BYTES > bytes.length) break;
      const tag = bytes.subarray(end, end + TAG_BYTES);
      if (!isTagOf(this.#nextSum(bytes.subarray(at, end)), tag)) return false;
      deliver(bytes.subarray(at + LENGTH_BYTES, end));
      at = end + TAG_BYTES;
    }
    this.#partial = at === bytes.length ? EMPTY : bytes.slice(at);
    return true;
  }

  #nextSum(record: Uint8Array): Uint8Array {
    this.#number.writeUIntLE(this.#count++, 0, 6);
    return hmac(this.#key, this.#number, record);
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
