/**
 * Stages, in runs, the small files that a waiting program is likely to read next. neighbours.ts
 * guesses these files.
 *
 * Invariants:
 * - A prefetch reserves only space that is already free, loads no cartridge and orders no thaw.
 * - A failed prefetch is not reported. The file may never be read, and a reader would meet the same
 *   failure.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { Slots } from "../../base/slots.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { nameOf, type SurveyedFile, surveyFiles } from "../../stored/copies/survey.ts";
import { describeReadable, isDirectory } from "../../stored/state/inodes.ts";
import { lacksStamp } from "../../stored/state/origin.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import type { Allowances, Settle } from "../read/allowances.ts";
import { atHandOnly, type ScheduleRead } from "../read/fetch.ts";
import { lacksStagingRule } from "../read/refusals.ts";
import { spareRoomFor } from "../space/room.ts";
import { Neighbours, type NeighbourScan } from "./neighbours.ts";
import { RUN_FILES, runsOf, stageRun } from "./run.ts";
import type { StageScheduler } from "./scheduler.ts";
import { bytesLacking, IN_MEMORY_BYTES, stageFile } from "./stage_file.ts";
import { copyFirst } from "./stage_imported.ts";
import { MAX_DEPTH, TreeOrder, type TreeOrderEntry } from "./tree_order.ts";
import type { Waiter, Waits } from "./waits.ts";

/**
 * The most bytes that one series of reads may have prefetched but not yet reached. This limits the
 * waste if the reading program stops.
 */
const MOST_BYTES_AHEAD = 128 << 20;
/**
 * At most `atOnce` multi-file prefetches of `leastBytes` or more run at a time. The data of each is
 * in memory several times while it is decoded and passed to the mount.
 */
const LONG_RUNS = { leastBytes: 1 << 20, atOnce: 4 };

type IsReadable = (info: InodeInfo) => boolean;

/** A file to fetch, for which the user was charged `bytes`. */
interface Prefetch {
  readonly file: SurveyedFile;
  readonly bytes: number;
  readonly settle: Settle;
  fetched: number;
}

const sumOf = (all: readonly number[]): number => all.reduce((a, b) => a + b, 0);
const bytesOf = (all: Iterable<Prefetch>): number => sumOf(Array.from(all, ({ bytes }) => bytes));

export class FetchAhead {
  readonly #neighbours: Neighbours;
  readonly #guessing = new Slots(1);
  readonly #longRuns = new Slots(LONG_RUNS.atOnce);
  /**
   * The inodes that are being considered for a prefetch. `leaveOut` removes one if a reader asks
   * for it meanwhile.
   */
  #candidates = new Set<number>();
  /** The prefetches that wait for a slot, by inode. */
  readonly #queued = new Map<number, Prefetch>();

  constructor(
    private readonly first: Agent,
    private readonly scheduler: StageScheduler,
    private readonly waits: Waits,
    private readonly allowances: Allowances,
    /** Receives the promises of background work. */
    private readonly spawn: (work: Promise<unknown>) => void,
  ) {
    this.#neighbours = new Neighbours(new TreeOrder(first), first.clock);
  }

  /**
   * Cancels the file's prefetch if it has not begun. Call it when a reader waits for the file, so
   * that the reader does not queue behind prefetches.
   */
  leaveOut(ino: number): void {
    this.#candidates.delete(ino);
    this.#queued.get(ino)?.settle(0);
    this.#queued.delete(ino);
  }

