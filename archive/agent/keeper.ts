/**
 * Lists the jobs that only one agent of a cluster runs at a time: releasing, copying, repairing,
 * writing the catalog, and the upkeep of the targets. `keep` runs them for as long as this agent is
 * the keeper. `keepOnce` runs a single pass for `run --once`.
 */

import { type JobResult, problem } from "../base/job_result.ts";
import { tendTapes } from "../stored/copies/destinations.ts";
import { giveUpStalledStores } from "../stored/copies/stalls.ts";
import { newestPointTime } from "../stored/points/point.ts";
import { isSaveAwaited, noteSaved } from "../stored/points/restorable.ts";
import { clockJump } from "../stored/state/clock.ts";
import { storeConfiguration } from "../stored/state/configurations.ts";
import type { Term } from "../stored/state/term.ts";
import type { Agent } from "../agent.ts";
import { catchUp, copyPass, copyQueued, type PassResult } from "../transfer/copy/copy_pass.ts";
import { Member } from "../transfer/nodes/member.ts";
import { noteDropped } from "../transfer/restore/dropped.ts";
import { Pressure } from "../transfer/space/pressure.ts";
import { StageQueue } from "../transfer/stage/queue.ts";
import { Stager } from "../transfer/stage/stager.ts";
import { followChanges, recordStorage } from "../upkeep/verify/following.ts";
import { watchCatalog } from "../upkeep/verify/repair_catalog.ts";
import { BEAT_MS, Forecaster } from "./forecaster.ts";
import { followGateway } from "./gateway.ts";
import {
  attempt,
  check,
  chore,
  CHORES_MS,
  IDLE_CHORES_MS,
  IDLE_MS,
  type Job,
  runStep,
  UPKEEP_MS,
} from "./job.ts";
import { JobScheduler } from "./scheduler.ts";
import {
  applyingRules,
  copying,
  countingQuotas,
  followingPins,
  releasing,
  repairingForSpace,
  SPACE_MS,
} from "./space_jobs.ts";
import {
  CatalogJobs,
  checkingFiles,
  extendingLocks,
  lookingForMissingCopies,
  repairing,
  wholePasses,
} from "./upkeep_jobs.ts";

/** The pause between two checks for files that the S3 gateway has flagged. */
const GATEWAY_MS = 2000;
/**
 * The pause between two checks of the free space while this mount is idle and usage has stopped
 * growing. The checks must go on, because another node may begin to write, and this mount would not
 * report that until that node slows its writers.
 */
const CALM_SPACE_MS = 5000;

/**
 * The settings that differ between two modes: the long-running keeper, which runs each job again
 * soon, and the single pass of `run --once`, which must finish the work.
 */
interface KeeperMode {
  readonly pressure: Pressure;
  readonly copying: Job;
  readonly repairing: Job;
  readonly catalog: Pick<CatalogJobs, "writing" | "indexing">;
  /** Starts staging the files in the queue `TO_STAGE`. */
  readonly stageQueued: () => Promise<void>;
  /** Whether releasing has been tried and has failed to free enough space. */
  readonly isStuck: (agent: Agent) => boolean;
  readonly savesOnTapeNow: boolean;
}

const often = (name: string, run: Job["run"]): Job => ({ name, run, pace: { everyMs: CHORES_MS } });
const oftenIfBusy = (name: string, run: Job["run"], idleMs = IDLE_CHORES_MS): Job => ({
  name,
  run,
  pace: { everyMs: CHORES_MS, idleMs },
});
const hourly = (name: string, run: Job["run"]): Job => ({
  name,
  run,
  pace: { everyMs: UPKEEP_MS },
});

/**
 * The jobs of both modes. A single pass runs them in this order, but returns to an earlier job when
 * a later job wakes it.
 */
const table = ({ pressure, catalog, stageQueued, ...mode }: KeeperMode): Job[] => [
  // Look for files that fsck has dropped. fsck runs only while the volume is unmounted, so the
  // first run of this job is the one that matters.
  hourly("looking for dropped files", chore(noteDropped)),
  applyingRules(pressure),
  lookingForMissingCopies,
  mode.repairing,
  followingPins,
  releasing(pressure),
  mode.copying,
  {
    name: "the gateway's flags",
    run: chore(async (agent) => {
      if (agent.policy.samFlags && await followGateway(agent)) await stageQueued();
    }),
    pace: { everyMs: GATEWAY_MS },
  },
  // This job serves the queue `TO_STAGE`. It is named "requests" because scripts know the queue by
  // that name. The job for users' requests is named "stage requests".
  often("requests", chore(stageQueued)),
  catalog.writing,
  oftenIfBusy("storing the configuration", chore(storeConfiguration), IDLE_MS),
  extendingLocks,
  oftenIfBusy("repairing the catalog", check(watchCatalog)),
  catalog.indexing,
  // Pause longer while space is short. A file is then written, stamped and released in quick
  // succession, and the longer pause lets one run see all three changes.
  {
    ...checkingFiles,
    pace: () => ({ everyMs: pressure.isHigh ? IDLE_MS : CHORES_MS, idleMs: IDLE_MS }),
  },
  countingQuotas(mode.isStuck),
  hourly("recording the growth", chore(recordStorage)),
  often(
    "tending tapes",
    chore(async (agent) => {
      if (mode.savesOnTapeNow) await agent.volume.sync();
      await tendTapes(agent, { now: mode.savesOnTapeNow });
      if (await isSaveAwaited(agent)) await tendTapes(agent, { isAwaited: true });
      await noteSaved(agent);
    }),
  ),
];

