/** The steps of the agent's jobs. One that fails raises an alert, and ends no job. */

import type { Agent } from "../transfer/agent.ts";
import { writePoint } from "../stored/points/point.ts";
import { isTargetFailure, SpoolError, survivable } from "../base/errors.ts";
import { freePreallocated } from "../service/query/preallocation.ts";
import { enforceQuotas } from "../service/query/quota/enforce.ts";
import { followChanges, recordStorage } from "../upkeep/verify/following.ts";
import { extendLocksIfDue, relockUnmarked } from "../upkeep/reclaim/locks.ts";
import { mendIncomplete, mendPacksOf, queueWeakPacks } from "../upkeep/verify/mend.ts";
import { watchCatalog } from "../upkeep/verify/mend_catalog.ts";
import { reconcileIfDue } from "../upkeep/verify/reconcile.ts";
import type { Archive } from "../stored/state/home.ts";
import { followPins } from "../transfer/stage/pinned.ts";
import { hasPins } from "../stored/state/pins.ts";
import { requeueChanged } from "../transfer/copy/requeue.ts";
import { noteDropped } from "../transfer/restore/dropped.ts";
import { watchDamagedFiles } from "../stored/copies/health.ts";
import { survey } from "../stored/copies/survey.ts";
import { FOREVER, RELEASABLE } from "../stored/state/queues.ts";

/** Between two looks at the targets, the incomplete packs and the requests to stage. */
export const CHORES_MS = 10_000;

/** What a step gives, or null after it failed. */
export async function attempt<T>(
  { monitor, clock }: Archive,
  subject: string,
  step: () => Promise<T>,
) {
  monitor.steps.set(subject, clock.now());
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
  } finally {
    monitor.steps.delete(subject);
  }
}

/** A job that is one step, whose alert has its name. */
export const step = (name: string, work: (agent: Agent) => Promise<unknown>) => (
  { name, run: (agent: Agent) => attempt(agent, name, () => work(agent)) }
);

export const lookForWeakPacks = step("looking for missing copies", queueWeakPacks);

/** Returns whether it has made any copy. */
export async function mend(agent: Agent): Promise<boolean> {
  const ids = new Map<string, string>();
  await Promise.all(
    agent.targets.keys().map(async (name) => {
      const id = await agent.destinations.reach(name);
      if (typeof id === "string") ids.set(name, id);
    }),
  );
  await attempt(agent, "comparing the records with the targets", () => reconcileIfDue(agent, ids));
  return await attempt(agent, "repairing", () => mendIncomplete(agent)) ?? false;
}

/**
 * An online file that has lost a copy cannot be released. Its pack is among the newest, and so comes
 * last in `mend`. Returns whether it has made any copy.
 */
export async function mendForSpace(agent: Agent, isNeeded: () => boolean): Promise<boolean> {
  async function* nextToRelease() {
    for await (const entries of RELEASABLE.walk(agent.volume, FOREVER)) {
      yield (await survey(agent, entries)).files;
      if (!isNeeded()) return;
    }
  }
  return isNeeded() && await mendPacksOf(agent, nextToRelease());
}

/** The targets are extended side by side, so that one that hangs lets no other's locks lapse. */
export async function extendLocks(agent: Archive): Promise<void> {
  const locked = [...agent.targets.values()].filter(({ locks }) => locks !== undefined);
  if (locked.length === 0) return;
  await Promise.all(
    locked.map((target) =>
      attempt(agent, `extending the locks on ${target.name}`, () => extendLocksIfDue(agent, target))
    ),
  );
  await attempt(agent, "locking restored packs", () => relockUnmarked(agent));
}

export const point = (agent: Agent): Promise<unknown> =>
  attempt(
    agent,
    "writing the catalog",
    async () => {
      await agent.home.requireWritable();
      return await writePoint(agent, { onInodes: requeueChanged(agent) });
    },
  );

export const follow = (agent: Agent, options?: { isThorough: boolean }): Promise<unknown> =>
  attempt(agent, "checking offline files", () => followChanges(agent, options));

export async function watchFiles(agent: Agent): Promise<void> {
  await follow(agent);
  await attempt(agent, "listing damaged files", () => watchDamagedFiles(agent));
}

/** A volume that was restored for practice owns no target, and must not run up a bill for its pins. */
async function isAdopted({ targets, destinations }: Agent): Promise<boolean> {
  for (const name of targets.keys()) {
    if (!isTargetFailure(await destinations.reach(name), "foreign")) return true;
  }
  return false;
}

export const tendPins = (agent: Agent): Promise<unknown> =>
  attempt(agent, "following pins", async () => {
    if (!await hasPins(agent) || await isAdopted(agent)) await followPins(agent);
  });

export const freeReserved = (agent: Agent, { isDue = true, isUrgent = false }): Promise<unknown> =>
  attempt(agent, "freeing preallocated space", async () => {
    if (isDue) await freePreallocated(agent, isUrgent);
  });

/** `isStuck`: nothing can be released, so preallocated space goes before the count. */
export async function countQuotas(agent: Agent, isStuck = agent.monitor.alerts.has("space")) {
  const freed = await freeReserved(agent, { isDue: isStuck });
  const states = await attempt(agent, "counting quotas", () => enforceQuotas(agent));
  return freed === null ? null : states;
}

export const recordGrowth = (agent: Agent): Promise<unknown> =>
  attempt(agent, "recording the growth", () => recordStorage(agent));

export const watchPoints = (agent: Agent): Promise<unknown> =>
  attempt(agent, "repairing the catalog", () => watchCatalog(agent));

export const lookForDropped = step("looking for dropped files", (agent) => noteDropped(agent));
