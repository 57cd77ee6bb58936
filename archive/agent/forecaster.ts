/**
 * Writes the keeper's forecast of free space (format/archive_space.ts). The forecast tells the
 * mounts how much space to reserve for staging, and whether space is coming for their waiting
 * writers. The keeper runs two jobs for this: `beat` updates the forecast, and `search` looks for
 * files that could be released. The forecast counts a *refusal* when a search finds nothing, or
 * when writers have waited longer than `write_wait` without progress. After two refusals in a row,
 * the mounts fail their waiting writers. If the forecast names a file in `refuseFirst`, the writers
 * of other files wait for three more.
 *
 * Invariants:
 * - The forecast is rewritten only when it has changed, at a new keeper's first beat, or while some
 *   mount reports that its writers are short of space.
 * - `beat` never waits for a search or a target. Otherwise the mounts would mistake a busy keeper
 *   for a dead one.
 * - A failing target stops the count of progress only if the writers need space that depends on
 *   that target (transfer/space/prospect.ts).
 * - A search begins only after the previous search's refusal has been written to the volume.
 */

import {
  REPORT_EVERY_MS,
  type SpaceForecast,
  type WriterReport,
} from "../../format/archive_space.ts";
import { SM_SIZE } from "../../format/constants.ts";
import type { Supply } from "../base/space_claims.ts";
import { survey, type SurveyedFile } from "../stored/copies/survey.ts";
import type { Agent } from "../agent.ts";
import { requeueReassigned } from "../transfer/copy/reassigned.ts";
import type { Member } from "../transfer/nodes/member.ts";
import { CopyOrder } from "../transfer/space/copy_order.ts";
import type { Pressure } from "../transfer/space/pressure.ts";
import { alertUnfinished } from "../transfer/space/oversized.ts";
import { isHopeless, type Need, prospectOf, Stall } from "../transfer/space/prospect.ts";
import { GRACE_MS, queuedForReleasing } from "../transfer/space/release_queue.ts";
import { onlyFree, SupplyCount, uncopiedFiles } from "../transfer/space/supply.ts";
import { stagingReserve } from "../transfer/space/watermarks.ts";
import { MAX_PAUSE_MS } from "../transfer/stage/waits.ts";
import { awaitCommits } from "../stored/state/barrier.ts";
import { FOREVER, RELEASABLE, START } from "../stored/state/queues.ts";
import {
  filesBeingWritten,
  isFresh,
  readSpaceState,
  removeReports,
  type SpaceState,
  writeForecast,
} from "../stored/state/space.ts";
import { BlockedWriters } from "./blocked_writers.ts";
import { attempt } from "./job.ts";
import { APPLYING_RULES, freeReserved, lacksStagingRoom } from "./space_jobs.ts";

export const BEAT_MS = 500;
/**
 * How long writers keep waiting without a heartbeat. This is enough for the agent to restart. If
 * another agent could take over, `beat` adds the time that a takeover needs.
 */
const LEASE_MS = 10_000;
/**
 * The most elapsed time that one beat adds to the forecaster's timers. The limit is needed because
 * this process can be suspended.
 */
const MOST_BEAT_MS = 2000;
const DEAD_REPORT_MS = 10 * REPORT_EVERY_MS;
const RENEWAL_POLL_MS = 250;
/**
 * A refused writer's file is reported as too large if it occupies more than this share of the
 * device.
 */
const OVERSIZED_SHARE = 1 / 2;
/**
 * How long extra space stays reserved for a reader after copying has stopped. This is long enough
 * for the next attempt to stage the reader's file.
 */
const HOLD_MS = MAX_PAUSE_MS + 5000;

/**
 * Waits until each mount has rewritten its report about its writers. Returns false if some mount
 * does not do so in time. The wait serves two purposes. It exposes a dead mount, whose report names
 * files that nobody is writing any more. It also gives a file that is being written the time to
 * change, which shows the writing even if no report names the file.
 */
async function areReportsRenewed(agent: Agent): Promise<boolean> {
  const { reports: old } = await readSpaceState(agent);
  for (let ms = 0; ms < 3 * REPORT_EVERY_MS; ms += RENEWAL_POLL_MS) {
    await agent.clock.sleep(RENEWAL_POLL_MS);
    const { reports } = await readSpaceState(agent);
    if (reports.entries().every(([name, { at }]) => old.get(name)?.at !== at)) return true;
  }
  return false;
}

const onlineBytesOf = ({ info }: SurveyedFile): number => info.onlineBlocks * SM_SIZE;

