/**
 * Counts the directories and symbolic links that a stage request skips, and finds those behind which
 * a job would meet files that the request lacks. `wait` fails for those alone, since `find` lists a
 * directory beside its files, and most links lead within their tree or out of the volume.
 */

import { dirname, normalize } from "node:path";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { batchesOf, InodeSet } from "../../stored/catalog/inode_set.ts";
import type { Archive } from "../../stored/state/home.ts";
import { describePresent, isDirectory, isFile } from "../../stored/state/inodes.ts";
import { Coverage } from "../../stored/state/pins.ts";

const BATCH = 1024;

/** Resolves paths from the volume's root as the asking user, and follows their links. */
export type FollowPaths = (paths: readonly string[]) => Promise<(InodeInfo | FsError)[]>;

export class Skipped {
  readonly counts = { directories: 0, links: 0 };
  readonly #links = new InodeSet();
  /** The skipped directories that are not empty, by inode, with their paths as they were given. */
  readonly #directories = new Map<number, string>();
  /** The directories of the given paths. A followed link's inode lies elsewhere, so paths count too. */
  readonly #parents = { inos: new InodeSet(), paths: new Set<string>() };

  constructor(private readonly archive: Archive, private readonly isRecursive: boolean) {}

  /** Call it for each inode that the request meets. */
  note(shown: string, info: InodeInfo): void {
    if (info.target !== null) {
      this.counts.links++;
      this.#links.add(info.ino);
    }
    if (this.isRecursive) return;
    const path = normalize(`${shown || "."}/.`);
    if (path !== dirname(path)) this.#parents.paths.add(dirname(path));
    for (const { parent } of info.links) this.#parents.inos.add(parent);
    if (!isDirectory(info)) return;
    this.counts.directories++;
    if (info.size > 0) this.#directories.set(info.ino, path);
  }

  /**
   * Counts the directories of which the request names nothing, and the links that lead to a file or
   * directory of the volume that is not among `seen`.
   */
  async countMissed(seen: InodeSet, follow: FollowPaths): Promise<number> {
    const { archive } = this, { inos, paths } = this.#parents;
    let missed = 0;
    for (const [ino, path] of this.#directories) if (!inos.has(ino) && !paths.has(path)) missed++;
    for (const batch of batchesOf(this.#links, BATCH)) {
      const links = await describePresent(archive.volume, batch);
      const coverage = await Coverage.of(archive, links);
      const known = links.flatMap((link) => coverage.pathOf(link) ?? []);
      missed += links.length - known.length +
        (await follow(known)).filter((end) =>
          end instanceof FsError
            ? end.errno === EIO
            : (isFile(end) || isDirectory(end)) && !seen.has(end.ino)
        ).length;
    }
    return missed;
  }
}
