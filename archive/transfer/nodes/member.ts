/**
 * An agent's membership among the agents of a volume. At each periodic *look*, the agent keeps its
 * own roster entry current, removes the entries of dead agents, and becomes the keeper if there is
 * none. A *beat* is a rewrite of the entry that shows that the agent is alive.
 *
 * Invariants:
 * - Another agent's silence is measured by this agent's own looks, never by comparing clocks.
 * - Removing a live agent's entry costs work but no data: that agent writes its entry again.
 * - A lone, idle agent writes nothing, provided that its locks are visible on all nodes.
 */

import { EVERYWHERE } from "../../../fs/live/volume.ts";
import { isOutdated, newId, renewed } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import type { Archive } from "../../stored/state/home.ts";
import type { RosterEntry } from "../../stored/state/home_values.ts";
import { targetsInUse } from "../../stored/state/store_fence.ts";
import { latestTerm, takeTermAfter, type Term } from "../../stored/state/term.ts";
import {
  holdLock,
  holdMuteLock,
  lifeOf,
  owesBeats,
  readRoster,
  removeEntry,
  writeEntry,
} from "../../stored/state/roster.ts";

/** The interval between two calls of `look`, unless the agent sleeps. */
export const LOOK_MS = 500;
/**
 * The longest time for which `look` skips reading the roster while the mount is idle. The roster
 * must still be read, because the mount reports a new agent as a change, but not an agent's death.
 */
const IDLE_MS = { alone: 30_000, amongPeers: 2000 };
const BEATS_PER_TAKEOVER = 4;
/**
 * The shortest wait for offline data that an agent reports in its roster entry. Reporting shorter
 * waits would cause constant rewrites of the entry.
 */
export const TOLD_WAIT_MS = 3000;
/**
 * Limits rewrites of the roster entry. A change of `waitingSince` by less than this causes no
 * rewrite, and new texts of alerts cause at most one rewrite in this interval.
 */
const STEP_MS = 10_000;
/**
 * The most alerts in a roster entry. Entries must be small, because each agent reads all of them.
 */
const MAX_ALERTS = 8,
  /** The most characters of one alert in a roster entry. */
  MAX_ALERT_CHARS = 300;

export interface AgentIdentity {
  readonly host: string;
  readonly pid: number;
  /** True if the agent only stages files. It takes no copy jobs, and never becomes the keeper. */
  readonly stageOnly: boolean;
}

/** Whether `host` is one of `names`, which may leave out the domain. */
export const isAmongHosts = (host: string, names: readonly string[]): boolean =>
  names.some((name) => `${host}.`.toLowerCase().startsWith(`${name}.`.toLowerCase()));

export class Member implements AsyncDisposable {
  readonly id: string;
  /** The other agents' roster entries, as `look` last read them. */
  peers = new Map<string, RosterEntry>();
  /** Set while this agent believes that it is the keeper. */
  term: Term | null = null;
  hasJobs = false;
  #hasLooked = false;
  #lock: AsyncDisposable | null = null;
  #muteLock: AsyncDisposable | null = null;
  #beat = 0;
  #sinceBeatMs = 0;
  #keeperlessMs = 0;
  #sinceLookMs = 0;
  /**
   * The state at the last reading of the roster, or null unless that reading found a keeper and
   * this agent's entry. `look` can skip its work while the state is unchanged.
   */
  #settled: { own: RosterEntry; archive: Archive; changes: number | null } | null = null;
  /**
   * For each agent that this one watches, by id: how long it has gone without a beat while it
   * should be writing them (`owesBeats`).
   */
  readonly #silentMs = new Map<string, number>();

  constructor(private readonly first: Agent, private readonly identity: AgentIdentity) {
    this.id = newId(first.random);
  }

  private get archive(): Archive {
    return renewed(this.first);
  }

  get hasMovers(): boolean {
    return this.peers.values().some((peer) => peer.takesJobs);
  }

  /**
   * Whether this agent serves stage requests. Normally the keeper does. If there is no keeper that
   * can, every agent does, since serving a request twice does no harm.
   */
  get servesRequests(): boolean {
    if (this.term !== null) return true;
    return this.#hasLooked &&
      !this.peers.values().some((peer) => peer.term > 0 && peer.knowsRequests);
  }

