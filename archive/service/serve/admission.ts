/**
 * Which calls the server takes on. It refuses at once and queues nothing, so its memory is bounded.
 *
 * Each call has a weight, for the memory that it may need. One user can have a quarter of the total.
 */

import { EAGAIN } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { MOST_BODY_BYTES } from "./protocol.ts";

export const CALLS_PER_SECOND = 50, BURST = 200;
const LEAST_WEIGHT = 256 << 10;
const MOST_OF_USER = 2 * MOST_BODY_BYTES, MOST_OF_ALL = 4 * MOST_OF_USER;

export const busy = (why: string): FsError => new FsError(EAGAIN, `${why}: try again later`);

interface Use {
  /** How many calls she could make at `at`. */
  calls: number;
  at: number;
  weight: number;
}

export class Admission {
  /** Only users with a valid token get here. */
  readonly #users = new Map<number, Use>();
  #weight = 0;

  constructor(private readonly now: () => number) {}

  /** Counts a call, and holds its weight until the result is disposed of. EAGAIN. */
  admit(uid: number, bytes: number): Disposable {
    const at = this.now(), weight = Math.max(LEAST_WEIGHT, bytes);
    const use = this.#users.get(uid) ?? { calls: BURST, at, weight: 0 };
    this.#users.set(uid, use);
    use.calls = Math.min(BURST, use.calls + Math.max(0, at - use.at) * CALLS_PER_SECOND / 1000);
    use.at = at;
    if (use.calls < 1) throw busy(`you can make ${CALLS_PER_SECOND} calls a second`);
    if (use.weight + weight > MOST_OF_USER) throw busy("too many of your calls are under way");
    if (this.#weight + weight > MOST_OF_ALL) throw busy("too many calls are under way");
    const add = (more: number) => {
      use.weight += more;
      this.#weight += more;
    };
    use.calls--;
    add(weight);
    return { [Symbol.dispose]: () => add(-weight) };
  }
}
