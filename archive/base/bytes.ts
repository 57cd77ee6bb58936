/**
 * Lets parsers, such as those of packs and tar files, read exact numbers of bytes from a stream
 * whose chunks have any size.
 */

import { DamageError } from "./errors.ts";

/** The bytes that a method returns are valid only until the next call of a method. */
export class Bytes {
  #chunk: Uint8Array = new Uint8Array(0);
  #used = 0;

  constructor(private readonly chunks: AsyncIterator<Uint8Array>, public position = 0) {}

  /** The number of bytes that can be read without waiting for the next chunk. */
  get atHand(): number {
    return this.#chunk.length - this.#used;
  }

  /**
   * Reads exactly `length` bytes, as one array. Bytes from several chunks are joined in `spare` if
   * it is large enough, and otherwise in a new buffer.
   */
  take(length: number, spare?: Uint8Array): Uint8Array | Promise<Uint8Array> {
    if (length <= this.atHand) return this.upTo(length);
    const all = spare && spare.length >= length
      ? spare.subarray(0, length)
      : new Uint8Array(length);
    return this.pass(length, (part, at) => all.set(part, at)).then(() => all);
  }

  async pass(length: number, use: (part: Uint8Array, at: number) => unknown): Promise<void> {
    for (let at = 0; at < length;) {
      if (this.#used === this.#chunk.length && await this.isAtEnd()) {
        throw new DamageError(`it is cut off at byte ${this.position}`);
      }
      const part = this.upTo(length - at);
      const used = use(part, at);
      if (used instanceof Promise) await used;
      at += part.length;
    }
  }

  async isAtEnd(): Promise<boolean> {
    while (this.#used === this.#chunk.length) {
      const { done, value } = await this.chunks.next();
      if (done) return true;
      this.#chunk = value;
      this.#used = 0;
    }
    return false;
  }

  /**
   * Reads up to `length` bytes from the current chunk only. The result is not empty if `isAtEnd`
   * has just returned false.
   */
  upTo(length: number): Uint8Array {
    const part = this.#chunk.subarray(this.#used, this.#used + length);
    this.#used += part.length;
    this.position += part.length;
    return part;
  }
}
