/**
 * Makes a project's quota count the files that were in its directories before those got the project.
 * The filesystem passes a project only to new files. `quota set` calls this for the directories that
 * have the project already, and the keeper for those that get it later.
 *
 * Invariant: only inodes without a project are changed, so a nested project keeps its tree.
 */

import { ENOENT, EPERM } from "../../../format/errno.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import type { Archive } from "../../stored/state/home.ts";
import { describePresent, isFile } from "../../stored/state/inodes.ts";
import { readQuotas } from "../../stored/state/quotas.ts";
import { NO_PARENT, type TreeEntry } from "../../stored/tree/entry.ts";
import { withTree, withUpdatedTree } from "../../stored/tree/open.ts";
import type { TreeIndex } from "../../stored/tree/tree_index.ts";

/** How long the keeper changes a large tree before it enforces the quotas again. */
const TURN_MS = 10_000;

/** Yields the directories that have the project. */
function* directoriesOf(tree: TreeIndex, home: number, project: string): Generator<TreeEntry> {
  const below = (dir: number) => tree.entriesIn(dir, true, ["ino <> ?", home]);
  for (const open = [below(NO_PARENT)]; open.length > 0;) {
    const { done, value: dir } = open.at(-1)!.next();
    if (done) open.pop();
    else {
      if (dir.project === project) yield dir;
      open.push(below(dir.ino));
    }
  }
}

/** One pass over the index that gives directories' projects to what lies below them. */
class Joining {
  dirs = 0;
  files = 0;
  /** The files that cannot join, because they are under retention. */
  retained = 0;

  constructor(
    private readonly archive: Archive,
    private readonly tree: TreeIndex,
    private readonly isTimeUp = () => false,
  ) {}

  /**
   * Goes down from `top` through the directories without a project. Returns false if time is up,
   * which it notices only after a change, so that each pass makes progress.
   */
  async below(top: TreeEntry): Promise<boolean> {
    const { tree, archive: { volume, home } } = this, project = BigInt(top.project);
    const strays = (dir: number, isDir: boolean) =>
      tree.entriesIn(dir, isDir, ["project = '0' AND ino <> ?", home.ino]);
    for (const open: Iterator<TreeEntry>[] = [[top].values()]; open.length > 0;) {
      const { done, value: dir } = open.at(-1)!.next();
      if (done) {
        open.pop();
        continue;
      }
      if (dir !== top) {
        // The directory may have got a project of its own since it was indexed.
        const [now] = await describePresent(volume, [dir.ino]);
        if (now?.project !== 0n && now?.project !== project) continue;
        if (await this.#join(dir, project) && this.isTimeUp()) return false;
      }
      for (const file of strays(dir.ino, false).filter(isFile)) {
        if (await this.#join(file, project) && this.isTimeUp()) return false;
      }
      open.push(strays(dir.ino, true));
    }
    return true;
  }

  async #join({ ino, isDir }: TreeEntry, project: bigint): Promise<boolean> {
    this.archive.signal.throwIfAborted();
    try {
      await this.archive.volume.setFields(ino, { project });
      this[isDir ? "dirs" : "files"]++;
      return true;
    } catch (e) {
      if (errnoOf(e) === EPERM) this.retained++;
      else if (errnoOf(e) !== ENOENT) throw e;
      return false;
    }
  }
}

/** Returns how many files have joined, and how many cannot because they are under retention. */
export async function joinProject(archive: Archive, project: string) {
  for (let joined = 0;;) {
    const { dirs, files, retained } = await withTree(archive, async (tree) => {
      const pass = new Joining(archive, tree);
      for (const dir of directoriesOf(tree, archive.home.ino, project)) await pass.below(dir);
      return pass;
    });
    await archive.volume.sync();
    joined += files;
    // Repeat after changing a directory, since it may just have got files without the project.
    if (dirs === 0) return { joined, retained };
  }
}

/**
 * Handles the directories that the index has seen get a project, if that has a quota. It reads no
 * other part of the tree. Returns whether the caller has to count the quotas and call it again.
 */
export const joinNewTrees = (archive: Archive): Promise<boolean> =>
  withUpdatedTree(archive, async (tree) => {
    const { clock, monitor, home } = archive, began = clock.monotonic();
    const isTimeUp = () => clock.monotonic() - began > TURN_MS;
    const pass = new Joining(archive, tree, isTimeUp);
    const finishesAll = async () => {
      for (let inos; (inos = tree.due("join")).length > 0;) {
        // Read the quotas after the directories. `quota set` itself sees to a quota that comes later.
        const dirs = [...tree.entriesOf(inos).values()].flat();
        const quotas = (await readQuotas(archive) ?? []).filter(({ kind }) => kind === "project");
        const projects = new Set(quotas.map(({ id }) => id));
        for (const dir of dirs) {
          if (dir.ino === home.ino || !projects.has(dir.project)) continue;
          if (!await pass.below(dir)) return false;
        }
        tree.db.change(() => tree.finish("join", inos));
        if (isTimeUp()) return false;
      }
      return true;
    };
    const isDone = await finishesAll(), { dirs, files, retained } = pass;
    if (files > 0) monitor.log(`files that have joined the project of their directory: ${files}`);
    if (retained > 0) {
      monitor.log(`warning: files under retention that their project cannot count: ${retained}`);
    }
    return !isDone || dirs + files > 0;
  });
