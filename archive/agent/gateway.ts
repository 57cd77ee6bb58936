/**
 * Stages the files for which Versity's S3 gateway asks. No index has its flag, so the keeper follows
 * meta_seq. What has to wait goes into the queue for staging; leaving that is a change again, and
 * brings the file back here for its answer.
 *
 * Invariant: the saved cursor passes only requests that are answered or in that queue.
 */

import { FsError } from "../../fs/io/errors.ts";
import type { InodeChange, InodeInfo } from "../../fs/live/volume.ts";
import { changeAll, isFile } from "../state/inodes.ts";
import { FOREVER, TO_STAGE } from "../state/queues.ts";
import { SAM_FLAGS, samFlagsOf, STAGE, STAGE_FAILED } from "../state/sam_flags.ts";
import { type Agent, renewedAgent } from "../copies/destinations.ts";
import type { Stager } from "../stage/stager.ts";
import { type Outcome, type Subject, subjectsOf, survey } from "../copies/survey.ts";

const CURSOR = "gateway.cursor";
/** Files that are staged from here at once. More go through the queue. */
const MAX_UNDER_WAY = 4096;

const isAsked = (info: InodeInfo): boolean => isFile(info) && (samFlagsOf(info) & STAGE) !== 0n;

function answer(info: InodeInfo, failed: bigint): InodeChange {
  const flags = samFlagsOf(info) & ~(STAGE | STAGE_FAILED) | failed;
  return { ino: info.ino, set: [[SAM_FLAGS, `${flags}`]] };
}

const queueing = ({ ino }: InodeInfo): InodeChange => ({ ino, set: [TO_STAGE.entry(0)] });

export class Gateway implements AsyncDisposable {
  /** All changes up to this were seen. */
  #seen: number | null = null;
  /** A change of a file was seen that the saved cursor has not passed. */
  #isUnsaved = false;
  /** What each batch had seen before it. */
  readonly #batches = new Map<Promise<void>, number>();
  readonly #underWay = new Set<number>();
  #thrown: { error: unknown } | null = null;

  constructor(private readonly first: Agent, private readonly stager: Stager) {}

  private get agent(): Agent {
    return renewedAgent(this.first);
  }

  /** Begins to stage what was asked for since the last call. */
  async step(): Promise<void> {
    const { volume, home } = this.agent, thrown = this.#thrown;
    if (thrown !== null) {
      this.#thrown = this.#seen = null;
      throw thrown.error;
    }
    const seen = this.#seen ??= await home.get(CURSOR) ?? 0;
    await volume.sync();
    let last = seen;
    // A walk that has no end makes the other nodes commit.
    for await (const entries of volume.walk("meta_seq", { seq: seen + 1, ino: 0 }, FOREVER)) {
      last = entries.at(-1)!.seq;
      this.agent.signal.throwIfAborted();
      // Saving the cursor is a change too, which must not be the reason for the next.
      const inos = entries.map(({ ino }) => ino).filter((ino) => ino !== home.stateIno);
      if (inos.length > 0) await this.#look(inos, seen);
    }
    this.#seen = last;
    if (!this.#isUnsaved || this.#thrown !== null) return;
    await home.set(CURSOR, Math.min(this.#seen, ...this.#batches.values()));
    this.#isUnsaved = this.#batches.size > 0;
  }

  async #look(inos: number[], seen: number): Promise<void> {
    const { agent } = this, changes: InodeChange[] = [], offline: InodeInfo[] = [];
    this.#isUnsaved = true;
    for (const info of await agent.volume.describe(inos)) {
      if (info instanceof FsError || !isAsked(info) || this.#underWay.has(info.ino)) continue;
      if (info.offlineBlocks === 0) changes.push(answer(info, 0n));
      else if (TO_STAGE.has(info)) continue;
      else if (this.#underWay.size >= MAX_UNDER_WAY) changes.push(queueing(info));
      else offline.push(info);
    }
    await changeAll(agent.volume, changes);
    if (offline.length === 0) return;
    const { files } = await subjectsOf(agent, offline);
    for (const { ino } of offline) this.#underWay.add(ino);
    const batch: Promise<void> = this.#stage(files)
      .catch((error: unknown) => void (this.#thrown = { error }))
      .finally(() => {
        for (const { ino } of offline) this.#underWay.delete(ino);
        this.#batches.delete(batch);
      });
    this.#batches.set(batch, seen);
  }

  async #stage(files: Subject[]): Promise<void> {
    const { agent } = this, outcomes = new Map<number, Outcome>(), changes: InodeChange[] = [];
    await this.stager.request(files, (outcome) => outcomes.set(outcome.ino, outcome));
    // Read anew: the gateway may have set other bits meanwhile.
    for (const { info } of (await survey(agent, files.map((file) => file.info))).files) {
      const outcome = outcomes.get(info.ino)!, { result } = outcome;
      if (result === "failed") agent.monitor.logFailure("stage", outcome);
      if (!isAsked(info)) continue;
      if (info.offlineBlocks === 0) changes.push(answer(info, 0n));
      else if (result === "failed") changes.push(answer(info, STAGE_FAILED));
      else if (!TO_STAGE.has(info)) changes.push(queueing(info));
    }
    await changeAll(agent.volume, changes);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#batches.keys());
  }
}
