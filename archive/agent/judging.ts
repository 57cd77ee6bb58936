/** Keeps the verdict of `status` up to date in a running agent, for its metrics. */

import type { Agent } from "../transfer/agent.ts";
import { runningAgents } from "../transfer/nodes/roster.ts";
import { archiveStatus } from "../service/status/status.ts";
import { step } from "./steps.ts";
import { type ArchiveVerdict, verdictOf } from "../service/status/verdict.ts";
import type { Job } from "./jobs.ts";

const START_MS = 2000;
const PAUSE_MS = 60_000;
/** Reading the status gets a twentieth of the time at most. */
const REST = 19;

/**
 * The keeper judges the archive, and every agent does while there is no keeper. The others tell null,
 * so that a large cluster does not ask its targets and read its queues many times over.
 */
export function judging(
  host: string,
  isKeeper: () => boolean,
  isWanted: () => boolean,
  tell: (verdict: ArchiveVerdict | null) => void,
): Job {
  const judge = async (agent: Agent) => {
    // An agent that has just started is given the time to become the keeper.
    await agent.clock.sleep(START_MS);
    const isDue = isWanted() &&
      (isKeeper() || (await runningAgents(agent)).every(({ role }) => role !== "keeper"));
    const status = isDue ? await archiveStatus(agent, host) : null;
    agent.monitor.verifyRoundMs = status?.verifyRound.ms ?? null;
    tell(status && verdictOf(status));
  };
  const pauseMs = (_: Agent, took: number) => Math.max(PAUSE_MS, REST * took);
  return { ...step("reading the status", judge), pauseMs, retryMs: pauseMs };
}
