/**
 * The interface through which the quorum service (service.ts) starts and stops this mount's server.
 */

import type { ServerState } from "./election.ts";

/**
 * Starts and stops this mount's server. If the server runs in its own worker, the implementation
 * forwards the calls to that worker.
 */
export interface ServerControl {
  /**
   * The server's state. It becomes "starting" before `start` returns, and is never "down" while the
   * server could still write.
   */
  readonly state: ServerState;
  /**
   * Starts the server for `term`, without waiting. `inherited` lists earlier leaders of our own
   * slot that are not known to be fenced. The server must fence them as well as the leaders that
   * the device shows. It may first wait up to `graceMs` for other hosts to prove that their mounts
   * are dead, or for a living leader to notice the election and stop.
   */
  start(term: number, inherited: readonly bigint[], graceMs?: number): void;
  /** Begins to stop; no effect when down or stopping. */
  stop(): void;
  /** Called after every change of `state`; the quorum service sets it. */
  onState: () => void;
}
