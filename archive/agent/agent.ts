/**
 * The agent: staging, releasing, copying and the catalog, each in a loop of its own, so that a slow
 * target holds up no reader. A step that fails raises an alert and is tried again.
 *
 * Every agent stages for its node and takes jobs. One at a time is also the keeper, and does the rest.
 */

import { newestPointTime, writePoint } from "../catalog/point.ts";
import { SpoolError, survivable } from "../errors.ts";
import { type Identity, LOOK_MS, Member } from "../nodes/member.ts";
import { Mover } from "../nodes/mover.ts";
import { Relay } from "../nodes/relay.ts";
import { reclaimIfDue } from "../reclaim/reclaim.ts";
import { verifyDue } from "../reclaim/scrub.ts";
import type { Archive } from "../state/home.ts";
import { DeposedError, type Term } from "../state/term.ts";
import { ElsewhereTarget } from "../targets/elsewhere.ts";
import { catchUp, copyPass, copyQueued } from "./copy_pass.ts";
import { type Agent, agentOf, tendTapes } from "./destinations.ts";
import { Gateway } from "./gateway.ts";
import { releasePass } from "./release.ts";
import { requeueChanged } from "./requeue.ts";
import { Stager } from "./stager.ts";
import { mendIncomplete } from "./verify.ts";

const TICK_MS = 250;
const MAX_COPY_PAUSE_MS = 300_000;
/** Between two looks at the targets, the incomplete packs and the requests to stage. */
const CHORES_MS = 10_000;
/** Between two looks at what is due for verifying and reclaiming. */
const UPKEEP_MS = 3_600_000;
/** Longer than staged files are spared. */
const STUCK_MS = 90_000;
/** Between two looks for the gateway's flags. */
const GATEWAY_MS = 2000;
/** A mover whose targets or spool fail leaves the jobs to the others for so long. */
const MOVER_REST_MS = 60_000;

/** What a step gives, or null after it failed. */
async function attempt<T>({ monitor }: Archive, subject: string, step: () => Promise<T>) {
  try {
    const result = await step();
    monitor.clear(subject);
    return result;
  } catch (e) {
    const { message } = survivable(e),
      isTold = monitor.alerts.values().some((l) => l.endsWith(message));
    if (!isTold) {
      monitor.raise(subject, e instanceof SpoolError ? message : `${subject}: ${message}`);
    }
    return null;
  }
}

async function mend(agent: Agent): Promise<void> {
  await Promise.all(agent.targets.keys().map((name) => agent.destinations.reach(name)));
  await attempt(agent, "repairing", () => mendIncomplete(agent));
}

const point = (agent: Agent): Promise<unknown> =>
  attempt(
    agent,
    "writing the catalog",
    () => writePoint(agent, { onInodes: requeueChanged(agent) }),
  );

/**
 * Copies all that is due, keeps to the watermarks and writes a catalog point. What went wrong stands in
 * the monitor's alerts. `hasUnsettled`: files are left that changed less than `settle` ago.
 */
export async function runOnce(archive: Archive): Promise<{ hasUnsettled: boolean }> {
  const agent = agentOf(archive),
    release = () => attempt(agent, "releasing", () => releasePass(agent));
  await catchUp(agent);
  await mend(agent);
  const options = { settleMs: await release() ? 0 : agent.policy.settleMs, retriesAll: true };
  const hasUnsettled = await attempt(agent, "copying", () => copyPass(agent, options)) ?? false;
  await release();
  await attempt(agent, "requests", () => new Stager(agent).serveRequests());
  await catchUp(agent);
  await point(agent);
  // Its walk has found the files that came under other rules.
  const { copied } = agent.monitor.done, before = copied.files;
  await attempt(agent, "copying renamed files", () => copyQueued(agent, 0));
  if (copied.files > before) {
    await catchUp(agent);
    await point(agent);
  }
  await agent.volume.sync();
  await tendTapes(agent, { now: true });
  return { hasUnsettled };
}

export interface AgentOptions extends Partial<Identity> {
  /** Called when this agent becomes the keeper, and when its work as one has ended. */
  readonly onKeeping?: (isKeeper: boolean) => void;
}

/** Runs until the archive's signal aborts or its mount is lost, and throws that. */
export async function runAgent(archive: Archive, options: AgentOptions = {}): Promise<never> {
  const { host = "localhost", pid = 0, stageOnly = false } = options, stop = new AbortController();
  const agent = agentOf(endedBy(archive, stop.signal));
  await using member = new Member(agent, { host, pid, stageOnly });
  const relay = new Relay(agent, member), stager = new Stager(agent, relay);
  const loops = [
    repeat(agent, () => 0, () => attempt(agent, "listing waiters", () => stager.serveWaiters())),
    repeat(agent, () => 0, () => attempt(agent, "asking the keeper", () => relay.step())),
    repeat(agent, () => CHORES_MS, () => recheckTargets(agent, member)),
    keepWhenDue(agent, member, stager, options),
    ...stageOnly ? [] : [takeJobs(agent, member)],
  ];
  await Promise.all(loops.map((loop) => loop.catch((e: unknown) => stop.abort(e))));
  throw agent.signal.reason;
}

