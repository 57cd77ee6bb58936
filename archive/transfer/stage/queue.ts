/**
 * Stages the files in the queue `TO_STAGE`. The archive queues files there for its own purposes:
 * for pins, for the S3 gateway's stage flag, and for agents that cannot reach a tape or are of an
 * older version.
 *
 * Invariant: `StageQueue` does not remove a file from the queue while its staging is merely
 * postponed. pinned.ts can also remove a file, once no pin covers it.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { ENOENT } from "../../../format/errno.ts";
import type { InodeChange, InodeInfo } from "../../../fs/live/volume.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import { type Outcome, survey } from "../../stored/copies/survey.ts";
import { describePresent } from "../../stored/state/inodes.ts";
import { TO_STAGE } from "../../stored/state/queues.ts";
import { answerToGateway, isAskedByGateway, STAGE_FAILED } from "../../stored/state/sam_flags.ts";
import type { StageListEntry, StageListOptions, StageTerms } from "./plan.ts";
import type { Stager } from "./stager.ts";
import { MAX_PAUSE_MS } from "./waits.ts";

/**
 * The most queued files that are being staged at once. The limit bounds memory, at the price that
 * later files may need the same cartridge again.
 */
const MOST_TAKEN = 500_000;
/** The attribute that marks a queued file whose owner has yet to be charged for it. */
const UNPAID = `${LOCAL_PREFIX}unpaid`;

/**
 * Returns the attributes that queue a file. `ownerPays` means that a user caused the staging, and
 * not the administrator.
 */
export const queueing = (info: InodeInfo, ownerPays: boolean): NonNullable<InodeChange["set"]> =>
  TO_STAGE.has(info) ? [] : [...ownerPays ? [[UNPAID, ""] as const] : [], TO_STAGE.entry(0)];

/** Returns the attributes to remove from a file that leaves the queue. */
export const queueNames = (info: InodeInfo): string[] => [
  ...info.xattrs.has(UNPAID) ? [UNPAID] : [],
  ...TO_STAGE.entriesOf(info),
];

export class StageQueue implements AsyncDisposable {
  readonly #taken = new Set<number>();
  readonly #runs = new Set<Promise<void>>();
  readonly #thrown: unknown[] = [];

  constructor(private readonly first: Agent, private readonly stager: Stager) {}

  /**
   * Starts staging the files that are due. Does not wait for them, so that files that are queued
   * later can share the same cartridge loads.
   */
  async take(): Promise<void> {
    this.#throwFailure();
    const listed = Promise.withResolvers<void>(), inos: number[] = [];
    const options: StageListOptions = {
      user: null,
      signal: this.first.signal,
      termsOf: ({ info }) => TO_STAGE.has(info) ? this.#termsOf(info) : null,
      onOutcome: ({ file }, outcome, agent) => this.#record(agent, file.info, outcome),
    };
    const run: Promise<void> = this.stager.plan.run(options, this.#due(inos, listed.resolve))
      .catch((e: unknown) => void this.#thrown.push(e))
      .finally(() => {
        for (const ino of inos) this.#taken.delete(ino);
        this.#runs.delete(run);
      });
    this.#runs.add(run);
    await Promise.race([run, listed.promise]);
    this.#throwFailure();
  }

  /** Works like `take`, but waits until each file has an outcome. */
  async serve(): Promise<void> {
    await this.take().finally(() => Promise.all(this.#runs));
    this.#throwFailure();
  }

  #throwFailure(): void {
    if (this.#thrown.length > 0) throw this.#thrown.splice(0)[0];
  }

  async *#due(inos: number[], onEnd: () => void): AsyncIterable<StageListEntry[]> {
    const agent = renewedAgent(this.first), taken = this.#taken;
    for await (const entries of TO_STAGE.due(agent.volume, agent.clock.now(), MAX_PAUSE_MS)) {
      if (taken.size >= MOST_TAKEN) break;
      const due = entries.filter(({ ino }) => !taken.has(ino));
      for (const { ino } of due) taken.add(inos[inos.length] = ino);
      if (due.length > 0) yield (await survey(agent, due)).files.map((file) => ({ file, nr: 0 }));
    }
    onEnd();
  }

  async #change(one: InodeChange): Promise<void> {
    const failure = await this.first.change(one);
    if (failure && failure.errno !== ENOENT) throw failure;
  }

  #termsOf(info: InodeInfo): StageTerms {
    const { ino, uid } = info, notePaid = () => this.#change({ ino, remove: [UNPAID] });
    return { payer: info.xattrs.has(UNPAID) ? { uid, notePaid } : undefined };
  }

  async #record(agent: Agent, info: InodeInfo, outcome: Outcome): Promise<void> {
    const { ino } = info;
    if (outcome.result === "later") {
      const entry = TO_STAGE.entry(agent.clock.now() + MAX_PAUSE_MS);
      const remove = TO_STAGE.entriesOf(info).filter((name) => name !== entry[0]);
      return await this.#change({ ino, set: [entry], remove });
    }
    const hasFailed = outcome.result === "failed" || outcome.result === "excluded";
    if (hasFailed) agent.monitor.logFailure("stage", outcome);
    // Read the inode again: the gateway may have set its flag, or other bits, meanwhile.
    const [now] = agent.policy.samFlags ? await describePresent(agent.volume, [ino]) : [];
    const set = now && isAskedByGateway(now)
      ? [answerToGateway(now, hasFailed ? STAGE_FAILED : 0n)]
      : [];
    await this.#change({ ino, set, remove: queueNames(info) });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#runs);
  }
}
