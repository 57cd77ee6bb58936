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
 * - A search begins only after the previous search's refusal has been written to the volume.
 */

import {
  REPORT_EVERY_MS,
  type SpaceForecast,
  type WriterReport,
} from "../../format/archive_space.ts";
import { SM_SIZE } from "../../format/constants.ts";
import { describeReadable } from "../stored/state/inodes.ts";
import type { Agent } from "../agent.ts";
import { copyCursor } from "../stored/state/copy_cursor.ts";
import { requeueReassigned } from "../transfer/copy/reassigned.ts";
import type { Member } from "../transfer/nodes/member.ts";
import type { Pressure } from "../transfer/space/pressure.ts";
import { freeableBytes } from "../transfer/space/supply.ts";
import { stagingReserve } from "../transfer/space/watermarks.ts";
import { MAX_PAUSE_MS } from "../transfer/stage/waits.ts";
import { awaitCommits } from "../stored/state/barrier.ts";
import { FOREVER, RELEASABLE, START, TO_COPY } from "../stored/state/queues.ts";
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
import { APPLYING_RULES, freeReserved } from "./space_jobs.ts";

export const BEAT_MS = 500;
/**
 * How long writers keep waiting without a heartbeat. This is enough for the agent to restart. If
 * another agent could take over, `beat` adds the time that a takeover needs.
 */
const LEASE_MS = 10_000;
/**
 * The most elapsed time that one beat adds to the forecaster's timers. The limit is needed because
 * the clock can jump and this process can be suspended.
 */
const MOST_BEAT_MS = 2000;
const DEAD_REPORT_MS = 10 * REPORT_EVERY_MS;
const RENEWAL_POLL_MS = 250;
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

/** Returns the inode among `inos` that has the most online data, if that exceeds `leastBytes`. */
async function largestOf({ volume }: Agent, inos: ReadonlySet<number>, leastBytes: number) {
  return (await describeReadable(volume, [...inos]))
    .filter(({ onlineBlocks }) => onlineBlocks * SM_SIZE > leastBytes)
    .sort((a, b) => b.onlineBlocks - a.onlineBlocks).at(0)?.ino;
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
  #uncopiedMs = 0;
  #stall = { ms: 0, isOutage: false };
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
    const { volume, clock, policy } = agent, now = clock.now();
    const ms = Math.min(Math.abs(now - (this.#beatAt ?? now)), MOST_BEAT_MS);
    const state = await readSpaceState(agent), old = state.forecast, isNew = this.#written === null;
    const reports = await this.#liveReports(agent, state, ms), blocked = this.#blocked;
    const isAsked = this.pressure.hasWriters = reports.length > 0;
    const { total, free } = await volume.dataSpace(), { above } = policy.release;
    const reserve = stagingReserve(above, total),
      slowBelow = Math.floor((1 - above) * total) - reserve;
    this.#beatAt = now;
    // A new keeper continues its predecessor's count of the time without progress. Otherwise a
    // keeper that keeps crashing would keep writers waiting for ever.
    if (isNew) this.#stall = { ms: old?.stalledMs ?? 0, isOutage: old?.isOutage === true };
    const isFailing = agent.targets.keys().some((name) => agent.destinations.isFailing(name));
    // Do not count copying as progress while a target is failing. A file that keeps changing could
    // be copied to the other targets for ever.
    const isCopying = this.#isCopying(agent) && !isFailing;
    this.#uncopiedMs = isCopying ? 0 : this.#uncopiedMs + ms;
    const hasFreed = this.#hasFreed = this.pressure.freedBytes > this.#freedBytes;
    this.#freedBytes = this.pressure.freedBytes;
    if (hasFreed) this.#hasFoundNothing = this.#isRefusalDue = false;
    const room = Math.max(free - reserve, hasFreed ? this.pressure.roomAfterRelease : -Infinity);
    const backlogSeq = async () => old?.backlog?.seq ?? await volume.committedSeq();
    const hasGained = await blocked.follow(reports, { room, slowBelow }, backlogSeq);
    const backlog = agent.progress.backlog = blocked.backlog;
    const hasProgress = isCopying || hasGained || (hasFreed && backlog === null);
    const hasNoWork = this.#hasFoundNothing || total - free <= above * total;
    if (hasProgress || hasNoWork) this.#stall = { ms: 0, isOutage: false };
    // When a target begins to fail, restart the count of the time without progress. Writers then
    // wait the whole `write_wait` for that target, however long they had already waited.
    else if (isAsked && isFailing && !this.#stall.isOutage) this.#stall = { ms: 0, isOutage: true };
    else if (isAsked) this.#stall.ms += ms;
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
    const lack = Math.max(staging.lackAt(clock.now()), ...lacks);
    if (lack === 0 || this.#uncopiedMs > HOLD_MS || this.#hasFoundNothing) this.#vainLack = lack;
    return lack === this.#vainLack ? 0 : lack;
  }

  /**
   * If writers are held back and are not getting space, checks whether any space can still be
   * freed. If none can, the next `beat` publishes a refusal.
   */
  async search(agent: Agent): Promise<void> {
    const { volume, clock, policy } = agent, blocked = this.#blocked;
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
    const reserve = stagingReserve(policy.release.above, total), now = clock.now();
    // Walk the queues in the order in which files pass through them, so that a file that moves on
    // during the search is not missed.
    const walks = [
      volume.walk("committed_data_seq", await copyCursor(agent), seq),
      TO_COPY.walk(volume, FOREVER),
      RELEASABLE.walk(volume, now),
    ];
    const forReserve = Math.max(0, reserve - free);
    const forBulk = Math.max(0, reserve + (blocked.isOn ? blocked.ampleRoom : 0) - free);
    let freeable = await freeableBytes(agent, walks, { enough: forBulk, seq });
    // Also count the files that were closed during this search, since their space can now be freed.
    // Otherwise writers on other mounts, which cannot know of these files, would accept an outdated
    // refusal.
    const stillWritten = await filesBeingWritten(agent);
    const finished = [...written.difference(stillWritten)].map((ino) => ({ ino }));
    freeable += await freeableBytes(agent, [[finished]], {
      enough: forBulk - freeable,
      seq: Infinity,
    });
    blocked.isLastRoom = blocked.isOn && freeable < forBulk;
    const lack = forReserve - freeable;
    // Count the recently staged files as freeable only if their size exceeds the missing bytes by
    // half the reserve. While somebody is reading, a little staged data is always present, and its
    // space never reaches the writers.
    const staged = [RELEASABLE.walk(volume, FOREVER, { seq: now + 1, ino: 0 })];
    const enough = lack + reserve / 2;
    const isFound = lack < 0 || await freeableBytes(agent, staged, { enough, seq }) > enough;
    if (!isFound) await freeReserved(agent, { isUrgent: true });
    await volume.sync();
    if (!isFound) this.#refuseFirst = await largestOf(agent, stillWritten, reserve);
    // The search did not count files that were released while it ran, so check the space again.
    const freeNow = (await volume.dataSpace()).free;
    const hasCome = (freeNow > free && freeNow + freeable > reserve) ||
      this.pressure.freedBytes > freedBytes;
    // Do not refuse if the device is below its watermark and nobody is waiting. A mount's report
    // can remain after the wait has ended, and the refusal would count against the next writers
    // that fill the device.
    const isIdle = total - free <= policy.release.above * total && this.#longestWaitMs === 0;
    this.#isRefusalDue = this.#hasFoundNothing = !isFound && !hasCome && !isIdle;
  }
}