/** Returns the file among `inos` that has the most online data, if that exceeds `leastBytes`. */
async function largestOf(agent: Agent, inos: ReadonlySet<number>, leastBytes: number) {
  return (await survey(agent, [...inos].map((ino) => ({ ino })))).files
    .filter((file) => onlineBytesOf(file) > leastBytes)
    .sort((a, b) => onlineBytesOf(b) - onlineBytesOf(a)).at(0);
}

export class Forecaster {
  /** The forecast of the last beat, or null before this keeper's first beat. */
  #written: SpaceForecast | null = null;
  #beatAt: number | null = null;
  /** For each mount's report: its timestamp, and for how long that timestamp has not changed. */
  #silences = new Map<string, { at: number; ms: number }>();
  #longestWaitMs = 0;
  readonly #blocked = new BlockedWriters();
  #stepsTowardRoom = 0;
  readonly #order = new CopyOrder();
  #uncopiedMs = 0;
  #stall = new Stall();
  /** What the writers needed at the last search, and what that search found for them. */
  #found: { need: Need; supply: Supply } | null = null;
  #hasFoundNothing = false;
  #isRefusalDue = false;
  #refuseFirst: number | undefined;
  /**
   * The number of bytes that a reader lacked when raising the reserve did not help it. The reserve
   * is not raised again for the same amount.
   */
  #vainLack = 0;
  /** The value of `pressure.freedBytes` at the last beat. */
  #freedBytes = 0;
  /** True if `pressure.freedBytes` grew between the last two beats. */
  #hasFreed = false;
  #reassignedFrom = START;

  constructor(private readonly member: Member, private readonly pressure: Pressure) {}

