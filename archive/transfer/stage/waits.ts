/**
 * Tracks the programs that wait for offline data: which waiters a recall is serving, which are due
 * for a recall, and which recalls nobody waits for any more. A *recall* is the staging of one file
 * or part. This file does no I/O.
 *
 * Invariants:
 * - No recall is begun for a waiter whose block another recall is going to stage. A waiter that a
 *   recall could not serve is tried again after a pause that grows with its wait.
 * - A read, a write and a change of size are separate waits, even if they wait for the same block.
 *   They need different parts of the file, so one of them can fail while the others succeed.
 */

import type { FsError } from "../../../fs/io/errors.ts";
import type { DataWaiter, Range, WaitOp } from "../../../fs/live/volume.ts";
import { TargetError } from "../../base/errors.ts";
import { POLL, pollAfter } from "../../base/pauses.ts";
import { endOf } from "../../stored/pack/sparse_map.ts";
import type { StageProgress } from "./progress.ts";
import type { RoomWait } from "./room_wait.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";

export const MAX_PAUSE_MS = POLL.blockedReader.mostMs;
/**
 * How long a recall's waiter must be absent before it counts as gone. A waiter drops off the list
 * for a moment when a signal interrupts it, and between two of its calls.
 */
const DESERTED_AFTER_MS = 1000;
/** The longest `reason` of a `WaitState`. Many reasons must fit into one attribute. */
const MAX_REASON_CHARS = 160;

export const WHOLE_FILE: Range = { offset: 0, length: Infinity };

export interface ListedWaiter extends DataWaiter {
  /** True if the program waits on another node, whose agent has already applied the rules to it. */
  readonly isRelayed?: true;
}

/** The programs that wait for one block in one kind of call. */
export interface Waiter extends Omit<ListedWaiter, "ops" | "isWriter"> {
  readonly op: WaitOp;
}

export interface Wait {
  waiter: Waiter;
  readonly since: number;
  nextTry: number;
  /** The offset at which the waiter last got its data or an error. */
  servedAt?: number;
  /**
   * The offset at which the waiter has got an error, until the mount lists another. Its next call
   * can follow so quickly that it continues this wait, but may need less of the file.
   */
  failedAt?: number | undefined;
  /** Why the last recall could not serve the waiter. */
  obstacle?: FsError | null;
  /** Set while the tries fail only for lack of space. */
  room?: RoomWait | undefined;
  /** True between a try that lacked space and the decision whether the wait goes on. */
  isBeingJudged?: boolean;
}

/** A wait, as `top` shows it. */
export interface WaitState extends Pick<DataWaiter, "ino" | "uid"> {
  readonly isRelayed: boolean;
  /** How long the wait has lasted. */
  readonly ms: number;
  /**
   * - `queued`: waiting for a slot, or for room on the data device.
   * - `cartridge`: waiting for a drive, for the cartridge to load, or for earlier files on the
   *   cartridge.
   * - `reading`: the data is being read.
   * - `postponed`: waiting because of `reason`, such as a thaw or an unreachable target.
   */
  readonly state: "queued" | "cartridge" | "reading" | "postponed";
  readonly target: string | null;
  readonly cartridge: string | null;
  readonly reason: string | null;
  /** The estimated time until the recall has finished. The program may continue sooner. */
  readonly msLeft: number | null;
}

/** Staging of one file that is under way. */
export interface ActiveRecall {
  readonly ino: number;
  readonly end: AbortController;
  /**
   * The range whose waiters this recall serves. It is the whole file until a part has been chosen.
   */
  range: Range;
  /**
   * The waiter in `range` that was seen most recently, and when it was seen. Null if the recall
   * runs without a waiter.
   */
  last: { readonly waiter: Waiter; readonly at: number } | null;
  /** The file, if this recall is a prefetch. */
  readonly neighbour?: SurveyedFile;
  progress?: StageProgress;
}

function stateOf(
  { waiter, since, obstacle }: Wait,
  progress: StageProgress | undefined,
  now: number,
): WaitState {
  const { ino, uid, isRelayed = false } = waiter, source = progress?.source;
  const known = {
    ino,
    uid,
    isRelayed,
    ms: now - since,
    cartridge: null,
    reason: null,
    msLeft: null,
  };
  // Keep showing the last obstacle while a new try has fetched nothing, since it will likely recur.
  if (obstacle && !progress?.fetched && !source?.cartridge) {
    const target = obstacle instanceof TargetError ? obstacle.target : null;
    const chars = [...obstacle.message], isCut = chars.length > MAX_REASON_CHARS;
    const reason = chars.slice(0, MAX_REASON_CHARS).join("") + (isCut ? "…" : "");
    return { ...known, state: "postponed", target, reason };
  }
  if (!progress || !source) return { ...known, state: "queued", target: null };
  const { target, cartridge, isRead } = source;
  return {
    ...known,
    state: isRead ? "reading" : "cartridge",
    target,
    cartridge,
    msLeft: progress.msLeft,
  };
}

const covers = ({ range }: ActiveRecall, { offset }: Waiter): boolean =>
  offset >= range.offset && offset < endOf(range);

