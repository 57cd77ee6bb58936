/**
 * Tracks recovery after a change of server (cluster §16): which mounted clients have yet to greet
 * the new server and to report their locks. The server fences those that take longer than 30 s, or
 * than the grace period if that is longer.
 *
 * Invariants (cluster §28, 31):
 * - Each pending rid is cleared either by recovering or by being reclaimed.
 * - `onFinished` is called exactly once, unless the server stops first.
 * - The server grants no lock while any rid has PENDING_LOCKS.
 */

import type { TimerId, Timers } from "../../fs/io/env.ts";
import { assert } from "../../fs/io/errors.ts";

export const RECOVERY_TIMEOUT_MS = 30_000;

export const PENDING_GREETING = 1;
export const PENDING_LOCKS = 2;

export interface RecoveryEnv {
  readonly timers: Pick<Timers, "setTimer" | "clearTimer">;
  /**
   * Called once, from `begin` or `clear`, when recovery is complete. Queued requests can be served.
   */
  readonly onFinished: () => void;
  /** Called at most once, with the mounts that did not recover in time and must be fenced. */
  readonly onTimeout: (rids: bigint[]) => void;
}

export class Recovery {
  readonly #env: RecoveryEnv;
  readonly #pending = new Map<bigint, number>();
  #greetings = 0;
  #locks = 0;
  #timer: TimerId | null = null;
  #state: "new" | "running" | "finished" | "stopped" = "new";

  constructor(env: RecoveryEnv) {
    this.#env = env;
  }

  /**
   * Starts waiting for `rids`, the mounts that may hold resources. `graceMs` can extend the
   * timeout.
   */
  begin(rids: readonly bigint[], graceMs = 0): void {
    assert(this.#state === "new", "recovery begun twice");
    this.#state = "running";
    for (const rid of rids) this.#pending.set(rid, PENDING_GREETING | PENDING_LOCKS);
    this.#greetings = this.#locks = this.#pending.size;
    if (this.#pending.size > 0) {
      this.#timer = this.#env.timers.setTimer(Math.max(RECOVERY_TIMEOUT_MS, graceMs), () => {
        this.#timer = null;
        this.#env.onTimeout(this.pendingRids());
      });
    }
    this.#finishIfDone();
  }

  /** Whether any mount has yet to greet. Requests for open maps wait until this is false. */
  get greetingsPending(): boolean {
    return this.#greetings > 0;
  }
  /** Whether any mount has yet to report its locks. LOCK requests wait until this is false. */
  get locksPending(): boolean {
    return this.#locks > 0;
  }
  get finished(): boolean {
    return this.#state === "finished";
  }

  hasLocksPending(rid: bigint): boolean {
    return ((this.#pending.get(rid) ?? 0) & PENDING_LOCKS) !== 0;
  }

  pendingRids(): bigint[] {
    return [...this.#pending.keys()];
  }

  /** Clears PENDING_* bits of `rid`; returns whether any was set. */
  clear(rid: bigint, bits: number): boolean {
    const had = this.#pending.get(rid);
    if (had === undefined || (had & bits) === 0) return false;
    const gone = had & bits;
    if ((gone & PENDING_GREETING) !== 0) this.#greetings--;
    if ((gone & PENDING_LOCKS) !== 0) this.#locks--;
    if (had === gone) this.#pending.delete(rid);
    else this.#pending.set(rid, had & ~gone);
    this.#finishIfDone();
    return true;
  }

  /** Abandons the recovery because the server is stopping. No further callback runs. */
  stop(): void {
    this.#state = "stopped";
    this.#pending.clear();
    this.#greetings = this.#locks = 0;
    this.#stopTimer();
  }

  #finishIfDone(): void {
    if (this.#state !== "running" || this.#pending.size > 0) return;
    this.#state = "finished";
    this.#stopTimer();
    this.#env.onFinished();
  }

  #stopTimer(): void {
    if (this.#timer !== null) this.#env.timers.clearTimer(this.#timer);
    this.#timer = null;
  }
}
