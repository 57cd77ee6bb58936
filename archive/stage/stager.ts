/**
 * Stages for one process: for the programs that wait (waiter_service.ts), and for requests, which are
 * `stage` commands and the queue. Both share one scheduler, where waiters go first.
 *
 * Invariant: a request is for a whole file, and fails if that does not fit.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { changeAll } from "../state/inodes.ts";
import { TO_STAGE } from "../state/queues.ts";
import { Copies } from "../copies/copies.ts";
import { type Agent, renewedAgent } from "../copies/destinations.ts";
import { Allowances } from "./allowances.ts";
import { outcomeOfStaging, Scheduler } from "./scheduler.ts";
import { stageFile } from "./stage_file.ts";
import { type Outcome, outcome, type Subject, survey, type Tell } from "../copies/survey.ts";
import { thawFile } from "../read/thaw.ts";
import { type Waiters, WaiterService } from "./waiter_service.ts";
import { MAX_PAUSE_MS, type Waits } from "./waits.ts";

/** Of requests that wait for tape together. It bounds memory; more of them load a cartridge again. */
const MAX_GATHERED = 100_000;

export class Stager {
  readonly #scheduler: Scheduler;
  readonly #allowances: Allowances;
  readonly #waiterService: WaiterService;
  /** Batches of requests that are under way, and their files. */
  readonly #batches = new Set<Promise<void>>();
  readonly #requested = new Set<number>();
  readonly #batchFailures: unknown[] = [];

  constructor(private readonly first: Agent, waiters: Waiters = first.volume) {
    this.#scheduler = new Scheduler(first);
    this.#allowances = new Allowances(first);
    this.#waiterService = new WaiterService(first, this.#scheduler, waiters, this.#allowances);
  }

  private get agent(): Agent {
    return renewedAgent(this.first);
  }

  get waits(): Pick<Waits, "count" | "states"> {
    return this.#waiterService.waits;
  }

  /** Ends only by throwing, when the agent stops or the mount is lost, and after its work has. */
  serveWaiters(): Promise<never> {
    return this.#waiterService.run().finally(() => Promise.all(this.#batches));
  }

  async #stage(agent: Agent, file: Subject, copies: Copies, onTape: () => void): Promise<Outcome> {
    const bytes = file.info.offlineBlocks * SM_SIZE;
    if (bytes === 0) return outcome(file, "already");
    const failure = await this.#scheduler.run(
      { user: null, isWaiter: false, onTape },
      bytes,
      (via) =>
        stageFile(agent, file, copies, { via }).catch((e) => thawFile(agent, copies, file.info, e)),
    );
    return await outcomeOfStaging(agent, file, failure, false);
  }

  /**
   * Stages a batch in the order of the packs. What has to wait is queued, the rest leaves the queue.
   * `onTapeOnly`: called when all that is left waits for tape.
   */
  async request(files: readonly Subject[], tell: Tell, onTapeOnly = () => {}): Promise<void> {
    const { agent } = this, copies = await Copies.of(agent), busy = new Set(files);
    const work = files.toSorted(byPlace).map(async (file) => {
      const rest = () => void (busy.delete(file) && busy.size === 0 && onTapeOnly());
      const result = await this.#stage(agent, file, copies, rest).finally(rest);
      tell(result);
      const set = result.result === "later"
        ? [TO_STAGE.entry(agent.clock.now() + MAX_PAUSE_MS)]
        : [];
      const remove = TO_STAGE.entriesOf(file.info).filter((name) => name !== set[0]?.[0]);
      return set.length + remove.length > 0 ? [{ ino: file.info.ino, set, remove }] : [];
    });
    await Promise.allSettled(work);
    await changeAll(agent.volume, (await Promise.all(work)).flat());
  }

  /** As `request`, but what waits for tape goes on in the background, and gathers with later files. */
  async #gather(files: readonly Subject[], tell: Tell): Promise<void> {
    const inos = files.map(({ info }) => info.ino), tapeOnly = Promise.withResolvers<void>();
    for (const ino of inos) this.#requested.add(ino);
    const batch: Promise<void> = this.request(files, tell, tapeOnly.resolve)
      .catch((e: unknown) => void this.#batchFailures.push(e))
      .finally(() => {
        for (const ino of inos) this.#requested.delete(ino);
        this.#batches.delete(batch);
      });
    this.#batches.add(batch);
    await Promise.race([batch, tapeOnly.promise]);
    this.#throwFailure();
  }

  #throwFailure(): void {
    if (this.#batchFailures.length > 0) throw this.#batchFailures.splice(0)[0];
  }

  async requestAll(batches: AsyncIterable<readonly Subject[]>, tell: Tell): Promise<void> {
    try {
      for await (const files of batches) {
        while (this.#requested.size >= MAX_GATHERED) await Promise.race(this.#batches);
        await this.#gather(files, tell);
      }
    } finally {
      await Promise.all(this.#batches);
    }
    this.#throwFailure();
  }

  /** The files of the queue that are due and not under way. */
  async *#queued(): AsyncIterable<Subject[]> {
    const { agent } = this;
    for await (const entries of TO_STAGE.due(agent.volume, agent.clock.now(), MAX_PAUSE_MS)) {
      const due = entries.filter(({ ino }) => !this.#requested.has(ino));
      if (due.length > 0) yield (await survey(agent, due)).files;
    }
  }

  readonly #logFailure: Tell = (outcome) => {
    if (outcome.result === "failed") this.agent.monitor.logFailure("stage", outcome);
  };

  serveRequests(): Promise<void> {
    return this.requestAll(this.#queued(), this.#logFailure);
  }

  /** For an agent that stays: it does not wait for tape, so that later requests join in. */
  async takeRequests(): Promise<void> {
    this.#throwFailure();
    for await (const files of this.#queued()) {
      if (this.#requested.size >= MAX_GATHERED) return;
      await this.#gather(files, this.#logFailure);
    }
  }
}

function byPlace(a: Subject, b: Subject): number {
  const [p, q] = [a, b].map(({ stamp }) => stamp?.pieces[0] ?? { pack: "", at: 0 });
  return p.pack === q.pack ? p.at - q.at : p.pack < q.pack ? -1 : 1;
}
