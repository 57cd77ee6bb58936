/**
 * A commit that was meant for the own server, when another one leads. Only the own server can wait for
 * pledged writes (fs/io/flush_pact.ts), so the other gets the commit when they have ended. All other
 * messages go on meanwhile: a mount that stayed away from lock recovery would be fenced.
 *
 * Invariant: from `begin` until the pledges are kept, the connection has no request of a transaction.
 */

import { ENOLINK } from "../format/errno.ts";
import { CMD_COMMIT_LOG_TREES, CMD_GET_LOG_TREES } from "../format/wire.ts";
import type { TimerId, Timers } from "../fs/io/env.ts";
import type { Connection, PendingRequest } from "./connection.ts";

const COMMANDS: readonly number[] = [CMD_COMMIT_LOG_TREES, CMD_GET_LOG_TREES];
const LOOK_MS = 100;

export interface HeldCommitEnv {
  readonly clock: Timers;
  readonly connection: Connection;
  readonly owesWrites: () => boolean;
  /** The pledges are kept, and the requests are about to go out. */
  readonly beforeRelease: () => void;
}

export class HeldCommit {
  #held: PendingRequest[] = [];
  /** Runs while requests are held. */
  #timer: TimerId | null = null;

  constructor(private readonly env: HeldCommitEnv) {}

  /** Another server has greeted, and has not been sent anything yet. */
  begin(): void {
    if (this.#timer !== null || !this.env.owesWrites()) return;
    this.#held = this.env.connection.withdraw(COMMANDS);
    this.#look();
  }

  /** Whether a new request is to be passed to `add`, not to the connection. */
  holds(cmd: number): boolean {
    return this.#timer !== null && COMMANDS.includes(cmd);
  }

  add(request: PendingRequest): void {
    this.#held.push(request);
  }

  /** Fails what is held with ENOLINK. */
  abort(): void {
    if (this.#timer !== null) this.env.clock.clearTimer(this.#timer);
    this.#timer = null;
    for (const { complete } of this.#held.splice(0)) complete(ENOLINK, new Uint8Array(0));
  }

  #look(): void {
    const { clock, connection, owesWrites, beforeRelease } = this.env;
    if (owesWrites()) {
      this.#timer = clock.setTimer(LOOK_MS, () => this.#look());
      return;
    }
    this.#timer = null;
    beforeRelease();
    for (const { cmd, payload, complete } of this.#held.splice(0)) {
      connection.request(cmd, payload, complete);
    }
  }
}
