/**
 * Finds out, for `status`, whether users have changed the volume since the newest restore point.
 * While no agent runs, nothing else shows that renames and deletions go unrecorded. The search ends
 * at the first such change.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { MAX_COUNTED } from "../../stored/copies/survey.ts";
import { changesFrom } from "../../stored/state/changes.ts";
import type { Archive } from "../../stored/state/home.ts";
import { describeReadable, millisecondsOf } from "../../stored/state/inodes.ts";
import { FOREVER } from "../../stored/state/queues.ts";

/** Returns a test for whether an inode lies in `.archive`, which changes without any user. */
function homeTest({ volume, home }: Archive) {
  const known = new Map([[home.ino, true], [ROOT_INO, false]]);
  return async function isInHome({ ino, links: [link] }: InodeInfo): Promise<boolean> {
    // An inode without a name does not count. The directory that has lost the name does.
    if (known.has(ino) || link === undefined) return known.get(ino) ?? true;
    if (!known.has(link.parent)) {
      const [parent] = await describeReadable(volume, [link.parent]);
      known.set(ino, false); // Ends a cycle, which names that were read at different times can form.
      known.set(link.parent, parent !== undefined && await isInHome(parent));
      known.delete(ino);
    }
    return known.get(link.parent)!;
  };
}

/**
 * Returns the time of the newest restore point if the volume has changed since, and otherwise null.
 * Before the first point, the archive's beginning takes the place of that time.
 */
export async function unrecordedSince(archive: Archive, newestPoint: number | null) {
  const { home, policy } = archive, era = await home.get("era"), isInHome = homeTest(archive);
  let seq = -1, seen = 0;
  for (const id of (await home.targetIds(policy.catalog.targets)).values()) {
    const tip = await home.get(`chain.${id}`);
    if (tip?.era === era) seq = Math.max(seq, tip.seq);
  }
  // Go by the ctime too, because reading a file also moves it in meta_seq.
  const isNew = ({ ino, ctime }: InodeInfo) =>
    newestPoint === null ? ino !== ROOT_INO : millisecondsOf(ctime) >= newestPoint;
  for await (const { infos } of changesFrom(archive, { seq: seq + 1, ino: 0 }, FOREVER)) {
    for (const info of infos) {
      if (++seen > MAX_COUNTED || isNew(info) && !await isInHome(info)) return newestPoint ?? era;
    }
  }
  return null;
}
