/**
 * Targets that were adopted with a history of earlier volumes which no `restore --all` has read since.
 *
 * Invariants:
 * - The mark is the target's. It outlasts a restore during which the configuration lacks that target.
 * - A point that is not partial names only targets that are owned and were read. So a restore can tell
 *   from the targets alone what earlier restores have not seen (history/late_history.ts).
 */

import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Archive, Home } from "./home.ts";

/** In place of the checksum of a listing, which a finished restore sets. */
const UNREAD = "";

export const markUnread = (home: Home, id: string): Promise<void> =>
  home.set(`restored.${id}`, UNREAD);

const isUnread = async (home: Home, id: string): Promise<boolean> =>
  await home.get(`restored.${id}`) === UNREAD;

/** Whether the target can hold nothing that this volume has neither written nor restored. */
export const isAccountedFor = async (home: Home, id: string): Promise<boolean> =>
  await home.get(`claim.${id}`) !== null && !await isUnread(home, id);

/** The names of the configured ones. */
async function unreadTargets(
  { home, targets }: Pick<Archive, "home" | "targets">,
): Promise<string[]> {
  const names: string[] = [];
  for (const [name, id] of await home.targetIds(targets.keys())) {
    if (await isUnread(home, id)) names.push(name);
  }
  return names;
}

/** Whether the archive may have files that the volume lacks. Nothing may be taken for garbage then. */
export const isRestoreDue = async (archive: Pick<Archive, "home" | "targets">): Promise<boolean> =>
  await archive.home.get("partial") === true || (await unreadTargets(archive)).length > 0;

/** On a target that was read, the history of an unread one would pass for restored. */
export async function requireMayMix(
  archive: Archive,
  from: string,
  to: Iterable<string>,
): Promise<void> {
  const unread = await unreadTargets(archive);
  if (!unread.includes(from) || [...to].every((name) => unread.includes(name))) return;
  const why = `target ${from} may have files that this volume lacks`;
  throw new FsError(EINVAL, `${why}: run \`scoutfs archive restore --all\` first`);
}
