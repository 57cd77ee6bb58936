/**
 * `import --delete`: removes what this import has made, and its source no longer has.
 *
 * Invariants:
 * - What has changed in the volume stays, and so does all that the import has not made.
 * - Nothing goes at or below a path that is excluded, could not be listed, or has lost its mount.
 */

import { ROOT_INO } from "../../format/constants.ts";
import { ENOTEMPTY } from "../../format/errno.ts";
import { nullFor } from "../../fs/live/descriptor.ts";
import type { InodeInfo, Link } from "../../fs/live/volume.ts";
import { escaped, type Tables } from "../base/tables.ts";
import { join, namesOf, parentOf } from "../restore/paths.ts";
import { describeOne, isDirectory } from "../state/inodes.ts";
import { baselineAt, changesOf, hasSide } from "./baseline.ts";
import { type Making, UNMOUNTED } from "./making.ts";

const BATCH = 1024;
const CHANGED = "the source no longer has it, but it has changed in the volume, and stays";

export class Deletions {
  #lastParent = "";

  /** All paths are from the volume's root. */
  constructor(
    private readonly making: Making,
    private readonly tables: Tables,
    private readonly isExcluded: (path: string) => boolean,
  ) {
    tables.define("CREATE TABLE listed(path TEXT PRIMARY KEY, isEntered) WITHOUT ROWID");
  }

  /** For a path that the source has. Nothing goes below one that is not `isEntered`. */
  note(path: string, isEntered: boolean): void {
    this.tables.run("REPLACE INTO listed VALUES(?, ?)", escaped(path), +isEntered);
    const parent = parentOf(path);
    for (let dir = parent; dir !== "" && parent !== this.#lastParent; dir = parentOf(dir)) {
      this.tables.run("INSERT OR IGNORE INTO listed VALUES(?, 1)", escaped(dir));
    }
    this.#lastParent = parent;
  }

  #listed(path: string): { isEntered: number } | undefined {
    return this.tables.one("SELECT isEntered FROM listed WHERE path = ?", escaped(path));
  }

  /** Call it when all of the source was listed. */
  async run(top: string): Promise<void> {
    const { volume } = this.making.archive;
    let ino: number | null = ROOT_INO;
    for (const name of namesOf(top)) ino &&= await volume.lookup({ parent: ino, name });
    const info = ino === null ? null : await describeOne(volume, ino);
    if (info && isDirectory(info) && this.#listed(top)?.isEntered !== 0) {
      await this.#enter(top, info);
    }
  }

  /** Returns whether nothing is left in it. */
  async #enter(path: string, { ino, atime, mtime }: InodeInfo): Promise<boolean> {
    const { making } = this, { volume, signal } = making.archive, names: string[] = [];
    let left = 0, hasRemoved = false;
    for await (const entries of volume.list(ino)) {
      signal.throwIfAborted();
      left += entries.length;
      for (const { name } of entries) {
        const own = join(path, name);
        if (this.#listed(own)?.isEntered !== 0 && !this.isExcluded(own)) names.push(name);
      }
    }
    for (let at = 0; at < names.length; at += BATCH) {
      const links = names.slice(at, at + BATCH).map((name) => ({ parent: ino, name }));
      for (const [i, found] of (await making.find(links)).entries()) {
        const own = join(path, links[i].name);
        if (found === null || found instanceof Error) continue;
        if (this.#listed(own) !== undefined) {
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
    if (base?.isMountPoint) return making.problem(path, `${UNMOUNTED}, so it stays`), false;
    if (base === null || isDirectory(info) && !await this.#enter(path, info)) return false;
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
