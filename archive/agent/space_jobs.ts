/**
 * The keeper's jobs that keep space free on the data device: copying, releasing, and the jobs that
 * support these two. keeper.ts puts them into its list of jobs.
 */

import { isTargetFailure } from "../base/errors.ts";
import { problem } from "../base/job_result.ts";
import { POLL, pollAfter, SHARE } from "../base/pauses.ts";
import { freePreallocated } from "../transfer/space/preallocation.ts";
import { joinNewTrees } from "../transfer/space/project_trees.ts";
import { enforceQuotas } from "../transfer/space/quota_rules.ts";
import { survey } from "../stored/copies/survey.ts";
import { hasPins } from "../stored/state/pins.ts";
import { FOREVER } from "../stored/state/queues.ts";
import type { Agent } from "../agent.ts";
import { scanSteps } from "../transfer/copy/changed_rules.ts";
import { Member } from "../transfer/nodes/member.ts";
import { Pressure } from "../transfer/space/pressure.ts";
import { releasePass } from "../transfer/space/release_pass.ts";
import { queuedForReleasing } from "../transfer/space/release_queue.ts";
import { followPins } from "../transfer/stage/pinned.ts";
import { repairPacksOf } from "../upkeep/verify/repair.ts";
import { attempt, chore, CHORES_MS, IDLE_CHORES_MS, IDLE_MS, type Job } from "./job.ts";

const MOST_COPY_PAUSE_MS = 300_000;
/**
 * The usual pause between two checks of the free space. It is also the pause between two passes of
 * releasing while space is plentiful.
 */
export const SPACE_MS = 500;
/**
 * The next pass of copying starts early once this fraction of the device has been written. That
 * applies while the device is filling up, but the need for space is not yet urgent.
 */
const PASS_SHARE = 1 / 8;
/**
 * While space is urgent and writers wait for it, the pause between two passes of copying is at most
 * this fraction of `write_wait`.
 */
const WAIT_SHARE = 1 / 10;

const STUCK = problem(
  "space",
  "volume",
  "the data device stays above its watermark: nothing can be released",
);

export const releasing = (pressure: Pressure): Job => ({
  name: "releasing",
  async run(agent) {
    const { progress, clock } = agent, before = progress.releasedBytes;
    let isShort = false;
    try {
      isShort = await releasePass(agent, pressure);
    } finally {
      pressure.noteRelease(agent, isShort);
    }
    return {
      progress: progress.releasedBytes > before ? "some" : "none",
      problems: pressure.isStuckAt(clock.monotonic()) ? [STUCK] : [],
    };
  },
  // When space is short, rest after a pass that released nothing. Such a pass may have read the
  // whole queue, and waited for an unreachable target.
  pace: (agent) => ({
    everyMs: pressure.isHigh ? 0 : SPACE_MS,
    idleMs: pressure.isCalm(agent) ? IDLE_MS : 0,
    share: { none: pressure.isShort ? SHARE.repeated : SHARE.all },
    mostMs: CHORES_MS,
  }),
  wakeCount: ({ progress }) => progress.stampedFiles + progress.extendedPacks,
});

/** Returns the copying job, which calls `pass` more often the scarcer the space is. */
export function copying(pressure: Pressure, pass: Job["run"]): Job {
  let writtenAtPass = 0;
  return {
    name: "copying",
    run(agent) {
      writtenAtPass = pressure.written;
      return pass(agent);
    },
    pace({ policy: { settleMs, writeWaitMs }, clock }) {
      const usual = Math.min(Math.max(settleMs / 2, 1000), MOST_COPY_PAUSE_MS);
      const { isHigh, isUrgent, hasWriters, busyAt, written } = pressure;
      // Unless space is urgent, let work accumulate. A pass that closely follows a writer would
      // take each of the writer's cluster locks away, only to copy a few files.
      if (!isUrgent) {
        return { everyMs: isHigh && written - writtenAtPass >= PASS_SHARE ? 0 : usual };
      }
      const mostMs = Math.min(CHORES_MS, usual);
      if (hasWriters) {
        const share = { none: SHARE.urgent };
        return { everyMs: 0, share, mostMs: Math.min(mostMs, WAIT_SHARE * writeWaitMs || mostMs) };
      }
      const everyMs = pollAfter(POLL.fullDevice, clock.monotonic() - busyAt);
      return { everyMs, busyMs: 0, share: { none: SHARE.repeated }, mostMs };
    },
  };
}

