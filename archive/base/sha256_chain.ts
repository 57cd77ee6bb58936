/**
 * SHA-256 that can be stopped and resumed after any of its blocks of 64 bytes.
 *
 * One pass over a piece then gives both its checksum and a *chained* table: the hash's state after each
 * chunk, and the checksum itself after the last. A chunk is checked by resuming from the line before its
 * own. Other bytes that led to the same line would be a collision of SHA-256.
 */

import { Buffer } from "node:buffer";
import { _SHA256 } from "@noble/hashes/sha2.js";

export interface Midstate {
  /** How many were hashed. */
  readonly bytes: number;
  /** The eight words, written as a checksum is. */
  readonly state: string;
}

/** How a chunk leads to its line in a chained table. */
export interface ChainLink {
  /** Null for the first chunk. */
  readonly from: Midstate | null;
  readonly isLast: boolean;
}

export interface ResumableSha256 {
  update(data: Uint8Array): void;
  /** It stands for the whole blocks so far. */
  state(): string;
  finish(): string;
}

export type ResumeSha256 = (from: Midstate | null) => ResumableSha256;

type Words = [number, number, number, number, number, number, number, number];

export const stateOfWords = (words: Iterable<number>): string =>
  Array.from(words, (word) => (word >>> 0).toString(16).padStart(8, "0")).join("");

export const wordsOfState = (state: string): Words =>
  state.match(/.{8}/g)!.map((digits) => parseInt(digits, 16)) as Words;

/** Slower than the runtime's SHA-256, which does not show its state. */
export class PortableSha256 extends _SHA256 implements ResumableSha256 {
  constructor(from: Midstate | null) {
    super();
    if (from === null) return;
    this.set(...wordsOfState(from.state));
    this.length = from.bytes;
  }

  state(): string {
    return stateOfWords(this.get());
  }

  finish(): string {
    return Buffer.from(this.digest()).toString("hex");
  }
}
