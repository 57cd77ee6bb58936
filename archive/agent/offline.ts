/**
 * Offline files that the archive cannot bring back, found without a scan of the volume.
 *
 * A file goes offline or loses its stamp by a change of its inode. So the keeper follows the meta_seq
 * index and queues the files that it finds without a stamp (verify/following.ts), and `status` reads
 * that queue and the rest of the index. Files whose pack has no record or no good copy are found from
 * the pack.
 */

import type { InodeInfo, Position } from "../../fs/live/volume.ts";
import { Copies } from "../copies/copies.ts";
import { nameOf, subjectsOf } from "../copies/survey.ts";
import { isOffline } from "../verify/following.ts";
import { safetyOf } from "../copies/safety.ts";
import type { Archive } from "../state/home.ts";
import type { OfflineCursor } from "../state/home_values.ts";
import { describeReadable } from "../state/inodes.ts";
import { FOREVER, UNSTAMPED } from "../state/queues.ts";
import { packTag } from "../state/stamp.ts";

/** Inodes that `status` looks at in each of its two searches, and files that it counts and names. */
const MAX_LOOKED_AT = 1_000_000;
const MAX_COUNTED = 100_000;
const MAX_NAMED = 100;

export interface OfflineStatus {
  /** Whether files are offline, or have been. */
  readonly isUsed: boolean;
  /** Files that have no stamp, or whose pack has no record or no good copy. */
  readonly withoutCopy: number;
  readonly named: string[];
  /** Not all files were looked at. */
  readonly isPartial: boolean;
}

async function* inodesOf(walk: AsyncIterable<Position[]>): AsyncIterable<number[]> {
  for await (const entries of walk) yield entries.map(({ ino }) => ino);
}

/** Changes nothing. */
export class OfflineSearch {
  readonly #found = new Set<number>();
  readonly #named: string[] = [];
  #isUsed: boolean;
  #isPartial = false;

  constructor(private readonly archive: Archive, private readonly cursor: OfflineCursor) {
    this.#isUsed = cursor.hasOffline;
  }

  get status(): OfflineStatus {
    const withoutCopy = this.#found.size;
    return { isUsed: this.#isUsed, withoutCopy, named: this.#named, isPartial: this.#isPartial };
  }

  /** Searches the inodes behind the cursor, and shows each to `see`. Returns whether that was all. */
  amongChanged(see: (info: InodeInfo) => Promise<unknown>): Promise<boolean> {
    const walk = this.archive.volume.walk("meta_seq", this.cursor.next, FOREVER);
    return this.#search(inodesOf(walk), see);
  }

  /** Searches the keeper's queue, and the files of packs that have no record or no good copy. */
  async amongSuspects(packs: AsyncIterable<string>): Promise<void> {
    const { volume } = this.archive;
    async function* suspects() {
      yield* inodesOf(UNSTAMPED.walk(volume, FOREVER));
      for await (const pack of packs) yield* volume.search(packTag(pack));
    }
    await this.#search(suspects());
  }

  async #search(batches: AsyncIterable<number[]>, see?: (info: InodeInfo) => Promise<unknown>) {
    let lookedAt = 0;
    for await (const inos of batches) {
      if (lookedAt >= MAX_LOOKED_AT || this.#found.size >= MAX_COUNTED) {
        this.#isPartial = true;
        return false;
      }
      lookedAt += inos.length;
      this.archive.signal.throwIfAborted();
      const infos = await describeReadable(this.archive.volume, inos);
      if (see) { for (const info of infos) await see(info); }
      await this.#check(infos.filter(isOffline));
    }
    return true;
  }

  async #check(offline: readonly InodeInfo[]): Promise<void> {
    if (offline.length === 0) return;
    const { archive } = this, copies = await Copies.of(archive), lacking: InodeInfo[] = [];
    this.#isUsed = true;
    for (const info of offline) {
      // No rule changes whether a file is lost, so its path is not traced.
      const { level } = await safetyOf(copies, { info, paths: [], verdict: null, stamp: null });
      if (level === "lost") lacking.push(info);
    }
    for (const file of (await subjectsOf(archive, lacking)).files) {
      // A restore builds files in the archive's own directory, and stamps them there.
      if (file.paths.length === 0 && file.verdict !== null) continue;
      const isNew = !this.#found.has(file.info.ino);
      if (isNew && this.#named.length < MAX_NAMED) this.#named.push(nameOf(file));
      this.#found.add(file.info.ino);
    }
  }
}
