/**
 * Runs a list of jobs. In the daemon they run concurrently, driven by one timer. For `run --once`
 * they run one after another.
 *
 * Invariants:
 * - Two runs of the same job never overlap, and each job has its own pause.
 * - Each run gets the current configuration, and a reload ends every pause.
 * - Pauses are counted in ticks of the timer.
 * - A problem counts as resolved only when a complete run has not found it again.
 */

import { isOutdated } from "../base/env.ts";
import { hasFailed, type JobResult } from "../base/job_result.ts";
import type { JobState } from "../base/monitor.ts";
import { inStep } from "../base/pauses.ts";
import { type Agent, renewedAgent } from "../agent.ts";
import { type Job, type JobRun, pauseAfter, runStep } from "./job.ts";

const TICK_MS = 250, ASLEEP_TICK_MS = 1000;
/** Caps a run's measured duration, so that one very slow run does not cause a pause of hours. */
const MOST_TOOK_MS = 300_000;
/**
 * The longest time for which `Job.yields` can postpone a job. This limit ensures that copies are
 * verified even if writers are always waiting for space.
 */
const MOST_YIELDING_MS = 3_600_000;
/**
 * In a single pass, each job gets at most this many turns. A turn lasts until the job has no more
 * to do. Without the limit, jobs could keep waking each other for as long as users change files.
 */
const MOST_TURNS = 4;

/**
 * Sleeps for one tick of `ms`, and returns the milliseconds that the caller should count as
 * elapsed. With `mayDoze`, an idle agent instead sleeps for about a second, or until the mount
 * reports activity. The agent is idle if its mount is idle and it has no stage requests to serve.
 */
export async function nextTick(
  { clock, progress }: Agent,
  ms: number,
  mayDoze = true,
): Promise<number> {
  if (progress.sleep === null || progress.hasRequests || !mayDoze) {
    return await clock.sleep(ms).then(() => ms);
  }
  const began = clock.monotonic(), mostMs = inStep(clock.now(), ASLEEP_TICK_MS);
  await Promise.race([clock.sleep(mostMs), progress.sleep]);
  return Math.round(Math.min(clock.monotonic() - began, mostMs) / TICK_MS) * TICK_MS;
}

class Runner {
  running: Promise<unknown> | null = null;
  #last: JobRun & { agent: Agent; wakeCount: number | undefined; changes: number | null } | null =
    null;
  /** The subjects of the job's unresolved problems. */
  #standing = new Set<string>();
  /** The time since the job's last run began or, once it is over, since it ended. */
  #ms = 0;
  #yieldedMs = 0;

  constructor(readonly job: Job) {}

  /** Whether the job has never run, or new work has arrived since its last run began. */
  get isWoken(): boolean {
    return this.#last === null || this.job.wakeCount?.(this.#last.agent) !== this.#last.wakeCount;
  }

  get hasMore(): boolean {
    return this.#last?.result.progress === "more";
  }

  get #leftMs(): number {
    const last = this.#last, { pace } = this.job;
    if (last === null || isOutdated(last.agent)) return 0;
    const isIdle = last.agent.progress.isIdleSince(last.changes);
    const pauseMs = this.isWoken && !hasFailed(last.result)
      ? 0
      : pauseAfter(typeof pace === "function" ? pace(last.agent) : pace, last, isIdle);
    return Math.max(pauseMs, last.result.leastPauseMs ?? 0) - this.#ms;
  }

  get state(): JobState {
    const { name } = this.job, hasFailed = (this.#last?.failuresInARow ?? 0) > 0;
    if (this.running) return { name, state: "running", ms: this.#ms, hasFailed };
    if (this.#yieldedMs > 0) return { name, state: "yielding", ms: this.#yieldedMs, hasFailed };
    const left = Math.max(0, Math.round(this.#leftMs));
    return { name, state: "pausing", ms: left === Infinity ? null : left, hasFailed };
  }

  tick(ms: number, first: Agent, onFatal: (e: unknown) => void): void {
    this.#ms += ms;
    if (this.running || this.#leftMs > 0) return;
    if (this.job.yields?.() && (this.#yieldedMs += ms) < MOST_YIELDING_MS) return;
    this.#ms = this.#yieldedMs = 0;
    this.running = this.run(renewedAgent(first)).catch(onFatal).finally(() => this.running = null);
  }

  async run(agent: Agent): Promise<JobResult> {
    const began = agent.clock.monotonic(), wakeCount = this.job.wakeCount?.(agent);
    const { changes } = agent.progress, result = await runStep(agent, this.job);
    const tookMs = Math.min(agent.clock.monotonic() - began, MOST_TOOK_MS);
    const failuresInARow = hasFailed(result) ? (this.#last?.failuresInARow ?? 0) + 1 : 0;
    this.#last = { agent, wakeCount, changes, result, tookMs, failuresInARow };
    this.#ms = 0;
    this.#endSolved(agent, result);
    return result;
  }

  #endSolved(agent: Agent, { problems }: JobResult): void {
    const found = new Set(problems.map(({ subject }) => subject));
    const isCutShort = found.has(this.job.name) || isOutdated(agent);
    for (const subject of this.#standing.difference(found)) {
      if (isCutShort) found.add(subject);
      else agent.monitor.clear(subject);
    }
    this.#standing = found;
  }
}

export class JobScheduler {
  readonly #runners: readonly Runner[];

  constructor(table: readonly Job[]) {
    this.#runners = table.map((job) => new Runner(job));
  }

  get states(): JobState[] {
    return this.#runners.map(({ state }) => state);
  }

  /**
   * Runs the jobs until the agent's signal aborts, and resolves when all runs have ended. A fatal
   * error in any job aborts `end`, which must in turn abort the agent's signal.
   */
  async run(agent: Agent, end: AbortController): Promise<void> {
    const onFatal = (e: unknown) => end.abort(e);
    try {
      for (let ms = TICK_MS;;) {
        for (const runner of this.#runners) runner.tick(ms, agent, onFatal);
        ms = await nextTick(agent, TICK_MS, this.#runners.every(({ hasMore }) => !hasMore));
      }
    } catch (e) {
      onFatal(e);
    }
    await Promise.all(this.#runners.map(({ running }) => running));
  }

  /**
   * Runs the jobs in the order of the list, each until it has no more to do. A job that is woken
   * again runs before the jobs that follow it.
   */
  async runOnce(agent: Agent): Promise<void> {
    const all = this.#runners.map((runner) => ({ runner, turns: 0 }));
    for (;;) {
      const next = all.find(({ runner, turns }) => runner.isWoken && turns < MOST_TURNS);
      if (next === undefined) return;
      next.turns++;
      while ((await next.runner.run(agent)).progress === "more");
    }
  }
}
