/**
 * Follows one program's wait for the space to stage its file, and says when the program should get
 * ENOSPC. waiter_service.ts calls this after each try that lacked space. space/prospect.ts decides
 * whether the space can come, and this file keeps the time.
 *
 * Invariants:
 * - A wait lasts no longer than `write_wait` after its own last progress.
 * - Progress is the copying of a file that was already complete when the space was first found to
 *   be coming. There are only so many of those files, so other writers cannot prolong the wait.
 *   The files that the agents copy before those files count too (space/copy_order.ts).
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { Agent } from "../../agent.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { readRoster } from "../../stored/state/roster.ts";
import { CopyOrder } from "../space/copy_order.ts";
import { type FindUnqueued, recountFor, type StagingNeed } from "../space/outlook.ts";
import { freePreallocatedBytes } from "../space/preallocation.ts";
import { type Prospect, Stall } from "../space/prospect.ts";
import type { NoRoomError } from "../space/room.ts";

/**
 * A writer without any prospect fails once that has lasted this long. A user who has just removed
 * files expects the write to succeed, and the mounts free their blocks in the background.
 */
export const CONFIRM_MS = 2000;

export class RoomWait {
  /** When `isInVain` should be asked again at the latest. */
  dueAt = Infinity;
  readonly #stall = new Stall();
  readonly #order = new CopyOrder();
  /** The files up to this data_seq suffice to end the wait. Null until that is so. */
  #seq: number | null = null;
  /** Each agent's `stepsTowardRoom` at the last look, by the agent's id. */
  #steps = new Map<string, number>();
  /** The most bytes that were to be had since the wait has had no prospect, and since when. */
  #hopeless: { most: number; since: number } | null = null;

  /** `lookedAt` is when the first try that lacked space began. */
  constructor(private lookedAt: number, private readonly findUnqueued: FindUnqueued) {}

  /**
   * Whether the wait should end with ENOSPC. A writer fails as soon as it has no prospect. Anybody
   * else fails only after `write_wait`.
   */
  async isInVain(agent: Agent, failure: NoRoomError, isWriter: boolean): Promise<boolean> {
    const { clock, policy: { writeWaitMs } } = agent;
    const prospect = isWriter && failure.prospect.kind === "none"
      ? await this.#lastResort(agent, failure.need)
      : failure.prospect;
    const hasProgress = prospect.kind === "coming" && await this.#isCopying(agent);
    const now = clock.monotonic();
    if (hasProgress) this.#stall.reset();
    else this.#stall.add(now - this.lookedAt, prospect.kind === "outage");
    this.lookedAt = now;
    const leftMs = Math.min(
      writeWaitMs - this.#stall.ms,
      isWriter ? this.#msUntilConfirmed(prospect, now) : Infinity,
    );
    this.dueAt = now + leftMs;
    return leftMs <= 0;
  }

  /** Counts again for a writer that is about to fail. If that finds too little, frees reservations. */
  async #lastResort(agent: Agent, need: StagingNeed): Promise<Prospect> {
    const prospect = await recountFor(agent, need, this.findUnqueued);
    if (prospect.kind !== "none") return prospect;
    const freed = await freePreallocatedBytes(agent, need.bytes - prospect.most, true)
      .catch(rethrowIfFatal);
    if (!(freed instanceof FsError)) return freed > 0 ? { kind: "uncertain" } : prospect;
    agent.monitor.log(`warning: no preallocated space was freed for a writer: ${freed.message}`);
    return prospect;
  }

  #msUntilConfirmed(prospect: Prospect, now: number): number {
    // An uncertain prospect does not undo an earlier finding. Beside busy writers, a count can see
    // the same blocks both as free and as part of a new file.
    if (prospect.kind === "coming" || prospect.kind === "outage") this.#hopeless = null;
    if (prospect.kind !== "none") return Infinity;
    // Begin again while the space to be had grows, as it does during the removal of a large file.
    if (this.#hopeless === null || prospect.most > this.#hopeless.most) {
      this.#hopeless = { most: prospect.most, since: now };
    }
    return CONFIRM_MS - (now - this.#hopeless.since);
  }

  /**
   * Whether some agent has advanced since the last look in copying a file that the wait needs, or
   * a file that comes before those.
   */
  async #isCopying(agent: Agent): Promise<boolean> {
    const seq = this.#seq ??= await agent.volume.committedSeq(), before = this.#steps;
    agent.progress.noteWaits(true);
    // Add this process's own counters, since a lone agent does not keep its roster entry current.
    const roster = await readRoster(agent), agents = [...roster, ["", agent.progress] as const];
    this.#steps = new Map(agents.map(([id, { stepsTowardRoom = 0 }]) => [id, stepsTowardRoom]));
    // An older agent does not say which file it is copying, so all its steps count.
    const hasOwn = agents.some(([id, { stepsTowardRoom = 0, workingOn }]) =>
      stepsTowardRoom > (before.get(id) ?? Infinity) && (workingOn?.dataSeq ?? 0) <= seq
    );
    if (hasOwn) this.#order.restart();
    return this.#order.isAdvancing(agent, roster) || hasOwn;
  }
}