  after(waiter: Waiter, file: SurveyedFile): void {
    const { info } = file, { ino, links: [link] } = info;
    if (waiter.isRelayed || link === undefined) return;
    const guess = async () => {
      const scan = await this.#neighbours.scanAt(waiter.uid ?? info.uid, {
        ino,
        parent: link.parent,
      });
      // Prefetch more only when the reader has consumed half of the prefetched files. This way,
      // more files are fetched with each request.
      if (2 * scan.taken.length > scan.window || 2 * sumOf(scan.taken) > MOST_BYTES_AHEAD) return;
      while (await this.#takeMore(scan, (other) => seemsReadable(waiter, info, other)));
    };
    this.spawn(
      this.#guessing.run(guess).catch((e: unknown) => {
        const { message } = rethrowIfFatal(e);
        this.first.monitor.log(`warning: cannot fetch the files after ${nameOf(file)}: ${message}`);
      }),
    );
  }

  /**
   * Starts prefetching the next files that `scan` predicts. Returns true if the caller should call
   * it again at once.
   */
  async #takeMore(scan: NeighbourScan, isReadable: IsReadable): Promise<boolean> {
    const agent = renewedAgent(this.first), queued = this.#queued;
    agent.signal.throwIfAborted();
    const free = agent.staging.budget - bytesOf(queued.values());
    let spare = Math.min(free, MOST_BYTES_AHEAD - sumOf(scan.taken));
    const entries = await scan.untaken(
      Math.min(RUN_FILES, Math.floor(Math.max(0, spare) / SM_SIZE)),
    );
    if (entries.length === 0) return false;
    const candidates = this.#candidates = new Set(
      entries.map(({ ino }) => ino).filter((ino) => !queued.has(ino) && !this.waits.has(ino)),
    );
    const wanted = await wantedAmong(agent, scan, entries, isReadable);
    const copies = await Copies.of(agent), charges: Promise<Prefetch | null>[] = [];
    for (const { ino } of entries) {
      const file = candidates.has(ino) ? wanted.get(ino) : undefined;
      const bytes = file ? bytesLacking(file.info, file.stamp ?? undefined) : 0;
      if ((spare -= bytes) < 0) break;
      scan.taken.push(bytes);
      // Charge the user in the order of reading. If `stage_per_day` is nearly used up, the
      // remainder then pays for the files that will be read first.
      if (file) charges.push(this.#charge(scan.user, file, bytes));
    }
    const prefetches: Prefetch[] = [];
    for (const prefetch of await Promise.all(charges)) {
      if (prefetch && candidates.delete(prefetch.file.info.ino)) prefetches.push(prefetch);
      else prefetch?.settle(0);
    }
    for (const run of runsOf(prefetches)) this.#enqueue(agent, scan.user, run, copies);
    return spare >= 0;
  }

  async #charge(user: number, file: SurveyedFile, bytes: number): Promise<Prefetch | null> {
    const settle = await this.allowances.charge(user, file.rule, bytes);
    return settle && { file, bytes, settle, fetched: 0 };
  }

  #enqueue(agent: Agent, user: number, run: readonly Prefetch[], copies: Copies): void {
    const queued = this.#queued;
    for (const prefetch of run) queued.set(prefetch.file.info.ino, prefetch);
    const dequeue = () =>
      run.filter((one) =>
        queued.get(one.file.info.ino) === one && queued.delete(one.file.info.ino)
      );
    const begun = new Set<Prefetch>();
    const stage = async (scheduleRead: ScheduleRead) => {
      for (const prefetch of dequeue()) begun.add(prefetch);
      for (const left of await this.#stage(agent, [...begun], copies, atHandOnly(scheduleRead))) {
        begun.delete(left);
        this.#enqueue(agent, user, [{ ...left }], copies);
      }
    };
    const settle = () => [...begun, ...dequeue()].forEach((one) => one.settle(one.fetched));
    const schedule = () => this.scheduler.run({ user, isWaiter: false }, 0, stage);
    const isLong = run.length > 1 && bytesOf(run) >= LONG_RUNS.leastBytes;
    this.spawn((isLong ? this.#longRuns.run(schedule) : schedule()).finally(settle));
  }

  /**
   * Stages files that lie side by side in one pack. If there are several, returns those that
   * failed, which the caller then tries one by one.
   */
  async #stage(
    agent: Agent,
    run: readonly Prefetch[],
    copies: Copies,
    scheduleRead: ScheduleRead,
  ): Promise<Prefetch[]> {
    const files = run.map(({ file }) => file), lone = run.length === 1 ? run[0] : null;
    using room = spareRoomFor(agent, lone && lone.file.info.ino, bytesOf(run));
    if (room === null || run.length === 0) return [];
    const recalls = files.map((file) =>
      this.waits.begin(file.info.ino, { last: null, neighbour: file })
    );
    try {
      if (lone) {
        await copyFirst(agent, lone.file.info);
        await stageFile(agent, lone.file, copies, {
          room,
          scheduleRead,
          onData: (n) => lone.fetched += n,
        });
        return [];
      }
      const staged = new Set(await stageRun(agent, files, copies, { room, scheduleRead }));
      for (const one of run) if (staged.has(one.file)) one.fetched = one.file.info.size;
      return run.filter(({ file }) => !staged.has(file));
    } finally {
      for (const recall of recalls) this.waits.forget(recall);
    }
  }
}

/**
 * Returns, by inode, the entries that are worth prefetching and that the rules allow to be staged.
 */
async function wantedAmong(
  agent: Agent,
  { closed }: NeighbourScan,
  entries: readonly TreeOrderEntry[],
  isReadable: IsReadable,
): Promise<Map<number, SurveyedFile>> {
  const parents = new Map(entries.map(({ ino, parent }) => [ino, parent])), infos: InodeInfo[] = [];
  for (const info of await describeReadable(agent.volume, [...parents.keys()])) {
    // Prefetch only readable, small files. A program may want only a little of a larger file.
    if (closed.has(parents.get(info.ino)!) || !isReadable(info)) {
      if (isDirectory(info)) closed.add(info.ino);
    } else if (info.offlineBlocks > 0 && info.size <= IN_MEMORY_BYTES) infos.push(info);
  }
  const wanted = (await surveyFiles(agent, infos, MAX_DEPTH)).files.filter((file) =>
    file.rule?.stage !== "explicit" && !lacksStagingRule(agent.policy, file.rule) &&
    (file.stamp !== null || !lacksStamp(file.info))
  );
  return new Map(wanted.map((file) => [file.info.ino, file]));
}

/**
 * Guesses whether the waiter's user can read `other`. It uses only owners and modes, and compares
 * them with those of `opened`, which the user was able to open.
 */
function seemsReadable({ uid }: Waiter, opened: InodeInfo, other: InodeInfo): boolean {
  if (uid === 0 || uid === other.uid || (other.mode & 0o004) !== 0) return true;
  const isAlike = (mask: number) => (other.mode & mask) === (opened.mode & mask);
  return other.gid === opened.gid && isAlike(0o044) &&
    (other.uid === opened.uid || (other.mode & 0o040) !== 0);
}
