/**
 * Decides whether a member whose election timeout has expired really stands. The quorum service
 * (service.ts) asks before it lets the state machine raise the term.
 */

import { type Log, withoutRepeats } from "../log.ts";
import { otherSlotsOf } from "./blocks.ts";
import { type Canvass, CANVASS_ASK, CANVASS_MS, MISSED_MS } from "./canvass.ts";
import type { Deference } from "./deference.ts";
import type { DiskHeartbeat } from "./disk_heartbeat.ts";
import { ELECTION_JITTER_MS, ELECTION_TIMEOUT_MS, type Quorum, votesNeeded } from "./election.ts";
import type { QuorumEnv } from "./env.ts";
import type { QuorumSocket } from "./socket.ts";

/** How often a member that wants to stand checks whether its pending device I/O has finished. */
const LOOK_WAIT_MS = 10;

export const electionTimeout = ({ random }: QuorumEnv): number =>
  ELECTION_TIMEOUT_MS + random.below(ELECTION_JITTER_MS);

interface CandidacyParts {
  readonly canvass: Canvass;
  readonly deference: Deference;
  readonly disk: DiskHeartbeat;
  readonly socket: QuorumSocket;
  /** Whether a record is being written, or the list of slots may be out of date. */
  readonly isIoPending: () => boolean;
}

export class Candidacy {
  readonly #logRefusal: Log;

  constructor(private readonly env: QuorumEnv, private readonly parts: CandidacyParts) {
    this.#logRefusal = withoutRepeats(env.log);
  }

  /**
   * Whether this member may stand for election now. If not, sets the deadline for the next try. A
   * member stands only if the others have lost the leader too, because standing raises the term and
   * would depose a healthy leader.
   */
  mayStand(quorum: Quorum, now: number): boolean {
    const { canvass, deference, disk, socket, isIoPending } = this.parts;
    if (now < deference.yieldsUntil) {
      canvass.cancel();
      quorum.deadline = deference.yieldsUntil;
      return false;
    }
    // Do not stand until the pending device I/O has finished. While the device hangs, we cannot see
    // whether new slots have changed the majority, and we cannot record our candidacy.
    if (isIoPending() || disk.cannotWrite) {
      // Cancel our canvass. While it runs, we answer no to every higher slot that wants to stand.
      canvass.cancel();
      quorum.deadline = now + LOOK_WAIT_MS;
      return false;
    }
    if (this.#defersToUnheardMember(now) || this.#lacksAddress()) {
      quorum.deadline = now + electionTimeout(this.env);
      return false;
    }
    const others = otherSlotsOf(this.env);
    switch (canvass.advise(now, others, votesNeeded(others.length + 1))) {
      case "stand":
        return true;
      case "ask":
        quorum.deadline = now + CANVASS_MS;
        socket.sendCanvass(CANVASS_ASK, "others");
        return false;
      case "wait":
        quorum.deadline = Math.max(quorum.deadline, now + 1);
        return false;
      case "refrain":
        quorum.deadline = now + electionTimeout(this.env) + MISSED_MS;
        return false;
    }
  }

  /**
   * Returns the term to stand for, which is greater than any that an unheard member has led. Of two
   * members, the lower slot takes odd terms and the higher one even terms. Each can elect itself,
   * and two leaders of one term could not tell which of them must give way.
   */
  nextTerm(current: number): number {
    const next = Math.max(current, this.parts.disk.greatestTerm) + 1;
    const [other, ...more] = otherSlotsOf(this.env);
    if (other === undefined || more.length > 0) return next;
    const isOdd = next % 2 === 1, isLower = this.env.slot < other;
    return isOdd === isLower ? next : next + 1;
  }

  /**
   * Whether the host has lost the slot's address, as it can with its cable. Its server could then
   * fence the leader, but could not take its place.
   */
  #lacksAddress(): boolean {
    if (this.env.hasAddress?.() ?? true) return false;
    this.#logRefusal("quorum: this host has lost its address, and does not stand for election");
    return true;
  }

  /** Whether this member is one of two, and leaves the election to the other (deference.ts). */
  #defersToUnheardMember(now: number): boolean {
    const [other, ...more] = otherSlotsOf(this.env);
    if (other === undefined || more.length > 0 || !this.env.deviceTimeoutMs) return false;
    if (!this.parts.deference.defersTo(other, now, this.env.heartbeatTimeoutMs())) return false;
    if (this.parts.disk.hasLooked) {
      this.#logRefusal(
        "quorum: the other member is not heard: this member waits for the network, or for the end " +
          "of the other's disk heartbeats",
      );
    }
    return true;
  }
}
