/**
 * Decides when a member leaves an election to the others, for the quorum service (service.ts).
 *
 * A member whose server has failed waits a moment, so that another member can win. Two members
 * whose network is split need more than that, because either can elect itself, and both could then
 * be switched off. Each therefore decides by the other's disk heartbeats (cluster §32.12):
 *
 * - A member that has heard nobody since it mounted may just have been fenced, or have booted
 *   before its switch. It first reads the other's block. It defers to a live leader, and for a
 *   while to a live member in a lower slot, which is about to lead.
 * - A member whose server has ended has probably failed to fence. It defers to a live leader, so
 *   that the two never fence at once, and it first leaves the other member time to stand.
 */

import { DISK_HEARTBEAT_MS, type DiskHeartbeat } from "./disk_heartbeat.ts";

/** How long a leader whose server has failed stays out of elections. */
const YIELD_MS = 2_000;
/**
 * How long a leader whose server has failed stays out of elections if the only other member is
 * alive, but is not heard. In this time that member reads of our STOP on the device and is elected,
 * and we read of its election.
 */
const UNHEARD_YIELD_MS = 4 * DISK_HEARTBEAT_MS;

export class Deference {
  #isAlone = true;
  /** Set if our server ends while we lead, and cleared when another member is heard. */
  #hasLedAlone = false;
  #serverEndedAt = -Infinity;
  /** Since when we have seen the other member alive without leading, or null. */
  #followsSince: number | null = null;

  constructor(
    private readonly slot: number,
    private readonly disk: Pick<DiskHeartbeat, "hasLooked" | "liveRole">,
  ) {}

  /** True until another member has sent a valid message. */
  get isAlone(): boolean {
    return this.#isAlone;
  }

  /** The time before which this member does not stand, because its server has failed. */
  get yieldsUntil(): number {
    return this.#serverEndedAt + YIELD_MS;
  }

  heardMember(): void {
    this.#isAlone = this.#hasLedAlone = false;
  }

  serverEnded(now: number): void {
    this.#serverEndedAt = now;
    this.#hasLedAlone = true;
  }

  /** Whether this member must wait for the only other member, which is in the slot `other`. */
  defersTo(other: number, now: number, heartbeatTimeoutMs: number): boolean {
    if (!this.#isAlone && !this.#hasLedAlone) return false;
    if (!this.disk.hasLooked) return true;
    const role = this.disk.liveRole(other);
    if (role !== "follower") {
      this.#followsSince = null;
      return role === "leader";
    }
    if (this.#hasLedAlone) return now < this.#serverEndedAt + UNHEARD_YIELD_MS;
    // The other member stands within its heartbeat timeout, unless it is unable to lead.
    this.#followsSince ??= now;
    return other < this.slot && now < this.#followsSince + heartbeatTimeoutMs + UNHEARD_YIELD_MS;
  }
}
