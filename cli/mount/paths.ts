/** Where mounts of this host keep what outlives or describes a process. */

import { EINVAL } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { realPath } from "../../fs/sys/paths.ts";

/** Control files, fence requests, records of running mounts, the log: gone after a reboot. */
export function runtimeDir(): string {
  return Deno.env.get("SCOUTFS_RUNTIME_DIR") ?? "/run/scoutfs";
}

/** Proofs of death (fs/sys/host_record.ts): must survive a reboot. */
export function stateDir(): string {
  return Deno.env.get("SCOUTFS_STATE_DIR") ?? "/var/lib/scoutfs";
}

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
