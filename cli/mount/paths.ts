/** The check that a mount point covers none of the host's own directories. */

import { EINVAL } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { realPath } from "../../fs/sys/paths.ts";

/** A mount over its own log or records would wait for itself whenever it writes them. */
export function checkNotCovered(mountpoint: string): void {
  const below = realPath(mountpoint).replace(/\/?$/, "/");
  const dirs = { SCOUTFS_RUNTIME_DIR: runtimeDir(), SCOUTFS_STATE_DIR: stateDir() };
  for (const [variable, dir] of Object.entries(dirs)) {
    if (!`${realPath(dir)}/`.startsWith(below)) continue;
    throw new FsError(
      EINVAL,
      `mount point ${mountpoint}: would cover ${dir}, which the mount needs; set ${variable}`,
    );
  }
}
