/**
 * Serves the programs that wait for offline data.
 *
 * Invariants:
 * - A waiter gets an error only if no copy can ever serve it, if its file was removed, if a rule
 *   refuses it, if it needs more than the whole data device, or if no space comes (room_wait.ts)
 *   while it or another program has the file open for writing. While the target that has its data
 *   is unreachable or a pack is thawing, the waiter keeps waiting.
 * - An error goes only to the kind of call that it was found for, and a user's limit fails only
 *   that user's calls.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EAGAIN, EDQUOT, EIO, ENODATA, ENOENT, ENOSPC } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo, Range, Volume } from "../../../fs/live/volume.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { isColdFailure, rethrowIfFatal, TargetError } from "../../base/errors.ts";
import { together } from "../../base/together.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import type { Policy } from "../../base/policy/policy.ts";
import { originOf } from "../../stored/state/origin.ts";
import { stampForStaging } from "../../stored/state/stamp.ts";
import type { Allowances, Settle } from "../read/allowances.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { atHandOnly, NotAtHandError, type ScheduleRead } from "../read/fetch.ts";
import type { FindUnqueued } from "../space/outlook.ts";
import { alertUnstageable, expireOversized } from "../space/oversized.ts";
import { isOpenForWriting } from "../space/release.ts";
import { FetchAhead } from "./fetch_ahead.ts";
import { WaiterWatch } from "./waiter_watch.ts";
import { Prepaid } from "../read/prepaid.ts";
import { StageProgress } from "./progress.ts";
import { lacksStagingRule, overLimit, RefusalError, RefusalLog } from "../read/refusals.ts";
import { NoRoomError, refusalBySize } from "../space/room.ts";
import { RoomWait } from "./room_wait.ts";
import { outcomeOfStaging, type StageScheduler } from "./scheduler.ts";
import { bytesLacking, stageFile, type StageOptions } from "./stage_file.ts";
import { partsAt, stagePart } from "./stage_part.ts";
import { nameOf, survey, type SurveyedFile } from "../../stored/copies/survey.ts";
import { thawFile } from "../read/thaw.ts";
import {
  type ActiveRecall,
  type ListedWaiter,
  type Wait,
  type Waiter,
  Waits,
  WHOLE_FILE,
} from "./waits.ts";

/**
 * The paths of waiters' files are looked up together only up to this depth, so that a deeper file
 * does not hold up the others.
 */
const MAX_DEPTH = 64;
const RECORDS_MS = 1000;

/** Lists the programs that wait for offline data on this mount, and possibly on other nodes. */
export interface Waiters extends Pick<Volume, "failWaiters"> {
  waiters(): Promise<ListedWaiter[]>;
  /**
   * Called when this agent cannot serve the waiter now. Returns whether another agent was asked.
   */
  postponed?(file: SurveyedFile, waiter: Waiter): Promise<boolean>;
}

/**
 * Thrown to end a recall that nobody waits for. It is not an `FsError`, so that no handler treats
 * it as a failure.
 */
const DESERTED = Symbol("nobody waits for it");

/** A range of a file, and the most that staging it fetches. */
type FetchRange = Range & { readonly bytes: number };

const allOf = ({ info }: SurveyedFile): FetchRange => ({
  ...WHOLE_FILE,
  bytes: bytesLacking(info),
});

/** One waiter, while it is being served. */
interface ServedWaiter {
  /** The agent with the configuration under which `file` and `copies` were read. */
  readonly agent: Agent;
  readonly wait: Wait;
  readonly waiter: Waiter;
  readonly recall: ActiveRecall;
  readonly file: SurveyedFile;
  readonly copies: Copies;
  readonly user: number;
  /** When this try began. */
  readonly began: number;
  readonly findUnqueued: FindUnqueued;
}

export class WaiterService {
  readonly #waits = new Waits();
  readonly #prepaid: Prepaid;
  readonly #ahead: FetchAhead;
  readonly #refusals: RefusalLog;
  readonly #working = new Set<Promise<unknown>>();
  readonly #thrown: unknown[] = [];
  #recent: { copies: Copies; at: number; policy: Policy } | null = null;

