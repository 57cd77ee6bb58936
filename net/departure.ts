/**
 * How a mount leaves its cluster (cluster §17, §32.8): its last commit, its farewell, and how long it
 * waits for the answer once its process was asked to end.
 *
 * Invariants:
 * - A mount with uncommitted changes waits for a server without a limit.
 * - Before its own server stops, that has paused all other mounts, unless the others can elect a
 *   leader or the time is up. A leader serves on without a majority, so the mounts of other hosts lose
 *   their server only when the leader leaves.
 */

import { sleep, type Timers } from "../fs/io/env.ts";
import type { ClientConnection } from "./client.ts";
import type { Log } from "./log.ts";

/** From the request to end, or from the last commit if that is later. */
export interface Patience {
  /** The others get so long to leave too; their programs notice nothing meanwhile. */
  readonly stayMs: number;
  readonly limitMs: number;
}

/** The host shuts down: its unit kills the process after 180 s. */
export const AT_SHUTDOWN: Patience = { stayMs: 15_000, limitMs: 125_000 };
/** How long a host that shuts down puts its pause off; 15 s remain for its commit. */
export const PUT_OFF_MS = AT_SHUTDOWN.limitMs - AT_SHUTDOWN.stayMs - 15_000;
/** Another mount waits for this one's devices and slot. */
export const AT_ONCE: Patience = { stayMs: 0, limitMs: 3_000 };

const LOOK_MS = 50;
/** An election takes less, and so does the end of a leader that was let go. */
const SETTLE_MS = 5_000;

/**
 * `answered`: the cluster has forgotten the mount. `unanswered`: its farewell is still under way.
 * `abandoned`: it had no server, and nothing to commit. The last two are to be listed as ended
 * (ended_mounts.ts).
 */
export type Parting = "answered" | "unanswered" | "abandoned";

/** What a departure needs of the filesystem. */
export interface LeavingMount {
  /** Ends with the last commit, which needs a server even if it is empty. */
  stop(): Promise<void>;
  abort(): void;
  readonly trans: { readonly isPaused: boolean; readonly nothingToCommit: boolean };
}

export interface DepartureEnv {
  readonly clock: Timers;
  readonly link: Pick<ClientConnection, "state" | "farewell" | "close">;
  /** See Server.handOver; resolves at once for a mount that is no member. */
  readonly handOver: () => Promise<void>;
  /** Mount option `quorum_heartbeat_timeout_ms`. */
  readonly heartbeatTimeoutMs: () => number;
  readonly log: Log;
}

export class Departure {
  /** After `leave`: resolves when the connection is closed. */
  parted = Promise.resolve();
  readonly #env: DepartureEnv;
  readonly #requests: { at: number; patience: Patience }[] = [];
  #committedAt = -Infinity;
  #isAbandoned = false;
  /** Whether the link was active at the last look, and since when that has been so. */
  #seen: { isActive: boolean; since: number } | null = null;

  constructor(env: DepartureEnv) {
    this.#env = env;
  }

  /** The process is to end; without this, a member stays for as long as others need it. */
  hurry(patience: Patience): void {
    this.#requests.push({ at: this.#env.clock.now(), patience });
  }

  /** Resolves when no change of the mount is uncommitted, and none can come. */
  async commit(mount: LeavingMount): Promise<void> {
    const { link, clock } = this.#env, { trans } = mount;
    const isServerless = () => this.#hasStayed() && link.state !== "active";
    const isFree = () => trans.isPaused || (isServerless() && trans.nothingToCommit);
    if (!isFree() && await this.#endsBefore(mount.stop(), isFree)) {
      this.#committedAt = clock.now();
      return;
    }
    this.#isAbandoned = true;
    mount.abort();
    link.close();
  }

  /** After `commit`, if the mount had begun. Then the quorum service may stop. */
  async leave(): Promise<Parting> {
    const { clock, link, handOver, log } = this.#env;
    const answered = this.parted = link.farewell();
    if (!this.#isAbandoned && await this.#endsBefore(answered, () => this.#hasStayed())) {
      return "answered";
    }
    if (this.#isAbandoned) this.hurry(AT_SHUTDOWN);
    const earliest = clock.now() + AT_ONCE.limitMs;
    const isLate = () => this.#isPast("limitMs") && clock.now() >= earliest;
    if (!await this.#endsBefore(handOver(), isLate)) {
      log("warning: not all nodes have committed; they wait for a leader with their changes");
    }
    if (this.#isAbandoned) return "abandoned";
    return link.state === "closed" ? "answered" : "unanswered";
  }

  /**
   * Not while the leader changes: the last one may have left because this member was there to vote, and
   * its resignation may have been lost.
   */
  #hasStayed(): boolean {
    const { clock, link, heartbeatTimeoutMs } = this.#env, isActive = link.state === "active";
    if (this.#seen?.isActive !== isActive) this.#seen = { isActive, since: clock.now() };
    const settleMs = SETTLE_MS + (isActive ? 0 : heartbeatTimeoutMs());
    return this.#isPast("limitMs") ||
      (this.#isPast("stayMs") && clock.now() - this.#seen.since >= settleMs);
  }

  #isPast(time: keyof Patience): boolean {
    const now = this.#env.clock.now();
    return this.#requests.some((r) => now >= Math.max(r.at, this.#committedAt) + r.patience[time]);
  }

  /** Whether `work` ends before `isOver`. Where it does not, its later failure is ignored. */
  async #endsBefore(work: Promise<void>, isOver: () => boolean): Promise<boolean> {
    let wake = (): void => {}, hasEnded = false;
    const end = (): void => {
      hasEnded = true;
      wake();
    };
    work.then(end, end);
    do {
      await new Promise<void>((resolve) =>
        void sleep(this.#env.clock, LOOK_MS).then(wake = resolve)
      );
    } while (!hasEnded && !isOver());
    if (hasEnded) await work;
    return hasEnded;
  }
}
