/**
 * The entry points of the agent: `runAgent` for the daemon, and `runOnce` for `run --once`.
 * Staging, releasing, copying and writing the catalog are separate jobs, so that a job that waits
 * for a slow target holds up no reader. A job that fails raises an alert and is retried.
 *
 * Every agent stages files for its own node. Unless it is `stageOnly`, it also copies the files
 * that the keeper hands out. One agent at a time is the keeper, and runs the jobs in keeper.ts.
 */

import { NOTHING_DONE } from "../base/job_result.ts";
import { SHARE } from "../base/pauses.ts";
import { type Agent, agentOf } from "../agent.ts";
import { type AgentIdentity, LOOK_MS, Member } from "../transfer/nodes/member.ts";
import { findUnqueued } from "../transfer/copy/unqueued.ts";
import { Mover } from "../transfer/copy/mover.ts";
import { Relay } from "../transfer/nodes/relay.ts";
import type { Archive } from "../stored/state/home.ts";
import { DeposedError, type Term } from "../stored/state/term.ts";
import { ElsewhereTarget } from "../base/elsewhere.ts";
import { RequestService, STEP_MS } from "../service/requests/service.ts";
import { Stager } from "../transfer/stage/stager.ts";
import { inBackground } from "./background.ts";
import { attempt, chore, CHORES_MS, type Job } from "./job.ts";
import { verdictJob } from "./verdict_job.ts";
import type { ArchiveVerdict } from "../service/status/verdict.ts";
import { FailureLog } from "../transfer/nodes/failure_log.ts";
import { Reporter } from "./reporter.ts";
import { keep, keepOnce } from "./keeper.ts";
import { JobScheduler, nextTick } from "./scheduler.ts";

/** An agent whose targets or spool fail leaves the copying to the other agents for this long. */
const MOVER_REST_MS = 60_000;

const servingRequests = (run: Job["run"]): Job => ({
  name: "stage requests",
  run,
  pace: { everyMs: STEP_MS },
});

const endless = (name: string, work: () => Promise<unknown>): Job => (
  { name, run: chore(work), pace: { everyMs: 0, share: { failed: SHARE.all } }, isEndless: true }
);

/**
 * Copies all files that are due, releases files according to the watermarks, and writes a restore
 * point. Failures end up in the monitor's alerts. `hasUnsettled` is true if files were skipped
 * because they changed less than `settle` ago.
 */
export async function runOnce(archive: Archive): Promise<{ hasUnsettled: boolean }> {
  const agent = agentOf(archive), stager = new Stager(agent);
  const requests = servingRequests(() => new RequestService(agent, stager).serveOnce());
  return { hasUnsettled: await keepOnce(agent, stager, requests) };
}

export interface AgentOptions extends Partial<AgentIdentity> {
  /**
   * Called with true when this agent becomes the keeper, and with false when the keeper's jobs have
   * ended.
   */
  readonly onKeeping?: (isKeeper: boolean) => void;
  /**
   * Called about once a minute with the verdict of `status`, or with null while this agent does not
   * compute a verdict.
   */
  readonly onVerdict?: (verdict: ArchiveVerdict | null) => void;
  /** While this returns false, the agent does not read the status for `onVerdict`. */
  readonly wantsVerdict?: () => boolean;
  /**
   * The failure log to use. A daemon that calls `runAgent` again after a remount passes the same
   * log each time.
   */
  readonly failures?: FailureLog;
}

