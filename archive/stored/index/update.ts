/**
 * Brings the catalog's index up to date with the restore points on the targets. An update adds new
 * points, and drops the points that a merge has replaced. If the points that are already indexed
 * have changed on the targets in any other way, the index is *stale*, and open.ts rebuilds it.
 *
 * Invariants:
 * - No point is dropped from the index because its target is unreachable.
 * - The marks, which say how far each target has been read, are stored last. So the next update
 *   finds the work of an interrupted update again, and resumes it.
 */

import type { FsError } from "../../../fs/io/errors.ts";
import type { ReadingEnv } from "../../base/env.ts";
import { isObstacle } from "../../base/errors.ts";
import type { Phase } from "../../base/monitor.ts";
import { comparePoints } from "../catalog/point_list.ts";
import type { Sources } from "../state/sources.ts";
import { applyPoints, holdersOf, isWrittenBase } from "./apply.ts";
import { type CatalogIndex, type IndexedPoint } from "./catalog_index.ts";
import { type FoundPoint, type Heads, readHeads } from "./heads.ts";
import { findStrays, readManifests } from "./manifests.ts";
import { packRecordIn } from "./packs.ts";

/** The problems that an update has met on the targets. */
export interface Findings {
  /** The errors of the heads and targets that could not be read. */
  readonly failures: readonly FsError[];
  /** The reason why the index may lack the newest point (`WholeHeads.lostEnd`), or null. */
  readonly lostEnd: string | null;
  /** True if part of the catalog could not be read, but a retry might succeed. */
  readonly hasObstacle: boolean;
}

const PROGRESS_MS = 10_000;
/**
 * How often an update yields to the event loop. Steps can finish without any I/O, and would
 * otherwise delay signals and the readers of offline files.
 */
const STEPS_PER_PAUSE = 32, MS_PER_PAUSE = 20;

/** Logs the progress of a long update, and pauses regularly so that other work can run. */
class IndexProgress implements Disposable {
  readonly #phase: Phase;
  #toldAt: number;
  #pausedAt: number;

  constructor(private readonly env: ReadingEnv, private readonly pending: readonly FoundPoint[]) {
    this.#toldAt = this.#pausedAt = env.clock.monotonic();
    this.#phase = env.monitor.begin("indexing the catalog", "step");
  }

  readonly onStep = async (): Promise<void> => {
    const { clock, monitor, signal } = this.env;
    signal.throwIfAborted();
    const steps = ++this.#phase.count;
    if (steps % STEPS_PER_PAUSE === 0 || clock.monotonic() - this.#pausedAt >= MS_PER_PAUSE) {
      await clock.sleep(0);
      this.#pausedAt = clock.monotonic();
    }
    if (clock.monotonic() - this.#toldAt < PROGRESS_MS || steps < STEPS_PER_PAUSE) return;
    this.#toldAt = clock.monotonic();
    const share = Math.min(99, Math.floor(100 * steps / stepsFor(this.pending)));
    monitor.log(`indexing the catalog: ${share}%`);
  };

  [Symbol.dispose](): void {
    this.#phase[Symbol.dispose]();
  }
}

const stepsFor = (points: readonly FoundPoint[]): number =>
  points.reduce((steps, { head }) => steps + 1 + head.records.length, 0);

/** Fills an empty index with all records that can be read, despite damage. Reads no manifests. */
export async function replayInto(
  env: ReadingEnv,
  index: CatalogIndex,
  sources: Sources,
): Promise<Findings> {
  const { points, whole } = await readHeads(sources, {}), { failures, lostEnd, gaps } = whole!;
  let hasObstacle = failures.some(isObstacle);
  using progress = new IndexProgress(env, points);
  await applyPoints(index, [], points, {
    usesRemains: true,
    onDamage: (e) => void (hasObstacle ||= isObstacle(e)),
    onStep: progress.onStep,
  });
  index.change(() => ({ gaps, isComplete: true }));
  return { failures, lostEnd, hasObstacle };
}

/**
 * Updates the index. Throws an `IndexError` if the index is stale, and the read error if a point
 * cannot be read completely. Does nothing and returns null if more than `mostSteps` segments and
 * points would have to be applied.
 */
export async function updateIndex(
  env: ReadingEnv,
  index: CatalogIndex,
  sources: Sources,
  mostSteps = Infinity,
): Promise<Findings | null> {
  const heads = await readHeads(sources, index.state.marks), { whole } = heads;
  const { failures = [], lostEnd = null } = whole ?? {};
  const obstacle = failures.find(isObstacle);
  if (obstacle !== undefined) throw obstacle;
  if (whole !== null || heads.points.length > 0 || !index.state.isComplete) {
    if (!await new IndexUpdate(env, index, sources, heads).run(mostSteps)) return null;
  }
  return { failures, lostEnd, hasObstacle: false };
}

class IndexUpdate {
  readonly #points: IndexedPoint[];
  readonly #found: Map<string, FoundPoint>;
  /** The names of the configured targets whose heads this update has not read in full. */
  readonly #unseen: Set<string>;

  constructor(
    private readonly env: ReadingEnv,
    private readonly index: CatalogIndex,
    private readonly sources: Sources,
    private readonly heads: Heads,
  ) {
    this.#points = index.points();
    this.#found = new Map(heads.points.map((found) => [found.head.id, found]));
    const seen = heads.whole === null ? [] : sources.usable.map(({ target }) => target.name);
    this.#unseen = new Set(env.targets.keys()).difference(new Set(seen));
  }

