/**
 * Follows a *blockade*: the time during which bulk writers wait, and no room comes for the longest wait.
 * Small saves go on beside it, and are copied and released. That gives back only what they have taken,
 * and so is no progress for those who wait.
 *
 * Invariant: a blockade ends only when there was room for that write, or no mount reports any more.
 */

import { type Backlog, SMALL_SHARE, type WriterReport } from "../../format/archive_space.ts";

/** Shorter waits are the pauses that slow writers down. */
const BLOCKED_MS = 2000;
/** Taken for the size of a write where no mount tells it. */
const USUAL_WRITE_BYTES = 1 << 20;

export class Blockade {
  /** The room beside the reserve that would end it. */
  needs = 0;
  /** Even with all that can be freed, that room cannot come. */
  isLastRoom = false;
  #backlog: Backlog | null = null;
  /** The room at its beginning, or at its last gain. */
  #room = Infinity;

  get isOn(): boolean {
    return this.#backlog !== null;
  }

  /** Null unless only some files count as progress. Of the last room, each freed block is shared. */
  get backlog(): Backlog | null {
    return this.isLastRoom ? null : this.#backlog;
  }

  /**
   * `room`: the most that writers have had since the last call. `backlogSeq` gives the data_seq up to which
   * files count for a blockade that begins now. Returns whether the room has grown by a write's worth.
   */
  async follow(
    reports: readonly WriterReport[],
    { room, slowBelow }: { room: number; slowBelow: number },
    backlogSeq: () => Promise<number>,
  ): Promise<boolean> {
    const smallRoom = Math.ceil(SMALL_SHARE * slowBelow),
      write = Math.min(USUAL_WRITE_BYTES, smallRoom);
    const longest = reports.toSorted((a, b) => b.waitedMs - a.waitedMs).at(0);
    this.needs = longest?.needs ?? smallRoom + write;
    if (longest === undefined || room >= this.needs) {
      [this.#backlog, this.isLastRoom] = [null, false];
    } else if (!this.isOn && longest.waitedMs >= BLOCKED_MS) {
      this.#backlog = { seq: await backlogSeq(), leastBytes: smallRoom };
      this.#room = room;
    } else if (this.isOn && room >= this.#room + write) {
      this.#room = room;
      return true;
    }
    return false;
  }
}