/**
 * Whether any agent has recently lacked space for staging that copying or repairing may free. That
 * can happen for a large file even while the device is far below its watermark.
 */
export const lacksStagingRoom = ({ staging, clock }: Agent, member: Member): boolean =>
  staging.lacksRoomAt(clock.monotonic()) ||
  member.peers.values().some(({ lacksRoom }) => lacksRoom);

/**
 * Returns a job that, when space is short, repairs the packs of the files that are next to be
 * released. An online file that has lost a copy cannot be released. Its pack is among the newest,
 * so the ordinary queue of repairs would reach it last.
 */
export function repairingForSpace(pressure: Pressure, member: Member): Job {
  const isNeeded = (agent: Agent) => pressure.isUrgent || lacksStagingRoom(agent, member);
  async function* nextToRelease(agent: Agent) {
    for (const walk of queuedForReleasing(agent, FOREVER)) {
      for await (const entries of walk) {
        yield (await survey(agent, entries)).files;
        if (!isNeeded(agent)) return;
      }
    }
  }
  return {
    name: "repairing for space",
    async run(agent) {
      const hasRepaired = isNeeded(agent) && await repairPacksOf(agent, nextToRelease(agent));
      return { progress: hasRepaired ? "some" : "none", problems: [] };
    },
    pace: (agent) => ({
      everyMs: isNeeded(agent) ? CHORES_MS : Infinity,
      retryMs: CHORES_MS,
      share: { none: SHARE.repeated },
    }),
  };
}

export const freeReserved = (agent: Agent, { isDue = true, isUrgent = false }) =>
  attempt(agent, "freeing preallocated space", async () => {
    if (isDue) await freePreallocated(agent, isUrgent);
  });

/**
 * Returns the job that enforces quotas. While `isStuck` says that nothing can be released, the job
 * first frees preallocated space.
 */
export const countingQuotas = (isStuck: (agent: Agent) => boolean): Job => ({
  name: "counting quotas",
  async run(agent) {
    const problems = await freeReserved(agent, { isDue: isStuck(agent) });
    for (let isDue = true; isDue;) {
      const hasProjects = (await enforceQuotas(agent)).some(({ kind }) => kind === "project");
      isDue = hasProjects && await joinNewTrees(agent);
    }
    return { progress: "none", problems };
  },
  // Pause for a long time after a failure. Otherwise an index of the tree that does not fit on its
  // disk would be rebuilt again and again.
  pace: { everyMs: CHORES_MS, share: { failed: SHARE.background } },
});

/**
 * The name of the job that applies changed rules. The forecaster does some of the same work under
 * this name, so the job's next run clears an alert that the forecaster has raised.
 */
export const APPLYING_RULES = "applying changed rules";

export const applyingRules = (pressure: Pressure): Job => ({
  name: APPLYING_RULES,
  run: scanSteps(),
  // While writers wait for space, this job slows down but does not stop. They may be waiting for
  // the very files that the new rules allow to be released.
  pace: () => ({
    everyMs: CHORES_MS,
    idleMs: IDLE_MS,
    share: { more: pressure.hasWriters ? SHARE.background : SHARE.urgent },
  }),
});

/**
 * Whether any target may belong to this volume. A volume that was restored for practice owns no
 * target, and must not run up a bill by staging its pinned files.
 */
async function isAdopted({ targets, destinations }: Agent): Promise<boolean> {
  for (const name of targets.keys()) {
    if (!isTargetFailure(await destinations.reach(name), "foreign")) return true;
  }
  return false;
}

export const followingPins: Job = {
  name: "following pins",
  run: chore(async (agent) => {
    if (!await hasPins(agent) || await isAdopted(agent)) await followPins(agent);
  }),
  pace: { everyMs: CHORES_MS, idleMs: IDLE_CHORES_MS },
};
