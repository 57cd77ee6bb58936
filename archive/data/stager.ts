/**
 * Serves the programs of this node that wait for offline data, and then the queue of requests.
 *
 * Invariant: a waiter gets an error only when no copy can ever serve it. For a target that is away, a
 * pack that thaws or a full device it goes on waiting. A request for a file that does not fit fails.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EIO, ENOENT, ENOSPC, ESTALE } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Volume } from "../../fs/live/volume.ts";
import { DamageError, isTargetFailure, survivable, TargetError } from "../base/errors.ts";
import { changeAll } from "../state/inodes.ts";
import { TO_STAGE, UNSTAMPED } from "../state/queues.ts";
import { stampForStaging } from "../state/stamp.ts";
import { Copies } from "./copies.ts";
import type { Agent } from "./destinations.ts";
import type { Via } from "./fetch.ts";
import { Recalls } from "./recalls.ts";
import { NoRoomError } from "./room.ts";
import { Slots } from "../base/slots.ts";
import { IN_MEMORY_BYTES, stageFile, stageOnePiece } from "./stage_file.ts";
import { type Outcome, outcome, type Subject, survey, type Tell } from "./survey.ts";
import { thawFile } from "./thaw.ts";
import { together } from "../base/together.ts";

/**
 * The mount cannot tell us of a new waiter, so we ask. The pause is a twentieth of the time since
 * there was one, within these bounds.
 */
const POLL = { leastMs: 10, mostMs: 50, share: 1 / 20 };
/** Files that are staged at once. Small ones have slots of their own, never behind a large one. */
const SMALL_AT_ONCE = 16;
const LARGE_AT_ONCE = 3;
/** Staging needs no path. Tracing that of a very deep file would hold up the other waiters. */
const MAX_DEPTH = 64;
const RECORDS_MS = 1000;
const LEAST_PAUSE_MS = 250;
const MAX_PAUSE_MS = 30_000;
/** Of requests that wait for tape together. It bounds memory; more of them load a cartridge again. */
const MAX_GATHERED = 100_000;

/** The programs that wait: those of the mount, and perhaps of other nodes. */
export interface Waiters extends Pick<Volume, "waiters" | "failWaiters"> {
  /** This agent cannot serve them now. */
  postponed?(file: Subject, offset: number): Promise<void>;
}

/** A file that programs wait for. */
interface Wait {
  readonly since: number;
  /** Not before this is it tried again; null while it is being staged. */
  nextTry: number | null;
  /**
   * Neither the file nor its next piece had room. It now waits until all of it fits: a writer needs
   * every piece, and would have them fetched in circles.
   */
  isRefused?: true;
  /** The offset for which it was last staged or failed. */
  servedAt?: number;
}

export class Stager {
  readonly #small = new Slots(SMALL_AT_ONCE);
  readonly #large = new Slots(LARGE_AT_ONCE);
  readonly #waits = new Map<number, Wait>();
  #recent: { copies: Copies; at: number } | null = null;
  readonly #recalls: Recalls;
  /** Batches of requests that are under way, and their files. */
  readonly #batches = new Set<Promise<void>>();
  readonly #requested = new Set<number>();
  readonly #batchFailures: unknown[] = [];

  constructor(private readonly agent: Agent, private readonly waiters: Waiters = agent.volume) {
    this.#recalls = new Recalls(agent);
  }

