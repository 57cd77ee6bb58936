/**
 * Checks an agent's report that a member is fenced against that member's disk heartbeats (cluster
 * §32.12). A fence command can succeed on the wrong machine, as when a server was replaced and the
 * list of power controllers was not. The server would then reuse the blocks of a running mount.
 *
 * Invariant: a success is not passed on while we see the member's disk heartbeats. A dead host's
 * heartbeats have stopped long before, so its fencing is not delayed. A success is passed on
 * unchecked only for a mount that writes no disk heartbeats, or that uses `fence=scsi`. While our
 * own rounds fail, the request stays pending.
 */

import type { Lapse } from "../quorum/disk_heartbeat.ts";
import type { FenceAgent, FenceRequest } from "./requests.ts";
import { isRegistering } from "./reservations.ts";

/** A member that has stopped has a lapse after four of our rounds at the latest. */
const MOST_ROUNDS = 5;

/** A success that waits for the member's disk heartbeats to stop. */
interface HeldAnswer {
  readonly request: FenceRequest;
  readonly answer: (ok: boolean) => void;
  rounds: number;
}

export class HeartbeatCheck implements FenceAgent {
  /** The other members that had no lapse in the latest round. */
  #writing = new Set<bigint>();
  readonly #held = new Map<bigint, HeldAnswer>();

  constructor(private readonly agent: FenceAgent) {}

  publish(request: FenceRequest, answer: (ok: boolean) => void): void {
    const { rid } = request;
    this.agent.publish(request, (ok) => {
      if (request.state !== "pending" || this.#held.has(rid)) return;
      // The disks themselves refuse a mount whose reservation key was removed.
      if (!ok || !this.#writing.has(rid) || isRegistering(rid)) return answer(ok);
      request.why = "it is reported as fenced, but its disk heartbeats have not stopped yet";
      this.#held.set(rid, { request, answer, rounds: 0 });
    });
  }

  withdraw(rid: bigint): void {
    this.#held.delete(rid);
    this.agent.withdraw(rid);
  }

  /** Whether that member's disk heartbeats went on in our latest round. */
  isWriting(rid: bigint): boolean {
    return this.#writing.has(rid);
  }

  /** Called after each successful round, with all other members that write disk heartbeats. */
  noteRound(lapses: readonly Lapse[]): void {
    this.#writing = new Set(lapses.filter(({ ms }) => ms === 0).map(({ rid }) => rid));
    for (const [rid, held] of this.#held) {
      const stillWrites = this.#writing.has(rid);
      if (stillWrites && ++held.rounds < MOST_ROUNDS) continue;
      this.#held.delete(rid);
      if (stillWrites) {
        held.request.why = "it was reported as fenced, but still writes to the metadata device; " +
          "the fence command may have reached another machine";
      }
      held.answer(!stillWrites);
    }
  }
}
