/**
 * Walks the files and directories that an ordinary user names, for `status` and `stage`. The walk
 * needs neither the configuration nor keys, which such a user does not have.
 *
 * Invariant: every access uses a descriptor that the user's own process has opened, so the kernel
 * decides what the user may see.
 */

import { Slots } from "../../base/slots.ts";
import { HOME_NAME } from "../../../format/archive_names.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import { ROOT_INO } from "../../../format/constants.ts";
import { EINVAL, ENOSYS, ENOTTY, EOPNOTSUPP } from "../../../format/errno.ts";
import { O_NOFOLLOW, O_PATH } from "../../../format/linux.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import { type LiveFile, openFile, type StatMore } from "../../../fs/live/file.ts";
import { entriesOf } from "../../../fs/live/names.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import { O_RDONLY } from "../../../fs/sys/libc.ts";
import type { CommandContext } from "../context.ts";
import { needsRecursive } from "../paths.ts";

export type Info = Stat & Omit<StatMore, "crtime">;

export interface UserWalk {
  readonly report: CommandContext;
  readonly recursive: boolean;
  readonly slots: Slots;
  use(file: LiveFile, info: Info): Promise<void>;
}

/** Calls `walk.use` if `path` is a regular file. Returns true for a directory to descend into. */
async function visit(walk: UserWalk, path: string, isNamed: boolean): Promise<boolean> {
  await using found = await openFile(path, { flags: O_PATH | (isNamed ? 0 : O_NOFOLLOW) });
  const stat = await found.stat();
  if (!isFile(stat) && !isDirectory(stat)) {
    if (isNamed) walk.report.note(`${path}: not a regular file, skipped`);
    return false;
  }
  await using file = await found.reopen(O_RDONLY);
  const more = await file.statMore().catch(nullFor(ENOTTY, EINVAL, ENOSYS, EOPNOTSUPP));
  if (more === null) throw new FsError(EINVAL, `'${path}' is not in a ScoutFS volume`);
  if (isFile(stat)) await walk.use(file, { ...more, ...stat });
  else if (!walk.recursive && isNamed) throw needsRecursive(path);
  return isDirectory(stat) && walk.recursive;
}

export async function visitAll(
  walk: UserWalk,
  paths: readonly string[],
  areNamed = true,
): Promise<void> {
  const { report, slots } = walk, dirs: string[] = [];
  await Promise.all(paths.map((path) =>
    report.attempt(async () => {
      if (await slots.run(() => visit(walk, path, areNamed))) dirs.push(path);
    })
  ));
  for (const path of dirs) await report.attempt(() => descend(walk, path));
}

async function descend(walk: UserWalk, path: string): Promise<void> {
  await using dir = await openFile(path);
  const ours = (await dir.stat()).ino === ROOT_INO ? HOME_NAME : null;
  for await (const entries of entriesOf(dir)) {
    await visitAll(
      walk,
      entries.filter(({ name }) => name !== ours).map(({ name }) =>
        `${path.replace(/\/+$/, "")}/${name}`
      ),
      false,
    );
  }
}
