/**
 * Guards the paths that a mount needs outside its volume: the runtime and state directories, in
 * which it keeps its log and its records, and its fence command.
 */

import { normalize } from "node:path";
import { EINVAL, strerror } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { errnoOfFailure } from "../terminal/output.ts";

/**
 * Refuses a mount point that would cover one of these directories. The mount would wait for itself
 * whenever it wrote its log or records.
 */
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

/**
 * Runs `write`, and rethrows a failure as an FsError that names `dir`. The runtime's errors do not
 * always name the path.
 */
export function writingTo(dir: string, write: () => void): void {
  try {
    write();
  } catch (e) {
    const errno = errnoOfFailure(e);
    if (errno === undefined) throw e;
    throw new FsError(errno, `cannot keep the mount's records in ${dir}: ${strerror(errno)}`);
  }
}

/** Whether a path lies below the mount point, as it is written or through a link. */
export function liesBelow(path: string, mountpoint: string): boolean {
  // `resolve` would throw in a working directory whose name is not UTF-8.
  const dirs = [normalize(mountpoint), realPath(mountpoint)].map((dir) => dir.replace(/\/?$/, "/"));
  return dirs.some((dir) => path.startsWith(dir) || realPath(path).startsWith(dir));
}

/** Refuses a fence command in the volume, which is blocked until that command has run. */
export function checkFenceOutside(fenceRun: string, mountpoint: string): void {
  if (fenceRun === "" || !liesBelow(normalize(fenceRun), mountpoint)) return;
  throw new FsError(
    EINVAL,
    `fence_run ${fenceRun}: lies in the volume, which is blocked while a host needs fencing: ` +
      "move it, for example to /etc/scoutfs",
  );
}
