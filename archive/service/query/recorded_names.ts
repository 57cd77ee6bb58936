/**
 * Decides for `compare` whether the restore points have a path of the volume. A pack knows a file
 * only by the path that it had when it was copied. Without a restore point, a recovery could
 * therefore give one path to two files, and restore only one of them.
 *
 * Invariant: a path counts as recorded only if each of its names does, on every catalog target,
 * and only if those targets still have their newest restore points.
 */

import type { InodeInfo } from "../../../fs/live/volume.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { doubtAboutPoints, restorableSeqs } from "../../stored/points/restorable.ts";
import type { Archive } from "../../stored/state/home.ts";
import { isDirectory, millisecondsOf } from "../../stored/state/inodes.ts";
import type { Point } from "../../transfer/history/history.ts";
import type { Inventory } from "../../transfer/history/inventory.ts";
import { isWithin } from "../../transfer/history/paths.ts";
import { isCreatedAfter, isRecordedBy } from "../../transfer/history/since_point.ts";
import type { Viewer } from "./access.ts";
import { consultPast } from "./past_index.ts";

/** How far the restore points reach, according to the volume. */
interface Reach {
  /** The catalog target that is furthest behind. Null if there is no catalog target. */
  readonly target: string | null;
  /** The meta_seq up to which that target has the volume's changes. */
  readonly seq: number;
  /** The same number for each catalog target. */
  readonly seqs: readonly number[];
  /**
   * When the catalog was last known to be current on some target (`catalog.time`). A file created
   * later is in no restore point.
   */
  readonly time: number;
  /** The inodes that the restore points lack although they have not changed. */
  readonly failed: readonly number[];
}

interface Past {
  readonly inventory: Inventory;
  readonly era: number;
  /** The restore points that a recovery may start from: the newest one of each catalog target. */
  readonly points: readonly Point[];
}

const isInEachPoint = ({ inventory, points }: Past, ino: number, dir: number, name: string) =>
  points.every((point) =>
    inventory.history.recordAt(point, ino)?.links.some((link) =>
      link[0] === dir && link[1] === name
    )
  );

/**
 * Whether a recovery would prefer a newer file to `entry` at `path`. That happens if `entry` was
 * moved away and back since a restore point, and another file was copied under the path meanwhile.
 */
async function isDisplaced({ inventory, era, points }: Past, entry: InodeInfo, path: string) {
  const { history, packed } = inventory;
  // A file below the path displaces anything but a directory.
  const inos = isDirectory(entry)
    ? await packed.inodesAt(era, path)
    : [...packed.inodesWithin(era, path)];
  for (const ino of inos.filter((other) => other !== entry.ino)) {
    await packed.loadInode(era, ino);
    const versions = packed.versions(era, ino)
      .filter(({ paths }) => paths.some((other) => isWithin(other, path)));
    const isPreferred = (point: Point) =>
      versions.some((v) => isCreatedAfter(inventory, point, v) && !isRecordedBy(history, point, v));
    if (points.some(isPreferred)) return true;
  }
  return false;
}

/** Create an instance for each batch of paths, because it caches its answers. */
export class RecordedNames implements Disposable {
  readonly #opened = new DisposableStack();
  /** The results of `#hasName`, by the inode numbers of the directory and of its entry. */
  readonly #known = new Map<string, boolean>();
  #doubt: Promise<string | null> | undefined;
  #past: Promise<Past | null> | undefined;

  static async of(archive: Archive, viewer: Viewer): Promise<RecordedNames> {
    const byTarget = [...await restorableSeqs(archive)].sort(([, a], [, b]) => a - b);
    const [target, seq] = byTarget.at(0) ?? [null, -1], seqs = byTarget.map(([, seq]) => seq);
    const time = await archive.home.get("catalog.time") ?? 0;
    const failed = await archive.home.get("catalog.failed") ?? [];
    return new RecordedNames(archive, viewer, { target, seq, seqs, time, failed });
  }

  private constructor(
    private readonly archive: Archive,
    private readonly viewer: Viewer,
    private readonly reach: Reach,
  ) {}

  /**
   * Returns why a path cannot be restored under its present names, or null if it can. `line` holds
   * the path's inodes, beginning with the root.
   */
  async shortfallOf(line: readonly InodeInfo[]): Promise<string | null> {
    const { target } = this.reach;
    if (target === null) return "no target gets restore points";
    // Begin with the last name, which is the most likely to be new.
    for (let i = line.length - 1; i > 0; i--) {
      const key = `${line[i - 1].ino}/${line[i].ino}`;
      if (!this.#known.has(key)) this.#known.set(key, await this.#hasName(line.slice(0, i + 1)));
      if (!this.#known.get(key)) return `no restore point on ${target} has it yet`;
    }
    return await (this.#doubt ??= doubtAboutPoints(this.archive));
  }

  /** Whether a recovery would give the last inode of `line` its names in the directory before it. */
  async #hasName(line: readonly InodeInfo[]): Promise<boolean> {
    const { archive: { policy, targets }, reach: { seq, time, failed } } = this;
    const [dir, entry] = line.slice(-2), hasChanged = ({ metaSeq }: InodeInfo) => metaSeq > seq;
    if (seq < 0 || failed.includes(entry.ino)) return false;
    // A rename changes the inode that it moves, so an unchanged line has had this path all along.
    if (!line.slice(1).some(hasChanged)) return true;
    if (hasChanged(entry) && millisecondsOf(entry.crtime) > time) return false;
    // A change need not be a rename: it may be a release, or a new file in a directory. Only the
    // points themselves can tell. If all points are on another host's tapes, rely on the directory
    // instead, which every rename in it changes too.
    if (policy.catalog.targets.every((name) => targets.get(name) instanceof ElsewhereTarget)) {
      return !hasChanged(entry) || !hasChanged(dir);
    }
    const past = await (this.#past ??= this.#openPast());
    const names = entry.links.filter(({ parent }) => parent === dir.ino).map(({ name }) => name);
    if (past === null || names.length === 0) return false;
    const above = line.slice(1, -1).map(({ links }) => links.at(0)?.name ?? "");
    for (const name of names) {
      if (hasChanged(entry) && !isInEachPoint(past, entry.ino, dir.ino, name)) return false;
      if (await isDisplaced(past, entry, [...above, name].join("/"))) return false;
    }
    return true;
  }

  /** Opens the catalog's index. Returns null if it lacks the restore point of some target. */
  async #openPast(): Promise<Past | null> {
    const { archive, viewer, reach } = this, era = await archive.home.get("era");
    const { inventory } = this.#opened.use(await consultPast(archive, viewer));
    const timeline = inventory.history.points, { first, last } = timeline.eras.get(era!) ?? {};
    const points = new Map<number, Point>();
    // A tape target's host may have newer points than its cartridges, so add the newest of all.
    for (const seq of [...reach.seqs, Infinity]) {
      let point = last;
      while (point !== undefined && point.seq > seq) {
        point = point.nr > first!.nr ? timeline.at(point.nr - 1) : undefined;
      }
      if (point === undefined) return null;
      points.set(point.nr, point);
    }
    return { inventory, era: era!, points: [...points.values()] };
  }

  [Symbol.dispose](): void {
    this.#opened.dispose();
  }
}
