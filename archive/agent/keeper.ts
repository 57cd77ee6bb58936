/** What one agent at a time does: releasing, copying, repairs, the catalog, and upkeep of targets. */

import { isLost } from "../stored/catalog/objects.ts";
import { IndexError } from "../base/database.ts";
import type { Agent } from "../transfer/agent.ts";
import { auditCatalog } from "../stored/points/audit.ts";
import { followPoints } from "../stored/points/indexing.ts";
import { DAY_MS } from "../base/policy/units.ts";
import { newestPointTime } from "../stored/points/point.ts";
import type { Member } from "../transfer/nodes/member.ts";
import { reclaimIfDue } from "../upkeep/reclaim/reclaim.ts";
import { verifyDue } from "../upkeep/verify/scrub.ts";
import { clockJump } from "../stored/state/clock.ts";
import type { Term } from "../stored/state/term.ts";
import { copyPass } from "../transfer/copy/copy_pass.ts";
import { tendTapes } from "../stored/copies/destinations.ts";
import { BEAT_MS, Forecaster } from "./forecaster.ts";
import { FAILURE_REST, type Job, Jobs } from "./jobs.ts";
import { Pressure } from "../transfer/space/pressure.ts";
import { releasePass } from "../transfer/space/release.ts";
import { StageQueue } from "../transfer/stage/queue.ts";
import type { Stager } from "../transfer/stage/stager.ts";
import {
  attempt,
  CHORES_MS,
  countQuotas,
  extendLocks,
  lookForDropped,
  lookForWeakPacks,
  mend,
  mendForSpace,
  point,
  recordGrowth,
  step,
  tendPins,
  watchFiles,
  watchPoints,
} from "./steps.ts";
import { applyChangedRules } from "../transfer/copy/changed_rules.ts";
import { storeConfiguration } from "../stored/state/configurations.ts";
import { followGateway } from "./gateway.ts";

/** Between two looks at what is due for verifying and reclaiming. */
const UPKEEP_MS = 3_600_000;
/** Between two looks for packs that lack a copy, and that nobody has queued. */
const WEAK_PACKS_MS = 60_000;
const MAX_COPY_PAUSE_MS = 300_000;
/** Within a short `lock_for`, so many looks at whether its locks are due. */
const LOOKS_PER_LOCK = 20;
/** Longer than staged files are spared. */
const STUCK_MS = 90_000;
/** Between two looks at the free space, while there is plenty. */
const SPACE_MS = 500;
/** Between two looks for the gateway's flags. */
const GATEWAY_MS = 2000;
const GATEWAY_ALERT = "the gateway's flags";
/** While the device only fills, a pass waits for so much of it to be written. */
const PASS_SHARE = 1 / 8;
/** Of `write_wait`, the most that a rest may take from the pass for which writers wait. */
const REST_SHARE = 1 / 10;

function lockPauseOf({ targets }: Agent): number {
  const lockMs = Math.min(...targets.values().map(({ locks }) => locks?.lockMs ?? Infinity));
  return Math.min(lockMs / LOOKS_PER_LOCK, UPKEEP_MS);
}

/** Packs that cannot be repaired now are no failure of the job, and are read again each time. */
const repairPause = (hasRepaired: boolean, tookMs: number): number =>
  CHORES_MS + (hasRepaired ? 0 : FAILURE_REST * tookMs);

/** A step that goes on after some failures, whose alerts begin with its name. It has failed all the same. */
function upkeep(name: string, work: (agent: Agent) => Promise<unknown>) {
  const run = async (agent: Agent) => {
    const result = await attempt(agent, name, () => work(agent));
    return agent.monitor.alerts.keys().some((subject) => subject.startsWith(name)) ? null : result;
  };
  return { name, run };
}

/** Returns when all of the keeper's jobs have ended; `end` has the reason. */
export async function keep(
  agent: Agent,
  stager: Stager,
  member: Member,
  term: Term,
  end: AbortController,
) {
  await using queue = new StageQueue(agent, stager);
  const jobs = new Jobs(new Keeper(queue, member, term).table());
  agent.monitor.keeperJobs = () => jobs.states;
  await jobs.run(agent, end);
  agent.monitor.keeperJobs = () => [];
  agent.monitor.writers = { mounts: 0, waitedMs: 0 };
}

/** The work of one agent in a cluster. Its jobs end with a `DeposedError` when another takes over. */
class Keeper {
  readonly #pressure = new Pressure();
  readonly #forecaster: Forecaster;
  /** When there was room or a release last, and the count of released files then. */
  #hadRoomAt: number | null = null;
  #released = 0;
  /** Whether the last pass of each kind has achieved anything. */
  #hasReleased = false;
  #hasCopied = false;
  #hasRepaired = false;
  #hasRepairedForSpace = false;
  #writtenAtPass = 0;
  /** A point was tried since the index was last brought up to date. */
  #hasNewPoint = false;
  /** When indexing failed last, and how long it then waits. */
  #indexRest = { at: 0, ms: 0 };
  #isAuditing = false;
  #isApplying = false;

