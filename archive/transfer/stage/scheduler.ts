/**
 * Decides when each staging task runs, and turns its result into an outcome. A task that reads from
 * a directory or a bucket waits for a slot. A task that reads from tape waits for its turn on the
 * cartridge (recalls.ts).
 */

import { EINVAL, ENOENT, ENOSPC, ESTALE } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import {
  DamageError,
  isTargetFailure,
  RefusedObjectError,
  rethrowIfFatal,
  SourceAwayError,
  TargetError,
} from "../../base/errors.ts";
import { FairSlots } from "../../base/fair_slots.ts";
import type { Agent } from "../../agent.ts";
import { lacksStamp } from "../../stored/state/origin.ts";
import { UNSTAMPED } from "../../stored/state/queues.ts";
import type { ScheduleRead } from "../read/fetch.ts";
import { type Claimant, Recalls, type Turn } from "./recalls.ts";
import { NoRoomError } from "../space/room.ts";
import { IN_MEMORY_BYTES } from "./stage_file.ts";
import { type Outcome, outcome, type SurveyedFile } from "../../stored/copies/survey.ts";

/**
 * The most small staging tasks that run at once. They have their own slots, so they never wait
 * behind large tasks. One user can take all slots but one.
 */
const SMALL_AT_ONCE = 17;
/** The most tasks that run at once and fetch more than `IN_MEMORY_BYTES` each. */
const LARGE_AT_ONCE = 4;

type Stage = (scheduleRead: ScheduleRead) => Promise<void>;

export class StageScheduler {
  readonly #small = new FairSlots(SMALL_AT_ONCE);
  readonly #large = new FairSlots(LARGE_AT_ONCE);
  readonly #recalls: Recalls;

  constructor(private readonly agent: Agent) {
    this.#recalls = new Recalls(agent);
  }

  /** Runs `stage`, which fetches about `bytes`. Returns its failure, or null on success. */
  run(claimant: Claimant, bytes: number, stage: Stage): Promise<FsError | null> {
    return this.#recalls.run((...how) => this.#attempt(claimant, bytes, stage, ...how), claimant);
  }

  /**
   * Like `run`, for a task that reads several files at once. `startRest` must start a task for each
   * file that is left, and resolve when these tasks have ended or wait for a cartridge. A turn on
   * tape lasts until then, so that the same sweep serves these files. If another queued read lies
   * between the files on the tape, `stage` is skipped. The files are then read one by one, so that
   * the tape need not go back for that read.
   */
  runTogether(
    claimant: Claimant,
    bytes: number,
    stage: Stage,
    startRest: (failure: FsError | null) => Promise<unknown>,
  ): Promise<void> {
    return this.#recalls.run(async (scheduleRead, turn) => {
      const failure = turn?.isOverlapped
        ? null
        : await this.#attempt(claimant, bytes, stage, scheduleRead, turn);
      const started = startRest(failure);
      if (turn !== null) await started;
    }, claimant);
  }

  #attempt(
    { user, isWaiter, signal }: Claimant,
    bytes: number,
    stage: Stage,
    scheduleRead: ScheduleRead,
    turn: Turn | null,
  ): Promise<FsError | null> {
    const slots = bytes > IN_MEMORY_BYTES ? this.#large : this.#small;
    const attempt = () => {
      this.agent.signal.throwIfAborted();
      signal?.throwIfAborted();
      return stage(scheduleRead).then(() => null, rethrowIfFatal);
    };
    // A task whose turn on tape has come takes no slot, so that the drive does not wait.
    return turn === null ? slots.run(attempt, user, isWaiter) : attempt();
  }
}

/**
 * Turns the result of staging into an outcome. With `isPatient`, only damage counts as a final
 * failure. Otherwise a file also fails if, for example, it cannot fit now.
 */
export async function outcomeOfStaging(
  agent: Agent,
  file: SurveyedFile,
  failure: FsError | null,
  isPatient: boolean,
): Promise<Outcome> {
  if (failure === null) return outcome(file, "done");
  // The mount answers EINVAL, not ESTALE, if a change has made the file shorter.
  const isStale = failure.errno === ESTALE || failure.errno === EINVAL;
  const changed = isStale ? await changedInode(agent, file) : null;
  // A file that was changed or deleted needs no staging any more, unless its new contents are
  // offline. A caller with `isPatient` finds that out by itself, since it looks at the file again.
  if (changed !== null && changed.offlineBlocks > 0 && !isPatient) {
    return outcome(file, "later", "it was changed meanwhile, and its new contents are offline");
  }
  const isNeedless = changed !== null || failure.errno === ESTALE || failure.errno === ENOENT;
  if (isNeedless) return outcome(file, "already");
  if (failure instanceof DamageError) await queueIfUnstamped(agent, file);
  const isRefused = failure instanceof RefusedObjectError;
  const passes = isRefused || failure instanceof TargetError ||
    failure instanceof SourceAwayError ||
    (failure instanceof NoRoomError ? failure.isTemporary : failure.errno === ENOSPC);
  const isFinal = (failure instanceof DamageError && !isRefused) || (!isPatient && !passes);
  const result = outcome(file, isFinal ? "failed" : "later", failure.message);
  if (isTargetFailure(failure, "thawing")) return { ...result, isThawing: true };
  if (isFinal) agent.monitor.failures.stage++;
  return result;
}

/** Returns the file's inode if its contents have changed since the survey, and otherwise null. */
async function changedInode(agent: Agent, { info }: SurveyedFile): Promise<InodeInfo | null> {
  const [now] = await agent.volume.describe([info.ino]);
  return now instanceof FsError || now.dataVersion === info.dataVersion ? null : now;
}

/**
 * Adds an offline file that has no stamp to the queue `UNSTAMPED`, so that `status` reports it. If
 * a stamp is lost without a change of the inode, `status` has no other way to notice.
 */
async function queueIfUnstamped(agent: Agent, { info }: SurveyedFile): Promise<void> {
  if (!lacksStamp(info) || UNSTAMPED.has(info)) return;
  const failure = await agent.change({ ino: info.ino, set: [UNSTAMPED.entry(0)] });
  if (failure) {
    agent.monitor.log(`warning: cannot note that a file has no copy: ${failure.message}`);
  }
}
