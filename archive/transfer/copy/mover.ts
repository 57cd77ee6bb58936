/**
 * A *mover* does one agent's share of the copying. It claims the keeper's jobs (nodes/jobs.ts) one
 * after another, and one pack can hold the files of several jobs.
 *
 * Invariant: the mover applies the rules to each file itself. A job only says which files to look
 * at.
 */

import { readSpaceState } from "../../stored/state/space.ts";
import type { Agent } from "../../agent.ts";
import { Copier } from "./copier.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { logFailure } from "./copy_pass.ts";
import { isSpaceAwaitedAnywhere } from "./turn.ts";
import { survey } from "../../stored/copies/survey.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { isOutdated } from "../../base/env.ts";
import type { SharedFolder } from "../nodes/folder.ts";
import { type CopyJob, inodesOf, jobsFolder, readJob, targetsOf } from "../nodes/jobs.ts";
import type { Member } from "../nodes/member.ts";

/**
 * How long to wait for another job before closing the packs. If the keeper has more jobs, it
 * normally posts them within this time.
 */
const GAP_MS = 150;

export class Mover {
  readonly #folder: SharedFolder;
  /** The claimed jobs, oldest first. A job's `nr` serves as its `OpenPacks.position`. */
  #claimed: { name: string; nr: number }[] = [];
  #count = 0;

  constructor(private readonly agent: Agent, private readonly member: Member) {
    this.#folder = jobsFolder(agent);
  }

  /**
   * Claims and copies jobs until no unclaimed job is left or the configuration changes. Returns
   * false if this agent's targets fail, in which case the jobs are better left to other agents.
   */
  async work(): Promise<boolean> {
    try {
      const first = await this.#claim();
      return first === null || await this.#workFrom(first);
    } finally {
      this.member.hasJobs = false;
      await this.#endBefore(Infinity);
    }
  }

  async #workFrom(first: CopyJob): Promise<boolean> {
    const { agent } = this;
    const isSpaceAwaited = () => isSpaceAwaitedAnywhere(agent);
    await using copier = new Copier(agent, logFailure(agent), { isSpaceAwaited });
    const { packs } = copier;
    packs.deviceBytes = (await agent.volume.dataSpace()).total;
    for (let job: CopyJob | null = first; job !== null;) {
      packs.position = { seq: this.#claimed.at(-1)!.nr, ino: 0 };
      await this.#copy(copier, job);
      packs.position = { seq: this.#count, ino: 0 };
      if (packs.stampedUpTo === null) break;
      await this.#endBefore(packs.stampedUpTo.seq);
      if (isOutdated(agent)) break;
      job = await this.#claim() ?? await agent.clock.sleep(GAP_MS).then(() => this.#claim());
    }
    await packs.finish();
    return packs.stampedUpTo !== null;
  }

  async #copy(copier: Copier, job: CopyJob): Promise<void> {
    const { agent } = this, { files } = await survey(agent, inodesOf(job));
    const { forecast } = await readSpaceState(agent);
    agent.progress.backlog = forecast?.backlog ?? null;
    agent.progress.noteWaits(
      forecast?.needs !== undefined || agent.staging.lacksRoomAt(agent.clock.monotonic()),
    );
    const isHere = (name: string) => !(agent.targets.get(name) instanceof ElsewhereTarget);
    const ours = files.filter((file) =>
      file.info.dataSeq <= job.seq && file.info.offlineBlocks === 0 &&
      targetsOf(file) === job.targets && file.rule!.copies.every(isHere)
    );
    await copier.add(ours, await Copies.of(agent), job.seq);
  }

  async #claim(): Promise<CopyJob | null> {
    const open = [...await this.#folder.list()].filter(([name]) => !name.includes(".")).sort();
    for (const [from, ino] of open) {
      const name = `${from}.${this.member.id}`;
      if (!await this.#folder.rename(from, name)) continue;
      this.#claimed.push({ name, nr: this.#count++ });
      this.member.hasJobs = true;
      const job = await readJob(this.agent, ino);
      if (job !== null) return job;
    }
    return null;
  }

  async #endBefore(nr: number): Promise<void> {
    while (this.#claimed.length > 0 && this.#claimed[0].nr < nr) {
      await this.#folder.remove(this.#claimed[0].name);
      this.#claimed.shift();
    }
  }
}
