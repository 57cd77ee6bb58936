/**
 * Defines a job of the agent, and turns the result of a run into the job's next pause and its
 * alerts. scheduler.ts runs the jobs, and run.ts and keeper.ts list them.
 *
 * A job compares the desired state with the actual state, does some of the missing work, and
 * returns its progress and its problems. It needs no memory of earlier runs. Events only make a job
 * run earlier.
 */

import {
  hasFailed,
  type JobResult,
  NOTHING_DONE,
  type Problem,
  stoppedBy,
} from "../base/job_result.ts";
import { BACKOFF, backoff, restAfter, SHARE } from "../base/pauses.ts";
import type { Agent } from "../agent.ts";

/** The pause between two runs of a job that is cheap and usually finds nothing to do. */
export const CHORES_MS = 10_000;
/**
 * The pause on an idle mount (`Pace.idleMs`) for a job that gets work only when the volume or the
 * configuration changes.
 */
export const IDLE_MS = 60_000;
/**
 * The pause on an idle mount (`Pace.idleMs`) for a job whose work can also arise because time
 * passes, or because a target or another node changes.
 */
export const IDLE_CHORES_MS = 30_000;
/** The pause between two runs of a job whose work is due only every few hours or days. */
export const UPKEEP_MS = 3_600_000;

export interface Pace {
  /** The usual pause. If this is Infinity, time alone does not end the pause. */
  readonly everyMs: number;
  /** The pause after a run that achieved something. The default is `everyMs`. */
  readonly busyMs?: number;
  /** The minimum pause after a run that found nothing, for as long as the mount stays idle. */
  readonly idleMs?: number;
  /** The pause after a failure. The default is a backoff that grows up to `everyMs`. */
  readonly retryMs?: number;
  /**
   * The fraction of the time that the job may spend running, for each outcome of a run. To stay
   * within this fraction, the scheduler extends the pause in proportion to the run's duration.
   */
  readonly share?: Partial<Record<JobResult["progress"] | "failed", number>>;
  /**
   * Limits the pause, including its extension by `share`. The limit applies neither to `idleMs` nor
   * after a failure.
   */
  readonly mostMs?: number;
}

export interface Job {
  /** The job's name, which is also the subject of the alert that is raised if `run` throws. */
  readonly name: string;
  readonly run: (agent: Agent) => Promise<JobResult>;
  /** If this is a function, the scheduler may call it at every tick, so it must do no I/O. */
  readonly pace: Pace | ((agent: Agent) => Pace);
  /**
   * Returns a number that changes when there is new work for this job. A change ends the pause,
   * unless the last run failed. The run's `leastPauseMs` still applies.
   */
  readonly wakeCount?: (agent: Agent) => number;
  /**
   * While this returns true, the scheduler postpones the job even if it is due, but for at most
   * `MOST_YIELDING_MS`.
   */
  readonly yields?: () => boolean;
  /**
   * True if one run lasts as long as the agent. `top` then omits the run from the agent's current
   * activities.
   */
  readonly isEndless?: true;
}

export interface JobRun {
  readonly result: JobResult;
  readonly tookMs: number;
  /** The number of consecutive failed runs, including this run. */
  readonly failuresInARow: number;
}

export function pauseAfter(
  pace: Pace,
  { result, tookMs, failuresInARow }: JobRun,
  isIdle = false,
): number {
  const { everyMs, busyMs = everyMs, retryMs, share = {}, mostMs = Infinity } = pace;
  if (hasFailed(result)) {
    const pause = retryMs ?? Math.min(backoff(BACKOFF.job, failuresInARow), everyMs);
    return pause + restAfter(tookMs, share.failed ?? SHARE.repeated);
  }
  const pause = { none: everyMs, some: busyMs, more: 0 }[result.progress];
  const usual = Math.min(pause + restAfter(tookMs, share[result.progress] ?? SHARE.all), mostMs);
  const hasFoundNothing = result.progress === "none" && result.problems.length === 0;
  return isIdle && hasFoundNothing ? Math.max(usual, pace.idleMs ?? 0) : usual;
}

/**
 * Turns `work` into a job's `run`. `work` must do everything that is due in one call, and reports a
 * problem by throwing.
 */
export const chore = (work: (agent: Agent) => Promise<unknown>): Job["run"] => (agent) =>
  work(agent).then(() => NOTHING_DONE);

/** Like `chore`, for work that returns a list of its problems. */
export const check = (work: (agent: Agent) => Promise<Problem[]>): Job["run"] => async (agent) => (
  { progress: "none", problems: await work(agent) }
);

/**
 * Runs a job, or a part of a job whose failure must not stop the other parts. Raises the alerts for
 * its problems at once, since the other parts can take days.
 */
export async function runStep(
  agent: Agent,
  { name, run, isEndless }: Pick<Job, "name" | "run" | "isEndless">,
): Promise<JobResult> {
  const { monitor, clock } = agent;
  using _step = isEndless ? null : monitor.beginStep(name, clock.monotonic());
  const result = await run(agent).catch((e) => ({ ...NOTHING_DONE, problems: stoppedBy(name)(e) }));
  if (!result.problems.some(({ subject }) => subject === name)) monitor.clear(name);
  for (const problem of result.problems) monitor.show(problem);
  return result;
}

/** Runs `work` as a step named `name`, like `runStep`, and returns its problems. */
export const attempt = async (
  agent: Agent,
  name: string,
  work: (agent: Agent) => Promise<unknown>,
) => (await runStep(agent, { name, run: chore(work) })).problems;