/**
 * The jobs that only make sense in a long-running keeper: answering waiting writers, repairing
 * packs to make space, and watching the free space, the drives, the clock and the archive's directory.
 */
function standingJobs(pressure: Pressure, member: Member): Job[] {
  const forecaster = new Forecaster(member, pressure);
  const watch = (subject: string, look: (agent: Agent) => Promise<string | null>) =>
    check(async (agent) => {
      const found = await look(agent);
      return found === null ? [] : [problem(subject, "volume", found)];
    });
  return [
    {
      name: "answering writers",
      run: chore((agent) => forecaster.beat(agent)),
      pace: () =>
        pressure.isHigh ? { everyMs: BEAT_MS } : { everyMs: 2 * BEAT_MS, idleMs: IDLE_CHORES_MS },
    },
    {
      name: "watching the space",
      run: chore((agent) => pressure.look(agent)),
      pace: (agent) => ({ everyMs: SPACE_MS, idleMs: pressure.isCalm(agent) ? CALM_SPACE_MS : 0 }),
    },
    {
      name: "looking for files to release",
      run: chore((agent) => forecaster.search(agent)),
      pace: { everyMs: BEAT_MS, idleMs: IDLE_MS },
    },
    repairingForSpace(pressure, member),
    // This is no part of "tending tapes", because that job can itself wait for a drive.
    {
      name: "watching the drives",
      run: chore((agent) => Promise.resolve(giveUpStalledStores(agent))),
      pace: { everyMs: IDLE_MS },
    },
    oftenIfBusy(
      "reading the clock",
      watch("clock", (agent) => clockJump(agent, agent.clock.now())),
    ),
    oftenIfBusy("checking its directory", watch("directory", ({ home }) => home.misplacement())),
  ];
}

/**
 * Runs the keeper's jobs until `end` aborts, and returns when all have ended. The abort reason is a
 * `DeposedError` if another agent has taken over.
 */
export async function keep(
  agent: Agent,
  stager: Stager,
  member: Member,
  term: Term,
  end: AbortController,
) {
  await using queue = new StageQueue(agent, stager);
  const pressure = new Pressure();
  const scheduler = new JobScheduler([
    ...standingJobs(pressure, member),
    ...table({
      pressure,
      copying: copying(pressure, async (agent) => {
        const { policy: { settleMs }, clock, progress } = agent, began = clock.now();
        try {
          await agent.volume.sync();
          return await copyPass(agent, { settleMs, retriesAll: false, member, pressure });
        } finally {
          progress.lastPassAt = began;
        }
      }),
      repairing,
      catalog: new CatalogJobs(async (agent) => {
        await term.require();
        agent.monitor.since.newestPoint = await newestPointTime(agent);
      }),
      stageQueued: () => queue.take(),
      isStuck: ({ clock }) => pressure.isStuckAt(clock.monotonic()),
      savesOnTapeNow: false,
    }),
    ...wholePasses(term, () => pressure.hasWriters),
  ]);
  agent.monitor.keeperJobs = () => scheduler.states;
  agent.progress.lastPassAt = 0;
  await scheduler.run(agent, end);
  agent.progress.lastPassAt = undefined;
  agent.monitor.keeperJobs = () => [];
  agent.monitor.writers = { mounts: 0, waitedMs: 0 };
}

/**
 * Runs one pass of the jobs over everything that has changed so far. `requests` is the job that
 * serves users' stage requests. Returns whether files were skipped because they changed less than
 * `settle` ago.
 */
export async function keepOnce(agent: Agent, stager: Stager, requests: Job): Promise<boolean> {
  // Never raise the alert for a full device: a single pass cannot tell whether that state lasts.
  const pressure = new Pressure(Infinity), queue = new StageQueue(agent, stager);
  const catalog: CatalogJobs = new CatalogJobs(async () => {
    await catchUp(agent);
    // `followChanges` changes the records of new packs. Run it before the restore point is written,
    // or the next point would include these records again.
    const isThorough = catalog.tries === 0;
    await attempt(agent, checkingFiles.name, () => followChanges(agent, { isThorough }));
  });
  let pass: Promise<PassResult> | undefined;
  const copy = async (): Promise<JobResult> => {
    const settleMs = pressure.isShort ? 0 : agent.policy.settleMs;
    if (catalog.tries === 0) pass = copyPass(agent, { settleMs, retriesAll: true });
    // On the second run, copy only the queued files. They include the renamed files that writing
    // the restore point has queued. Files that were written since the first run are left for the
    // next pass.
    else await copyQueued(agent, 0);
    return await pass!;
  };
  const jobs = table({
    pressure,
    copying: { ...copying(pressure, copy), wakeCount: () => Math.min(catalog.tries, 1) },
    // In a single pass, a bad copy also wakes the repair job. In the long-running keeper it does
    // not, because a target that keeps returning wrong data would wake the job endlessly.
    repairing: {
      ...repairing,
      wakeCount: ({ progress }) => progress.extendedPacks + progress.badCopies,
    },
    catalog: {
      writing: {
        ...catalog.writing,
        wakeCount: ({ progress }) => progress.stampedFiles + progress.extendedPacks,
      },
      indexing: catalog.indexing,
    },
    async stageQueued() {
      await runStep(agent, requests);
      await queue.serve().finally(() => stager.flush());
    },
    isStuck: () => pressure.isShort,
    savesOnTapeNow: true,
  });
  await catchUp(agent);
  await new JobScheduler(jobs).runOnce(agent);
  await agent.volume.sync();
  // Ignore a failure of the copying here, because the copying job has already raised an alert.
  return await pass!.then(({ hasUnsettled }) => hasUnsettled, () => false);
}