/** The same archive, whose work also ends when `end` aborts. */
function endedBy<T extends Archive>(archive: T, end: AbortSignal): T {
  const signal = AbortSignal.any([archive.signal, end]);
  const sleep = (ms: number) => archive.clock.sleep(ms).then(() => signal.throwIfAborted());
  return { ...archive, signal, clock: { now: () => archive.clock.now(), sleep } };
}

function takeJobs(agent: Agent, member: Member): Promise<never> {
  const mover = new Mover(agent, member);
  let isWell = true;
  return repeat(agent, () => isWell ? 0 : MOVER_REST_MS, async () => {
    isWell = !member.hasMovers || await attempt(agent, "jobs", () => mover.work()) === true;
  });
}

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
    const done = keep(endedBy(agent, end.signal), stager, member, term, end).then(() => {
      // What only a keeper could clear.
      agent.monitor.alerts.clear();
      options.onKeeping?.(false);
      if (!(end.signal.reason instanceof DeposedError)) return;
      member.depose();
      office = null;
    });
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

/** Returns when all of the keeper's loops have ended; `end` has the reason. */
async function keep(
  agent: Agent,
  stager: Stager,
  member: Member,
  term: Term,
  end: AbortController,
) {
  await using gateway = new Gateway(agent, stager);
  const flags = () => attempt(agent, "the gateway's flags", () => gateway.step());
  const loops = new Keeper(agent, stager, member, term).loops();
  if (agent.policy.samFlags) loops.push(repeat(agent, () => GATEWAY_MS, flags));
  await Promise.all(loops.map((loop) => loop.catch((e: unknown) => end.abort(e))));
}

/** `pauseMs` is asked anew at each tick, with what the step took. */
async function repeat(
  { clock }: Agent,
  pauseMs: (tookMs: number) => number,
  step: () => Promise<unknown>,
): Promise<never> {
  for (;;) {
    const began = clock.now();
    await step();
    // Bounded, since the clock can jump.
    const took = Math.min(clock.now() - began, MAX_COPY_PAUSE_MS);
    for (let slept = 0; slept === 0 || slept < pauseMs(took); slept += TICK_MS) {
      await clock.sleep(TICK_MS);
    }
  }
}

/** The work of one agent in a cluster. Its loops end with a `DeposedError` when another takes over. */
class Keeper {
  /** Releasing did not get below the watermark: files are copied without waiting for them to settle. */
  #isShort = false;
  /** When there was room or a release last, and the count of released files then. */
  #hadRoomAt: number | null = null;
  #released = 0;
  /** The last point was written. */
  #hasPoint = false;

  constructor(
    private readonly agent: Agent,
    private readonly stager: Stager,
    private readonly member: Member,
    private readonly term: Term,
  ) {}

  loops(): Promise<never>[] {
    const { agent } = this, { policy, monitor } = agent;
    // What cannot get on rereads the same backlog each time: it gets a fifth of the time.
    const rest = (took: number) => monitor.alerts.size > 0 ? 4 * took : 0;
    const usual = Math.min(Math.max(policy.settleMs / 2, 1000), MAX_COPY_PAUSE_MS);
    const requests = () => attempt(agent, "requests", () => this.stager.takeRequests());
    return [
      repeat(agent, (took) => this.#isShort ? rest(took) : 0, () => this.#release()),
      repeat(
        agent,
        (took) => this.#isShort ? Math.min(rest(took), usual) : usual,
        () => this.#copy(),
      ),
      repeat(agent, (took) => CHORES_MS + rest(took), () => mend(agent)),
      repeat(agent, () => CHORES_MS, requests),
      repeat(agent, () => CHORES_MS, () => tendTapes(agent)),
      repeat(
        agent,
        () => Math.min(policy.verify.everyMs, UPKEEP_MS),
        () => attempt(agent, "verifying", () => verifyDue(agent, this.term)),
      ),
      repeat(
        agent,
        () => Math.min(policy.reclaim.everyMs ?? Infinity, UPKEEP_MS),
        () => attempt(agent, "reclaiming", () => reclaimIfDue(agent, this.term)),
      ),
      repeat(
        agent,
        (took) =>
          Math.min(policy.catalog.everyMs, this.#hasPoint ? Infinity : CHORES_MS + rest(took)),
        () => this.#point(),
      ),
    ];
  }

  async #release(): Promise<void> {
    this.#isShort = await attempt(this.agent, "releasing", () => releasePass(this.agent)) ?? false;
    const { monitor, clock } = this.agent, now = clock.now();
    if (!this.#isShort || monitor.done.released.files > this.#released) this.#hadRoomAt = now;
    this.#released = monitor.done.released.files;
    if (now - (this.#hadRoomAt ??= now) < STUCK_MS) return monitor.clear("space");
    monitor.raise("space", "the data device stays above its watermark: nothing can be released");
  }

  async #copy(): Promise<void> {
    const { agent } = this, settleMs = this.#isShort ? 0 : agent.policy.settleMs;
    await attempt(agent, "copying", async () => {
      await agent.volume.sync();
      await copyPass(agent, { settleMs, retriesAll: false, member: this.member });
    });
  }

  async #point(): Promise<void> {
    const { agent } = this;
    await this.term.require();
    agent.monitor.since.newestPoint = await newestPointTime(agent);
    this.#hasPoint = await point(agent) !== null;
  }
}
