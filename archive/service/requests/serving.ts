/**
 * Stages the files of one request, for the agent (service.ts) or for root's `stage` (here.ts). The
 * work is done in *rounds*. A round reads the whole list, sets a *hold* (an attribute that prevents
 * release) on each file, and passes the offline files to the stager's plan (stage/plan.ts). Each
 * round counts the progress from scratch, so any process can take over at any moment.
 *
 * While a request belongs to the process that made it, each small offline file gets its hold in the
 * same change that stages it. Unless the archive has tapes, that process also knows where these
 * files are in the packs, so its first round passes them to the plan without reading their inodes.
 *
 * Invariant: a request is done only after a round in which each file either had a recorded outcome
 * (a note, see list.ts), was staged, or was found online with its hold set.
 */

import { ENOENT } from "../../../format/errno.ts";
import { errnoError, FsError } from "../../../fs/io/errors.ts";
import type { InodeChange } from "../../../fs/live/volume.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { together } from "../../base/together.ts";
import { InodeSet } from "../../stored/catalog/inode_set.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import {
  type Outcome,
  outcome,
  survey,
  type SurveyedFile,
  type TellOutcome,
} from "../../stored/copies/survey.ts";
import type { PositionedFile, StageListEntry, StageTerms } from "../../transfer/stage/plan.ts";
import { queueing } from "../../transfer/stage/queue.ts";
import { smallPieceOf } from "../../transfer/stage/run.ts";
import type { Stager } from "../../transfer/stage/stager.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import {
  fieldsOf,
  holdName,
  MOST_STAGING_MS,
  type RequestProgress,
  type RequestRecord,
} from "../../stored/state/requests.ts";
import {
  addNotes,
  type Note,
  noteOfLate,
  PART_ENTRIES,
  readPart,
  type RequestEntry,
  type RequestPart,
} from "./list.ts";
import { removeHolds } from "./holds.ts";

/** Appended to a hold's value once the file has been charged to the user's `stage_per_day`. */
const PAID = " paid";
const FAILURES_SHOWN = 10, SHOWN_CHARS = 300;
/** In the estimate of the remaining time, each file's overhead counts as this many bytes. */
const FILE_BYTES = 1 << 20;

/** What a round has found so far. */
class Tally {
  readonly online = { files: 0, bytes: 0 };
  readonly failed = { files: 0, bytes: 0 };
  readonly failures: RequestProgress["failures"][number][] = [];
  obstacle: string | null = null;
  /** The number of files that could not be staged yet. */
  later = 0;
  /** True if the stager has skipped a file, so that another round must find out why. */
  needsCheck = false;
  /**
   * The staging work in bytes, for estimating the remaining time. `all` covers every file that was
   * passed to the stager, and `done` the files that the stager has finished.
   */
  readonly work = { all: 0, done: 0 };

  addOnline(bytes: number): void {
    this.online.files++;
    this.online.bytes += bytes;
  }

  add({ path, bytes }: RequestEntry, { state, reason }: Note): void {
    if (state === "online") this.addOnline(bytes);
    if (state !== "failed") return;
    this.failed.files++;
    this.failed.bytes += bytes;
    if (this.failures.length === FAILURES_SHOWN) return;
    this.failures.push({ path: path.slice(-SHOWN_CHARS), reason: reason!.slice(0, SHOWN_CHARS) });
  }
}

export interface RequestDependencies {
  readonly signal: AbortSignal;
  /** Receives the outcomes of files. A file that has to wait is reported in every round. */
  readonly tell: TellOutcome;
  /**
   * Limits how many parts of lists are read at once, because each needs some megabytes of memory.
   */
  readonly inTurn: <T>(work: () => Promise<T>) => Promise<T>;
}

