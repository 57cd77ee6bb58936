/**
 * The entry point for all staging in one process: for waiting programs (waiter_service.ts), and for
 * lists of files (plan.ts). Both share one scheduler, which serves waiters first, and one count of
 * the users' allowances.
 *
 * Invariant: a file of a list is staged whole, and only if the whole file fits.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { ENOSPC } from "../../../format/errno.ts";
import type { FsError } from "../../../fs/io/errors.ts";
import { isColdFailure } from "../../base/errors.ts";
import type { Agent } from "../../agent.ts";
import type { Copies } from "../../stored/copies/copies.ts";
import { Allowances, type Settle } from "../read/allowances.ts";
import { type FileToStage, type StageListOptions, StagePlan, type StageRun } from "./plan.ts";
import type { Claimant } from "./recalls.ts";
import { spaceOfRun, stageRun } from "./run.ts";
import { outcomeOfStaging, StageScheduler } from "./scheduler.ts";
import { bytesLacking, stageFile } from "./stage_file.ts";
import { type Outcome, outcome, type SurveyedFile } from "../../stored/copies/survey.ts";
import type { ScheduleRead } from "../read/fetch.ts";
import { orderThaw, thawFile } from "../read/thaw.ts";
import type { FindUnqueued } from "../space/outlook.ts";
import { NoRoomError, roomFor } from "../space/room.ts";
import { type Waiters, WaiterService } from "./waiter_service.ts";
import type { Waits } from "./waits.ts";

const OVER_ALLOWANCE = "Disk quota exceeded: that would exceed stage_per_day";

/**
 * A file that `stage_per_day` allows to be fetched. `settle` corrects the user's charge afterwards.
 */
interface Admitted extends FileToStage {
  readonly settle: Settle | null;
  fetched: number;
}

export class Stager {
  readonly plan: StagePlan;
  readonly #scheduler: StageScheduler;
  readonly #allowances: Allowances;
  readonly #waiterService: WaiterService;