  constructor(
    private readonly queue: StageQueue,
    private readonly member: Member,
    private readonly term: Term,
  ) {
    this.#forecaster = new Forecaster(member, this.#pressure);
  }

  /** By priority: space, then the safety of what is stored, then what yields to waiting writers. */
  table(): Job[] {
    const pressure = this.#pressure, forecaster = this.#forecaster;
    const yields = () => pressure.hasWriters;
    return [
      {
        ...step("answering writers", (agent) => forecaster.beat(agent)),
        pauseMs: () => pressure.isHigh ? BEAT_MS : 2 * BEAT_MS,
      },
      {
        name: "releasing",
        run: (agent) => this.#release(agent),
        pauseMs: (_, took) => this.#releasePause(took),
      },
      {
        name: "copying",
        run: (agent) => this.#copy(agent),
        pauseMs: (agent, took) => this.#copyPause(agent, took),
      },
      {
        ...step("repairing for space", async (agent) => {
          this.#hasRepairedForSpace = await mendForSpace(agent, () => this.#isRoomNeeded(agent));
        }),
        pauseMs: (agent, took) =>
          this.#isRoomNeeded(agent) ? repairPause(this.#hasRepairedForSpace, took) : Infinity,
        retryMs: (_, took) => repairPause(false, took),
      },
      { ...step("watching the space", (agent) => pressure.look(agent)), pauseMs: SPACE_MS },
      {
        ...step("looking for files to release", (agent) => forecaster.search(agent)),
        pauseMs: BEAT_MS,
      },
      { ...step("requests", () => this.queue.take()), pauseMs: CHORES_MS },
      { name: GATEWAY_ALERT, run: (agent) => this.#flags(agent), pauseMs: GATEWAY_MS },
      { name: "following pins", run: tendPins, pauseMs: CHORES_MS },
      {
        name: "writing the catalog",
        run: (agent) => this.#point(agent),
        pauseMs: ({ policy }) => policy.catalog.everyMs,
        retryMs: ({ policy }, took) =>
          Math.min(policy.catalog.everyMs, CHORES_MS + FAILURE_REST * took),
      },
      {
        name: "indexing",
        run: (agent) => this.#index(agent),
        pauseMs: (agent) => this.#isIndexDue(agent) ? 0 : Infinity,
      },
      {
        name: "repairing",
        run: async (agent) => this.#hasRepaired = await mend(agent),
        pauseMs: (_, took) => repairPause(this.#hasRepaired, took),
      },
      // While a target is away, it looks at each pack that lacks a copy there.
      { ...lookForWeakPacks, pauseMs: (_, took) => WEAK_PACKS_MS + 9 * took },
      { name: "repairing the catalog", run: watchPoints, pauseMs: CHORES_MS },
      // A repair needs the volume unmounted, so it is the first look that counts.
      { ...lookForDropped, pauseMs: UPKEEP_MS },
      { name: "checking offline files", run: watchFiles, pauseMs: CHORES_MS },
      { ...step("storing the configuration", storeConfiguration), pauseMs: CHORES_MS },
      { name: "extending locks", run: extendLocks, pauseMs: lockPauseOf },
      { name: "tending tapes", run: tendTapes, pauseMs: CHORES_MS },
      {
        name: "counting quotas",
        run: countQuotas,
        pauseMs: CHORES_MS,
        // An index of the tree that does not fit would be built again and again.
        retryMs: (_, took) => CHORES_MS + 9 * took,
      },
      { ...step("reading the clock", watchClock), pauseMs: CHORES_MS },
      { ...step("checking its directory", watchHome), pauseMs: CHORES_MS },
      { name: "recording the growth", run: recordGrowth, pauseMs: UPKEEP_MS },
      {
        ...step("applying changed rules", async (agent) => {
          this.#isApplying = false;
          this.#isApplying = await applyChangedRules(agent);
        }),
        pauseMs: (_, took) => this.#isApplying ? took : CHORES_MS,
        yields,
      },
      {
        ...upkeep("verifying", (agent) => verifyDue(agent, this.term)),
        pauseMs: ({ policy }) => Math.min(policy.verify.everyMs, UPKEEP_MS),
        restsItself: true,
        yields,
      },
      {
        // It does not yield: a target that is full may be why writers wait.
        ...upkeep("reclaiming", (agent) => reclaimIfDue(agent, this.term)),
        pauseMs: ({ policy }) => Math.min(policy.reclaim.everyMs ?? Infinity, UPKEEP_MS),
        restsItself: true,
      },
      {
        ...step("auditing the catalog", async (agent) => {
          this.#isAuditing = false;
          this.#isAuditing = await auditCatalog(agent);
        }),
        pauseMs: ({ policy }, took) =>
          this.#isAuditing ? took * (1 / policy.audit.share - 1) : UPKEEP_MS,
        yields,
      },
    ];
  }

  /** A large file can lack room while the device is far below its watermark. */
  #isRoomNeeded({ staging, clock }: Agent): boolean {
    return this.#pressure.isUrgent || staging.lacksRoomAt(clock.now()) ||
      this.member.peers.values().some(({ lacksRoom }) => lacksRoom);
  }

  async #release(agent: Agent): Promise<boolean | null> {
    const { monitor, clock } = agent, pressure = this.#pressure;
    const isShort = await attempt(
      agent,
      "releasing",
      () => releasePass(agent, pressure),
    );
    const now = clock.now(), { files } = monitor.done.released;
    pressure.isShort = isShort ?? false;
    this.#hasReleased = files > this.#released;
    this.#released = files;
    if (!isShort || this.#hasReleased) this.#hadRoomAt = now;
    if (now - (this.#hadRoomAt ??= now) < STUCK_MS) monitor.clear("space");
    else {monitor.raise(
        "space",
        "the data device stays above its watermark: nothing can be released",
      );}
    return isShort;
  }

  /** A pass in vain may have read the whole queue, and asked a target that is away. */
  #releasePause(tookMs: number): number {
    const { isHigh, isShort } = this.#pressure;
    if (!isHigh) return SPACE_MS;
    return isShort && !this.#hasReleased && !this.#hasCopied ? FAILURE_REST * tookMs : 0;
  }

  async #copy(agent: Agent): Promise<boolean | null> {
    const { monitor, volume, policy: { settleMs } } = agent, before = monitor.done.copied.files;
    const pressure = this.#pressure;
    this.#writtenAtPass = pressure.written;
    this.#hasCopied = true;
    const result = await attempt(agent, "copying", async () => {
      await volume.sync();
      return await copyPass(agent, { settleMs, retriesAll: false, member: this.member, pressure });
    });
    this.#hasCopied = monitor.done.copied.files > before;
    return result;
  }

  #copyPause({ policy, clock }: Agent, tookMs: number): number {
    const usual = Math.min(Math.max(policy.settleMs / 2, 1000), MAX_COPY_PAUSE_MS);
    const { isHigh, isUrgent, hasWriters, busyAt, written } = this.#pressure;
    // Right behind a writer, a pass would take each of its locks away for a few files.
    if (!isUrgent) return isHigh && written - this.#writtenAtPass >= PASS_SHARE ? 0 : usual;
    if (this.#hasCopied) return 0;
    if (hasWriters) {
      return Math.min(tookMs, CHORES_MS, usual, REST_SHARE * policy.writeWaitMs || usual);
    }
    // A device can stay full for weeks while nobody writes.
    const quietMs = Math.min(Math.abs(clock.now() - busyAt) / 4, CHORES_MS);
    return Math.min(Math.max(Math.min(FAILURE_REST * tookMs, CHORES_MS), quietMs), usual);
  }

  async #flags(agent: Agent): Promise<unknown> {
    if (!agent.policy.samFlags) return agent.monitor.clear(GATEWAY_ALERT);
    return await attempt(agent, GATEWAY_ALERT, async () => {
      if (await followGateway(agent)) await this.queue.take();
    });
  }

