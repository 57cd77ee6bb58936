/**
 * The file data of a commit (trans.ts): written and flushed so that a slow or silent data device holds
 * up no other change.
 *
 * Invariants:
 * - `drain` ends with the transaction frozen, all data durable, and no write or discard in flight.
 * - Nothing of the transaction's metadata is written before that, so it can be thawed.
 */

import type { CommitEnv, CommitSteps } from "./commit_steps.ts";
import type { PoolDiscards } from "./pool_discards.ts";

/** A device that ends nothing for so long counts as silent. Doubled each time, so that commits end. */
const PATIENCE_MS = 500;

/** Stops changes of items, and lets them join the commit again. */
export interface Freezing {
  freeze(): void;
  thaw(): void;
}

export class CommitData {
  constructor(
    private readonly env: CommitEnv,
    private readonly steps: CommitSteps,
    private readonly discards: PoolDiscards,
  ) {}

  /** Whether `drain` begins with a wait during which changes could go on. */
  get mayWait(): boolean {
    return this.discards.inFlight !== null || this.#isPending && !this.env.dirtyData.writesDirectly;
  }

  /** Something is unwritten, unflushed, or being discarded. */
  get #isPending(): boolean {
    const { dirtyData } = this.env;
    return dirtyData.isDirty || dirtyData.isUnflushed || this.discards.inFlight !== null;
  }

  /** First what has gathered, while changes go on; then, frozen, what they have added. */
  async drain(trans: Freezing): Promise<void> {
    let patience = PATIENCE_MS;
    if (this.#isPending) await this.#step();
    for (trans.freeze(); this.#isPending; trans.freeze()) {
      using _ = this.#whenSilent(patience, () => {
        patience *= 2;
        trans.thaw();
      });
      await this.#step();
    }
  }

  #step(): Promise<void> {
    const { env: { dirtyData }, steps } = this;
    if (this.discards.inFlight !== null) return this.discards.inFlight;
    return dirtyData.isDirty
      ? steps.run("writing file data", () => dirtyData.write(() => steps.slice()))
      : steps.run("flushing the data device", () => dirtyData.flush());
  }

  #whenSilent(ms: number, act: () => void): Disposable {
    const { clock, dirtyData } = this.env;
    const watch = () => {
      const { written } = dirtyData;
      return clock.setTimer(ms, () => {
        if (dirtyData.written === written) act();
        else timer = watch();
      });
    };
    let timer = watch();
    return { [Symbol.dispose]: () => clock.clearTimer(timer) };
  }
}
