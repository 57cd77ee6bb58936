/**
 * What a member's quorum service (service.ts) knows of the leader: when it was last heard, and how
 * long a server of ours should wait before it fences that leader (`Grace`).
 */

import { MISSED_MS } from "./canvass.ts";
import type { Grace, QuorumEnv } from "./env.ts";

export class LeaderWatch {
  /**
   * The slot that sent the last accepted heartbeat. It is −1 if there was none, or if that leader
   * has resigned or has lost its device.
   */
  slot = -1;
  /** When we last accepted a heartbeat, or when the service started if we have accepted none. */
  #heardAt = 0;
  #graceMs = 0;

  constructor(private readonly env: QuorumEnv) {}

  start(): void {
    this.#heardAt = this.env.reactor.now();
  }

  get isMissed(): boolean {
    return this.env.reactor.now() - this.#heardAt >= MISSED_MS;
  }

  heard(slot: number): void {
    this.slot = slot;
    this.#heardAt = this.env.reactor.now();
    this.#graceMs = 0;
  }

  /** Makes our next server wait at least this delay, unless a leader is heard first. */
  allowGrace(delay: keyof Grace): void {
    this.#graceMs = Math.max(this.#graceMs, this.env.grace?.[delay] ?? 0);
  }

  /** Returns the delay for a server that starts now. The delay applies only once. */
  takeGraceMs(): number {
    const ms = this.#graceMs;
    this.#graceMs = 0;
    return ms;
  }
}
