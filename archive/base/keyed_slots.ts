/**
 * Limits how many calls run at once for each key, such as a user or a folder, and in all. The other
 * calls wait in a queue.
 */

import { Slots } from "./slots.ts";

export class KeyedSlots<Key> {
  readonly #shares = new Map<Key, { readonly slots: Slots; calls: number }>();
  readonly #all: Slots;

  constructor(private readonly perKey: number, inAll = Infinity) {
    this.#all = new Slots(inAll);
  }

  /** Counts the key's calls that run or wait. */
  callsOf(key: Key): number {
    return this.#shares.get(key)?.calls ?? 0;
  }

  /** A call leaves the queue when `left` aborts, and then throws that signal's reason. */
  async run<T>(key: Key, left: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
    const share = this.#shares.get(key) ?? { slots: new Slots(this.perKey), calls: 0 };
    this.#shares.set(key, share);
    share.calls++;
    try {
      return await share.slots.run(() => this.#all.run(work, left), left);
    } finally {
      if (--share.calls === 0) this.#shares.delete(key);
    }
  }
}
