/**
 * Decides for `find --at` and `find --deleted` whether a directory of a restore point is still open
 * to a user. It asks the later restore points, and then the volume, because the directory may have
 * been closed since the newest point.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { ENOTDIR } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { Archive } from "../../stored/state/home.ts";
import { describePresent, isDirectory, isUnlinked } from "../../stored/state/inodes.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { Barriers, type LastState, passes, type Wanted } from "../../transfer/history/barriers.ts";
import type { History, Point } from "../../transfer/history/history.ts";
import { namesOf } from "../../transfer/history/paths.ts";
import { mayList, maySearch, type Viewer } from "./access.ts";

const MOST_CACHED = 10_000;

/** Create one for each question, because it caches its answers. */
export class Today {
  readonly #barriers: Barriers;
  readonly #known = new Map<string, boolean>();
  #era: Promise<number | null> | undefined;

  constructor(
    private readonly archive: Archive,
    private readonly history: History,
    private readonly viewer: Viewer,
  ) {
    this.#barriers = new Barriers(history);
  }

  async admits(point: Point, dir: number, wanted: Wanted): Promise<boolean> {
    if (this.viewer.uid === 0) return true;
    return await this.#remembered(`past ${point.eraNr} ${dir} ${wanted}`, async () => {
      const barriers = this.#barriers.of(point, dir);
      if (!passes(this.viewer, barriers, wanted)) return false;
      for (const one of barriers.own) if (!await this.#isStillOpen(one, wanted)) return false;
      for (const one of barriers.above) if (!await this.#isStillOpen(one, "search")) return false;
      return true;
    });
  }

  async #isStillOpen(state: LastState, wanted: Wanted): Promise<boolean> {
    const { point, record } = state;
    return await this.#remembered(`last ${point.eraNr} ${record.ino} ${wanted}`, async () => {
      const dir = await this.#inVolume(state);
      return dir === undefined || await this.#isOpen(dir, wanted);
    });
  }

  /** Returns the directory as the volume has it, or else the directory that has its last path. */
  async #inVolume({ point, record }: LastState): Promise<InodeInfo | undefined> {
    const { archive: { home, volume }, history } = this;
    const mayLive = point.nr === history.points.newest!.nr &&
      point.era === await (this.#era ??= home.get("era"));
    const same = mayLive ? await this.#directory(record.ino) : undefined;
    if (same !== undefined) return same;
    let ino: number | null = ROOT_INO;
    for (const name of namesOf(history.pathOf(point, record))) {
      ino &&= await volume.lookup({ parent: ino, name }).catch(nullFor(ENOTDIR));
    }
    return ino === null ? undefined : await this.#directory(ino);
  }

  async #directory(ino: number): Promise<InodeInfo | undefined> {
    const all = await describePresent(this.archive.volume, [ino]);
    return all.find((info) => isDirectory(info) && !isUnlinked(info));
  }

  async #isOpen(dir: InodeInfo, wanted: Wanted): Promise<boolean> {
    if (!(wanted === "list" ? mayList : maySearch)(this.viewer, rightsOf(dir))) return false;
    if (dir.ino === ROOT_INO) return true;
    const [{ parent }] = dir.links;
    return await this.#remembered(`live ${parent}`, async () => {
      const above = await this.#directory(parent);
      return above !== undefined && await this.#isOpen(above, "search");
    });
  }

  async #remembered(key: string, decide: () => Promise<boolean>): Promise<boolean> {
    const answer = this.#known.get(key) ?? await decide();
    if (this.#known.size >= MOST_CACHED) this.#known.clear();
    this.#known.set(key, answer);
    return answer;
  }
}