  /**
   * Updates this agent's roster entry, removes dead agents, and becomes the keeper if there is
   * none. `isReady` means that no work of an earlier term is still running. `ms` is the time since
   * the last call.
   */
  async look(isReady: boolean, ms = LOOK_MS): Promise<void> {
    this.#sinceLookMs += ms;
    if (this.#maySkipLook) return;
    this.#settled = null;
    try {
      await this.#look(isReady);
    } catch (e) {
      rethrowIfFatal(e);
      this.#muteLock ??= await holdMuteLock(this.archive);
      throw e;
    } finally {
      this.#sinceLookMs = 0;
    }
    await this.#muteLock?.[Symbol.asyncDispose]();
    this.#muteLock = null;
  }

  get #maySkipLook(): boolean {
    if (this.#settled === null) return false;
    const { own, archive, changes } = this.#settled;
    const mostMs = this.#isWatched(own.locks)
      ? Math.min(IDLE_MS.amongPeers, archive.policy.takeoverMs / BEATS_PER_TAKEOVER / 2)
      : IDLE_MS.alone;
    return this.#sinceLookMs < mostMs && archive.progress.isIdleSince(changes) &&
      !isOutdated(archive) && own.alerts?.length === 0 && this.#isCurrent(own);
  }

  async #look(isReady: boolean): Promise<void> {
    const { archive } = this, { changes } = archive.progress;
    this.#lock ??= await holdLock(archive, this.id);
    // Read the keeper's term before the roster. An agent writes a new term into its roster entry
    // before it acquires that term, so the roster then shows who has it.
    const latest = (await latestTerm(archive))?.nr ?? 0, roster = await readRoster(archive);
    const own = roster.get(this.id), scope = await archive.volume.lockScope();
    roster.delete(this.id);
    if (this.term?.nr !== latest) this.depose();
    if (this.term !== null && !this.#mayKeep) this.#resign();
    await this.#strikeOffDead(roster, scope, own === undefined);
    this.peers = roster;
    const hasKeeper = this.term !== null ||
      roster.values().some(({ term }) => term >= Math.max(1, latest));
    if (!hasKeeper && isReady && this.#mayKeep) return await this.#takeOver(latest, scope);
    this.#hasLooked = true;
    this.#watchKeeper(hasKeeper);
    await this.#keepEntry(own, scope);
    if (hasKeeper && own !== undefined) this.#settled = { own, archive, changes };
  }

  /** Gives up the keeper's role, because a later term exists. */
  depose(): void {
    if (this.term !== null) this.archive.monitor.log("warning: another process is the keeper now");
    this.term = null;
  }

  #resign(): void {
    this.archive.monitor.log("this agent is no longer the keeper: `keeper` does not name its host");
    this.term = null;
  }

  get #mayKeep(): boolean {
    const { keepers } = this.archive.policy, { host, stageOnly } = this.identity;
    return !stageOnly && (keepers === null || isAmongHosts(host, keepers));
  }