  constructor(
    private readonly first: Agent,
    private readonly scheduler: StageScheduler,
    private readonly waiters: Waiters,
    private readonly allowances: Allowances,
  ) {
    this.#prepaid = new Prepaid(first.clock, first.volume);
    this.#refusals = new RefusalLog(first);
    this.#ahead = new FetchAhead(first, scheduler, this.#waits, allowances, (w) => this.#spawn(w));
  }

  private get agent(): Agent {
    return renewedAgent(this.first);
  }

  get waits(): Waits {
    return this.#waits;
  }

  /**
   * Runs until the agent stops or the mount is lost. It then waits for its work in progress, and
   * throws.
   */
  async run(findUnqueued: FindUnqueued): Promise<never> {
    try {
      using waiterWatch = new WaiterWatch(this.first);
      while (this.#thrown.length === 0) {
        await this.#poll(findUnqueued);
        await waiterWatch.pause(
          !this.#waits.isIdle || this.#working.size + this.#thrown.length > 0,
        );
      }
      throw this.#thrown[0];
    } finally {
      while (this.#working.size > 0) await Promise.all(this.#working);
      await this.allowances.flush();
      this.#thrown.length = 0;
    }
  }

  #spawn(work: Promise<unknown>): void {
    const ended: Promise<unknown> = work.catch((e: unknown) => this.#thrown.push(e))
      .then(() => this.#working.delete(ended));
    this.#working.add(ended);
  }

  async #poll(findUnqueued: FindUnqueued): Promise<void> {
    const { clock, monitor, progress } = this.agent, waits = this.#waits;
    // If listing the waiters fails, raise an alert instead of throwing. After a throw, `run` would
    // serve no waiter until all recalls from tape have ended.
    const waiters = await this.waiters.waiters().catch(rethrowIfFatal), now = clock.monotonic();
    if (waiters instanceof FsError) {
      return monitor.raise("listing waiters", `listing waiters: ${waiters.message}`);
    }
    monitor.clear("listing waiters");
    for (const wait of waits.update(waiters, now)) {
      const neighbour = waits.recallFor(wait.waiter)?.neighbour;
      if (waits.isDue(wait, now)) this.#spawn(this.#serve(wait, now, findUnqueued));
      else if (neighbour && wait.since === now) this.#ahead.after(wait.waiter, neighbour);
    }
    for (const [recall, waiter] of waits.deserted(now)) {
      this.#spawn(this.#endIfVain(recall, waiter));
    }
    const { since } = waits;
    if (since !== progress.oldestWaiterAt) {
      monitor.since.oldestWaiter = since === null ? null : clock.now() - (now - since);
    }
    progress.oldestWaiterAt = since;
    progress.newestWaiterAt = waits.newestSince;
    if (waits.isIdle) monitor.clear("staging");
    expireOversized(this.agent);
  }

  /**
   * Aborts a recall if its reader has stopped waiting without getting its data, which means that
   * the reader was killed. If the reader got its data, the recall continues, since the reader is
   * likely to read further.
   */
  async #endIfVain(recall: ActiveRecall, waiter: Waiter): Promise<void> {
    const isVain = waiter.needsAll || await this.#lacksBlock(waiter).catch(rethrowIfFatal);
    // In doubt, let the recall continue. It will report whatever is wrong with the file.
    if (isVain !== true || recall.last !== null) return;
    recall.end.abort(DESERTED);
    this.#waits.forget(recall);
  }

