/**
 * Tracks, for the forecaster, whether writers are *blocked*: bulk writers are waiting, and the
 * write that has waited longest is not getting the space that it needs. Small saves
 * (format/archive_space.ts) continue meanwhile, and their files are copied and released. That frees
 * only the space that the small saves took, so it does not count as progress for the blocked
 * writers.
 *
 * Invariant: if there is only just enough space for the longest-waiting write, the writers still
 * count as blocked until that write has been served. Otherwise the small saves of another node
 * could take the space first, every time.
 */

import { type Backlog, SMALL_SHARE, type WriterReport } from "../../format/archive_space.ts";

/** A writer counts as blocked after this long. Shorter waits are just the mount's throttling. */
const BLOCKED_MS = 2000;
/** The assumed size of one write, unless the space kept for small saves is smaller. */
const USUAL_WRITE_BYTES = 1 << 20;

export class BlockedWriters {
  /** The free bytes that the longest-waiting write needs, beyond the reserve for staging. */
  needs = 0;
  /** `needs` plus the size of one more write. With this much free space, no writer is blocked. */
  ampleRoom = 0;
  /**
   * True if the writers are blocked, and releasing every file that can be released would still
   * leave less free space than `ampleRoom`.
   */
  isLastRoom = false;
  #backlog: Backlog | null = null;
  /** The free space when the writers became blocked, or when it last grew by one write. */
  #room = Infinity;
  /**
   * How long the longest-waiting write had waited when the free space was last enough for it, but
   * at least `BLOCKED_MS`. It is 0 until the space has been enough, and is reset when the writers
   * stop being blocked. If a mount later reports a shorter wait, that write has been served.
   */
  #waitedAtRoomMs = 0;

  get isOn(): boolean {
    return this.#backlog !== null;
  }

  /**
   * Describes the files whose copying counts as progress for the blocked writers. Null if any
   * releasable file counts. That is also the case while `isLastRoom` is true, because all writers then
   * share every freed block.
   */
  get backlog(): Backlog | null {
    return this.isLastRoom ? null : this.#backlog;
  }

  /**
   * Updates the state from the mounts' `reports`. `room` is the most free space that writers have
   * had since the last call. If the writers become blocked now, `backlogSeq` supplies the data_seq
   * up to which files count as progress. Returns true if the writers are still blocked but the free
   * space has grown by the size of a write.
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
    this.ampleRoom = this.needs + write;
    const waitedMs = longest?.waitedMs ?? 0, isServed = waitedMs < this.#waitedAtRoomMs;
    if (room >= this.needs) this.#waitedAtRoomMs = Math.max(waitedMs, BLOCKED_MS);
    if (longest === undefined || isServed || room >= this.ampleRoom) {
      [this.#backlog, this.isLastRoom, this.#waitedAtRoomMs] = [null, false, 0];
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
