/**
 * The pause of a mount whose leader leaves while no other can be elected (cluster §32.8): the mount
 * commits, and takes no change until another server has accepted it.
 *
 * Invariant: from `isComplete` until `end` nothing is uncommitted. Holds wait from the beginning of the
 * pause, except those of deferred writes, which were answered before it and which its commit includes.
 */

import type { Clock } from "../io/env.ts";

/** Another mount may be about to take the leader's place: calls wait so long before they fail. */
const WAIT_MS = 10_000;

export class TransPause {
  /** Called when a pause has become complete. */
  onComplete: () => void = () => {};
  #ended: PromiseWithResolvers<void> | null = null;
  #completeAt: number | null = null;

  constructor(private readonly clock: Clock, private readonly log: (line: string) => void) {}

  /** What holds wait for; null: there is no pause. */
  get ended(): Promise<void> | null {
    return this.#ended?.promise ?? null;
  }

  get isComplete(): boolean {
    return this.#completeAt !== null;
  }

  /** No leader is to be expected soon. */
  get isLasting(): boolean {
    return this.#completeAt !== null && this.clock.now() - this.#completeAt >= WAIT_MS;
  }

  /** `commit` resolves when all that was done before is durable. */
  async begin(commit: () => Promise<void>): Promise<void> {
    const ended = this.#ended ??= Promise.withResolvers();
    await commit();
    if (this.#ended !== ended || this.isComplete) return;
    this.#completeAt = this.clock.now();
    this.log(
      "warning: the leader is leaving, and too few members remain to elect another: everything " +
        "is committed, and this node takes no change until a majority is mounted again",
    );
    this.onComplete();
  }

  end(): void {
    if (this.isComplete) this.log("there is a leader again: this node takes changes");
    this.#ended?.resolve();
    this.#ended = this.#completeAt = null;
  }
}