  async beat(agent: Agent): Promise<void> {
    const { volume, clock, policy } = agent, now = clock.monotonic();
    const ms = Math.min(now - (this.#beatAt ?? now), MOST_BEAT_MS);
    const state = await readSpaceState(agent), old = state.forecast, isNew = this.#written === null;
    const reports = await this.#liveReports(agent, state, ms), blocked = this.#blocked;
    const isAsked = this.pressure.hasWriters = reports.length > 0;
    const { total, free } = await volume.dataSpace(), { above } = policy.release;
    const reserve = stagingReserve(above, total),
      slowBelow = Math.floor((1 - above) * total) - reserve;
    this.#beatAt = now;
    // A new keeper continues its predecessor's count of the time without progress. Otherwise a
    // keeper that keeps crashing would keep writers waiting for ever.
    if (isNew) this.#stall = new Stall(old?.stalledMs, old?.isOutage);
    this.pressure.lacksStagingRoom = lacksStagingRoom(agent, this.member);
    if (!isAsked) this.#found = null;
    const isOutage = this.#found !== null &&
      prospectOf(agent, this.#found.need, this.#found.supply).kind === "outage";
    // Do not count copying as progress while the writers depend on a failing target. A file that
    // keeps changing could be copied to the other targets for ever.
    const isCopying = this.#isCopying(agent) && !isOutage;
    this.#uncopiedMs = isCopying ? 0 : this.#uncopiedMs + ms;
    const hasFreed = this.#hasFreed = this.pressure.freedBytes > this.#freedBytes;
    this.#freedBytes = this.pressure.freedBytes;
    if (hasFreed) this.#hasFoundNothing = this.#isRefusalDue = false;
    const room = Math.max(free - reserve, hasFreed ? this.pressure.roomAfterRelease : -Infinity);
    const backlogSeq = async () => old?.backlog?.seq ?? await volume.committedSeq();
    const hasGained = await blocked.follow(reports, { room, slowBelow }, backlogSeq);
    const backlog = agent.progress.backlog = blocked.backlog;
    agent.progress.noteWaits(blocked.isOn || this.pressure.lacksStagingRoom);
    const hasProgress = isCopying || hasGained || (hasFreed && backlog === null);
    // A search that finds nothing ends the count only with the wait that it belongs to. A mount
    // ignores a lone refusal, so searches with changing results would keep that writer waiting.
    const hasEnded = this.#hasFoundNothing && this.#longestWaitMs < this.#stall.ms;
    const hasNoWork = hasEnded || total - free <= above * total;
    if (hasProgress || hasNoWork || !isAsked) this.#order.restart();
    const awaitsTurn = isAsked && this.#order.isAdvancing(agent, this.member.peers) && !isOutage;
    if (hasProgress || hasNoWork || awaitsTurn) this.#stall.reset();
    else if (isAsked) this.#stall.add(ms, isOutage);
    if (!isAsked) this.#hasFoundNothing = false;
    const isStalled = this.#stall.ms > policy.writeWaitMs;
    const isRefusal = isAsked && (this.#isRefusalDue || isStalled);
    const waits = policy.writeWaitMs > 0 && above < 1;
    const hasSuccessor = this.member.peers.values().some(({ takesJobs }) => takesJobs);
    const forecast = {
      reserve: reserve + this.#roomForReaders(agent),
      slowBelow,
      leaseMs: waits ? LEASE_MS + (hasSuccessor ? policy.takeoverMs : 0) : 0,
      beat: old?.beat ?? 0,
      isComing: !this.#hasFoundNothing && !isStalled,
      refusals: (old?.refusals ?? 0) + Number(isRefusal),
      stalledMs: Math.round(this.#stall.ms),
      isOutage: this.#stall.isOutage,
      needs: blocked.isOn ? blocked.needs : undefined,
      isLastRoom: blocked.isLastRoom || undefined,
      refuseFirst: this.#hasFoundNothing ? this.#refuseFirst : undefined,
      backlog: backlog ?? undefined,
    };
    const wasRefusalDue = this.#isRefusalDue;
    if (isAsked || isNew || JSON.stringify(forecast) !== JSON.stringify(old)) {
      forecast.beat++;
      await writeForecast(agent, forecast);
    }
    this.#written = forecast;
    if (wasRefusalDue) this.#isRefusalDue = false;
  }

  /**
   * Returns the reports of live mounts, and removes the reports of crashed mounts. A new keeper
   * judges a report's age by the mount's own timestamp, since dead reports would otherwise pile up
   * while keepers keep changing. If a wrong clock gets a live report removed, the mount rewrites it
   * within a second.
   */
  async #liveReports(
    agent: Agent,
    { reports, waiters }: SpaceState,
    ms: number,
  ): Promise<WriterReport[]> {
    const before = this.#silences, isNew = this.#written === null;
    this.#silences = new Map(
      reports.entries().map(([name, { at }]) => {
        const known = before.get(name), age = isNew ? Math.max(0, agent.clock.now() - at) : 0;
        return [name, { at, ms: known?.at === at ? known.ms + ms : age }];
      }),
    );
    const dead = [...reports.keys()].filter((name) =>
      this.#silences.get(name)!.ms > DEAD_REPORT_MS
    );
    for (const [name, report] of waiters) if (!isFresh(agent, report)) dead.push(name);
    if (dead.length > 0) await removeReports(agent, dead);
    const live = [...reports].flatMap(([name, report]) => dead.includes(name) ? [] : report);
    this.#longestWaitMs = Math.max(0, ...live.map(({ waitedMs }) => waitedMs));
    agent.monitor.writers = { mounts: live.length, waitedMs: this.#longestWaitMs };
    return live;
  }

  /**
   * Whether, since the last beat, any agent has advanced in copying the files whose release would
   * help the writers. Reading part of a file counts, since copying a file of terabytes takes hours.
   */
  #isCopying({ progress }: Agent): boolean {
    const before = this.#stepsTowardRoom;
    this.#stepsTowardRoom = this.member.peers.values()
      .reduce((sum, peer) => sum + (peer.stepsTowardRoom ?? peer.copied), progress.stepsTowardRoom);
    return this.#written !== null && this.#stepsTowardRoom > before;
  }

  /**
   * Returns the bytes to add to the reserve for a reader that lacks space. Without this, a reader
   * that needs more than the reserve would never get it, because writers take all other space.
   */
  #roomForReaders({ staging, clock }: Agent): number {
    const lacks = [...this.member.peers.values()].map(({ lacksBytes }) => lacksBytes ?? 0);
    const lack = Math.max(staging.lackAt(clock.monotonic()), ...lacks);
    if (lack === 0 || this.#uncopiedMs > HOLD_MS || this.#hasFoundNothing) this.#vainLack = lack;
    return lack === this.#vainLack ? 0 : lack;
  }

  /**
   * If writers are held back and are not getting space, checks whether any space can still be
   * freed. If none can, the next `beat` publishes a refusal.
   */
  async search(agent: Agent): Promise<void> {
    const { volume, policy } = agent, blocked = this.#blocked;
    const { hasWriters, freedBytes, isUrgent } = this.pressure,
      hasRoomCome = this.#hasFreed || !isUrgent;
    if (!hasWriters || this.#isRefusalDue || (hasRoomCome && !blocked.isOn)) return;
    const written = await filesBeingWritten(agent);
    if (!await awaitCommits(agent)) return;
    const seq = await volume.committedSeq();
    if (!await areReportsRenewed(agent)) return;
    // Queue the files that a rename or a new owner has put under another rule. A writer fails only
    // after two refusals in a row, so the first search can skip this work.
    if (this.#hasFoundNothing) {
      await attempt(agent, APPLYING_RULES, async () => {
        this.#reassignedFrom = await requeueReassigned(agent, this.#reassignedFrom);
      });
    }
    const { total, free } = await volume.dataSpace();
    const reserve = stagingReserve(policy.release.above, total);
    const count = new SupplyCount(agent, onlyFree({ total, free }, {}), seq);
    const { isFound, freeable, stillWritten } = await this.#countForWriters(agent, count, written);
    if (!isFound) await freeReserved(agent, { isUrgent: true });
    await volume.sync();
    const largest = isFound ? undefined : await largestOf(agent, stillWritten, reserve);
    if (!isFound) this.#refuseFirst = largest?.info.ino;
    // The search did not count files that were released while it ran, so check the space again.
    const freeNow = (await volume.dataSpace()).free;
    const hasCome = (freeNow > free && freeNow + freeable > reserve) ||
      this.pressure.freedBytes > freedBytes;
    // Do not refuse if the device is below its watermark and nobody is waiting. A mount's report
    // can remain after the wait has ended, and the refusal would count against the next writers
    // that fill the device.
    const isIdle = total - free <= policy.release.above * total && this.#longestWaitMs === 0;
    this.#isRefusalDue = this.#hasFoundNothing = !isFound && !hasCome && !isIdle;
    // While more than the reserve is free, the writer is only slowed, and may still finish its
    // file.
    const isRefused = this.#hasFoundNothing && freeNow <= reserve;
    if (isRefused && largest && onlineBytesOf(largest) > OVERSIZED_SHARE * total) {
      alertUnfinished(agent, largest, total);
    }
  }

  /**
   * Counts the space that can be freed for the writers. `written` are the files that they were
   * writing when the search began. `isFound` is false if the writers can never get any space.
   */
  async #countForWriters(agent: Agent, count: SupplyCount, written: ReadonlySet<number>) {
    const { volume, clock, policy } = agent, { supply, seq } = count;
    const reserve = stagingReserve(policy.release.above, supply.total), now = clock.now();
    const blocked = this.#blocked, { total } = supply;
    const needOf = (room: number) => ({
      bytes: Math.min(total, Math.max(reserve + room, supply.free + 1)),
      stopsWriters: true,
    });
    let need = needOf(blocked.isOn ? blocked.ampleRoom : 1);
    // Walk the queues in the order in which files pass through them, so that a file that moves on
    // during the search is not missed.
    const uncopied = await uncopiedFiles(agent, this.member.peers.values(), seq);
    await count.until(need, [...uncopied, ...queuedForReleasing(agent, now)]);
    // Count the files that are queued far in the future although nothing holds them, as after the
    // clock was set back. `requeueUnheld` soon makes them releasable. If the count gives up among
    // many held files, the rest is taken to be held too.
    const { unknown } = supply, deferred = { seq: clock.now() + GRACE_MS + 1, ino: 0 };
    await count.until(need, [RELEASABLE.walk(volume, FOREVER, deferred)]);
    supply.unknown = unknown;
    // Also count the files that were closed during this search, since their space can now be freed.
    // Otherwise writers on other mounts, which cannot know of these files, would accept an outdated
    // refusal.
    const stillWritten = await filesBeingWritten(agent);
    let prospect = await count.addClosed(need, written.difference(stillWritten));
    blocked.isLastRoom = blocked.isOn && isHopeless(prospect);
    if (isHopeless(prospect)) prospect = prospectOf(agent, need = needOf(1), supply);
    const freeable = prospect.kind === "none" ? prospect.most - supply.free : Infinity;
    // Count the recently staged files only if their size exceeds the missing bytes by half the
    // reserve. While somebody is reading, a little staged data is always present, and its space
    // never reaches the writers.
    if (isHopeless(prospect)) {
      need = { ...need, bytes: need.bytes + reserve / 2 };
      const staged = RELEASABLE.walk(volume, clock.now() + GRACE_MS, { seq: now + 1, ino: 0 });
      prospect = await count.until(need, [staged]);
    }
    this.#found = { need, supply };
    return { isFound: !isHopeless(prospect), freeable, stillWritten };
  }
}
