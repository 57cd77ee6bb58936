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
import { millisecondsOf } from "../../stored/state/inodes.ts";
import type { History, Point } from "../../transfer/history/history.ts";
import type { Viewer } from "./access.ts";
import { consultPast } from "./past_index.ts";

/** How far the restore points reach, according to the volume. */
interface Reach {
  /** The catalog target that is furthest behind. Null if there is no catalog target. */
  readonly target: string | null;
  /** The meta_seq up to which that target has the volume's changes. */
  readonly seq: number;
  /**
   * When the catalog was last known to be current on some target (`catalog.time`). A file created
   * later is in no restore point.
   */
  readonly time: number;
  /** The inodes that the restore points lack although they have not changed. */
  readonly failed: readonly number[];
}

/** Create an instance for each batch of paths, because it caches its answers. */
export class RecordedNames implements Disposable {
  readonly #opened = new DisposableStack();
  /** The results of `#hasName`, by the inode numbers of the directory and of its entry. */
  readonly #known = new Map<string, boolean>();
  #doubt: Promise<string | null> | undefined;
  #past: Promise<{ history: History; point: Point | undefined }> | undefined;

  static async of(archive: Archive, viewer: Viewer): Promise<RecordedNames> {
    const seqs = [...await restorableSeqs(archive)].sort(([, a], [, b]) => a - b);
    const [target, seq] = seqs.at(0) ?? [null, -1];
    const time = await archive.home.get("catalog.time") ?? 0;
    const failed = await archive.home.get("catalog.failed") ?? [];
    return new RecordedNames(archive, viewer, { target, seq, time, failed });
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
      if (!this.#known.has(key)) this.#known.set(key, await this.#hasName(line[i - 1], line[i]));
      if (!this.#known.get(key)) return `no restore point on ${target} has it yet`;
    }
    return await (this.#doubt ??= doubtAboutPoints(this.archive));
  }

  async #hasName(dir: InodeInfo, entry: InodeInfo): Promise<boolean> {
    const { archive: { policy, targets }, reach: { seq, time, failed } } = this;
    if (seq < 0 || failed.includes(entry.ino)) return false;
    if (entry.metaSeq <= seq) return true;
    if (millisecondsOf(entry.crtime) > time) return false;
    // The entry has changed since the restore point, but a release or a new file in a directory
    // renames nothing. Only the point itself can tell. If all points are on another host's tapes,
    // rely on the directory instead, which every rename in it changes too.
    if (policy.catalog.targets.every((name) => targets.get(name) instanceof ElsewhereTarget)) {
      return dir.metaSeq <= seq;
    }
    const { history, point } = await (this.#past ??= this.#openPast());
    const recorded = point && history.recordAt(point, entry.ino)?.links;
    const links = entry.links.filter(({ parent }) => parent === dir.ino);
    return links.length > 0 &&
      links.every((link) =>
        recorded?.some(([parent, name]) => parent === dir.ino && name === link.name)
      );
  }

  /** Opens the catalog's index, and finds the newest point that every catalog target has. */
  async #openPast() {
    const { archive, viewer, reach } = this, era = await archive.home.get("era");
    const { history } = this.#opened.use(await consultPast(archive, viewer)).inventory;
    const { first, last } = history.points.eras.get(era!) ?? {};
    let point = last;
    while (point !== undefined && point.seq > reach.seq) {
      point = point.nr > first!.nr ? history.points.at(point.nr - 1) : undefined;
    }
    return { history, point };
  }

  [Symbol.dispose](): void {
    this.#opened.dispose();
  }
}