  constructor(first: Agent, waiters: Waiters = first.volume) {
    this.plan = new StagePlan(first, this.#stage);
    this.#scheduler = new StageScheduler(first);
    this.#allowances = new Allowances(first);
    this.#waiterService = new WaiterService(first, this.#scheduler, waiters, this.#allowances);
  }

  get waits(): Pick<Waits, "count" | "states"> {
    return this.#waiterService.waits;
  }

  /**
   * Serves waiting programs until the agent stops or the mount is lost. It then waits for its work
   * in progress, and throws. Without `findUnqueued`, it can never rule out that space will come, so
   * a writer that lacks space waits for the whole `write_wait`.
   */
  serveWaiters(findUnqueued: FindUnqueued = () => Promise.resolve(null)): Promise<never> {
    return this.#waiterService.run(findUnqueued);
  }

  /**
   * Writes the users' charges to the volume. A process that serves no waiters calls this before it
   * ends.
   */
  flush(): Promise<void> {
    return this.#allowances.flush();
  }

  readonly #stage: StageRun = (agent, run, copies, options) => {
    const admissions = run.map((wanted) => this.#admit(agent, wanted));
    const staging = Promise.all(admissions)
      .then((all) => this.#fetchRun(agent, all.filter((one) => "file" in one), copies, options));
    return admissions.map(async (admission) => {
      let result: Outcome | undefined;
      try {
        const rest = await staging, one = await admission;
        if ("result" in one) return one;
        return result = await rest.get(one) ?? outcome(one.file, "done");
      } finally {
        // Keep the full charge if the file will be retried, later or after a restart of this agent.
        // The retry is not charged again.
        const one = await admission, isOver = result?.result !== "later" && !agent.signal.aborted;
        if (isOver && "file" in one) one.settle?.(one.fetched);
      }
    });
  };

  /**
   * Charges the file's payer. Returns the outcome `excluded` if the payer's allowance is used up.
   */
  async #admit(agent: Agent, wanted: FileToStage): Promise<Admitted | Outcome> {
    const { file, payer } = wanted, { info, rule } = file;
    if (info.offlineBlocks === 0) return outcome(file, "already");
    if (payer && rule === null && agent.policy.rules.some((rule) => rule.stagePerDay)) {
      return outcome(file, "later", "its directory is being moved");
    }
    if (!payer || !rule?.stagePerDay) return { ...wanted, settle: null, fetched: 0 };
    const settle = await this.#allowances.charge(payer.uid, rule, bytesLacking(info));
    if (settle === null) return outcome(file, "excluded", OVER_ALLOWANCE);
    await payer.notePaid().catch((e: unknown) => {
      if (!agent.signal.aborted) settle(0);
      throw e;
    });
    return { ...wanted, settle, fetched: 0 };
  }

  /**
   * Stages several small files with one request, and returns the outcomes of the files that this
   * request did not stage. If the pack is cold, these files all wait for one thaw. After any other
   * failure, they are tried one by one.
   */
  async #fetchRun(
    agent: Agent,
    run: readonly Admitted[],
    copies: Copies,
    options: StageListOptions,
  ): Promise<Map<Admitted, Promise<Outcome>>> {
    if (run.length < 2) {
      return new Map(run.map((one) => [one, this.#fetchAlone(agent, one, copies, options)]));
    }
    const left = new Map(run.map((one) => [one.file, one])), files = [...left.keys()];
    const bytes = spaceOfRun(files), rest = new Map<Admitted, Promise<Outcome>>();
    const attributesOf = (file: SurveyedFile) => holding(left.get(file)!);
    const onData = () => options.signal?.throwIfAborted();
    const stage = async (scheduleRead: ScheduleRead) => {
      using room = await roomFor(agent, null, bytes, () => Promise.resolve(bytes), options.isHeld);
      const how = { room, scheduleRead, onData, attributesOf };
      const staged = await stageRun(agent, files, copies, how).catch((e) => orderThaw(agent, e));
      for (const file of staged) {
        left.get(file)!.fetched = file.info.size;
        left.delete(file);
      }
    };
    const start = (one: Admitted, failure: FsError | null) =>
      new Promise<unknown>((resolve) => {
        const result = isColdFailure(failure)
          ? outcomeOfStaging(agent, one.file, failure, false)
          : this.#fetchAlone(agent, one, copies, options, () => resolve(null));
        rest.set(one, result);
        result.then(resolve, resolve);
      });
    const startRest = (failure: FsError | null) =>
      Promise.all(left.values().map((one) => start(one, failure)));
    await this.#scheduler.runTogether(claimantOf(run[0], options), bytes, stage, startRest);
    return rest;
  }

  async #fetchAlone(
    agent: Agent,
    one: Admitted,
    copies: Copies,
    options: StageListOptions,
    onTape = () => {},
  ): Promise<Outcome> {
    const { file } = one, { signal, isHeld = false } = options;
    const onData = (bytes: number) => {
      signal?.throwIfAborted();
      one.fetched += bytes;
    };
    const refusal = one.hold && await agent.change({ ino: file.info.ino, set: holding(one) });
    // End the whole list if there is no space for the attribute that keeps the file online, since
    // further files would fail too. The caller can then stage the files without such attributes.
    if (refusal && refusal.errno === ENOSPC) throw refusal;
    const failure = refusal || await this.#scheduler.run(
      { ...claimantOf(one, options), onTape },
      file.info.offlineBlocks * SM_SIZE,
      (scheduleRead) =>
        stageFile(agent, file, copies, { scheduleRead, onData, isHeld })
          .catch((e) => thawFile(copies, file.info, e)),
    );
    const waitsForRoom = failure instanceof NoRoomError && !failure.isForEver && isHeld;
    return await outcomeOfStaging(agent, file, failure, waitsForRoom);
  }
}

const claimantOf = ({ isFollowed }: FileToStage, { user, signal }: StageListOptions): Claimant => (
  { user, isWaiter: false, isFollowed, ...signal && { signal } }
);

const holding = ({ file, hold }: FileToStage): [string, string][] =>
  hold === undefined ? [] : [[hold, `${file.info.dataVersion}`]];
