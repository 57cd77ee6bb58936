/** The job that regularly computes the verdict of `archive status` for the agent's metrics. */

import { type JobResult, NOTHING_DONE } from "../base/job_result.ts";
import { SHARE } from "../base/pauses.ts";
import type { Agent } from "../agent.ts";
import { runningAgents } from "../stored/state/roster.ts";
import { archiveStatus } from "../service/status/status.ts";
import { type ArchiveVerdict, verdictOf } from "../service/status/verdict.ts";
import type { Job } from "./job.ts";

const START_MS = 2000;
const PAUSE_MS = 60_000;

/**
 * Returns the job that passes the verdict to `tell`. Normally only the keeper computes a verdict,
 * and the other agents pass null. That keeps the agents of a large cluster from all querying the
 * targets and reading the queues. While there is no keeper, every agent computes the verdict. No
 * agent computes it while its `isWanted` returns false.
 */
export function verdictJob(
  host: string,
  isKeeper: () => boolean,
  isWanted: () => boolean,
  tell: (verdict: ArchiveVerdict | null) => void,
): Job {
  let isFirst = true;
  const updateVerdict = async (agent: Agent): Promise<JobResult> => {
    // Give an agent that has just started the time to become the keeper.
    if (isFirst) {
      isFirst = false;
      return { progress: "more", problems: [], leastPauseMs: START_MS };
    }
    const isDue = isWanted() &&
      (isKeeper() || (await runningAgents(agent)).every(({ role }) => role !== "keeper"));
    const status = isDue ? await archiveStatus(agent, host, { withImports: false }) : null;
    agent.monitor.verifyRoundMs = status?.verifyRound.ms ?? null;
    tell(status && verdictOf(status));
    return NOTHING_DONE;
  };
  const share = { none: SHARE.estimate, failed: SHARE.estimate };
  return {
    name: "reading the status",
    run: updateVerdict,
    pace: { everyMs: PAUSE_MS, retryMs: PAUSE_MS, share },
  };
}
