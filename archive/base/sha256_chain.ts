/**
 * A SHA-256 that can be stopped and resumed after any of its 64-byte blocks.
 *
 * One pass over a piece of a file thus gives both the piece's checksum and a *chained* table. The
 * table has one line for each chunk: the hash's state after that chunk, or for the last chunk the
 * checksum itself. To check a chunk, resume from the previous line, hash the chunk, and compare the
 * result with the chunk's line. Wrong bytes could pass this check only through a collision of
 * SHA-256.
 */

import { Buffer } from "node:buffer";
import { _SHA256 } from "@noble/hashes/sha2.js";

export interface Midstate {
  /** The number of bytes hashed so far. */
  readonly bytes: number;
  /** The eight 32-bit words of the hash's state, in hexadecimal like a checksum. */
  readonly state: string;
}

/** Says how to compute a chunk's line in a chained table. */
export interface ChainLink {
  /** The state to resume from, or null for the first chunk. */
  readonly from: Midstate | null;
  readonly isLast: boolean;
}

export interface ResumableSha256 {
  update(data: Uint8Array): void;
  /** Returns the state after the last complete 64-byte block. */
  state(): string;
  finish(): string;
}

export type ResumeSha256 = (from: Midstate | null) => ResumableSha256;

type Words = [number, number, number, number, number, number, number, number];

export const stateOfWords = (words: Iterable<number>): string =>
  Array.from(words, (word) => (word >>> 0).toString(16).padStart(8, "0")).join("");

export const wordsOfState = (state: string): Words =>
  state.match(/.{8}/g)!.map((digits) => parseInt(digits, 16)) as Words;

/** A SHA-256 in JavaScript. The runtime's own is faster, but does not expose its state. */
export class PortableSha256 extends _SHA256 implements ResumableSha256 {
  constructor(from: Midstate | null) {
    super();
    if (from === null) return;
    this.S.set(wordsOfState(from.state));
    this.length = from.bytes;
  }

  state(): string {
    return stateOfWords(this.get());
  }

  finish(): string {
    return Buffer.from(this.digest()).toString("hex");
  }
}
