/**
 * Runs a table of jobs side by side, on one timer.
 *
 * Invariants:
 * - A job runs once at a time, and pauses for its own reasons only: no alert of another slows it.
 * - Each run gets the configuration in force, and a change of that ends every pause.
 * - Pauses are counted in ticks, since the clock can jump.
 */

import { isOutdated } from "../base/env.ts";
import type { JobState } from "../base/monitor.ts";
import { type Agent, renewedAgent } from "../transfer/agent.ts";

const TICK_MS = 250;
/** A jump of the clock during a run must not make its pause endless. */
const MOST_TOOK_MS = 300_000;
/** What fails is likely to read the same backlog again, and gets a fifth of the time. */
export const FAILURE_REST = 4;
/** A job of each hour must not keep its alert for an hour after a short outage. */
const FIRST_RETRY_MS = 15_000;
/** A site whose writers always wait must be verified too. */
const MOST_YIELDING_MS = 3_600_000;

/** Asked anew at each tick, so it can follow what other jobs have found. It must make no call. */
type Pause = (agent: Agent, tookMs: number) => number;

export interface Job {
  readonly name: string;
  /** Resolves with null if it has failed. */
  readonly run: (agent: Agent) => Promise<unknown>;
  readonly pauseMs: number | Pause;
  /**
   * The pause after its own failure. Absent: one that doubles up to the usual one, and `FAILURE_REST`
   * times what it took.
   */
  readonly retryMs?: number | Pause;
  /** It keeps to `audit.share` or `verify.rate` by itself, and needs no `FAILURE_REST`. */
  readonly restsItself?: boolean;
  /** While this is true the job is not begun, although it is due. */
  readonly yields?: () => boolean;
}

class Runner {
  running: Promise<void> | null = null;
  #last: { agent: Agent; tookMs: number; hasFailed: boolean } | null = null;
  /** Since it began or ended. */
  #ms = 0;
  #yieldedMs = 0;
  #failuresInARow = 0;

  constructor(readonly job: Job) {}

  get #leftMs(): number {
    if (this.#last === null || isOutdated(this.#last.agent)) return 0;
    const { agent, tookMs, hasFailed } = this.#last, { pauseMs, retryMs, restsItself } = this.job;
    const of = (pause: number | Pause) => typeof pause === "number" ? pause : pause(agent, tookMs);
    if (!hasFailed) return of(pauseMs) - this.#ms;
    if (retryMs !== undefined) return of(retryMs) - this.#ms;
    const doubled = FIRST_RETRY_MS * 2 ** (this.#failuresInARow - 1);
    return Math.min(doubled, of(pauseMs)) + (restsItself ? 0 : FAILURE_REST * tookMs) - this.#ms;
  }

  get state(): JobState {
    const { name } = this.job, hasFailed = this.#last?.hasFailed ?? false;
    if (this.running) return { name, state: "running", ms: this.#ms, hasFailed };
    if (this.#yieldedMs > 0) return { name, state: "yielding", ms: this.#yieldedMs, hasFailed };
    const left = Math.max(0, Math.round(this.#leftMs));
    return { name, state: "pausing", ms: left === Infinity ? null : left, hasFailed };
  }

  tick(first: Agent, onFatal: (e: unknown) => void): void {
    this.#ms += TICK_MS;
    if (this.running || this.#leftMs > 0) return;
    if (this.job.yields?.() && (this.#yieldedMs += TICK_MS) < MOST_YIELDING_MS) return;
    this.#ms = this.#yieldedMs = 0;
    this.running = this.#run(renewedAgent(first)).catch(onFatal).finally(() => this.running = null);
  }

  async #run(agent: Agent): Promise<void> {
    const began = agent.clock.now(), hasFailed = await this.job.run(agent) === null;
    const tookMs = Math.min(Math.max(0, agent.clock.now() - began), MOST_TOOK_MS);
    this.#last = { agent, tookMs, hasFailed };
    this.#failuresInARow = hasFailed ? this.#failuresInARow + 1 : 0;
    this.#ms = 0;
  }
}

export class Jobs {
  readonly #runners: readonly Runner[];

  constructor(table: readonly Job[]) {
    this.#runners = table.map((job) => new Runner(job));
  }

  get states(): JobState[] {
    return this.#runners.map(({ state }) => state);
  }

  /** `end` aborts the agent's signal, and gets what any job throws. Resolves when all have ended. */
  async run(agent: Agent, end: AbortController): Promise<void> {
    const onFatal = (e: unknown) => end.abort(e);
    try {
      for (;; await agent.clock.sleep(TICK_MS)) {
        for (const runner of this.#runners) runner.tick(agent, onFatal);
      }
    } catch (e) {
      onFatal(e);
    }
    await Promise.all(this.#runners.map(({ running }) => running));
  }
}
