/** Random choices that follow from a text. */

import { createHash } from "node:crypto";

export class Dice {
  #draws = 0;

  constructor(private readonly seed: string) {}

  bytes(length: number): Uint8Array {
    const hash = createHash("shake256", { outputLength: length });
    return new Uint8Array(hash.update(`${this.seed} ${this.#draws++}`).digest());
  }

  /** From 0 to `limit - 1`. */
  below(limit: number): number {
    return new DataView(this.bytes(4).buffer).getUint32(0) % limit;
  }

  oneIn(count: number): boolean {
    return this.below(count) === 0;
  }

  pick<T>(items: readonly T[]): T {
    if (items.length === 0) throw new Error("there is nothing to pick from");
    return items[this.below(items.length)];
  }

  shuffled<T>(items: readonly T[]): T[] {
    const left = [...items];
    return items.map(() => left.splice(this.below(left.length), 1)[0]);
  }
}
