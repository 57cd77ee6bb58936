/**
 * The agent: staging, releasing, copying and the catalog, each a job of its own, so that a slow
 * target holds up no reader. A step that fails raises an alert and is tried again.
 *
 * Every agent stages for its node and takes jobs. One at a time is also the keeper, and does the rest.
 */

import { type Agent, agentOf } from "../transfer/agent.ts";
import { type Identity, LOOK_MS, Member } from "../transfer/nodes/member.ts";
import { Mover } from "../transfer/copy/mover.ts";
import { Relay } from "../transfer/nodes/relay.ts";
import { followPoints } from "../stored/points/indexing.ts";
import type { Archive } from "../stored/state/home.ts";
import { DeposedError, type Term } from "../stored/state/term.ts";
import { ElsewhereTarget } from "../base/elsewhere.ts";
import { catchUp, copyPass, copyQueued } from "../transfer/copy/copy_pass.ts";
import { tendTapes } from "../stored/copies/destinations.ts";
import { releasePass } from "../transfer/space/release.ts";
import { RequestService, STEP_MS } from "../service/requests/service.ts";
import { StageQueue } from "../transfer/stage/queue.ts";
import { Stager } from "../transfer/stage/stager.ts";
import { inBackground } from "./background.ts";
import { judging } from "./judging.ts";
import type { ArchiveVerdict } from "../service/status/verdict.ts";
import { FailureLog } from "../transfer/nodes/failure_log.ts";
import { Reporter, SERVING_STEP } from "./reporter.ts";
import { keep } from "./keeper.ts";
import {
  attempt,
  CHORES_MS,
  countQuotas,
  extendLocks,
  follow,
  lookForDropped,
  lookForWeakPacks,
  mend,
  point,
  recordGrowth,
  step,
  tendPins,
  watchFiles,
  watchPoints,
} from "./steps.ts";
import { type Job, Jobs } from "./jobs.ts";
import { applyChangedRules } from "../transfer/copy/changed_rules.ts";
import { storeConfiguration } from "../stored/state/configurations.ts";

/** A mover whose targets or spool fail leaves the jobs to the others for so long. */
const MOVER_REST_MS = 60_000;
const REQUESTS_JOB = "stage requests";

/**
 * Copies all that is due, keeps to the watermarks and writes a catalog point. What went wrong stands in
 * the monitor's alerts. `hasUnsettled`: files are left that changed less than `settle` ago.
 */
export async function runOnce(archive: Archive): Promise<{ hasUnsettled: boolean }> {
  const agent = agentOf(archive),
    release = () => attempt(agent, "releasing", () => releasePass(agent));
  await lookForDropped.run(agent);
  await catchUp(agent);
  while (await attempt(agent, "applying changed rules", () => applyChangedRules(agent)));
  await lookForWeakPacks.run(agent);
  await mend(agent);
  let extended = agent.monitor.extendedPacks;
  /** Returns whether packs have got further targets since the last call. */
  const copyExtended = async () => {
    if (extended === agent.monitor.extendedPacks) return false;
    extended = agent.monitor.extendedPacks;
    await mend(agent);
    return true;
  };
  await tendPins(agent);
  const options = { settleMs: await release() ? 0 : agent.policy.settleMs, retriesAll: true };
  const hasUnsettled = await attempt(agent, "copying", () => copyPass(agent, options)) ?? false;
  await copyExtended();
  const isStuck = await release() ?? false;
  const stager = new Stager(agent);
  await attempt(agent, REQUESTS_JOB, () => new RequestService(agent, stager).serveOnce());
  await attempt(agent, "requests", () => new StageQueue(agent, stager).serve());
  await stager.flush();
  await catchUp(agent);
  // It changes the records of new packs, which would otherwise be in the next point once more.
  await follow(agent, { isThorough: true });
  await point(agent);
  // Its walk has found the files that came under other rules.
  const { copied } = agent.monitor.done, before = copied.files;
  await attempt(agent, "copying renamed files", () => copyQueued(agent, 0));
  if (await copyExtended() || copied.files > before) {
    await catchUp(agent);
    await follow(agent);
    await point(agent);
  }
  await attempt(agent, "storing the configuration", () => storeConfiguration(agent));
  await extendLocks(agent);
  await watchPoints(agent);
  await followPoints(agent);
  await watchFiles(agent);
  await countQuotas(agent, isStuck);
  await recordGrowth(agent);
  await agent.volume.sync();
  await tendTapes(agent, { now: true });
  return { hasUnsettled };
}

