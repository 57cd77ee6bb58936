/** The directories of this host that mounts write to. A mount outlives their failure, but a new one needs them. */

import { statfsSync } from "node:fs";
import { printable } from "../../format/text.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { exists, isOnReadOnlyMount } from "../../fs/sys/paths.ts";

function faultOf(dir: string): string | null {
  if (!exists(dir)) return null; // A mount makes it.
  if (isOnReadOnlyMount(dir)) return "read-only";
  // On ext4 even root never gets the last free blocks, so those count that anybody can have.
  const { blocks, bavail, files, ffree } = statfsSync(dir);
  return (blocks > 0 && bavail === 0) || (files > 0 && ffree === 0) ? "full" : null;
}

export const localDiskProblems = (): string[] =>
  [runtimeDir(), stateDir()].flatMap((dir) => {
    const fault = faultOf(dir);
    return fault === null
      ? []
      : `the filesystem of ${printable(dir)} is ${fault}, and mounts keep their records there`;
  });
