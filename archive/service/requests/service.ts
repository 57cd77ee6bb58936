/**
 * The agent's job for stage requests (agent/run.ts). It starts waiting requests when there is space
 * for them, and stages their files. When a request ends, the job lets its files be released again,
 * and removes its record a day later.
 *
 * Invariant: the state in memory is only a cache. A request's record determines what is to be done.
 */

import { FairSlots } from "../../base/fair_slots.ts";
import { type JobResult, NOTHING_DONE, stoppedBy } from "../../base/job_result.ts";
import { BACKOFF, backoff, rereadAfter, restAfter, SHARE } from "../../base/pauses.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import type { TellOutcome } from "../../stored/copies/survey.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { roomToHold } from "../../transfer/space/room.ts";
import type { Stager } from "../../transfer/stage/stager.ts";
import { isMisdated } from "../../stored/state/clock.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import { REQUESTS } from "../../stored/state/queues.ts";
import {
  fieldsOf,
  holdEndOf,
  isAbandoned,
  type RequestRecord,
} from "../../stored/state/requests.ts";
import { awaitsAdmission, HeldFiles } from "./held_files.ts";
import { removeStrayHolds, requeueUnheld } from "./holds.ts";
import { usersWithRoom } from "./limits.ts";
import { clearRequest, OPEN, readRequests, removeRequest, sweepRecords } from "./records.ts";
import { Serving } from "./serving.ts";
import { admitRequests } from "./shares.ts";

/** The interval between two calls of `step`. */
export const STEP_MS = 500;
/** The number of steps between two writes of a request's progress. */
const PROGRESS_STEPS = 2,
  /** The most steps between two reads of the queue of requests. */
  LOOK_STEPS = 20;
/** How long users can still query a request after it has ended. */
const KEPT_MS = DAY_MS;
/** Caps a scan's measured duration, so that one very slow scan does not cause a pause of hours. */
const MOST_TOOK_MS = 300_000;
/**
 * The most passes that `serveOnce` makes over the queue. It makes another pass because the end of
 * one request can free space for another. This limit makes it return even if users keep submitting
 * requests.
 */
const MOST_LOOKS = 4;
const READ_AT_ONCE = 4;
/**
 * Up to this age, a request's files are assumed to be unchanged. An older request is admitted only
 * after its files have been counted again.
 */
const FRESH_MS = 10_000;

/**
 * The abort reason that stops the work on one request. It is not an `FsError`, so that no code
 * mistakes it for a failure.
 */
const STOPPED = Symbol("the request has changed");

/** The pending work for one request, based on its record at the time when that was read. */
interface Task {
  readonly end: AbortController;
  /**
   * The entries that the record had in the queue `REQUESTS` when it was read. If the queue later
   * shows any other entry for the record, the record has changed.
   */
  readonly entries: readonly string[];
  readonly serving: Serving | null;
  /** Resolves with false if the work must be tried again. */
  readonly work: () => Promise<boolean>;
  running: Promise<void> | null;
  tries: number;
  restMs: number;
  /** The error that the last attempt threw, if any. */
  thrown: { error: unknown } | null;
}

/**
 * A recurring job that reads many files. It runs in the background, and pauses after each run so
 * that it uses only `share` of the time.
 */
class RequestScan {
  isDue = false;
  thrown: Task["thrown"] = null;
  #running: { end: AbortController; done: Promise<void> } | null = null;
  #restMs = 0;

  constructor(
    private readonly share: number,
    /** May return a minimum pause before the next run, in milliseconds. */
    private readonly work: (agent: Agent) => Promise<number | void>,
  ) {}

  step(first: Agent): void {
    if (this.#running === null && (this.#restMs -= STEP_MS) <= 0 && this.isDue) this.run(first);
  }

  /** Runs the job once. Never rejects, but stores an error in `thrown`. */
  run(first: Agent): Promise<void> {
    const agent = renewedAgent(first), began = agent.clock.monotonic(), end = new AbortController();
    const finish = (thrown: Task["thrown"], leastRestMs = 0) => {
      this.thrown = end.signal.aborted ? null : thrown;
      const tookMs = Math.min(agent.clock.monotonic() - began, MOST_TOOK_MS);
      this.#restMs = Math.max(restAfter(tookMs, this.share), leastRestMs);
      this.#running = null;
    };
    this.isDue = false;
    const done = this.work({ ...agent, signal: end.signal })
      .then((restMs) => finish(null, restMs ?? 0), (error) => finish({ error }));
    this.#running = { end, done };
    return done;
  }

  async stop(): Promise<void> {
    this.#running?.end.abort(STOPPED);
    await this.#running?.done;
    this.thrown = null;
  }
}

export class RequestService implements AsyncDisposable {
  /** Keyed by the inode of the request's record. */
  readonly #tasks = new Map<number, Task>();
  readonly #reading = new FairSlots(READ_AT_ONCE);
  #steps = 0;
  /** The value of `requests.changed` when the queue was last read. Undefined forces a new read. */
  #seen: string | null | undefined;
  /** The value of `progress.changes` when `requests.changed` was last read. */
  #changes: number | null = null;
  /** Whether a task has completed its work since the last call of `#result`. */
  #hasProgressed = false;
  /**
   * The inodes of the records of the requests that wait for space. `#look` need not read these
   * records, because `#admission` reads them.
   */
  #waiting = new Set<number>();
  #heldFiles = new HeldFiles();
  readonly #admission = new RequestScan(SHARE.repeated, async (agent) => {
    const waiting = await admitRequests(agent, this.#heldFiles, (n) => roomToHold(agent, n));
    if (!this.#waiting.isSubsetOf(waiting)) this.#seen = undefined;
    this.#waiting = waiting;
  });
  readonly #requeueing = new RequestScan(
    SHARE.estimate,
    (agent) => requeueUnheld(agent).then(rereadAfter),
  );
  readonly #scans = [this.#admission, this.#requeueing];