export interface AgentOptions extends Partial<Identity> {
  /** Called when this agent becomes the keeper, and when its work as one has ended. */
  readonly onKeeping?: (isKeeper: boolean) => void;
  /** Gets the verdict of `status` about once a minute; null while that is left to the keeper. */
  readonly onVerdict?: (verdict: ArchiveVerdict | null) => void;
  /** While it returns false, no status is read for `onVerdict`. */
  readonly wantsVerdict?: () => boolean;
  /** Of a process that outlives its mount. */
  readonly failures?: FailureLog;
}

/** Runs until the archive's signal aborts or its mount is lost, and throws that. */
export async function runAgent(archive: Archive, options: AgentOptions = {}): Promise<never> {
  const { host = "localhost", pid = 0, stageOnly = false } = options, stop = new AbortController();
  const agent = agentOf(endedBy(archive, stop.signal));
  await using member = new Member(agent, { host, pid, stageOnly });
  const relay = new Relay(agent, member), stager = new Stager(agent, relay);
  await using requests = new RequestService(agent, stager);
  const failures = options.failures ??
    new FailureLog(agent.monitor, agent.clock.now, { host, pid });
  const { onVerdict, wantsVerdict = () => true } = options, isKeeper = () => member.term !== null;
  const jobs = new Jobs([
    { ...step(SERVING_STEP, () => stager.serveWaiters()), pauseMs: 0, retryMs: 0 },
    { ...step("asking the keeper", () => relay.step()), pauseMs: 0 },
    { ...step(REQUESTS_JOB, () => requests.step(member.servesRequests)), pauseMs: STEP_MS },
    { name: "asking targets", run: (agent) => recheckTargets(agent, member), pauseMs: CHORES_MS },
    { name: "keeping", run: () => keepWhenDue(agent, member, stager, options), pauseMs: 0 },
    ...stageOnly ? [] : [takingJobs(member)],
    ...new Reporter({ host, pid, id: member.id }, stager, failures).jobs,
    ...onVerdict ? [judging(host, isKeeper, wantsVerdict, onVerdict)] : [],
  ]);
  await jobs.run(agent, stop);
  // The mount can be gone.
  await Promise.allSettled([failures.write(agent)]);
  throw agent.signal.reason;
}

/** The same archive, whose work also ends when `end` aborts. */
function endedBy<T extends Archive>(archive: T, end: AbortSignal): T {
  const signal = AbortSignal.any([archive.signal, end]);
  const sleep = (ms: number) => archive.clock.sleep(ms).then(() => signal.throwIfAborted());
  return { ...archive, signal, clock: { now: () => archive.clock.now(), sleep } };
}

const takingJobs = (member: Member): Job => ({
  name: "jobs",
  async run(agent) {
    const work = () => new Mover(inBackground(agent), member).work();
    return !member.hasMovers || await attempt(agent, "jobs", work) || null;
  },
  pauseMs: 0,
  retryMs: MOVER_REST_MS,
});

/** The keeper looks at all targets anyway; other agents at those that failed them. */
async function recheckTargets({ targets, monitor, destinations }: Agent, member: Member) {
  for (const [name, target] of member.term === null ? targets : []) {
    if (target instanceof ElsewhereTarget) monitor.alerts.delete(`target ${name}`);
    else if (monitor.alerts.has(`target ${name}`)) await destinations.reach(name);
  }
}

/** Looks at the other agents, and has a keeper at work for as long as this one has the term. */
async function keepWhenDue(agent: Agent, member: Member, stager: Stager, options: AgentOptions) {
  let office: { end: AbortController; done: Promise<void> } | null = null;
  const begin = (term: Term) => {
    const end = new AbortController();
    options.onKeeping?.(true);
    const done = keep(inBackground(endedBy(agent, end.signal)), stager, member, term, end).then(
      () => {
        // What only a keeper could clear.
        agent.monitor.alerts.clear();
        options.onKeeping?.(false);
        if (!(end.signal.reason instanceof DeposedError)) return;
        member.depose();
        office = null;
      },
    );
    return { end, done };
  };
  try {
    for (;; await agent.clock.sleep(LOOK_MS)) {
      const reason: unknown = office?.end.signal.reason;
      if (reason !== undefined && !(reason instanceof DeposedError)) throw reason;
      await attempt(agent, "joining the other agents", () => member.look(office === null));
      if (member.term !== null) office ??= begin(member.term);
      else office?.end.abort(new DeposedError());
    }
  } catch (e) {
    office?.end.abort(e);
    await office?.done;
    throw e;
  }
}
