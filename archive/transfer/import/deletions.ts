/**
 * `import --delete`: removes the files that this import created and that its source no longer has.
 *
 * Invariants:
 * - Files that have changed in the volume stay, and so does everything that the import did not
 *   create.
 * - Nothing is removed at or below a path that is excluded, could not be listed, or was a mount
 *   point in the source and now has nothing mounted on it.
 */

import { ENOTEMPTY } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo, Link } from "../../../fs/live/volume.ts";
import { join } from "../history/paths.ts";
import { isDirectory } from "../../stored/state/inodes.ts";
import { baselineAt, changesOf, hasSide } from "./baseline.ts";
import type { ListedPaths } from "./listed_paths.ts";
import { type ImportContext, UNMOUNTED } from "./context.ts";
import type { ImportSurvey } from "./survey.ts";

const BATCH = 1024;
const CHANGED = "the source no longer has it, but it has changed in the volume, and stays";
const ADOPTED = "the source no longer has it, but it was there before the import, and stays";

export class Deletions {
  /** All paths in this class are relative to the volume's root. */
  constructor(
    private readonly context: ImportContext,
    private readonly listed: ListedPaths,
    private readonly survey: ImportSurvey,
  ) {}

  /** Call it only after the whole source was listed. */
  async run(top: string): Promise<void> {
    const info = await this.context.findPath(top);
    if (info && isDirectory(info) && this.listed.isEntered(top) !== false) {
      await this.#enter(top, info);
    }
  }

  /**
   * Yields the names to check in a directory. If survey.ts found the directory unchanged, it yields
   * only the names at or below which something may have changed.
   */
  async *#namesIn(path: string, ino: number): AsyncIterable<string> {
    const { context, listed, survey } = this, { volume, signal } = context.archive;
    const due = listed.isEntered(path) ? survey.dueIn(context.inSource(path)) : null;
    if (due !== null) return yield* due;
    for await (const entries of volume.list(ino)) {
      signal.throwIfAborted();
      for (const { name } of entries) yield name;
    }
  }

  /**
   * Removes from a directory what the source no longer has. Returns whether the directory is now
   * empty.
   */
  async #enter(path: string, { ino, atime, mtime }: InodeInfo): Promise<boolean> {
    const { context, listed } = this, { volume } = context.archive, names: string[] = [];
    let left = 0, hasRemoved = false;
    for await (const name of this.#namesIn(path, ino)) {
      const own = join(path, name);
      left++;
      if (listed.isEntered(own) !== false && !listed.isExcluded(own)) names.push(name);
    }
    for (let at = 0; at < names.length; at += BATCH) {
      const links = names.slice(at, at + BATCH).map((name) => ({ parent: ino, name }));
      for (const [i, found] of (await context.find(links)).entries()) {
        const own = join(path, links[i].name);
        if (found === null || found instanceof Error) continue;
        if (listed.isEntered(own)) {
          if (isDirectory(found)) await this.#enter(own, found);
        } else if (await this.remove(own, links[i], found).catch((e) => context.fail(own, e))) {
          left--;
          hasRemoved = true;
        }
      }
    }
    // Removing a name has changed the directory's times, so set them back to their earlier values.
    if (hasRemoved && context.stagingDir) await volume.setFields(ino, { times: { atime, mtime } });
    return left === 0;
  }

  /**
   * Removes an inode and everything below it, as far as that is allowed. Returns whether it is
   * gone.
   */
  async remove(path: string, link: Link, info: InodeInfo): Promise<boolean> {
    const { context } = this, base = baselineAt(info, context.nr, context.inSource(path));
    if (this.listed.isExcluded(path, isDirectory(info))) return false;
    if (base?.isMountPoint) return context.problem(path, `${UNMOUNTED}, so it stays`), false;
    if (base === null || isDirectory(info) && !await this.#enter(path, info)) return false;
    if (base.isAdopted) return context.note(path, ADOPTED), false;
    const remove = () => context.archive.volume.remove(link).catch(nullFor(ENOTEMPTY));
    const isGone = !hasSide(changesOf(base, info, base), "volume") &&
      (isDirectory(info)
        ? context.stagingDir === null || await remove() !== null
        : await context.removeIfStill(link, info));
    if (isGone) context.count("deleted", path);
    else context.problem(path, CHANGED);
    return isGone;
  }
}
