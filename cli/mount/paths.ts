/** The check that a mount point covers none of the host's own directories. */

import { EINVAL, strerror } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { errnoOfFailure } from "../terminal/output.ts";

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

/** Throws an FsError that names `dir`, which the runtime's errors do not always do. */
export function writingTo(dir: string, write: () => void): void {
  try {
    write();
  } catch (e) {
    const errno = errnoOfFailure(e);
    if (errno === undefined) throw e;
    throw new FsError(errno, `cannot keep the mount's records in ${dir}: ${strerror(errno)}`);
  }
}
