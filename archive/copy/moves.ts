/**
 * Noticing that a directory was moved. That can put all files below it under other rules, and changes
 * none of them. So a directory above a file that was judged keeps the name that it had then.
 */

import type { InodeChange, InodeInfo } from "../../fs/live/volume.ts";
import { type Archive, PREFIX } from "../state/home.ts";
import { changeAll } from "../state/inodes.ts";
import { MOVED } from "../state/queues.ts";

const PLACE = `${PREFIX}place`;

export const hasPlace = ({ xattrs }: InodeInfo): boolean => xattrs.has(PLACE);

/** Records where the directories are, and queues those that were elsewhere. */
export async function notePlaces(archive: Archive, dirs: Iterable<InodeInfo>): Promise<void> {
  if (!archive.policy.rules.some((rule) => rule.usesPath)) return;
  const changes: InodeChange[] = [];
  for (const { ino, links: [link], xattrs, metaSeq } of dirs) {
    const known = xattrs.get(PLACE), place = link ? `${link.parent}/${link.name}` : known;
    if (place === known) continue;
    // A new entry, which a search below the directory that is under way does not remove.
    const queued = known === undefined ? [] : [MOVED.entry(metaSeq)];
    changes.push({ ino, set: [...queued, [PLACE, place!]] });
  }
  await changeAll(archive.volume, changes);
}
