/** Something that its owner can let go of while others still use it. */

export class Shared<T extends Disposable> implements Disposable {
  /** The owner is one of them, until it disposes of this. */
  #users = 1;

  constructor(readonly value: T) {}

  /** Call it only while the owner has this. */
  async use<R>(work: (value: T) => Promise<R>): Promise<R> {
    this.#users++;
    try {
      return await work(this.value);
    } finally {
      this[Symbol.dispose]();
    }
  }

  [Symbol.dispose](): void {
    if (--this.#users === 0) this.value[Symbol.dispose]();
  }
}