  async #point(agent: Agent): Promise<unknown> {
    await this.term.require();
    agent.monitor.since.newestPoint = await newestPointTime(agent);
    const written = await point(agent);
    this.#hasNewPoint = true;
    return written;
  }

  #isIndexDue(agent: Agent): boolean {
    const { at, ms } = this.#indexRest;
    return this.#hasNewPoint && Math.abs(agent.clock.now() - at) >= ms;
  }

  async #index(agent: Agent): Promise<void> {
    if (!this.#isIndexDue(agent)) return;
    this.#hasNewPoint = false;
    const failure = await followPoints(agent);
    // An index that does not fit would take the spool's room from the packs again and again, and each
    // try at a damaged point reads all heads.
    const isFull = failure instanceof IndexError && failure.kind === "full";
    const ms = isFull ? DAY_MS : isLost(failure) ? UPKEEP_MS : 0;
    this.#indexRest = { at: agent.clock.now(), ms };
  }
}

async function watchClock(agent: Agent): Promise<void> {
  const jump = await clockJump(agent, agent.clock.now());
  if (jump === null) agent.monitor.clear("clock");
  else agent.monitor.raise("clock", jump);
}

async function watchHome({ home, monitor }: Agent): Promise<void> {
  const misplacement = await home.misplacement();
  if (misplacement === null) monitor.clear("directory");
  else monitor.raise("directory", misplacement);
}
