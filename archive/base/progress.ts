/**
 * Counters and flags through which the jobs of one process see each other's work, and decide when
 * to run next.
 *
 * Invariant: losing this state is harmless, because the work that remains can always be derived
 * from the volume.
 */

import type { Backlog } from "../../format/archive_space.ts";
import { Outages } from "./outages.ts";

/** A file that is being copied. `freeableBytes` is the space that releasing it would free. */
export interface CopiedFile {
  readonly ino: number;
  readonly dataSeq: number;
  readonly freeableBytes: number;
}

/**
 * While programs wait for space, work on a file stops counting as progress once the agent has read
 * the file more than this many times. Otherwise a copy, repair or check that keeps starting over
 * would keep the programs waiting for ever.
 */
const MOST_READINGS = 3;
/** The most files whose readings, or failed checks, are remembered. */
const MOST_FILES = 100_000;
/** A pack's transfers note their steps at most this often, because a pack can have many files. */
const STEP_MS = 500;

export class AgentProgress {
  /** The counters from `readBytes` to `badCopies` are totals since the volume was opened. */
  readBytes = 0;
  stampedFiles = 0;
  releasedBytes = 0;
  /**
   * How often an existing pack was assigned further targets. The repair job then copies the pack to
   * those targets.
   */
  extendedPacks = 0;
  /** The number of copies that a read or a check has found bad, and queued for repairing. */
  badCopies = 0;
  /**
   * The total size of the packs that are being stored at the moment. A pack that is stored on its
   * own counts until it has been read back, and a pack in a batch only until it has been added.
   */
  storingBytes = 0;
  /** When the oldest and the newest of the current waits for offline data began (monotonic). */
  oldestWaiterAt: number | null = null;
  newestWaiterAt: number | null = null;
  /**
   * Selects the files whose copying can free space for blocked writers. If null, every file
   * counts whose release frees any.
   */
  backlog: Backlog | null = null;
  /**
   * The files that are open for writing, and so cannot be released even after they are copied. This
   * set is maintained only while there is a `backlog`.
   */
  openForWriting: ReadonlySet<number> = new Set();
  /**
   * Counts the steps of copying, or of reading a copy back, that were done on files whose release
   * may free space for writers.
   */
  stepsTowardRoom = 0;
  /** The file of the last step that `stepsTowardRoom` has counted. */
  workingOn: Pick<CopiedFile, "ino" | "dataSeq"> | undefined;
  /** Counts the steps of copying the other files, which free no space for the blocked writers. */
  otherSteps = 0;
  /**
   * When the keeper's last completed copy pass began, or 0 during its first pass. Undefined if this
   * process is not the keeper.
   */
  lastPassAt: number | undefined;
  /**
   * A counter that grows whenever the mount reports a change or has programs waiting for offline
   * data. Null if the mount does not report changes, or this process is not watching for them.
   */
  changes: number | null = null;
  /**
   * Set while the agent sleeps in `AWAIT_NEWS` on an idle mount, and resolves when that call
   * returns.
   */
  sleep: Promise<unknown> | null = null;
  /**
   * True while this process has stage requests to serve. The job that serves them measures their
   * pauses by counting its own runs. So the scheduler must keep its usual pace, even while the
   * mount is idle.
   */
  hasRequests = false;
  readonly outages = new Outages();
  /**
   * For each file whose check before a release has failed: the copy that could not be read. The next
   * check begins with that copy, instead of reading the healthy ones again.
   */
  readonly failedChecks = new Map<number, { readonly target: string; readonly member: string }>();
  /**
   * How many times over each inode was read since programs began to wait. Null while none does.
   */
  #readings: Map<number, number> | null = null;

  /**
   * Whether the mount is known to have been idle since the caller read `changes` from this object.
   */
  isIdleSince(changes: number | null): boolean {
    return changes !== null && changes === this.changes;
  }

  /**
   * `share` is the fraction of the file that this step has read. Work that can be repeated must add
   * a share in each try, since nothing else limits its steps.
   */
  noteWorkOn({ ino, dataSeq, freeableBytes }: CopiedFile, share: number): void {
    const { backlog } = this;
    const brings = backlog === null ? freeableBytes > 0 : !this.openForWriting.has(ino) &&
      freeableBytes > (dataSeq <= backlog.seq ? 0 : backlog.leastBytes);
    if (this.#addReading(ino, share) > MOST_READINGS) return;
    if (!brings) return void this.otherSteps++;
    this.stepsTowardRoom++;
    this.workingOn = { ino, dataSeq };
  }

  /**
   * Returns a function for a pack's transfers to call while they move. It notes steps on the pack's
   * `files`, since storing one pack and reading it back can outlast `write_wait` on a slow link.
   */
  stepsOn(files: Iterable<CopiedFile>, clock: { monotonic(): number }): () => void {
    // The oldest file comes last, and so becomes `workingOn`. It counts for the most waits.
    const newestFirst = [...files].sort((a, b) => b.dataSeq - a.dataSeq);
    let notedAt = clock.monotonic();
    return () => {
      if (clock.monotonic() - notedAt < STEP_MS) return;
      notedAt = clock.monotonic();
      for (const file of newestFirst) this.noteWorkOn(file, 0);
    };
  }

  noteFailedCheck(ino: number, target: string, member: string): void {
    if (this.failedChecks.size >= MOST_FILES) this.failedChecks.clear();
    this.failedChecks.set(ino, { target, member });
  }

  /** Notes whether writers are blocked, or a file cannot be staged for lack of space. */
  noteWaits(areWaiting: boolean): void {
    this.#readings = areWaiting ? this.#readings ?? new Map() : null;
  }

  /** Returns how many times over the inode has been read, or 0 if no program waits. */
  #addReading(ino: number, share: number): number {
    if (this.#readings === null) return 0;
    if (this.#readings.size > MOST_FILES) this.#readings.clear();
    const times = (this.#readings.get(ino) ?? 0) + share;
    this.#readings.set(ino, times);
    return times;
  }
}
