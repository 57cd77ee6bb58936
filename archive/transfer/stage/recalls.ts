/**
 * Collects the reads that staging needs from tape, and runs them cartridge by cartridge, front to
 * back. Only tape reads come here. The *recalls* of waits.ts and waiter_service.ts are something
 * else: the staging of a file or a part for a waiter, from any target.
 *
 * A file's staging starts without regard to tape. When it reaches a piece on tape, it is aborted,
 * and is started again when the tape is at that piece. So a waiting file holds no buffer,
 * descriptor or slot.
 *
 * Invariants:
 * - A *sweep* is one pass over a cartridge. Within a sweep, the position only grows.
 * - Users take turns to have a cartridge loaded, however many cartridges each of them needs. Users
 *   with waiting programs come before users with stage requests.
 */

import { DamageError, TargetError } from "../../base/errors.ts";
import type { Archive } from "../../stored/state/home.ts";
import { type Tapes, tapesOf } from "../../base/media.ts";
import type { ScheduleRead } from "../read/fetch.ts";

const POLL_MS = 50;
/**
 * The most polls for which a pass over a cartridge collects reads, before it starts or while it
 * waits for more reads. It goes on earlier if no read has arrived during one poll.
 */
const GATHER_POLLS = 200;
/**
 * The number of polls for which a sweep that began with waiting programs stays open at its end, in
 * case a program reads one file after another.
 */
const LINGER_POLLS = 20;
/** The number of polls for which a sweep waits for the next batch of a list (plan.ts). */
const NEXT_BATCH_POLLS = 200;
/**
 * How long a pass over a cartridge may ignore waiting programs. After this time, it skips stage
 * requests while a program waits, and ends if another user's program is due for a drive.
 */
const PATIENCE_MS = 600_000;

interface Position {
  readonly file: number;
  readonly at: number;
}

/** The user for whom something is staged. */
export interface Claimant {
  /** Null if the archive itself wants the file. */
  readonly user: number | null;
  /** Whether a program is waiting for the data now. */
  readonly isWaiter: boolean;
  /** True if a later batch of the same list needs the same cartridge. */
  readonly isFollowed?: boolean;
  /** Aborting this signal removes the read from the queue. */
  readonly signal?: AbortSignal;
  /** Called when the staging begins to wait for a cartridge. */
  readonly onTape?: () => void;
}

/** The part of a tape file that one read needs. */
interface Span extends Position {
  readonly length: number;
}

/** The time in which one read has the drive. */
export interface Turn {
  /** True if another queued read begins within this one, so that the tape would have to go back. */
  readonly isOverlapped: boolean;
  readonly end: () => void;
}

interface QueuedRecall extends Span {
  readonly user: Claimant["user"];
  readonly isFollowed: boolean;
  /** Resolves when the read's turn has come. */
  readonly turn: PromiseWithResolvers<Turn>;
}

/** The reads that wait for one cartridge. Both lists are sorted by position. */
interface Backlog {
  readonly waiters: QueuedRecall[];
  readonly requests: QueuedRecall[];
  isSwept: boolean;
}

const compare = (a: Position, b: Position): number => a.file - b.file || a.at - b.at;