  async #lacksBlock({ ino, offset }: Waiter): Promise<boolean> {
    await using open = await this.agent.volume.open(ino).catch(nullFor(ENOENT));
    return open === null || (await open.offlineRanges({ offset, length: SM_SIZE })).length > 0;
  }

  async #serve(wait: Wait, now: number, findUnqueued: FindUnqueued): Promise<void> {
    const { clock, monitor } = this.agent, { waiter } = wait, { ino, offset } = waiter;
    const recall = this.#waits.begin(ino, { last: { waiter, at: now } });
    this.#ahead.leaveOut(ino);
    let isDone = false;
    try {
      const { agent, file: seen, broken, copies } = await this.#look(ino);
      if (broken) throw broken.error;
      const file = seen && !waiter.isRelayed ? await this.#withRule(agent, seen) : seen;
      if (file === undefined) {
        monitor.log(`error: cannot stage inode ${ino}: it was removed`);
        await this.waiters.failWaiters(ino, EIO);
      } else if (file.info.offlineBlocks > 0) {
        const user = waiter.uid ?? file.info.uid;
        const one = { agent, wait, waiter, recall, file, copies, user, began: now, findUnqueued };
        if (!await this.#answer(one)) return;
      }
      isDone = true;
    } catch (e) {
      if (e === DESERTED) return;
      wait.obstacle = rethrowIfFatal(e);
      monitor.raise("staging", `cannot stage inode ${ino}: ${wait.obstacle.message}`);
    } finally {
      this.#waits.forget(recall);
      this.#waits.pause(wait, offset, isDone, clock.monotonic());
    }
  }

  /**
   * If the file's rule is needed but unknown, looks up the file's path without a depth limit.
   * Returns undefined if the file is gone.
   */
  async #withRule(agent: Agent, seen: SurveyedFile): Promise<SurveyedFile | undefined> {
    if (!lacksStagingRule(agent.policy, seen.rule)) return seen;
    const { files: [file], unreadable: [broken] } = await survey(agent, [seen.info]);
    if (broken) throw broken.error;
    if (file === undefined || !lacksStagingRule(agent.policy, file.rule)) return file;
    throw new FsError(
      EAGAIN,
      "its rule is unknown: a directory above it is being moved or damaged",
    );
  }

  /** Returns whether the waiter has its data or an error. */
  async #answer(one: ServedWaiter): Promise<boolean> {
    const { agent, waiter, file } = one, failure = await this.#stage(one);
    // Fail only the calls of this kind that wait for this block. Other blocks may have a good copy,
    // other calls may need less of the file, and other users may still be within `stage_per_day`.
    const fail = (errno: number) => {
      one.wait.failedAt = waiter.offset;
      return this.waiters.failWaiters(waiter.ino, errno, waiter.offset, {
        op: waiter.op,
        ...errno === EDQUOT && waiter.uid !== null && { uid: waiter.uid },
      });
    };
    if (failure instanceof RefusalError) {
      this.#refusals.log(failure, () => `${nameOf(file)} is not staged`);
      await fail(failure.errno);
      return true;
    }
    // Any other obstacle, such as a thaw or a failing target, restarts the time limit for space.
    if (failure?.errno !== ENOSPC) one.wait.room = undefined;
    if (failure instanceof NoRoomError && await this.#waitsInVain(one, failure)) {
      const { prospect, bytes, message: reason } = failure;
      if (prospect.kind === "too large") alertUnstageable(agent, file, bytes, prospect.most);
      else agent.monitor.logFailure("stage", { ino: waiter.ino, path: nameOf(file), reason });
      await fail(ENOSPC);
      return true;
    }
    const { result, path, reason, isThawing } = await outcomeOfStaging(
      agent,
      file,
      failure,
      true,
    );
    one.wait.obstacle = result === "later" ? failure : null;
    if (result === "failed") {
      agent.monitor.logFailure("stage", { ino: waiter.ino, path, reason });
      // Fail the reader only if its block is still offline. The damage may lie in data that was
      // fetched ahead, and the mount may still list a reader that has its data.
      if (waiter.needsAll || await this.#lacksBlock(waiter)) await fail(EIO);
    } else if (result === "later" && !isThawing) {
      agent.monitor.raise("staging", `${path} waits: ${reason}`);
    }
    return result !== "later";
  }

  /**
   * Whether the waiter should get ENOSPC. A reader of a file that is open for writing has the same
   * deadline as a writer, since its own open files may occupy the space. Other readers wait for as
   * long as the device could hold their data. A relayed waiter is judged by its own node's agent.
   */
  async #waitsInVain(one: ServedWaiter, failure: NoRoomError): Promise<boolean> {
    const { agent, wait, waiter, file } = one, isWriter = waiter.op !== "read";
    if (waiter.isRelayed) return false;
    if (failure.isForEver) return true;
    // End the recall first, so that the file's other waiters do not wait for this decision.
    wait.isBeingJudged = true;
    this.#waits.forget(one.recall);
    try {
      // A reader's time counts only while the file stays open for writing. Otherwise another
      // program's brief attempt to write would end the reader's long wait.
      const hasDeadline = isWriter || await isOpenForWriting(agent, file);
      wait.room = hasDeadline ? wait.room ?? new RoomWait(one.began, one.findUnqueued) : undefined;
      return await wait.room?.isInVain(agent, failure, isWriter) ?? false;
    } finally {
      wait.isBeingJudged = false;
    }
  }

  /**
   * Stages as much of the file as the waiter and the rule call for. Returns the error, or null on
   * success.
   */
  async #stage(one: ServedWaiter): Promise<FsError | null> {
    const { agent, waiter, file, recall, copies } = one, { info, rule } = file;
    const hasParts = !waiter.needsAll && canBeCheckedInParts(info) &&
      info.size > agent.policy.chunkBytes;
    if (rule?.stage === "explicit" && !waiter.isRelayed) {
      return new RefusalError(one.user, ENODATA, 'its rule has stage = "explicit"');
    }
    // Refuse a file that can never be online whole before it has to queue for a slot. The check
    // includes the file's online parts, which `stageFile` does not count.
    const wholeBytes = bytesLacking(info) + info.onlineBlocks * SM_SIZE;
    const isLarge = waiter.needsAll && info.size > agent.policy.chunkBytes;
    const tooLarge = isLarge && await refusalBySize(agent, info.ino, wholeBytes);
    if (tooLarge) return tooLarge;
    this.#ahead.after(waiter, file);
    // Stage only a part, unless the rule asks for the whole file or another node has relayed the
    // waiter. A relayed waiter gets the whole file: it may be a writer, and its own agent has
    // already tried the copies that need no cartridge.
    if (hasParts && rule?.stage === undefined && !waiter.isRelayed) {
      const failure = await this.#stagePart(one, { isAtHandOnly: true });
      if (!(failure instanceof NotAtHandError)) return failure;
    }
    recall.range = WHOLE_FILE;
    const failure = await this.#attempt(
      one,
      allOf(file),
      (options) => stageFile(agent, file, copies, options),
    );
    const isTooLarge = failure instanceof NoRoomError || failure instanceof RefusalError;
    return hasParts && isTooLarge ? await this.#stagePart(one, { isAtHandOnly: false }) : failure;
  }

  /**
   * Stages the first part from `partsAt` that fits on the data device and within the user's
   * `stage_per_day`.
   */
  async #stagePart(one: ServedWaiter, { isAtHandOnly }: { isAtHandOnly: boolean }) {
    const { agent, file, copies, recall, waiter } = one;
    let failure: FsError | null = null;
    const parts = await partsAt(agent, file, waiter.offset, !isAtHandOnly).catch(rethrowIfFatal);
    if (parts instanceof FsError) return parts;
    for (const part of parts) {
      recall.range = part;
      failure = await this.#attempt(one, part, (options) => {
        const scheduleRead = isAtHandOnly ? atHandOnly(options.scheduleRead) : options.scheduleRead;
        return stagePart(agent, file, copies, part, { ...options, scheduleRead });
      });
      if (!(failure instanceof NoRoomError || failure instanceof RefusalError)) break;
    }
    return failure;
  }

  /** Runs `stage` in the user's turn, and charges the user for it. */
  async #attempt(
    one: ServedWaiter,
    extent: FetchRange,
    stage: (options: StageOptions & { scheduleRead: ScheduleRead }) => Promise<void>,
  ): Promise<FsError | null> {
    const { agent, waiter, recall: { end: { signal } }, file, copies, user } = one;
    const settle = await this.#charge(one, extent);
    if (settle === null) return overLimit(user);
    // For a user with a limit, thaw only the range that was charged.
    const thawed = file.rule?.stagePerDay ? extent : WHOLE_FILE;
    const progress = one.recall.progress = new StageProgress(agent.clock, extent.bytes);
    let isOrdered = false, failure: FsError | null;
    const onData = (length: number) => {
      signal.throwIfAborted();
      progress.fetched += length;
    };
    try {
      failure = await this.scheduler.run(
        { user, isWaiter: true, signal },
        extent.bytes,
        (scheduleRead) =>
          stage({ wanted: waiter.offset, scheduleRead: progress.watching(scheduleRead), onData })
            .catch((e) => thawFile(copies, file.info, e, thawed)),
      );
      if (failure === null) await this.#prepaid.end(user, file, extent);
      else if (isColdFailure(failure) && !this.#isElsewhere(failure)) {
        await this.#prepaid.add(user, file, extent, one.wait.since);
        isOrdered = true;
      }
    } finally {
      settle(isOrdered ? extent.bytes : progress.fetched);
    }
    return failure instanceof TargetError ? await this.#relay(one, failure) : failure;
  }

  /**
   * Asks the keeper to stage the file. The keeper stages the whole file, so it is asked only if the
   * user's allowance covers all of it.
   */
  async #relay(one: ServedWaiter, failure: TargetError): Promise<FsError> {
    const { wait, waiter, file, user } = one, all = allOf(file);
    const settle = await this.#charge(one, all);
    if (settle === null) return this.#isElsewhere(failure) ? overLimit(user) : failure;
    let isAsked = false;
    try {
      isAsked = await this.waiters.postponed?.(file, waiter) ?? false;
      if (isAsked) await this.#prepaid.add(user, file, all, wait.since);
      return failure;
    } finally {
      settle(isAsked ? all.bytes : 0);
    }
  }

  #isElsewhere(failure: FsError): boolean {
    return failure instanceof TargetError &&
      this.agent.targets.get(failure.target) instanceof ElsewhereTarget;
  }

  #charge({ wait, waiter, file, user }: ServedWaiter, extent: FetchRange): Promise<Settle | null> {
    const isFree = waiter.isRelayed || this.#prepaid.covers(user, file, extent, wait.since);
    return this.allowances.charge(user, isFree ? null : file.rule, extent.bytes);
  }

  readonly #look = together(async (inos: number[]) => {
    const { agent } = this;
    const { files, unreadable } = await survey(agent, inos.map((ino) => ({ ino })), MAX_DEPTH);
    const found = new Map(files.map((file) => [file.info.ino, file]));
    const copies = await this.#recentCopies(agent);
    return inos.map((ino) => ({
      agent,
      file: found.get(ino),
      broken: unreadable.find((u) => u.ino === ino),
      copies,
    }));
  });

  /**
   * Caches the packs' records briefly, since neighbouring files are mostly in one pack. An outdated
   * record only changes which copy is tried first.
   */
  async #recentCopies(agent: Agent): Promise<Copies> {
    const { clock, policy } = agent, now = clock.monotonic();
    if (this.#recent?.policy !== policy || now - this.#recent.at > RECORDS_MS) {
      this.#recent = { copies: await Copies.of(agent), at: now, policy };
    }
    return this.#recent.copies;
  }
}

/**
 * Whether a part of the file may be staged without fetching the rest. True for a file with a stamp,
 * and for an imported file with no listed checksum, which is staged unverified. False for an
 * imported file with a listed checksum, because that checksum covers the whole file.
 */
function canBeCheckedInParts(info: InodeInfo): boolean {
  const origin = originOf(info);
  return origin === null ? stampForStaging(info) !== null : origin.checksums === undefined;
}
