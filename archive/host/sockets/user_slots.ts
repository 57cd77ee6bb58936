/** Limits how many calls run at once for each user and in all. The other calls wait in a queue. */

import { Slots } from "../../base/slots.ts";

export class UserSlots {
  readonly #users = new Map<number, { readonly slots: Slots; calls: number }>();
  readonly #all: Slots;

  constructor(private readonly perUser: number, inAll = Infinity) {
    this.#all = new Slots(inAll);
  }

  /** Counts the user's calls that run or wait. */
  callsOf(uid: number): number {
    return this.#users.get(uid)?.calls ?? 0;
  }

  /** A call leaves the queue when `left` aborts, and then throws that signal's reason. */
  async run<T>(uid: number, left: AbortSignal, work: () => Promise<T>): Promise<T> {
    const user = this.#users.get(uid) ?? { slots: new Slots(this.perUser), calls: 0 };
    this.#users.set(uid, user);
    user.calls++;
    try {
      return await user.slots.run(() => this.#all.run(work, left), left);
    } finally {
      if (--user.calls === 0) this.#users.delete(uid);
    }
  }
}