export class Serving {
  /** The counts of the last round that has read the whole list. */
  #tally: Tally | null = null;
  #plannedAt = 0;
  #progress: RequestProgress;
  #written = "";
  /** The files that a round had to postpone to a later round. */
  readonly #waiting = new InodeSet();
  /** The known positions of the files in their packs. The first round consumes this iterator. */
  readonly #places: ArrayIterator<number>;
  /** How long the last round took to read the list. */
  readMs = 0;

  constructor(
    private readonly first: Agent,
    private readonly stager: Stager,
    private readonly record: RequestRecord,
    private readonly dependencies: RequestDependencies,
    /**
     * The position of each file in the packs (`Gathering.places`). Pass this only for a request
     * that still belongs to the command that made it, because nobody can cancel the files of such a
     * request.
     */
    places: readonly number[] = [],
  ) {
    this.#places = places.values();
    const { online, failed, failures } = new Tally(), startedAt = first.clock.now();
    this.#progress = record.progress ??
      { startedAt, completedAt: null, online, failed, failures, obstacle: null, expectedAt: null };
  }

  get #hold(): string {
    return holdName(this.record.info.ino);
  }

  /**
   * Stages the request's files. Returns true if the request is done, and false if some files have
   * to wait for a later call.
   */
  async run(): Promise<boolean> {
    await this.writeProgress();
    for (;;) {
      const tally = new Tally(), { uid, keepMs } = this.record.head;
      await this.stager.plan.run({
        user: uid,
        signal: this.dependencies.signal,
        isHeld: keepMs > 0,
        termsOf: (file) => this.#termsOf(file),
        // If the stager skips a file, run another round. That round records why the file is gone,
        // or finds that it was cancelled.
        onSkipped: () => tally.needsCheck = true,
        onUnreadable: async (nr, failure) => {
          this.dependencies.tell(failure);
          await this.#fail({ tally, nr, note: { state: "failed", reason: failure.reason } });
        },
        onOutcome: (...ended) => this.#record(tally, ...ended),
      }, this.#offlineFiles(tally));
      if (tally.later > 0) return await this.writeProgress().then(() => false);
      if (tally.needsCheck) continue;
      await this.writeProgress(this.first.clock.now());
      return true;
    }
  }

  /** Stores the progress in the request's record, if it has changed. */
  async writeProgress(completedAt: number | null = null): Promise<void> {
    const { clock } = this.first, tally = this.#tally;
    if (this.#progress.completedAt !== null) return;
    if (tally !== null) {
      const { online, failed, failures, work } = tally;
      // Keep the previous obstacle until a new round has staged something, because that round is
      // likely to meet the same obstacle.
      const obstacle = tally.obstacle ?? (work.done === 0 ? this.#progress.obstacle : null);
      this.#progress = { ...this.#progress, completedAt, online, failed, failures, obstacle };
    }
    const text = JSON.stringify(this.#progress);
    if (text === this.#written) return;
    const { all = 0, done = 0 } = tally?.work ?? {}, now = clock.now();
    const expectedAt = done === 0 || tally!.later > 0
      ? null
      : Math.round(now + (clock.monotonic() - this.#plannedAt) * (all - done) / done);
    const set = fieldsOf({ progress: { ...this.#progress, expectedAt } });
    await this.#write({ ino: this.record.info.ino, set }).catch((e: unknown) => {
      this.#progress = { ...this.#progress, completedAt: null };
      throw e;
    });
    this.#written = text;
  }

  /** Serializes the writes, so that older progress never overwrites newer progress. */
  readonly #write = together(async (changes: InodeChange[]) => {
    await changeAll(this.first.volume, changes.slice(-1));
    return changes;
  });

  async *#offlineFiles(tally: Tally): AsyncIterable<(StageListEntry | PositionedFile)[]> {
    const { first, record, dependencies: { signal, inTurn } } = this,
      began = first.clock.monotonic();
    for (let nr = 0; nr < record.head.parts; nr++) {
      yield await inTurn(async () => {
        signal.throwIfAborted();
        return await this.#look(tally, await readPart(first, record, nr));
      });
    }
    this.#tally = tally;
    this.#plannedAt = first.clock.monotonic();
    this.readMs = this.#plannedAt - began;
  }

  /** Counts the files of one part of the list, and sets their holds. Returns the files to stage. */
  async #look(tally: Tally, part: RequestPart): Promise<(StageListEntry | PositionedFile)[]> {
    const agent = renewedAgent(this.first),
      { head, owner } = this.record,
      { entries, notes } = part;
    const isFirst = this.#tally === null, { tell } = this.dependencies;
    const places = entries.map(() => this.#places.next().value ?? NaN);
    const unplaced = entries.filter((_, i) => !notes.has(i) && isNaN(places[i]));
    const found = await this.#surveyAndHold(agent, part, unplaced);

    const isLate = owner === undefined && agent.clock.now() >= head.createdAt + MOST_STAGING_MS;
    // A request without a time to keep has no share of the device (limits.ts). So it must not hold
    // the files that have arrived for the days in which the agents wait for another.
    const letsGo = owner === undefined && head.keepMs === 0 && this.#progress.obstacle !== null;
    const offline: (StageListEntry | PositionedFile)[] = [], newNotes = new Map<number, Note>();
    entries.forEach((entry, i) => {
      if (!isNaN(places[i])) {
        offline.push({ ino: entry.ino, nr: part.first + i, place: places[i] });
        tally.work.all += entry.bytes + FILE_BYTES;
        return;
      }
      const file = found.get(entry.ino) ?? errnoError(ENOENT), note = notes.get(i);
      if (note !== undefined) {
        tally.add(entry, note);
        if (isFirst && owner !== undefined) this.#tellOf(entry, note);
      } else if (file instanceof FsError) {
        newNotes.set(i, noteOfLost(file, entry.wasOnline));
        if (file.errno !== ENOENT) this.#tellOf(entry, newNotes.get(i)!);
      } else if (file.info.offlineBlocks === 0) {
        if (letsGo) newNotes.set(i, { state: "online", reason: null });
        else tally.addOnline(entry.bytes);
        if (isFirst || this.#waiting.has(entry.ino)) tell(outcome(file, "already"));
        this.#waiting.delete(entry.ino);
      } else if (isLate) newNotes.set(i, noteOfLate(this.#progress.obstacle));
      else {
        offline.push({ file, nr: part.first + i });
        tally.work.all += file.info.size + FILE_BYTES;
      }
    });
    await this.#addNotes(tally, part, newNotes);
    return offline;
  }

  /**
   * Surveys the files of `entries`, which belong to `part`, and sets their holds. While the request
   * has an owner, a small offline file gets its hold only when it is staged. Returns the surveyed
   * files by inode number.
   */
  async #surveyAndHold(agent: Agent, part: RequestPart, entries: readonly RequestEntry[]) {
    const found = new Map<number, SurveyedFile | FsError>();
    const find = async (some: readonly { ino: number }[]) => {
      const { files, unreadable } = await survey(agent, some);
      for (const { ino } of some) found.delete(ino);
      for (const file of files) found.set(file.info.ino, file);
      for (const { ino, error } of unreadable) found.set(ino, error);
      return files;
    };
    const unheld = (await find(entries))
      .filter((file) => this.record.owner === undefined || smallPieceOf(file) === null)
      .map(({ info }) => info).filter(({ xattrs }) => !xattrs.has(this.#hold));
    if (unheld.length === 0) return found;
    const versions = new Map(part.entries.map(({ ino, version }) => [ino, version]));
    await changeAll(
      agent.volume,
      unheld.map(({ ino }) => ({ ino, set: [[this.#hold, versions.get(ino)!]] })),
    );
    await this.#followNewNotes(part);
    // A file that was online may have been released just before it got its hold.
    await find(unheld.filter(({ offlineBlocks }) => offlineBlocks === 0));
    return found;
  }

  /**
   * Removes the holds from files that the user has cancelled since `part` was read. The
   * cancellation may have run before these holds were set, and so missed them.
   */
  async #followNewNotes(part: RequestPart): Promise<void> {
    const { notes } = await readPart(this.first, this.record, part.first / PART_ENTRIES);
    const noted = part.entries.filter((_, i) => notes.has(i) && !part.notes.has(i));
    await removeHolds(this.first, this.record.info.ino, noted.map(({ ino }) => ino));
  }

  #tellOf({ ino, path, bytes }: RequestEntry, { reason }: Note): void {
    this.dependencies.tell({ ino, path, bytes, result: "failed", reason });
  }

  /**
   * Records the final outcomes `notes`, and removes the request's holds from these files. That
   * matters most for a file that is too large for the device. Such a file is staged for its readers
   * in parts, and a hold would keep those parts from being released again.
   */
  async #addNotes(
    tally: Tally,
    part: RequestPart,
    notes: ReadonlyMap<number, Note>,
  ): Promise<void> {
    if (notes.size === 0) return;
    await addNotes(this.first, part.ino, notes);
    for (const [i, note] of notes) tally.add(part.entries[i], note);
    const inos = [...notes.keys()].map((i) => part.entries[i].ino);
    await removeHolds(this.first, this.record.info.ino, inos);
  }

  /** Records failures in batches, so that each part of the list is read once for a batch. */
  readonly #fail = together(async (failures: { tally: Tally; nr: number; note: Note }[]) => {
    for (const [nr, some] of Map.groupBy(failures, ({ nr }) => Math.floor(nr / PART_ENTRIES))) {
      const part = await readPart(this.first, this.record, nr);
      const notes = new Map(some.map(({ nr, note }) => [nr - part.first, note]));
      await this.#addNotes(some[0].tally, part, notes);
    }
    return failures;
  });

  #termsOf({ info: { ino, xattrs, offlineBlocks } }: SurveyedFile): StageTerms | null {
    const { uid } = this.record.head, hold = xattrs.get(this.#hold);
    if (hold === undefined) {
      if (this.record.owner !== undefined && offlineBlocks > 0) return { hold: this.#hold };
      this.#waiting.add(ino);
      return null;
    }
    const notePaid = () => this.first.change({ ino, set: [[this.#hold, hold + PAID]] });
    return uid === 0 || hold.endsWith(PAID) ? {} : { payer: { uid, notePaid } };
  }

  async #record(
    tally: Tally,
    { file: { info }, nr }: StageListEntry,
    staged: Outcome,
    agent: Agent,
  ) {
    const { ino, result, reason } = staged;
    this.dependencies.tell(staged);
    if (result === "later") {
      tally.later++;
      tally.obstacle ??= reason!.slice(0, SHOWN_CHARS);
      this.#waiting.add(ino);
      // Also put the file into the staging queue. The agent on the host with the tapes may not
      // support requests, or may not have seen this request yet.
      const isElsewhere = agent.targets.values().some((one) => one instanceof ElsewhereTarget);
      if (isElsewhere) await agent.change({ ino, set: queueing(info, false) });
      return;
    }
    this.#waiting.delete(ino);
    tally.work.done += info.size + FILE_BYTES;
    if (result === "done" || result === "already") tally.addOnline(info.size);
    else await this.#fail({ tally, nr, note: { state: "failed", reason } });
  }
}

/**
 * Returns the note for a file that is deleted or unreadable. A deleted file that was already online
 * counts as cancelled, not failed: it is assumed to have been requested only as part of its
 * directory.
 */
function noteOfLost({ errno, message }: FsError, wasOnline: boolean): Note {
  if (errno !== ENOENT) return { state: "failed", reason: message };
  return { state: wasOnline ? "cancelled" : "failed", reason: "it was removed" };
}
