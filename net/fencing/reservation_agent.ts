/** Serves a server's fence requests by preempting keys (reservations.ts). */

import { ridText } from "../../format/mount_name.ts";
import { sleep, type Timers } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { type Log, withoutRepeats } from "../log.ts";
import type { FenceAgent, FenceRequest } from "./requests.ts";
import { isSelfFenced } from "./reservations.ts";

/** How often a mount looks whether the disks still have its key. */
export const KEY_WATCH_MS = 1_000;
const RETRY_MS = 2_000;

export interface ReservationAgentEnv {
  readonly timers: Timers;
  /** Resolves when that mount can write to no disk; else rejects with an FsError. */
  readonly preempt: (rid: bigint) => Promise<void>;
  /** Asked only when preempting has failed: it may cost the host its power. */
  readonly fallback: FenceAgent | null;
  readonly log: Log;
}

export class ReservationAgent implements FenceAgent {
  readonly #open = new Set<FenceRequest>();

  constructor(private readonly env: ReservationAgentEnv) {}

  publish(request: FenceRequest, answer: (ok: boolean) => void): void {
    this.#open.add(request);
    void this.#serve(request, answer);
  }

  withdraw(rid: bigint): void {
    for (const request of this.#open) if (request.rid === rid) this.#open.delete(request);
    this.env.fallback?.withdraw(rid);
  }

  /** Without a fallback it tries until the request's time is up, which leaves room for others. */
  async #serve(request: FenceRequest, answer: (ok: boolean) => void): Promise<void> {
    const { timers, preempt, fallback, log } = this.env, logFailure = withoutRepeats(log);
    const isWanted = () => this.#open.has(request) && request.state === "pending";
    request.why = "fence=scsi waits for the disks";
    for (; isWanted(); await sleep(timers, RETRY_MS)) {
      try {
        await preempt(request.rid);
      } catch (e) {
        if (!(e instanceof FsError)) throw e;
        request.why = `fence=scsi: ${e.message}`;
        logFailure(`fence=scsi cannot fence ${ridText(request.rid)}: ${e.message}`);
        // Of two mounts that fence each other, the loser must not switch the winner off.
        if (fallback === null || isSelfFenced(e)) continue;
        if (isWanted()) fallback.publish(request, answer);
        return;
      }
      log(`fence=scsi: both disks are reserved, and neither has the key ${ridText(request.rid)}`);
      // A mount that is only cut off from the network can still read. This lets it notice and end
      // before its locks go to others.
      await sleep(timers, 2 * KEY_WATCH_MS);
      return answer(true);
    }
  }
}