/**
 * Splits a mount's entry for one block by the kinds of call. The mount says only whether any of the
 * calls needs the whole file. Among several kinds, that is taken to be the write. The other calls
 * are then served part by part, which also brings the whole file if they need it.
 */
const callsOf = ({ ops, isWriter: _, needsAll, ...shared }: ListedWaiter): Waiter[] =>
  ops.map((op) => ({ ...shared, op, needsAll: needsAll && (op === "write" || ops.length === 1) }));

/** Identifies a wait. A writer's key omits the offset, which advances during the writer's wait. */
const keyOf = ({ ino, offset, needsAll, op }: Waiter): string =>
  `${ino} ${op} ${needsAll ? "all" : op === "read" ? offset : "part"}`;

/**
 * Whether a writer waits again for an earlier part of the file, which was staged and then released.
 * Such a writer gets the whole file or nothing. A truncation needs all of the remaining data online
 * at once, so staging further parts would never end.
 */
const hasLostParts = (wait: Wait, { op, offset }: Waiter): boolean =>
  op !== "read" && wait.failedAt === undefined &&
  (wait.waiter.needsAll || offset < wait.waiter.offset);

export class Waits {
  #waits = new Map<string, Wait>();
  readonly #recalls = new Map<number, Set<ActiveRecall>>();

  get isIdle(): boolean {
    return this.#waits.size === 0 && this.#recalls.size === 0;
  }

  /** When the longest wait began; null if there is none. */
  get since(): number | null {
    return this.#waits.values().next().value?.since ?? null;
  }

  /** When the shortest wait began; null if there is none. */
  get newestSince(): number | null {
    return this.#waits.values().reduce<number | null>((_, { since }) => since, null);
  }

  get count(): number {
    return this.#waits.size;
  }

  /** Returns the state of each wait, the longest wait first. */
  states(now: number): IteratorObject<WaitState> {
    return this.#waits.values()
      .map((wait) => stateOf(wait, this.recallFor(wait.waiter)?.progress, now));
  }

  /** Updates the waits from the current list of waiters. Returns the waits, the oldest first. */
  update(waiters: readonly ListedWaiter[], now: number): Wait[] {
    const listed = new Map(waiters.flatMap(callsOf).map((waiter) => [keyOf(waiter), waiter]));
    this.#waits = new Map(this.#waits.entries().filter(([key]) => listed.has(key)));
    for (const [key, seen] of listed) {
      const wait = this.#waits.get(key) ?? { waiter: seen, since: now, nextTry: now };
      const waiter = hasLostParts(wait, seen) ? { ...seen, needsAll: true } : seen;
      if (seen.offset !== wait.failedAt) wait.failedAt = undefined;
      this.#waits.set(key, Object.assign(wait, { waiter }));
      const recall = this.recallFor(waiter);
      if (recall !== undefined && !recall.neighbour) recall.last = { waiter, at: now };
    }
    return [...this.#waits.values()];
  }

  recallFor(waiter: Waiter): ActiveRecall | undefined {
    return this.#recalls.get(waiter.ino)?.values().find((recall) => covers(recall, waiter));
  }

  isDue({ waiter, nextTry, isBeingJudged }: Wait, now: number): boolean {
    return !isBeingJudged && nextTry <= now && !this.recallFor(waiter);
  }

  /**
   * Returns the recalls whose last waiter has been gone for a while, each with that waiter. A
   * recall is not returned again unless it gets another waiter.
   */
  deserted(now: number): [ActiveRecall, Waiter][] {
    const found: [ActiveRecall, Waiter][] = [];
    for (const recall of this.#recalls.values().flatMap((all) => all)) {
      if (recall.last === null || now - recall.last.at < DESERTED_AFTER_MS) continue;
      found.push([recall, recall.last.waiter]);
      recall.last = null;
    }
    return found;
  }

  has(ino: number): boolean {
    return this.#recalls.has(ino);
  }

  begin(ino: number, fields: Pick<ActiveRecall, "last" | "neighbour">): ActiveRecall {
    const recall = { ino, end: new AbortController(), range: WHOLE_FILE, ...fields };
    this.#recalls.set(ino, (this.#recalls.get(ino) ?? new Set<ActiveRecall>()).add(recall));
    return recall;
  }

  /** Removes the recall, so that its waiters can become due again. */
  forget(recall: ActiveRecall): void {
    const all = this.#recalls.get(recall.ino);
    if (all?.delete(recall) && all.size === 0) this.#recalls.delete(recall.ino);
  }

  /**
   * Sets the time of the wait's next try. `isDone` means that the waiter got its data or an error.
   */
  pause(wait: Wait, offset: number, isDone: boolean, now: number): void {
    const pause = pollAfter(POLL.blockedReader, now - wait.since);
    // If the mount still lists a waiter that was served twice at one offset, pause rather than
    // spin.
    const afterServing = wait.servedAt === offset ? POLL.blockedReader.leastMs : 0;
    wait.nextTry = now + (isDone ? afterServing : pause);
    if (isDone) [wait.servedAt, wait.room] = [offset, undefined];
    // Do not sleep past the wait's deadline.
    const dueAt = wait.room?.dueAt ?? Infinity;
    if (dueAt > now) wait.nextTry = Math.min(wait.nextTry, dueAt);
  }
}
