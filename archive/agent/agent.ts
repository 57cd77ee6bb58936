/**
 * The agent: staging, releasing, copying and the catalog, each in a loop of its own, so that a slow
 * target holds up no reader. A step that fails raises an alert and is tried again.
 */

import { newestPointTime, writePoint } from "../catalog/point.ts";
import { SpoolError, survivable } from "../errors.ts";
import type { Archive } from "../state/home.ts";
import { catchUp, copyPass, copyQueued } from "./copy_pass.ts";
import { type Agent, agentOf, tendTapes } from "./destinations.ts";
import { releasePass } from "./release.ts";
import { requeueChanged } from "./requeue.ts";
import { Stager } from "./stager.ts";
import { mendIncomplete } from "./verify.ts";

const TICK_MS = 250;
const MAX_COPY_PAUSE_MS = 300_000;
/** Between two looks at the targets, the incomplete packs and the requests to stage. */
const CHORES_MS = 10_000;
/** Longer than staged files are spared. */
const STUCK_MS = 90_000;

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

/**
 * Runs until the archive's signal aborts or its mount is lost, and throws that. `stageOnly`: for the
 * other nodes of a cluster, which only serve their own waiters.
 */
export async function runAgent(archive: Archive, { stageOnly = false } = {}): Promise<never> {
  const stop = new AbortController(), signal = AbortSignal.any([archive.signal, stop.signal]);
  const sleep = (ms: number) => archive.clock.sleep(ms).then(() => signal.throwIfAborted());
  const agent = agentOf({ ...archive, signal, clock: { now: () => archive.clock.now(), sleep } });
  const stager = new Stager(agent);
  const loops = [
    repeat(agent, () => 0, () => attempt(agent, "listing waiters", () => stager.serveWaiters())),
    ...stageOnly ? [] : new Keeper(agent, stager).loops(),
  ];
  await Promise.all(loops.map((loop) => loop.catch((e: unknown) => stop.abort(e))));
  throw signal.reason;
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

/** All but staging for waiters: the work of one agent in a cluster. */
class Keeper {
  /** Releasing did not get below the watermark: files are copied without waiting for them to settle. */
  #isShort = false;
  /** When there was room or a release last, and the count of released files then. */
  #hadRoomAt: number | null = null;
  #released = 0;
  /** The last point was written. */
  #hasPoint = false;

  constructor(private readonly agent: Agent, private readonly stager: Stager) {}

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
      await copyPass(agent, { settleMs, retriesAll: false });
    });
  }

  async #point(): Promise<void> {
    const { agent } = this;
    agent.monitor.since.newestPoint = await newestPointTime(agent);
    this.#hasPoint = await point(agent) !== null;
  }
}
