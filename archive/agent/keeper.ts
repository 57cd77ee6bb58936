/** What one agent at a time does: releasing, copying, repairs, the catalog, and upkeep of targets. */

import { isLost } from "../catalog/objects.ts";
import { IndexError } from "../index/database.ts";
import { auditCatalog } from "../points/audit.ts";
import { followPoints } from "../points/indexing.ts";
import { DAY_MS } from "../policy/units.ts";
import { newestPointTime } from "../points/point.ts";
import { Member } from "../nodes/member.ts";
import { reclaimIfDue } from "../reclaim/reclaim.ts";
import { verifyDue } from "../verify/scrub.ts";
import { clockJump } from "../state/clock.ts";
import { type Term } from "../state/term.ts";
import { copyPass } from "../copy/copy_pass.ts";
import { type Agent, tendTapes } from "../copies/destinations.ts";
import { Gateway } from "./gateway.ts";
import { releasePass } from "../space/release.ts";
import { Stager } from "../stage/stager.ts";
import {
  attempt,
  CHORES_MS,
  countQuotas,
  extendLocks,
  MAX_COPY_PAUSE_MS,
  mend,
  point,
  recordGrowth,
  repeat,
  tendPins,
  watchFiles,
  watchPoints,
} from "./steps.ts";

/** Between two looks at what is due for verifying and reclaiming. */
const UPKEEP_MS = 3_600_000;
/** Within a short `lock_for`, so many looks at whether its locks are due. */
const LOOKS_PER_LOCK = 20;
/** Longer than staged files are spared. */
const STUCK_MS = 90_000;
/** Between two looks for the gateway's flags. */
const GATEWAY_MS = 2000;
const GATEWAY_ALERT = "the gateway's flags";

function lockPauseOf({ targets }: Agent): number {
  const lockMs = Math.min(...targets.values().map(({ locks }) => locks?.lockMs ?? Infinity));
  return Math.min(lockMs / LOOKS_PER_LOCK, UPKEEP_MS);
}

/** Returns when all of the keeper's loops have ended; `end` has the reason. */
export async function keep(
  agent: Agent,
  stager: Stager,
  member: Member,
  term: Term,
  end: AbortController,
) {
  await using gateway = new Gateway(agent, stager);
  const flags = async (agent: Agent) => {
    if (agent.policy.samFlags) await attempt(agent, GATEWAY_ALERT, () => gateway.step());
    else agent.monitor.clear(GATEWAY_ALERT);
  };
  const loops = [
    ...new Keeper(stager, member, term).loops(agent),
    repeat(agent, () => GATEWAY_MS, flags),
    repeat(agent, (_, agent) => lockPauseOf(agent), extendLocks),
  ];
  await Promise.all(loops.map((loop) => loop.catch((e: unknown) => end.abort(e))));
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
  /** A point was tried since the index was last brought up to date. */
  #hasNewPoint = false;
  /** When indexing failed last, and how long it then waits. */
  #indexRest = { at: 0, ms: 0 };
  #isAuditing = false;
  /** An index of the tree that does not fit would be built again and again. */
  #hasQuotaFailed = false;

  constructor(
    private readonly stager: Stager,
    private readonly member: Member,
    private readonly term: Term,
  ) {}

  loops(first: Agent): Promise<never>[] {
    // What cannot get on rereads the same backlog each time: it gets a fifth of the time.
    const rest = (took: number) => first.monitor.alerts.size > 0 ? 4 * took : 0;
    const chores = (step: (agent: Agent) => Promise<unknown>) =>
      repeat(first, () => CHORES_MS, step);
    return [
      repeat(first, (took) => this.#isShort ? rest(took) : 0, (agent) => this.#release(agent)),
      repeat(first, (took, { policy }) => {
        const usual = Math.min(Math.max(policy.settleMs / 2, 1000), MAX_COPY_PAUSE_MS);
        return this.#isShort ? Math.min(rest(took), usual) : usual;
      }, (agent) => this.#copy(agent)),
      repeat(first, (took) => CHORES_MS + rest(took), mend),
      chores((agent) => attempt(agent, "requests", () => this.stager.takeRequests())),
      chores(tendPins),
      chores(watchPoints),
      chores(watchFiles),
      chores((agent) => attempt(agent, "reading the clock", () => this.#watchClock(agent))),
      chores((agent) => attempt(agent, "checking its directory", () => this.#watchHome(agent))),
      chores(tendTapes),
      repeat(first, () => UPKEEP_MS, recordGrowth),
      repeat(
        first,
        (took) => CHORES_MS + (this.#hasQuotaFailed ? 9 * took : 0),
        (agent) => this.#quotas(agent),
      ),
      repeat(
        first,
        (_, { policy }) => Math.min(policy.verify.everyMs, UPKEEP_MS),
        (agent) => attempt(agent, "verifying", () => verifyDue(agent, this.term)),
      ),
      repeat(
        first,
        (_, { policy }) => Math.min(policy.reclaim.everyMs ?? Infinity, UPKEEP_MS),
        (agent) => attempt(agent, "reclaiming", () => reclaimIfDue(agent, this.term)),
      ),
      repeat(
        first,
        (took, { policy }) =>
          Math.min(policy.catalog.everyMs, this.#hasPoint ? Infinity : CHORES_MS + rest(took)),
        (agent) => this.#point(agent),
      ),
      repeat(first, () => this.#isIndexDue(first) ? 0 : Infinity, (agent) => this.#index(agent)),
      repeat(
        first,
        (took, { policy }) => this.#isAuditing ? took * (1 / policy.audit.share - 1) : UPKEEP_MS,
        (agent) => this.#audit(agent),
      ),
    ];
  }

  async #release(agent: Agent): Promise<void> {
    this.#isShort = await attempt(agent, "releasing", () => releasePass(agent)) ?? false;
    const { monitor, clock } = agent, now = clock.now();
    if (!this.#isShort || monitor.done.released.files > this.#released) this.#hadRoomAt = now;
    this.#released = monitor.done.released.files;
    if (now - (this.#hadRoomAt ??= now) < STUCK_MS) return monitor.clear("space");
    monitor.raise("space", "the data device stays above its watermark: nothing can be released");
  }

  async #copy(agent: Agent): Promise<void> {
    const settleMs = this.#isShort ? 0 : agent.policy.settleMs;
    await attempt(agent, "copying", async () => {
      await agent.volume.sync();
      await copyPass(agent, { settleMs, retriesAll: false, member: this.member });
    });
  }

  async #quotas(agent: Agent): Promise<void> {
    this.#hasQuotaFailed = await countQuotas(agent) === null;
  }

  async #watchClock(agent: Agent): Promise<void> {
    const jump = await clockJump(agent, agent.clock.now());
    if (jump === null) agent.monitor.clear("clock");
    else agent.monitor.raise("clock", jump);
  }

  async #watchHome(agent: Agent): Promise<void> {
    const { home, monitor } = agent, misplacement = await home.misplacement();
    if (misplacement === null) monitor.clear("directory");
    else monitor.raise("directory", misplacement);
  }

  async #point(agent: Agent): Promise<void> {
    await this.term.require();
    agent.monitor.since.newestPoint = await newestPointTime(agent);
    this.#hasPoint = await point(agent) !== null;
    this.#hasNewPoint = true;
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

  async #audit(agent: Agent): Promise<void> {
    this.#isAuditing = await attempt(agent, "auditing the catalog", () => auditCatalog(agent)) ??
      false;
  }
}
