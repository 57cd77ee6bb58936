/**
 * Makes a project's quota count the files that were in its directories before those got the project.
 * The filesystem passes a project only to new files. `quota set` calls this.
 *
 * Invariant: only inodes without a project are changed, so a nested project keeps its tree.
 */

import { ENOENT, EPERM } from "../../../format/errno.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import type { Archive } from "../../stored/state/home.ts";
import { isFile } from "../../stored/state/inodes.ts";
import { NO_PARENT, type TreeEntry } from "../../stored/tree/entry.ts";
import { withTree } from "../../stored/tree/open.ts";
import type { TreeIndex } from "../../stored/tree/tree_index.ts";

/** Yields the directories and regular files that lie in the project's trees and have no project. */
function* strays(tree: TreeIndex, home: number, project: string): Generator<TreeEntry> {
  const below = (dir: number, isInside: boolean) => (
    { dirs: tree.entriesIn(dir, true, ["ino <> ?", home]), isInside }
  );
  for (const open = [below(NO_PARENT, false)]; open.length > 0;) {
    const level = open.at(-1)!, { done, value: dir } = level.dirs.next();
    if (done) {
      open.pop();
      continue;
    }
    const isStray = level.isInside && dir.project === "0";
    const isInside = isStray || dir.project === project;
    if (isStray) yield dir;
    if (isInside) yield* tree.entriesIn(dir.ino, false, ["project = '0'"]).filter(isFile);
    open.push(below(dir.ino, isInside));
  }
}

/** Returns how many files have joined, and how many cannot because they are under retention. */
export async function joinProject(archive: Archive, project: string) {
  const { volume, home, signal } = archive, counts = { joined: 0, retained: 0 };
  // Repeat after changing a directory, since it may just have got files without the project.
  for (let isDue = true; isDue;) {
    [isDue, counts.retained] = [false, 0];
    await withTree(archive, async (tree) => {
      for (const { ino, isDir } of strays(tree, home.ino, project)) {
        signal.throwIfAborted();
        try {
          await volume.setFields(ino, { project: BigInt(project) });
          if (isDir) isDue = true;
          else counts.joined++;
        } catch (e) {
          if (errnoOf(e) === EPERM) counts.retained++;
          else if (errnoOf(e) !== ENOENT) throw e;
        }
      }
    });
    await volume.sync();
  }
  return counts;
}
