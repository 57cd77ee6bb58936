/**
 * Remembers the answers that make the kernel set a file's size, whatever we have told it since:
 * those to SETATTR and LINK, to an open with O_TRUNC, and to a CREATE that finds the file.
 *
 * The kernel sets that size only when the calling thread next runs, and a thread with a CPU limit
 * can be late by a second. If another mount changes the size meanwhile, the late thread undoes what
 * kernel_sizes.ts has told the kernel. So once the mount loses the file's lock, such an answer is
 * *contested* for a while, and kernel_sizes.ts checks the size anew before each open or file lock.
 * The late thread also discards the pages beyond its size, even dirty ones. So kernel_sizes.ts
 * first waits for that thread (`untilApplied`).
 */

import { INODE_GROUP_SIZE } from "../../format/constants.ts";
import { sleep, type Timers, waitAtMost } from "../io/env.ts";
import { GETXATTR } from "./abi.ts";
import type { QueueNotifier } from "./notify.ts";
import type { FuseRequest } from "./request.ts";
import { holdsInodeLock } from "./write_outs.ts";

/** We assume that a thread has processed its answer after this time. */
export const LATE_MS = 10_000;
const LOOK_MS = 1000;
/** How often a wait for the inode's lock checks whether a parked request holds that lock. */
const POLL_MS = 10;

export interface SizeAnswer {
  readonly ino: number;
  readonly size: number;
  readonly thread: number;
  readonly unique: number;
  readonly at: number;
  /** The wait of `untilApplied` for this answer's thread, once it has begun. */
  applied?: Promise<void>;
}

export class LateSizes {
  readonly contested = new Set<SizeAnswer>();
  /** The last answer of each thread. The two maps are rotated, which discards old answers. */
  #recent = new Map<number, SizeAnswer>();
  #older = new Map<number, SizeAnswer>();
  #rotatedAt = 0;

  /**
   * `onTaken` is called when an answer stops being contested, unless a newer answer has replaced
   * it.
   */
  constructor(
    private readonly clock: Timers,
    private readonly notifier: Pick<QueueNotifier, "passInodeLock">,
    private readonly allParked: () => IteratorObject<FuseRequest>,
    private readonly onTaken: (answer: SizeAnswer) => void,
  ) {}

  /** Records that the answer to `req` gives the file this size. Call it under the file's lock. */
  add({ pid: thread, unique }: FuseRequest, ino: number, size: number): void {
    const at = this.clock.now();
    if (at - this.#rotatedAt > LATE_MS) {
      this.#older = this.#recent;
      this.#recent = new Map();
      this.#rotatedAt = at;
    }
    // All threads outside our pid namespace have the id 0, so key their answers by the file.
    this.#recent.set(thread || -ino, { ino, size, thread, unique, at });
  }

  /** Called when the mount loses the lock of the inode group that begins at `first`. */
  losing(first: number): void {
    const since = this.clock.now() - LATE_MS;
    for (const answers of [this.#recent, this.#older]) {
      for (const [key, answer] of answers) {
        const isInGroup = answer.ino >= first && answer.ino < first + INODE_GROUP_SIZE;
        if (isInGroup || answer.at < since) answers.delete(key);
        if (isInGroup && answer.at >= since) void this.#contest(answer);
      }
    }
  }

  /**
   * Resolves when the threads have applied the contested answers about these files, or after
   * LATE_MS. Returns null if there are no such answers.
   */
  untilApplied(files: readonly number[]): Promise<unknown> | null {
    const answers = [...this.contested].filter(({ ino }) => files.includes(ino));
    if (answers.length === 0) return null;
    return Promise.all(answers.map((answer) => answer.applied ??= this.#passInodeLock(answer.ino)));
  }

  /**
   * Waits until the kernel's lock of the inode has been free once. The thread of a SETATTR or a
   * LINK holds that lock until it has applied our answer.
   */
  async #passInodeLock(ino: number): Promise<void> {
    let hasPassed = false;
    // Do not wait while a parked request holds the lock, since it may be waiting for our caller.
    const isOver = () => hasPassed || this.allParked().some((req) => holdsInodeLock(req, ino));
    if (isOver()) return;
    // Ignore a failure here, because the notifier has already ended the mount.
    const passed = this.notifier.passInodeLock(ino).catch(() => {}).then(() => hasPassed = true);
    for (let waited = 0; waited < LATE_MS && !isOver(); waited += POLL_MS) {
      await waitAtMost(this.clock, POLL_MS, passed);
    }
  }

  async #contest(answer: SizeAnswer): Promise<void> {
    const { clock } = this;
    // One entry for a file and a size is enough, and the newest one lasts longest.
    for (const other of this.contested) {
      if (other.ino === answer.ino && other.size === answer.size) this.contested.delete(other);
    }
    this.contested.add(answer);
    for (let end = answer.at + LATE_MS; clock.now() < end && this.contested.has(answer);) {
      await sleep(clock, LOOK_MS);
      if (this.#isInCall(answer)) end = clock.now() + LATE_MS;
    }
    if (this.contested.delete(answer)) this.onTaken(answer);
  }

  /**
   * True if the thread's call still waits for us. After an open with O_TRUNC, the kernel asks for
   * the file's capabilities before it sets the size to 0, so a parked GETXATTR counts as part of
   * the call.
   */
  #isInCall({ ino, thread, unique }: SizeAnswer): boolean {
    return this.allParked().some((req) =>
      req.unique === unique || (req.pid === thread && req.opcode === GETXATTR && req.ino === ino)
    );
  }
}
