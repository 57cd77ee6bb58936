/**
 * Reads the rights of the directories above a path of this host. They can shut users out of a whole
 * volume, source or destination.
 */

import { dirname } from "node:path";
import { EACCES, ENOENT, EOPNOTSUPP } from "../../format/errno.ts";
import { O_PATH } from "../../format/linux.ts";
import { nullFor } from "../../fs/io/errors.ts";
import type { Descriptor } from "../../fs/live/descriptor.ts";
import { openFile } from "../../fs/live/file.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { ACCESS_ACL } from "../stored/catalog/record.ts";
import type { Line } from "../stored/state/exposure.ts";
import { aclText, type Rights } from "../stored/state/rights.ts";

type Open = (path: string, flags: number) => Promise<Descriptor>;

export async function rightsAt(inode: Descriptor): Promise<Rights> {
  const { mode, uid, gid } = await inode.stat();
  const acl = aclText(await inode.getXattr(ACCESS_ACL).catch(nullFor(EOPNOTSUPP)) ?? "");
  return { mode, uid, gid, acl };
}

/**
 * Returns the line of the directory that holds `real`, a path without symbolic links. It leaves out
 * the directories that do not exist, and those below one that is closed to this process.
 */
export async function lineAbove(
  real: string,
  open: Open = (path, flags) => openFile(path, { flags, blocking: true }),
): Promise<Line> {
  const line: Rights[] = [];
  for (let path = real; path !== "/";) {
    await using dir = await open(path = dirname(path), O_PATH).catch(nullFor(ENOENT, EACCES));
    if (dir !== null) line.unshift(await rightsAt(dir));
  }
  return line;
}

/** Works like `lineAbove`, but does not call the volume, which may hang or be gone. */
export const lineAboveVolume = (mount: string): Promise<Line> =>
  lineAbove(`${realPath(dirname(mount))}/volume`);
