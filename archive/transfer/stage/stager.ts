/**
 * Stages for one process: for the programs that wait (waiter_service.ts), and for lists of files
 * (plan.ts). Both share one scheduler, where waiters go first, and one count of allowances.
 *
 * Invariant: a file of a list is staged whole, and fails if that does not fit.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import type { Agent } from "../agent.ts";
import type { Copies } from "../../stored/copies/copies.ts";
import { Allowances } from "../read/allowances.ts";
import { Plan } from "./plan.ts";
import type { Claimant } from "./recalls.ts";
import { outcomeOfStaging, Scheduler } from "./scheduler.ts";
import { bytesLacking, stageFile } from "./stage_file.ts";
import { type Outcome, outcome, type Subject } from "../../stored/copies/survey.ts";
import { thawFile } from "../read/thaw.ts";
import { NoRoomError } from "../space/room.ts";
import { type Waiters, WaiterService } from "./waiter_service.ts";
import type { Waits } from "./waits.ts";

const OVER_ALLOWANCE = "Disk quota exceeded: that would exceed stage_per_day";

/** Who is charged for a file under `stage_per_day`. */
export interface Payer {
  readonly uid: number;
  /** Records that the file is paid for, so that neither a later try nor another agent charges again. */
  notePaid(): Promise<unknown>;
}

export interface Demand extends Pick<Claimant, "user" | "signal"> {
  readonly payer?: Payer | undefined;
  /** Its request goes on holding the file. Nobody would ask again, so it waits for room that may come. */
  readonly isHeld?: boolean;
  /** Nobody would ask again either, so it waits for the room that a failing target withholds. */
  readonly isPinned?: boolean;
}

export class Stager {
  readonly plan: Plan;
  readonly #scheduler: Scheduler;
  readonly #allowances: Allowances;
  readonly #waiterService: WaiterService;

  constructor(first: Agent, waiters: Waiters = first.volume) {
    this.plan = new Plan(first);
    this.#scheduler = new Scheduler(first);
    this.#allowances = new Allowances(first);
    this.#waiterService = new WaiterService(first, this.#scheduler, waiters, this.#allowances);
  }

  get waits(): Pick<Waits, "count" | "states"> {
    return this.#waiterService.waits;
  }

  /** Ends only by throwing, when the agent stops or the mount is lost, and after its work has. */
  serveWaiters(): Promise<never> {
    return this.#waiterService.run();
  }

  /** For a process that serves no waiters, before it ends: writes what users were charged. */
  flush(): Promise<void> {
    return this.#allowances.flush();
  }

  /** For an order of the plan. `excluded`: its payer has no allowance left. */
  async stage(agent: Agent, file: Subject, copies: Copies, demand: Demand): Promise<Outcome> {
    const { payer } = demand, { info, verdict } = file;
    if (info.offlineBlocks === 0) return outcome(file, "already");
    if (payer && verdict === null && agent.policy.rules.some((rule) => rule.stagePerDay)) {
      return outcome(file, "later", "its directory is being moved");
    }
    if (!payer || !verdict?.stagePerDay) return await this.#fetch(agent, file, copies, demand);
    const settle = await this.#allowances.charge(payer.uid, verdict, bytesLacking(info));
    if (settle === null) return outcome(file, "excluded", OVER_ALLOWANCE);
    let fetched = 0, result: Outcome | undefined;
    try {
      await payer.notePaid();
      return result = await this.#fetch(agent, file, copies, demand, (bytes) => fetched += bytes);
    } finally {
      // What comes later, or after a restart of this agent, is not charged again.
      if (result?.result !== "later" && !agent.signal.aborted) settle(fetched);
    }
  }

  async #fetch(
    agent: Agent,
    file: Subject,
    copies: Copies,
    { user, signal, isHeld = false, isPinned = false }: Demand,
    count: (bytes: number) => void = () => {},
  ): Promise<Outcome> {
    const onData = (bytes: number) => {
      signal?.throwIfAborted();
      count(bytes);
    };
    const failure = await this.#scheduler.run(
      { user, isWaiter: false, ...signal && { signal } },
      file.info.offlineBlocks * SM_SIZE,
      (via) =>
        stageFile(agent, file, copies, { via, onData, isHeld })
          .catch((e) => thawFile(copies, file.info, e)),
    );
    const waitsForRoom = failure instanceof NoRoomError && !failure.isForEver &&
      (isHeld || (isPinned && failure.isOutage));
    return await outcomeOfStaging(agent, file, failure, waitsForRoom);
  }
}
