/** Takes a stream of chunks of any size apart. */

import { DamageError } from "./errors.ts";

/** What it returns is good until its next call. */
export class Bytes {
  #chunk: Uint8Array = new Uint8Array(0);
  #used = 0;

  constructor(private readonly chunks: AsyncIterator<Uint8Array>, public position = 0) {}

  /** How many can be taken without waiting. */
  get atHand(): number {
    return this.#chunk.length - this.#used;
  }

  /** Exactly so many, in one piece. */
  take(length: number): Uint8Array | Promise<Uint8Array> {
    if (length <= this.atHand) return this.upTo(length);
    const all = new Uint8Array(length);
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

  /** Of the chunk at hand. It gives some if `isAtEnd` has just said no. */
  upTo(length: number): Uint8Array {
    const part = this.#chunk.subarray(this.#used, this.#used + length);
    this.#used += part.length;
    this.position += part.length;
    return part;
  }
}