  async run(mostSteps: number): Promise<boolean> {
    const { index, sources, heads: { marks, whole } } = this, points = this.#points;
    const pending = this.#pending();
    if (stepsFor(pending) > mostSteps) return false;
    using progress = new IndexProgress(this.env, pending);
    const { onStep } = progress;
    this.#renewHolders();
    await applyPoints(index, points, pending, {
      usesRemains: false,
      onDamage: (e) => {
        throw e;
      },
      onStep,
    });
    if (whole !== null) await this.#expire(onStep);
    const era = points.at(-1)?.era ?? 0;
    if (era !== index.state.listedEra) {
      await findStrays(index, sources);
      index.change(() => ({ listedEra: era }));
    }
    await readManifests(index, sources, points, onStep);
    // After all heads were read, `marks` has no entry for an unreachable target. That is intended:
    // the other targets may have merged points that this target still has, and without a mark, all
    // heads are read again when the target returns.
    index.change(() => ({ marks, gaps: whole?.gaps ?? index.state.gaps, isComplete: true }));
    return true;
  }

  /**
   * Whether some target still has the point. A target in `#unseen` is assumed to have kept the
   * point.
   */
  readonly #isHeld = ({ id, holders }: IndexedPoint): boolean =>
    this.#found.has(id) || holders.some((name) => this.#unseen.has(name));

  /** Like `#isHeld`, but a merged base in the point's place does not count. */
  #isHeldAsWritten({ id, holders }: IndexedPoint): boolean {
    return holders.some((name) => this.#unseen.has(name)) ||
      this.#found.get(id)?.variants.some(({ copies }) => !copies[0].head.merged) === true;
  }

  /** Returns the points to add. Throws if the index must be rebuilt. */
  #pending(): FoundPoint[] {
    const { index, heads } = this, points = this.#points, last = points.at(-1);
    const isMerged = (point: IndexedPoint) =>
      heads.whole?.bases.some((base) => comparePoints(point, base) <= 0) ?? true;
    const lost = points.find((point) => !this.#isHeld(point) && !isMerged(point));
    if (lost !== undefined) {
      throw index.db.damage(`no target has its restore point ${lost.id} any more`);
    }
    // A fork's rows mix both branches. Its merged base has only its own, as a new index would.
    const fork = points.find((point) => point.isFork && !this.#isHeldAsWritten(point));
    if (fork !== undefined) {
      throw index.db.damage(`restore point ${fork.id} of another branch has been merged`);
    }
    const ids = new Set(points.map(({ id }) => id));
    const pending = heads.points.filter(({ head }) => !ids.has(head.id)), next = pending[0]?.head;
    if (last !== undefined && next !== undefined && comparePoints(next, last) < 0) {
      throw index.db.damage(`it lacks the earlier restore point ${next.id}`);
    }
    const { begun } = index.state;
    if (begun !== null && begun.id !== next?.id) {
      throw index.db.damage(`restore point ${begun.id}, which it was adding, is not the next`);
    }
    // Rebuild the index when all points of an era have expired, since deleting that era's rows
    // would take as long as the rebuild.
    const first = points.find(this.#isHeld) ?? next;
    if (heads.whole !== null && last !== undefined && first?.era !== points[0].era) {
      throw index.db.damage("the restore points of an earlier volume have expired");
    }
    return pending;
  }

  #renewHolders(): void {
    const changed = this.#points.flatMap((point) => {
      const found = this.#found.get(point.id);
      if (found === undefined) return [];
      const unseen = point.holders.filter((name) => this.#unseen.has(name));
      const holders = new Set([...unseen, ...holdersOf(found)]);
      const isBase = point.isBase || isWrittenBase(found);
      const isSame = holders.symmetricDifference(new Set(point.holders)).size === 0;
      return isSame && isBase === point.isBase ? [] : { ...point, holders: [...holders], isBase };
    });
    if (changed.length === 0) return;
    this.index.change(() => changed.forEach((point) => this.index.putPoint(point)));
  }

  /** Drops the points that all targets have merged, and the rows that only they needed. */
  async #expire(onStep: () => Promise<void>): Promise<void> {
    const { index } = this, first = this.#points.find(this.#isHeld);
    if (first === undefined || first.nr === 1) return;
    index.change(() => {
      for (let nr = index.state.firstNr; nr < first.nr; nr++) {
        index.removePoint(nr);
        index.packs.markDroppedAt(nr + 1);
      }
      return { firstNr: first.nr, isComplete: false };
    });
    for (let isDone = false; !isDone; await onStep()) {
      index.change(() => {
        const records = index.inodes.expire(first.nr);
        isDone = records === null;
        for (const record of records ?? []) this.#forgetIfGone(packRecordIn(record)?.id);
      });
    }
  }

  /** Removes a reclaimed pack from the index, once the last version of its record has expired. */
  #forgetIfGone(id: string | undefined): void {
    const { packs, inodes, entries } = this.index;
    const pack = id === undefined ? undefined : packs.get(id);
    if (
      !pack?.isGone || inodes.recordsOf(pack.recordedAs!.eraNr, pack.recordedAs!.ino).length > 0
    ) {
      return;
    }
    entries.removePack(pack.id);
    packs.remove(pack.id);
  }
}
