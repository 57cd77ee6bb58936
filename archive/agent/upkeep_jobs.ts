/**
 * The keeper's jobs that maintain the targets: writing the catalog, repairing copies, extending
 * object locks, verifying and reclaiming. keeper.ts puts them into its list of jobs.
 */

import { IndexError } from "../base/database.ts";
import { NOTHING_DONE } from "../base/job_result.ts";
import { SHARE } from "../base/pauses.ts";
import { DAY_MS } from "../base/policy/units.ts";
import { isLost } from "../stored/catalog/objects.ts";
import { watchDamagedFiles } from "../stored/copies/health.ts";
import { auditCatalog } from "../stored/points/audit.ts";
import { followPoints } from "../stored/points/indexing.ts";
import { writePoint } from "../stored/points/point.ts";
import type { Term } from "../stored/state/term.ts";
import type { Agent } from "../agent.ts";
import { requeueChanged } from "../transfer/copy/requeue.ts";
import { extendLocksIfDue, relockUnmarked } from "../upkeep/reclaim/locks.ts";
import { reclaimIfDue } from "../upkeep/reclaim/reclaim.ts";
import { followChanges } from "../upkeep/verify/following.ts";
import { queueWeakPacks, repairIncomplete } from "../upkeep/verify/repair.ts";
import { reconcileIfDue } from "../upkeep/verify/reconcile.ts";
import { verifyDue } from "../upkeep/verify/scrub.ts";
import {
  attempt,
  check,
  chore,
  CHORES_MS,
  IDLE_CHORES_MS,
  type Job,
  type Pace,
  runStep,
  UPKEEP_MS,
} from "./job.ts";

/** The pause between two searches for packs that lack a copy but are not queued for repair. */
const WEAK_PACKS_MS = 60_000;
/** The locks are checked at least this many times within the shortest `lock_for`. */
const LOOKS_PER_LOCK = 20;

export const lookingForMissingCopies: Job = {
  name: "looking for missing copies",
  run: chore(queueWeakPacks),
  // Limit the fraction of the time that this job uses. While a target is unreachable, each run
  // examines every pack that lacks a copy on that target.
  pace: { everyMs: WEAK_PACKS_MS, share: { none: SHARE.background } },
};

export const repairing: Job = {
  name: "repairing",
  async run(agent) {
    const ids = new Map<string, string>();
    await Promise.all(
      agent.targets.keys().map(async (name) => {
        const id = await agent.destinations.reach(name);
        if (typeof id === "string") ids.set(name, id);
      }),
    );
    const compare = () => reconcileIfDue(agent, ids);
    const problems = await attempt(agent, "comparing the records with the targets", compare);
    return { progress: await repairIncomplete(agent) ? "some" : "none", problems };
  },
  // Limit the fraction of the time that fruitless runs use. Packs that cannot be repaired yet do
  // not make a run fail, but each run examines them again.
  pace: ({ targets, destinations }) => ({
    everyMs: CHORES_MS,
    idleMs: targets.keys().some((name) => destinations.isFailing(name)) ? 0 : IDLE_CHORES_MS,
    share: { none: SHARE.repeated },
  }),
  wakeCount: ({ progress }) => progress.extendedPacks,
};

export const extendingLocks: Job = {
  name: "extending locks",
  run: check(async (agent) => {
    const locked = [...agent.targets.values()].filter(({ locks }) => locks !== undefined);
    if (locked.length === 0) return [];
    // Handle the targets concurrently, so that one hanging target cannot let the locks on the
    // others expire.
    const problems = await Promise.all(
      locked.map((target) =>
        attempt(
          agent,
          `extending the locks on ${target.name}`,
          () => extendLocksIfDue(agent, target),
        )
      ),
    );
    return [...problems.flat(), ...await attempt(agent, "locking restored packs", relockUnmarked)];
  }),
  pace({ targets }) {
    const lockMs = Math.min(...targets.values().map(({ locks }) => locks?.lockMs ?? Infinity));
    // Do not extend the pause after a slow failure, since a short lock could expire meanwhile.
    return { everyMs: Math.min(lockMs / LOOKS_PER_LOCK, UPKEEP_MS), share: { failed: SHARE.all } };
  },
};

export const checkingFiles: Omit<Job, "pace"> = {
  name: "checking offline files",
  async run(agent) {
    const result = await runStep(agent, {
      name: "listing damaged files",
      run: check(watchDamagedFiles),
    });
    await followChanges(agent);
    return result;
  },
};

/** Writes a restore point. The same walk queues the changed files that now match another rule. */
export async function point(agent: Agent): Promise<void> {
  await agent.home.requireWritable();
  await writePoint(agent, { onInodes: requeueChanged(agent) });
}

/** The two jobs that write restore points and update this host's index after each point. */
export class CatalogJobs {
  /** The number of finished attempts to write a restore point, including failed ones. */
  tries = 0;

  constructor(private readonly prepare: (agent: Agent) => Promise<unknown>) {}

  readonly writing: Job = {
    name: "writing the catalog",
    run: chore((agent) => this.prepare(agent).then(() => point(agent)).finally(() => this.tries++)),
    pace: ({ policy: { catalog: { everyMs } } }) => ({
      everyMs,
      retryMs: Math.min(everyMs, CHORES_MS),
    }),
  };

  readonly indexing: Job = {
    name: "indexing",
    run: async (agent) => {
      // Wait until the first restore point was attempted. Otherwise the job that writes the point
      // would find the index busy, and would work without the index.
      const failure = this.tries === 0 ? null : await followPoints(agent);
      // Pause for a long time if the index's disk is full, or if a restore point is damaged. An
      // index that does not fit would keep taking the spool's space away from packs. Each attempt
      // to index a damaged point reads the heads of all points.
      const isFull = failure instanceof IndexError && failure.kind === "full";
      return { ...NOTHING_DONE, leastPauseMs: isFull ? DAY_MS : isLost(failure) ? UPKEEP_MS : 0 };
    },
    pace: { everyMs: Infinity, retryMs: CHORES_MS },
    wakeCount: () => this.tries,
  };
}

/**
 * The jobs that pass over the whole archive. They limit themselves to `verify.rate` or
 * `audit.share`, so one pass can take weeks.
 */
export const wholePasses = (term: Term, yields: () => boolean): Job[] => [
  {
    name: "verifying",
    run: check((agent) => verifyDue(agent, term)),
    pace: ({ policy }) => selfPaced(policy.verify.everyMs),
    yields,
  },
  {
    name: "verifying directories",
    run: check((agent) => verifyDue(agent, term, "self-paced")),
    pace: ({ policy }) => selfPaced(policy.verify.everyMs),
    yields,
  },
  // Reclaiming runs even while writers wait for space, because a full target may be the reason why
  // they wait.
  {
    name: "reclaiming",
    run: check((agent) => reclaimIfDue(agent, term)),
    pace: ({ policy }) => selfPaced(policy.reclaim.everyMs ?? Infinity),
  },
  {
    name: "auditing the catalog",
    run: async (agent) => ({ progress: await auditCatalog(agent) ? "more" : "none", problems: [] }),
    pace: ({ policy }) => ({ everyMs: UPKEEP_MS, share: { more: policy.audit.share } }),
    yields,
  },
];

const selfPaced = (everyMs: number): Pace => (
  { everyMs: Math.min(everyMs, UPKEEP_MS), share: { failed: SHARE.all } }
);
