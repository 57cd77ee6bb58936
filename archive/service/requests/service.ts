/**
 * An agent's work for requests: it stages those that are open, takes the holds off the files of those
 * that have ended, and a day later removes their records.
 *
 * Invariant: it keeps nothing but pauses in memory. A request's record says what is to be done.
 */

import { FairSlots } from "../../base/fair_slots.ts";
import { type Agent, renewedAgent } from "../../transfer/agent.ts";
import type { Tell } from "../../stored/copies/survey.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import type { Stager } from "../../transfer/stage/stager.ts";
import { MAX_PAUSE_MS } from "../../transfer/stage/waits.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import { REQUESTS } from "../../stored/state/queues.ts";
import { holdEndOf, isAbandoned, type RequestRecord } from "../../stored/state/requests.ts";
import { clearRequest, OPEN, readRequests, removeRequest, sweepRecords } from "./records.ts";
import { Serving } from "./serving.ts";

/** Between two calls of `step`. */
export const STEP_MS = 500;
/** Progress is written in each of so many steps, and the queue read at least in each of so many. */
const PROGRESS_STEPS = 2, LOOK_STEPS = 20;
/** An ended request can be asked about for so long. */
const KEPT_MS = DAY_MS;
/** A request whose files have to wait spends a tenth of the time on reading its list again. */
const READING_REST = 9;
const READ_AT_ONCE = 4;

/** Ends the work for one request. No `FsError`, so that nothing takes it for a failure. */
const STOPPED = Symbol("the request has changed");

/** The work for one request, as its record was when it was read. */
interface Task {
  readonly end: AbortController;
  /** Its entries in the queue then. Another one means that the record has changed. */
  readonly entries: readonly string[];
  readonly serving: Serving | null;
  /** Resolves with false if it must be tried again. */
  readonly work: () => Promise<boolean>;
  running: Promise<void> | null;
  tries: number;
  restMs: number;
  /** What its last try has thrown. */
  thrown: { error: unknown } | null;
}

export class RequestService implements AsyncDisposable {
  /** By the inode of the record. */
  readonly #tasks = new Map<number, Task>();
  readonly #reading = new FairSlots(READ_AT_ONCE);
  #steps = 0;
  /** The value of `requests.changed` at the last look. Undefined: a look is due. */
  #seen: string | null | undefined;

  constructor(private readonly first: Agent, private readonly stager: Stager) {}

  /** `isServing`: this agent is the one to do that now. It throws while the work for a request fails. */
  async step(isServing: boolean): Promise<void> {
    if (!isServing) return await this[Symbol.asyncDispose]();
    const changed = await this.first.home.get("requests.changed"), step = ++this.#steps;
    if (changed !== this.#seen || step % LOOK_STEPS === 0) {
      this.#seen = changed;
      await this.#look();
    }
    if (step % (DAY_MS / STEP_MS) === LOOK_STEPS) await sweepRecords(this.first);
    for (const [ino, task] of this.#tasks) {
      if (task.running === null && (task.restMs -= STEP_MS) <= 0) this.#begin(ino, task);
      else if (task.running && step % PROGRESS_STEPS === 0) await task.serving?.writeProgress();
    }
    this.#throwFailure();
  }

  /** Tries each request that is due, and waits for that. */
  async serveOnce(): Promise<void> {
    await sweepRecords(this.first);
    // The second time for what comes after staging.
    for (let looks = 0; looks < 2 && this.#seen === undefined; looks++) {
      this.#seen = null;
      await this.#look();
      for (const [ino, task] of this.#tasks) if (task.tries === 0) this.#begin(ino, task);
      await Promise.all(this.#tasks.values().map(({ running }) => running));
    }
    this.#throwFailure();
  }

  #throwFailure(): void {
    for (const { thrown } of this.#tasks.values()) if (thrown !== null) throw thrown.error;
  }

  async #look(): Promise<void> {
    const agent = renewedAgent(this.first), { volume, clock, policy } = agent;
    for await (const entries of REQUESTS.due(volume, clock.now(), policy.requests.mostKeepMs)) {
      const inos = new Set<number>();
      for (const { ino, seq } of entries) {
        const task = this.#tasks.get(ino);
        if (task?.entries.includes(REQUESTS.entry(seq)[0])) continue;
        if (task !== undefined) this.#stop(ino, task);
        if (!this.#tasks.has(ino)) inos.add(ino);
      }
      for (const record of await readRequests(agent, [...inos])) {
        const task = await this.#taskFor(agent, record);
        if (task !== null) this.#tasks.set(record.info.ino, task);
      }
    }
  }

  #stop(ino: number, task: Task): void {
    task.end.abort(STOPPED);
    if (task.running === null) this.#tasks.delete(ino);
  }

  /** Null while it has an owner. */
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
      // It may have been handed over since it was read, and its lock have gone for that reason.
      const isDead = await isAbandoned(agent, record) &&
        (await readRequests(agent, [ino])).at(0)?.owner !== undefined;
      return isDead || (isUnseen && holdEnd <= now) ? removal : null;
    }
    const isOpen = cancelledAt === undefined && !progress?.completedAt;
    if (isForgotten || (!isOpen && holdEnd + KEPT_MS <= now)) return removal;
    if (!isOpen && cancelledAt === undefined && now < holdEnd) return task(() => dueAt(holdEnd));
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

  readonly #log: Tell = (outcome) => {
    if (outcome.result === "failed") this.first.monitor.logFailure("stage", outcome);
  };

  #begin(ino: number, task: Task): void {
    task.running = this.#try(task).then((isOver) => {
      task.running = null;
      const pause = Math.min(STEP_MS * 2 ** task.tries++, MAX_PAUSE_MS);
      task.restMs = pause + READING_REST * (task.serving?.readMs ?? 0);
      if (!isOver && !task.end.signal.aborted) return;
      this.#tasks.delete(ino);
      // Its record is still due: for what comes after staging, or for its change.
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
    this.#seen = undefined;
  }
}