  /**
   * Removes the entries of dead agents. The keeper and a new agent check all agents, and the other
   * agents check only the keeper.
   */
  async #strikeOffDead(
    roster: Map<string, RosterEntry>,
    scope: string,
    isNew: boolean,
  ): Promise<void> {
    const { archive } = this, silences = new Map(this.#silentMs);
    this.#silentMs.clear();
    for (const [id, entry] of roster) {
      if (!isNew && this.term === null && entry.term === 0) continue;
      const isSilent = owesBeats(entry) && entry.beat === this.peers.get(id)?.beat;
      const silentMs = isSilent ? (silences.get(id) ?? 0) + this.#sinceLookMs : 0;
      const hasEnded = await lifeOf(archive, id, entry, scope) === "ended";
      this.#silentMs.set(id, silentMs);
      if (!hasEnded && silentMs < archive.policy.takeoverMs) continue;
      if (!hasEnded) {
        archive.monitor.log(`warning: the agent on ${entry.host} (pid ${entry.pid}) is silent`);
      }
      await removeEntry(archive, id);
      roster.delete(id);
    }
  }

  async #takeOver(latest: number, scope: string): Promise<void> {
    await this.#write(latest + 1, scope);
    try {
      this.term = await takeTermAfter(this.archive, latest);
    } finally {
      // If the takeover failed, even with an error, remove the term from the roster entry.
      // Otherwise the other agents would wait for this agent to act as keeper.
      if (this.term === null) await this.#write(0, scope);
    }
    if (this.term === null) return;
    this.archive.monitor.log(`this agent is the keeper (term ${this.term.nr})`);
    this.#watchKeeper(true);
  }

  #watchKeeper(hasKeeper: boolean): void {
    const { monitor, policy: { keepers, takeoverMs } } = this.archive;
    this.#keeperlessMs = hasKeeper || this.identity.stageOnly
      ? 0
      : this.#keeperlessMs + this.#sinceLookMs;
    if (this.#keeperlessMs < takeoverMs) return monitor.clear("keeper");
    const advice = keepers === null || this.#mayKeep
      ? "restart this agent"
      : `add ${this.identity.host} to \`keeper\`, or start one on ${keepers.join(" or ")}`;
    monitor.raise("keeper", `no agent is the keeper, and nothing is copied: ${advice}`);
  }

  async #keepEntry(own: RosterEntry | undefined, locks: string): Promise<void> {
    const term = this.term?.nr ?? 0, isBusy = term > 0 || this.hasJobs;
    this.#sinceBeatMs += this.#sinceLookMs;
    const isDue = this.#isWatched(locks) && owesBeats({ isBusy, locks }) &&
      this.#sinceBeatMs * BEATS_PER_TAKEOVER >= this.archive.policy.takeoverMs;
    if (isDue || own?.locks !== locks || !this.#isCurrent(own)) await this.#write(term, locks);
  }

  /**
   * Whether another process may rely on this agent's heartbeats. If the agent's locks are not
   * visible on all nodes, even a lone agent writes heartbeats, so that `status` on other nodes sees
   * it running.
   */
  #isWatched(locks: string): boolean {
    return this.peers.size > 0 || locks !== EVERYWHERE;
  }

  #isCurrent(own: RosterEntry): boolean {
    const term = this.term?.nr ?? 0;
    return own.term === term && own.isBusy === (term > 0 || this.hasJobs) &&
      `${own.storesOn}` === `${targetsInUse(this.archive.policy)}` &&
      `${own.failing}` === `${this.#failing}` && this.#tellsTroubles(own);
  }

  get #failing(): string[] {
    const { targets, destinations } = renewedAgent(this.first);
    return [...targets.keys()].filter((name) => destinations.isFailing(name));
  }

  get #troubles(): Required<
    Pick<RosterEntry, "alerts" | "waitingSince" | "lacksBytes" | "lacksRoom">
  > {
    const { clock, monitor, progress: { oldestWaiterAt: oldestWaiter } } = this.archive;
    const isLong = oldestWaiter !== null && clock.monotonic() - oldestWaiter >= TOLD_WAIT_MS;
    return {
      alerts: [...monitor.alerts.values().take(MAX_ALERTS)].map((line) =>
        line.slice(0, MAX_ALERT_CHARS)
      ),
      waitingSince: isLong ? monitor.since.oldestWaiter : null,
      lacksBytes: this.first.staging.lackAt(clock.monotonic()),
      lacksRoom: this.first.staging.lacksRoomAt(clock.monotonic()),
    };
  }

  /**
   * Whether the stored roster entry still describes this agent's alerts, waiters and lack of space.
   * An alert's text may change with each retry, so a changed text counts only after `STEP_MS`. A
   * changed number of alerts counts at once.
   */
  #tellsTroubles(own: RosterEntry): boolean {
    const { alerts, waitingSince, lacksBytes, lacksRoom } = this.#troubles;
    const areAlertsTold = own.alerts?.length === alerts.length &&
      (this.#sinceBeatMs < STEP_MS || own.alerts.every((line, i) => line === alerts[i]));
    return areAlertsTold && own.lacksBytes === lacksBytes && own.lacksRoom === lacksRoom &&
      Math.abs((own.waitingSince ?? 0) - (waitingSince ?? 0)) < STEP_MS;
  }

  async #write(term: number, locks: string): Promise<void> {
    const { archive, identity: { host, pid, stageOnly } } = this;
    await writeEntry(archive, this.id, {
      host,
      pid,
      locks,
      term,
      takesJobs: !stageOnly,
      isBusy: term > 0 || this.hasJobs,
      beat: ++this.#beat,
      at: archive.clock.now(),
      copied: archive.progress.readBytes,
      stepsTowardRoom: archive.progress.stepsTowardRoom,
      workingOn: archive.progress.workingOn,
      otherSteps: archive.progress.otherSteps,
      lastPassAt: archive.progress.lastPassAt,
      failing: this.#failing,
      storing: archive.progress.storingBytes,
      storesOn: targetsInUse(archive.policy),
      knowsRequests: true,
      ...this.#troubles,
    });
    this.#sinceBeatMs = 0;
  }

  /**
   * Removes this agent's roster entry and releases its locks. If the mount is gone, the entry
   * stays, as it does after a crash.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.allSettled([removeEntry(this.archive, this.id)]);
    await this.#muteLock?.[Symbol.asyncDispose]();
    await this.#lock?.[Symbol.asyncDispose]();
  }
}
