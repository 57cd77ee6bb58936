/**
 * Files that a repair by `fsck` has dropped, as Home's `dropped`. Restore points show them as deleted,
 * but nobody meant that.
 *
 * Invariant: from such a repair until its files are restored or given up, nothing expires. That holds
 * also before anybody has looked which files they are (restore/dropped.ts).
 */

import type { DamageRecord } from "../../../format/damage_record.ts";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Archive } from "./home.ts";
import type { Dropped } from "./home_values.ts";

export const DROPPED_ADVICE = "run `scoutfs archive restore --dropped`";

export const NONE_DROPPED: Dropped = { seen: 0, repairs: [], inodes: [], files: 0, named: [] };

export interface DroppedState {
  readonly dropped: Dropped;
  /** The time of a later repair, whose losses are not known yet. */
  readonly unseen: number | null;
}

export async function droppedState(
  { home }: Archive,
  record: DamageRecord | null,
): Promise<DroppedState> {
  const dropped = await home.get("dropped") ?? NONE_DROPPED;
  const at = record?.lossyRepairAt ?? 0;
  return { dropped, unseen: at === 0 || at === dropped.seen ? null : at };
}

/** They are back, or given up. `seen`: the last repair that this was said of. */
export async function settleDropped({ home, volume }: Archive, seen: number): Promise<void> {
  await home.set("dropped", { ...NONE_DROPPED, seen });
  await volume.sync();
}

/** `consequence`: what is not done for that reason. */
export function requireNoneDropped({ files }: Dropped, consequence: string): void {
  if (files === 0) return;
  const advice =
    `${DROPPED_ADVICE}, or \`scoutfs archive reclaim --give-up-dropped\` to do without them`;
  throw new FsError(EINVAL, `${droppedText(files)}, so ${consequence}: ${advice}`);
}

export const droppedText = (files: number): string =>
  `fsck has dropped ${files} archived ${files === 1 ? "file" : "files"}`;
