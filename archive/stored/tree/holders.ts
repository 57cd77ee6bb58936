/**
 * Classifies the space on the data device by its *holder*: the reason why the blocks are allocated
 * and have not been released. The holder is derived from the file's inode alone. The tree index
 * totals the holders for `status --space`.
 *
 * Invariant: `holdingsOf` assigns each allocated byte of a file to exactly one holder.
 */

import type { InodeInfo } from "../../../fs/live/volume.ts";
import { isDamaged } from "../state/damage.ts";
import { isUnlinked } from "../state/inodes.ts";
import { originOf } from "../state/origin.ts";
import { HELD, RELEASABLE } from "../state/queues.ts";

/**
 * All holders. The index stores a holder as its position in this list. docs/archive/space.md says
 * how to free each holder's space.
 */
export const HOLDERS = [
  "no_copies",
  "uncopied",
  "copied",
  "pinned",
  "kept_by_rule",
  "damaged",
  "unlinked",
  "archive",
  "unwritten",
  "behind_end",
  "open_for_writing",
] as const;
export type SpaceHolder = typeof HOLDERS[number];

/**
 * The holders to which all of a file's space is assigned. For other holders, preallocated blocks
 * are counted separately.
 */
const OF_WHOLE_FILES: readonly SpaceHolder[] = ["unlinked", "archive", "open_for_writing"];

/** The columns of an entry that describe its use of the data device. Sizes are in bytes. */
export interface Space {
  readonly allocated: number;
  /** The bytes of `allocated` that are preallocated within the file's size. */
  readonly unwritten: number;
  /** The bytes of `allocated` that lie beyond the end of the file. */
  readonly behindEnd: number;
  /** The holder of the file's data, as an index into `HOLDERS`. */
  readonly holder: number;
}

/**
 * Returns the holder of a file's data. The file's rule and pins are not looked up, because that
 * would need the directories above it. They are inferred from the queues into which the keeper has
 * put the file. So the result can be wrong, and status/space_status.ts corrects it. For example:
 * - A file that still waits for a copy counts as `no_copies`, unless it is to be copied from an
 *   import's source.
 * - A pinned file counts as `copied` until a release has examined it.
 */
export function holderOf(info: InodeInfo, hasCopy: boolean): SpaceHolder {
  if (isUnlinked(info)) return "unlinked";
  if (isDamaged(info)) return "damaged";
  if (!hasCopy) return originOf(info) === null ? "no_copies" : "uncopied";
  return RELEASABLE.has(info) ? "copied" : HELD.has(info) ? "pinned" : "kept_by_rule";
}

export function holdingsOf(space: Space): [SpaceHolder, bytes: number][] {
  const { allocated, unwritten, behindEnd } = space, holder = HOLDERS[space.holder];
  const all: [SpaceHolder, number][] = OF_WHOLE_FILES.includes(holder) ? [[holder, allocated]] : [
    [holder, allocated - unwritten - behindEnd],
    ["unwritten", unwritten],
    ["behind_end", behindEnd],
  ];
  return all.filter(([, bytes]) => bytes > 0);
}

/**
 * Returns the bytes beyond a file's end, if a mount may have preallocated them for a writer without
 * being asked. Otherwise returns 0. A mount never preallocates more than the file already has
 * (items-and-operations §14.4).
 */
export const speculativeOf = ({ allocated, unwritten, behindEnd, holder }: Space): number =>
  HOLDERS[holder] !== "unlinked" && 2 * behindEnd <= allocated - unwritten ? behindEnd : 0;

/** The size test of `speculativeOf`, in SQL. */
export const IS_SPECULATIVE = "2 * behindEnd <= allocated - unwritten";
