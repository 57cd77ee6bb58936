/**
 * `import --delete`: removes what this import has made, and its source no longer has.
 *
 * Invariants:
 * - What has changed in the volume stays, and so does all that the import has not made.
 * - Nothing goes at or below a path that is excluded, could not be listed, or has lost its mount.
 */

import { ENOTEMPTY } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/live/descriptor.ts";
import type { InodeInfo, Link } from "../../../fs/live/volume.ts";
import { join } from "../history/paths.ts";
import { isDirectory } from "../../stored/state/inodes.ts";
import { baselineAt, changesOf, hasSide } from "./baseline.ts";
import type { ListedPaths } from "./listed_paths.ts";
import { type Making, UNMOUNTED } from "./making.ts";
import type { Survey } from "./survey.ts";

const BATCH = 1024;
const CHANGED = "the source no longer has it, but it has changed in the volume, and stays";
const ADOPTED = "the source no longer has it, but it was there before the import, and stays";

export class Deletions {
  /** All paths are from the volume's root. */
  constructor(
    private readonly making: Making,
    private readonly listed: ListedPaths,
    private readonly survey: Survey,
  ) {}

  /** Call it when all of the source was listed. */
  async run(top: string): Promise<void> {
    const info = await this.making.findPath(top);
    if (info && isDirectory(info) && this.listed.isEntered(top) !== false) {
      await this.#enter(top, info);
    }
  }

  /** Of a directory that has only what the source has, just those that lead to a change. */
  async *#namesIn(path: string, ino: number): AsyncIterable<string> {
    const { making, listed, survey } = this, { volume, signal } = making.archive;
    const due = listed.isEntered(path) ? survey.dueIn(making.inSource(path)) : null;
    if (due !== null) return yield* due;
    for await (const entries of volume.list(ino)) {
      signal.throwIfAborted();
      for (const { name } of entries) yield name;
    }
  }

  /** Returns whether nothing is left in it. */
  async #enter(path: string, { ino, atime, mtime }: InodeInfo): Promise<boolean> {
    const { making, listed } = this, { volume } = making.archive, names: string[] = [];
    let left = 0, hasRemoved = false;
    for await (const name of this.#namesIn(path, ino)) {
      const own = join(path, name);
      left++;
      if (listed.isEntered(own) !== false && !listed.isExcluded(own)) names.push(name);
    }
    for (let at = 0; at < names.length; at += BATCH) {
      const links = names.slice(at, at + BATCH).map((name) => ({ parent: ino, name }));
      for (const [i, found] of (await making.find(links)).entries()) {
        const own = join(path, links[i].name);
        if (found === null || found instanceof Error) continue;
        if (listed.isEntered(own)) {
          if (isDirectory(found)) await this.#enter(own, found);
        } else if (await this.remove(own, links[i], found).catch((e) => making.fail(own, e))) {
          left--;
          hasRemoved = true;
        }
      }
    }
    // It has got the source's time already.
    if (hasRemoved && making.workshop) await volume.setFields(ino, { times: { atime, mtime } });
    return left === 0;
  }

  /** Removes it with all below it, as far as that may go. Returns whether it is gone. */
  async remove(path: string, link: Link, info: InodeInfo): Promise<boolean> {
    const { making } = this, base = baselineAt(info, making.nr, making.inSource(path));
    if (this.listed.isExcluded(path, isDirectory(info))) return false;
    if (base?.isMountPoint) return making.problem(path, `${UNMOUNTED}, so it stays`), false;
    if (base === null || isDirectory(info) && !await this.#enter(path, info)) return false;
    if (base.isAdopted) return making.note(path, ADOPTED), false;
    const remove = () => making.archive.volume.remove(link).catch(nullFor(ENOTEMPTY));
    const isGone = !hasSide(changesOf(base, info, base), "volume") &&
      (isDirectory(info)
        ? making.workshop === null || await remove() !== null
        : await making.removeIfStill(link, info));
    if (isGone) making.count("deleted", path);
    else making.problem(path, CHANGED);
    return isGone;
  }
}