/** Runs until the archive's signal aborts or the mount is lost, and then throws the reason. */
export async function runAgent(archive: Archive, options: AgentOptions = {}): Promise<never> {
  const { host = "localhost", pid = 0, stageOnly = false } = options, stop = new AbortController();
  const agent = agentOf(endedBy(archive, stop.signal));
  await using member = new Member(agent, { host, pid, stageOnly });
  const relay = new Relay(agent, member), stager = new Stager(agent, relay);
  await using requests = new RequestService(agent, stager);
  const failures = options.failures ??
    new FailureLog(agent.monitor, agent.clock.now, { host, pid });
  const { onVerdict, wantsVerdict = () => true } = options, isKeeper = () => member.term !== null;
  const scheduler = new JobScheduler([
    endless("listing waiters", () => stager.serveWaiters(findUnqueued)),
    {
      name: "asking the keeper",
      run: chore(() => relay.step()),
      pace: { everyMs: 0, idleMs: CHORES_MS },
    },
    servingRequests(() => requests.step(member.servesRequests)),
    {
      name: "asking targets",
      run: chore((agent) => recheckTargets(agent, member)),
      pace: { everyMs: CHORES_MS },
    },
    endless("keeping", () => keepWhenDue(agent, member, stager, options)),
    ...stageOnly ? [] : [takingJobs(member)],
    ...new Reporter({ host, pid, id: member.id }, stager, failures).jobs,
    ...onVerdict ? [verdictJob(host, isKeeper, wantsVerdict, onVerdict)] : [],
  ]);
  await scheduler.run(agent, stop);
  // Ignore a failure to write the log, since the mount may be gone.
  await Promise.allSettled([failures.write(agent)]);
  throw agent.signal.reason;
}

/**
 * Returns a copy of `archive` whose signal also aborts when `end` aborts. `end` does not cut a
 * sleep short, but makes the sleep reject when its time is over.
 */
function endedBy<T extends Archive>(archive: T, end: AbortSignal): T {
  const signal = AbortSignal.any([archive.signal, end]);
  const sleep = (ms: number) => archive.clock.sleep(ms).then(() => signal.throwIfAborted());
  return { ...archive, signal, clock: { ...archive.clock, sleep } };
}

const takingJobs = (member: Member): Job => ({
  name: "jobs",
  async run(agent) {
    const isBlocked = member.hasMovers && !await new Mover(inBackground(agent), member).work();
    return { ...NOTHING_DONE, leastPauseMs: isBlocked ? MOVER_REST_MS : 0 };
  },
  wakeCount: () => Number(member.hasMovers),
  pace: { everyMs: 0, idleMs: CHORES_MS, retryMs: MOVER_REST_MS, share: { failed: SHARE.all } },
});

/**
 * Checks whether failing targets work again. The keeper skips this, because its other jobs contact
 * all targets anyway.
 */
async function recheckTargets({ targets, monitor, destinations }: Agent, member: Member) {
  for (const [name, target] of member.term === null ? targets : []) {
    if (target instanceof ElsewhereTarget) monitor.drop(`target ${name}`);
    else if (destinations.isFailing(name)) await destinations.reach(name);
  }
}

/** Watches the other agents, and runs the keeper's jobs whenever this agent is the keeper. */
async function keepWhenDue(agent: Agent, member: Member, stager: Stager, options: AgentOptions) {
  let office: { end: AbortController; done: Promise<void> } | null = null;
  const begin = (term: Term) => {
    const end = new AbortController();
    options.onKeeping?.(true);
    const done = keep(inBackground(endedBy(agent, end.signal)), stager, member, term, end).then(
      () => {
        // Drop all alerts. The keeper's jobs have ended, and no other job could clear the alerts
        // that they raised.
        agent.monitor.dropAll();
        options.onKeeping?.(false);
        if (!(end.signal.reason instanceof DeposedError)) return;
        member.depose();
        office = null;
      },
    );
    return { end, done };
  };
  try {
    for (let ms = LOOK_MS;; ms = await nextTick(agent, LOOK_MS)) {
      const reason: unknown = office?.end.signal.reason;
      if (reason !== undefined && !(reason instanceof DeposedError)) throw reason;
      await attempt(agent, "joining the other agents", () => member.look(office === null, ms));
      if (member.term !== null) office ??= begin(member.term);
      else office?.end.abort(new DeposedError());
    }
  } catch (e) {
    office?.end.abort(e);
    await office?.done;
    throw e;
  }
}