/** Returns the index of the first read that is not before `position`. */
function indexOf(recalls: readonly QueuedRecall[], position: Position): number {
  let low = 0;
  for (let high = recalls.length; low < high;) {
    const middle = low + high >> 1;
    if (compare(recalls[middle], position) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

function takeNext(lists: readonly QueuedRecall[][], position: Position): QueuedRecall | undefined {
  const [first] = lists.map((list) => ({ list, index: indexOf(list, position) }))
    .filter(({ list, index }) => index < list.length)
    .sort((a, b) => compare(a.list[a.index], b.list[b.index]));
  return first?.list.splice(first.index, 1)[0];
}

function beginsWithin(recalls: readonly QueuedRecall[], span: Span): boolean {
  const next = recalls.at(indexOf(recalls, span));
  return next?.file === span.file && next.at < span.at + span.length;
}

/** Runs the sweeps of one target, as many at once as the target has drives. */
class Sweeps {
  /**
   * The waiting reads of each cartridge, by barcode. Cartridges that have waited longer come first.
   */
  readonly #backlogs = new Map<string, Backlog>();
  /** The number of the last sweep that served each user. */
  readonly #lastSweeps = new Map<Claimant["user"], number>();
  #sweeps = 0;
  #running = 0;
  #arrivals = 0;

  constructor(private readonly archive: Archive, private readonly tapes: Tapes) {}

  /** Queues a read, and resolves when its turn has come. The caller must end the turn. */
  turn(barcode: string, span: Span, claimant: Claimant): Promise<Turn> {
    const { user, isWaiter, isFollowed = false, signal } = claimant;
    if (signal?.aborted) return Promise.reject(signal.reason);
    const backlog = this.#backlogs.get(barcode) ?? { waiters: [], requests: [], isSwept: false };
    const list = isWaiter ? backlog.waiters : backlog.requests;
    const turn = Promise.withResolvers<Turn>(), recall = { ...span, user, isFollowed, turn };
    const leave = () => {
      if (!list.includes(recall)) return;
      list.splice(list.indexOf(recall), 1);
      const isEmpty = backlog.waiters.length + backlog.requests.length === 0;
      if (isEmpty && !backlog.isSwept) this.#backlogs.delete(barcode);
      turn.reject(signal!.reason);
    };
    signal?.addEventListener("abort", leave);
    list.splice(indexOf(list, span), 0, recall);
    this.#backlogs.set(barcode, backlog);
    this.#arrivals++;
    if (!backlog.isSwept) this.#begin();
    return turn.promise.finally(() => signal?.removeEventListener("abort", leave));
  }

  #begin(): void {
    while (this.#running < this.tapes.drives) {
      const due = [...this.#backlogs].filter(([, { isSwept }]) => !isSwept);
      if (due.length === 0) return;
      const forWaiters = due.map(([, { waiters }]) => this.#lastSweepFor(waiters));
      const ranks = forWaiters.some(Number.isFinite)
        ? forWaiters
        : due.map(([, { requests }]) => this.#lastSweepFor(requests));
      void this.#run(...due[ranks.indexOf(Math.min(...ranks))]);
    }
  }

  /**
   * Finds the user who was served longest ago among the users of `recalls`. Returns the number of
   * the last sweep that served this user, or Infinity if `recalls` is empty.
   */
  #lastSweepFor(recalls: readonly QueuedRecall[]): number {
    const lastSweep = ({ user }: QueuedRecall) => this.#lastSweeps.get(user) ?? 0;
    return recalls.reduce((least, recall) => Math.min(least, lastSweep(recall)), Infinity);
  }

  async #run(barcode: string, backlog: Backlog): Promise<void> {
    const { waiters, requests } = backlog;
    backlog.isSwept = true;
    this.#running++;
    try {
      await this.#sweep(barcode, backlog);
    } catch (e) {
      for (const { turn } of [...waiters.splice(0), ...requests.splice(0)]) turn.reject(e);
    }
    backlog.isSwept = false;
    this.#running--;
    this.#backlogs.delete(barcode);
    if (waiters.length + requests.length > 0) this.#backlogs.set(barcode, backlog);
    this.#begin();
  }

  async #sweep(barcode: string, backlog: Backlog): Promise<void> {
    const { clock, signal } = this.archive, { waiters, requests } = backlog;
    const nr = ++this.#sweeps;
    for (const { user } of waiters) this.#lastSweeps.set(user, nr);
    signal.throwIfAborted();
    await this.tapes.load(barcode);
    await this.#gather(() => this.#arrivals);
    const began = clock.monotonic(), linger = waiters.length > 0 ? LINGER_POLLS : 0;
    const isAwaited = (other: Backlog) =>
      other.waiters.length > 0 && (other === backlog || !other.isSwept);
    const isOthersTurn = (other: Backlog) =>
      !other.isSwept && this.#lastSweepFor(other.waiters) < nr;
    for (let position: Position = { file: 0, at: 0 }, pollsLeft = linger;;) {
      signal.throwIfAborted();
      const hurries = clock.monotonic() - began >= PATIENCE_MS &&
        this.#backlogs.values().some(isAwaited);
      if (hurries && this.#backlogs.values().some(isOthersTurn)) return;
      const next = takeNext(hurries ? [waiters] : [waiters, requests], position);
      if (next !== undefined) {
        [position, pollsLeft] = [next, next.isFollowed ? NEXT_BATCH_POLLS : linger];
        this.#lastSweeps.set(next.user, Math.max(nr, this.#lastSweeps.get(next.user) ?? 0));
        const isOverlapped = beginsWithin(waiters, next) || beginsWithin(requests, next);
        await new Promise<void>((end) => next.turn.resolve({ isOverlapped, end }));
      } else if (hurries || waiters.length > 0 || pollsLeft-- === 0) return;
      else await this.#gather(() => requests.length);
    }
  }

  /**
   * Waits for one poll, and then for as long as `count` changes. The reads of a list arrive in any
   * order, and a sweep that starts too early would pass some of them.
   */
  async #gather(count: () => number): Promise<void> {
    for (let polls = 0, seen = -1; polls < GATHER_POLLS && seen !== count(); polls++) {
      seen = count();
      await this.archive.clock.sleep(POLL_MS);
    }
  }
}

/**
 * Thrown to abort a file's staging until the tape is at its data. It is not an `FsError`, so that
 * no handler treats it as a failure.
 */
class OnTape {
  constructor(
    readonly id: string,
    readonly tapes: Tapes,
    readonly barcode: string,
    readonly span: Span,
  ) {}
}

export class Recalls {
  readonly #sweeps = new Map<Tapes, Sweeps>();

  constructor(private readonly archive: Archive) {}

  /**
   * Calls `stage` at once. Whenever `stage` needs a read from tape, it is aborted, and is called
   * again when that read's turn has come.
   */
  async run<T>(
    stage: (scheduleRead: ScheduleRead, turn: Turn | null) => Promise<T>,
    claimant: Claimant,
  ): Promise<T> {
    // Remember the reads that failed in their turn, so that the next call moves on to the next
    // copy.
    const failures = new Map<string, unknown>();
    let granted: string | null = null, turn: Turn | null = null;
    const scheduleRead: ScheduleRead = async (target, key, { offset: at, length }, read) => {
      const tapes = tapesOf(target), place = tapes?.placeOf(key);
      if (!tapes || !place) return await read();
      const id = `${target.name} ${key} ${at} ${length}`;
      if (failures.has(id)) throw failures.get(id);
      if (id !== granted) {
        throw new OnTape(id, tapes, place.barcode, { file: place.file, at, length });
      }
      return await read().catch((e: unknown) => {
        if (e instanceof DamageError || e instanceof TargetError) failures.set(id, e);
        throw e;
      });
    };
    for (;;) {
      let next: Promise<Turn>;
      try {
        return await stage(scheduleRead, turn);
      } catch (e) {
        if (!(e instanceof OnTape)) throw e;
        // Queue the next read before the current turn ends, because a file's next piece often
        // follows directly on the tape.
        next = this.#sweepsOf(e.tapes).turn(e.barcode, e.span, claimant);
        granted = e.id;
      } finally {
        turn?.end();
      }
      claimant.onTape?.();
      turn = await next;
    }
  }

  #sweepsOf(tapes: Tapes): Sweeps {
    if (!this.#sweeps.has(tapes)) this.#sweeps.set(tapes, new Sweeps(this.archive, tapes));
    return this.#sweeps.get(tapes)!;
  }
}