  constructor(private readonly first: Agent, private readonly stager: Stager) {}

  /**
   * Runs one step of the job. `isServing` says whether this agent is currently responsible for
   * requests. If not, all work stops.
   */
  async step(isServing: boolean): Promise<JobResult> {
    this.first.progress.hasRequests &&= isServing;
    if (!isServing) return await this[Symbol.asyncDispose]().then(() => NOTHING_DONE);
    const { home, progress } = this.first, { changes } = progress;
    const isKnown = this.#seen !== undefined && progress.isIdleSince(this.#changes);
    const changed = isKnown ? this.#seen : await home.get("requests.changed"), step = ++this.#steps;
    this.#changes = changes;
    if (changed !== this.#seen || step % LOOK_STEPS === 0) {
      this.#seen = changed;
      await this.#look();
    }
    if (step % (DAY_MS / STEP_MS) === LOOK_STEPS) await sweepRecords(this.first);
    for (const [ino, task] of this.#tasks) {
      if (task.running === null && (task.restMs -= STEP_MS) <= 0) this.#begin(ino, task);
      else if (task.running && step % PROGRESS_STEPS === 0) await task.serving?.writeProgress();
    }
    this.#requeueing.isDue ||= step % LOOK_STEPS === 0;
    for (const scan of this.#scans) scan.step(this.first);
    progress.hasRequests = this.#tasks.size + this.#waiting.size > 0;
    return this.#result();
  }

  /** Makes one attempt at each request that is due, and waits until the attempts have ended. */
  async serveOnce(): Promise<JobResult> {
    await sweepRecords(this.first);
    for (let looks = 0; looks < MOST_LOOKS && this.#seen === undefined; looks++) {
      this.#seen = null;
      await this.#look();
      if (this.#admission.isDue) await this.#admission.run(this.first).then(() => this.#look());
      for (const [ino, task] of this.#tasks) if (task.tries === 0) this.#begin(ino, task);
      await Promise.all(this.#tasks.values().map(({ running }) => running));
    }
    await this.#requeueing.run(this.first);
    return this.#result();
  }

  #result(): JobResult {
    const progress = this.#hasProgressed ? "some" : "none";
    const problems = [...this.#tasks.values(), ...this.#scans]
      .flatMap(({ thrown }) => thrown === null ? [] : stoppedBy("stage requests")(thrown.error));
    this.#hasProgressed = false;
    // Report only the first problem, because all of them share one alert.
    return { progress, problems: problems.slice(0, 1) };
  }

  async #look(): Promise<void> {
    const agent = renewedAgent(this.first), { volume, clock, policy } = agent;
    for await (const entries of REQUESTS.due(volume, clock.now(), policy.requests.mostKeepMs)) {
      const inos = new Set<number>();
      for (const { ino, seq } of entries) {
        if (seq === OPEN && this.#waiting.has(ino)) continue;
        const task = this.#tasks.get(ino);
        if (task?.entries.includes(REQUESTS.entry(seq)[0])) continue;
        if (task !== undefined) this.#stop(ino, task);
        if (!this.#tasks.has(ino)) inos.add(ino);
      }
      const records = await readRequests(agent, [...inos]);
      const isNew = (record: RequestRecord) =>
        record.owner === undefined && awaitsAdmission(record);
      const withRoom = records.some(isNew) ? await this.#usersWithRoom(agent, records) : new Set();
      for (const record of records) {
        const { head: { uid, createdAt }, waitsFor } = record;
        const isFresh = waitsFor === undefined && clock.now() - createdAt < FRESH_MS;
        if (isNew(record) && !(isFresh && withRoom.has(uid))) {
          this.#waiting.add(record.info.ino);
          continue;
        }
        const task = await this.#taskFor(agent, record);
        if (task !== null) this.#tasks.set(record.info.ino, task);
      }
    }
    this.#heldFiles.forgetExpired(clock.monotonic());
    this.#admission.isDue = this.#waiting.size > 0;
  }

  /**
   * Returns the users whose new requests among `records` can start at once, because the volume's
   * totals already prove that these requests fit.
   */
  async #usersWithRoom(agent: Agent, records: readonly RequestRecord[]): Promise<Set<number>> {
    const isAlone = records.length === 1 && this.#waiting.size === 0 &&
      this.#tasks.values().every(({ serving }) => serving === null);
    return await usersWithRoom(agent, isAlone ? Infinity : await roomToHold(agent, 0));
  }

  #stop(ino: number, task: Task): void {
    task.end.abort(STOPPED);
    if (task.running === null) this.#tasks.delete(ino);
  }

  /**
   * Returns the next task for a request. Null if the request is left to the process that owns it.
   */
  async #taskFor(agent: Agent, record: RequestRecord): Promise<Task | null> {
    const { info, head: { id, uid }, owner, progress, cancelledAt, isForgotten } = record;
    const { ino } = info, end = new AbortController(), entries = REQUESTS.entriesOf(info);
    const now = agent.clock.now(), holdEnd = holdEndOf(record);
    const inTurn = <T>(work: () => Promise<T>) => this.#reading.run(work, uid, true);
    const task = (work: Task["work"], serving: Serving | null = null): Task => (
      { end, entries, serving, work, running: null, tries: 0, restMs: 0, thrown: null }
    );
    const dueAt = async (time: number) => {
      const entry = REQUESTS.entry(Math.max(time, OPEN + 2));
      const remove = entries.filter((name) => name !== entry[0]);
      if (remove.length > 0) await changeAll(agent.volume, [{ ino, set: [entry], remove }]);
      return true;
    };
    const removal = task(() => inTurn(() => removeRequest(agent, ino, id)).then(() => true));
    if (owner !== undefined) {
      const isUnseen = owner !== await agent.volume.lockScope();
      // Read the record again before concluding that its owner has died. The owner also gives up
      // its lock after it has handed the request over to the agents.
      const isDead = await isAbandoned(agent, record) &&
        (await readRequests(agent, [ino])).at(0)?.owner !== undefined;
      return isDead || (isUnseen && holdEnd <= now) ? removal : null;
    }
    const isOpen = cancelledAt === undefined && !progress?.completedAt;
    if (isForgotten || (!isOpen && holdEnd + KEPT_MS <= now)) return removal;
    // A request that ended while the clock was far ahead counts as having ended now. Its files would
    // otherwise be held until the clock gets there again.
    if (!isOpen && await isMisdated(agent, cancelledAt ?? progress!.completedAt!)) {
      const set = fieldsOf({
        ...progress?.completedAt && { progress: { ...progress, completedAt: now } },
        ...cancelledAt !== undefined && { cancelledAt: now },
      });
      return task(() => changeAll(agent.volume, [{ ino, set }]).then(() => dueAt(now)));
    }
    if (!isOpen && cancelledAt === undefined && now < holdEnd) {
      return task(() => inTurn(() => removeStrayHolds(agent, record)).then(() => dueAt(holdEnd)));
    }
    if (!isOpen) {
      return task(() =>
        inTurn(() => clearRequest(agent, record)).then(() => dueAt(holdEnd + KEPT_MS))
      );
    }
    const signal = AbortSignal.any([agent.signal, end.signal]);
    const serving = new Serving(this.first, this.stager, record, {
      signal,
      tell: this.#log,
      inTurn,
    });
    return task(() => serving.run(), serving);
  }

  readonly #log: TellOutcome = (outcome) => {
    if (outcome.result === "failed") this.first.monitor.logFailure("stage", outcome);
  };

  #begin(ino: number, task: Task): void {
    task.running = this.#try(task).then((isOver) => {
      task.running = null;
      task.restMs = backoff(BACKOFF.waitingFiles, ++task.tries) +
        restAfter(task.serving?.readMs ?? 0, SHARE.background);
      this.#hasProgressed ||= isOver;
      if (!isOver && !task.end.signal.aborted) return;
      this.#tasks.delete(ino);
      // Force a new read of the queue, because this request needs another task: its staging has
      // ended and the cleanup comes next, or its record has changed.
      if (task.serving !== null || task.end.signal.aborted) this.#seen = undefined;
    });
  }

  async #try(task: Task): Promise<boolean> {
    try {
      const isOver = await task.work();
      task.thrown = null;
      return isOver;
    } catch (error) {
      task.thrown = { error };
      return false;
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const [ino, task] of this.#tasks) this.#stop(ino, task);
    await Promise.all(this.#tasks.values().map(({ running }) => running));
    for (const scan of this.#scans) await scan.stop();
    this.#waiting.clear();
    this.#heldFiles = new HeldFiles();
    this.#seen = undefined;
  }
}