  /** Ends only by throwing, when the agent stops or the mount is lost, and after its work has. */
  async serveWaiters(): Promise<never> {
    const working = new Set<Promise<void>>(), thrown: unknown[] = [];
    try {
      for (let quietMs = 0; thrown.length === 0;) {
        for (const { ino, offset } of await this.#due()) {
          const work = this.#serve(ino, offset).catch((e: unknown) => void thrown.push(e));
          working.add(work);
          work.then(() => working.delete(work));
        }
        if (this.#waits.size > 0) quietMs = 0;
        const pause = Math.min(Math.max(POLL.leastMs, quietMs * POLL.share), POLL.mostMs);
        await this.agent.clock.sleep(pause);
        quietMs += pause;
      }
      throw thrown[0];
    } finally {
      await Promise.all([...working, ...this.#batches]);
    }
  }

  async #due(): Promise<{ ino: number; offset: number }[]> {
    const { clock, monitor } = this.agent, waits = this.#waits;
    // Not thrown: no waiter would be served until all recalls from tape have ended.
    const waiters = await this.waiters.waiters().catch(survivable), now = clock.now();
    if (waiters instanceof FsError) {
      monitor.raise("listing waiters", `listing waiters: ${waiters.message}`);
      return [];
    }
    monitor.clear("listing waiters");
    const listed = new Set(waiters.map(({ ino }) => ino));
    for (const [ino, wait] of waits) {
      if (wait.nextTry !== null && !listed.has(ino)) waits.delete(ino);
    }
    for (const ino of listed) if (!waits.has(ino)) waits.set(ino, { since: now, nextTry: now });
    monitor.since.oldestWaiter = waits.entries().find(([ino]) => listed.has(ino))?.[1].since ??
      null;
    if (waits.size === 0) monitor.clear("staging");
    return waiters.filter(({ ino }) => {
      const { nextTry } = waits.get(ino)!;
      return nextTry !== null && (nextTry <= now || nextTry > now + MAX_PAUSE_MS);
    });
  }

  async #serve(ino: number, offset: number): Promise<void> {
    const { clock, monitor } = this.agent, wait = this.#waits.get(ino)!;
    wait.nextTry = null;
    let isDone = false;
    try {
      const { file, broken, copies } = await this.#look(ino);
      if (broken) throw broken.error;
      const { result, path, reason } = file
        ? await this.#stage(file, copies, offset)
        : { result: "failed", path: `inode ${ino}`, reason: "it was removed" };
      isDone = result === "done" || result === "failed";
      if (result === "later") await this.waiters.postponed?.(file!, offset);
      if (result !== "failed") return;
      monitor.log(`error: cannot stage ${path}: ${reason}`);
      await this.waiters.failWaiters(ino, EIO);
    } catch (e) {
      monitor.raise("staging", `cannot stage inode ${ino}: ${survivable(e).message}`);
    } finally {
      const pause = Math.max(LEAST_PAUSE_MS, (clock.now() - wait.since) / 4);
      // A waiter that the mount still lists after it was served must not keep us busy.
      const afterServing = wait.servedAt === offset ? LEAST_PAUSE_MS : 0;
      wait.nextTry = clock.now() + (isDone ? afterServing : Math.min(pause, MAX_PAUSE_MS));
      if (isDone) wait.servedAt = offset;
    }
  }

  readonly #look = together(async (inos: number[]) => {
    const { files, unreadable } = await survey(this.agent, inos.map((ino) => ({ ino })), MAX_DEPTH);
    const found = new Map(files.map((file) => [file.info.ino, file]));
    const copies = await this.#recentCopies();
    return inos.map((ino) => ({
      file: found.get(ino),
      broken: unreadable.find((u) => u.ino === ino),
      copies,
    }));
  });

  /** Neighbours are mostly in one pack. An outdated record only changes which copy is tried first. */
  async #recentCopies(): Promise<Copies> {
    const now = this.agent.clock.now();
    if (this.#recent === null || Math.abs(now - this.#recent.at) > RECORDS_MS) {
      this.#recent = { copies: await Copies.of(this.agent), at: now };
    }
    return this.#recent.copies;
  }

  /** `wanted`: the byte that a program waits for, who goes first; null for a request. */
  async #stage(
    file: Subject,
    copies: Copies,
    wanted: number | null,
    onWaiting?: () => void,
  ): Promise<Outcome> {
    const { agent } = this, bytes = file.info.offlineBlocks * SM_SIZE;
    if (bytes === 0) return outcome(file, "already");
    const slots = bytes > IN_MEMORY_BYTES ? this.#large : this.#small, isWaiter = wanted !== null;
    const stage = (via: Via) => {
      agent.signal.throwIfAborted();
      return stageFile(agent, file, copies, wanted ?? 0, via)
        .catch((e) => this.#stageInPart(e, file, copies, wanted, via))
        .catch((e) => thawFile(agent, copies, file.info, e)).catch(survivable);
    };
    // A drive does not wait for a slot.
    const failure = await this.#recalls.run(
      (via, isTurn) => isTurn ? stage(via) : slots.run(() => stage(via), isWaiter),
      { isWaiter, onWaiting },
    );
    if (!(failure instanceof FsError)) return outcome(file, "done");
    // A writer went on as soon as it had what it needed.
    if (failure.errno === ESTALE || failure.errno === ENOENT) return outcome(file, "already");
    if (failure instanceof DamageError) await queueIfUnstamped(agent, file);
    const passes = failure instanceof TargetError ||
      (failure.errno === ENOSPC && !(failure instanceof NoRoomError));
    const isFinal = failure instanceof DamageError || (wanted === null && !passes);
    const result = outcome(file, isFinal ? "failed" : "later", failure.message);
    if (isTargetFailure(failure, "thawing")) return { ...result, isThawing: true };
    if (isFinal) agent.monitor.failures.stage++;
    else if (wanted !== null) {
      agent.monitor.raise("staging", `${result.path} waits: ${failure.message}`);
    }
    return result;
  }

  /** A reader of a file that does not fit still gets the pieces for which there is room to spare. */
  async #stageInPart(
    failure: unknown,
    file: Subject,
    copies: Copies,
    wanted: number | null,
    via: Via,
  ): Promise<void> {
    const wait = this.#waits.get(file.info.ino);
    if (!(failure instanceof NoRoomError) || wanted === null || !wait || wait.isRefused) {
      throw failure;
    }
    const piece = await stageOnePiece(this.agent, file, copies, wanted, via);
    if (piece === "no room") wait.isRefused = true;
    if (piece !== "staged") throw failure;
  }

  /**
   * Stages a batch in the order of the packs. What has to wait is queued, the rest leaves the queue.
   * `onTapeOnly`: called when all that is left waits for tape.
   */
  async request(files: readonly Subject[], tell: Tell, onTapeOnly = () => {}): Promise<void> {
    const { agent } = this, copies = await Copies.of(agent), busy = new Set(files);
    const work = files.toSorted(byPlace).map(async (file) => {
      const rest = () => void (busy.delete(file) && busy.size === 0 && onTapeOnly());
      const result = await this.#stage(file, copies, null, rest).finally(rest);
      tell(result);
      const set = result.result === "later"
        ? [TO_STAGE.entry(agent.clock.now() + MAX_PAUSE_MS)]
        : [];
      const remove = TO_STAGE.entriesOf(file.info).filter((name) => name !== set[0]?.[0]);
      return set.length + remove.length > 0 ? [{ ino: file.info.ino, set, remove }] : [];
    });
    await Promise.allSettled(work);
    await changeAll(agent.volume, (await Promise.all(work)).flat());
  }

  /** As `request`, but what waits for tape goes on in the background, and gathers with later files. */
  async #gather(files: readonly Subject[], tell: Tell): Promise<void> {
    const inos = files.map(({ info }) => info.ino), tapeOnly = Promise.withResolvers<void>();
    for (const ino of inos) this.#requested.add(ino);
    const batch: Promise<void> = this.request(files, tell, tapeOnly.resolve)
      .catch((e: unknown) => void this.#batchFailures.push(e))
      .finally(() => {
        for (const ino of inos) this.#requested.delete(ino);
        this.#batches.delete(batch);
      });
    this.#batches.add(batch);
    await Promise.race([batch, tapeOnly.promise]);
    this.#throwFailure();
  }

  #throwFailure(): void {
    if (this.#batchFailures.length > 0) throw this.#batchFailures.splice(0)[0];
  }

  async requestAll(batches: AsyncIterable<readonly Subject[]>, tell: Tell): Promise<void> {
    try {
      for await (const files of batches) {
        while (this.#requested.size >= MAX_GATHERED) await Promise.race(this.#batches);
        await this.#gather(files, tell);
      }
    } finally {
      await Promise.all(this.#batches);
    }
    this.#throwFailure();
  }

  /** The files of the queue that are due and not under way. */
  async *#queued(): AsyncIterable<Subject[]> {
    const { agent } = this;
    for await (const entries of TO_STAGE.due(agent.volume, agent.clock.now(), MAX_PAUSE_MS)) {
      const due = entries.filter(({ ino }) => !this.#requested.has(ino));
      if (due.length > 0) yield (await survey(agent, due)).files;
    }
  }

  readonly #logFailure: Tell = ({ result, path, reason }) => {
    if (result === "failed") this.agent.monitor.log(`error: cannot stage ${path}: ${reason}`);
  };

  serveRequests(): Promise<void> {
    return this.requestAll(this.#queued(), this.#logFailure);
  }

  /** For an agent that stays: it does not wait for tape, so that later requests join in. */
  async takeRequests(): Promise<void> {
    this.#throwFailure();
    for await (const files of this.#queued()) {
      if (this.#requested.size >= MAX_GATHERED) return;
      await this.#gather(files, this.#logFailure);
    }
  }
}

/** For `status`, which misses a stamp that went without a change of its inode. */
async function queueIfUnstamped(agent: Agent, { info }: Subject): Promise<void> {
  if (stampForStaging(info) !== null || UNSTAMPED.has(info)) return;
  const failure = await agent.change({ ino: info.ino, set: [UNSTAMPED.entry(0)] });
  if (failure) {
    agent.monitor.log(`warning: cannot note that a file has no copy: ${failure.message}`);
  }
}

function byPlace(a: Subject, b: Subject): number {
  const [p, q] = [a, b].map(({ stamp }) => stamp?.pieces[0] ?? { pack: "", at: 0 });
  return p.pack === q.pack ? p.at - q.at : p.pack < q.pack ? -1 : 1;
}
