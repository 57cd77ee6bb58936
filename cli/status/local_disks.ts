/** The directories of this host that mounts write to. A mount outlives their failure, but a new one needs them. */

import { accessSync, constants, statfsSync } from "node:fs";
import { EROFS } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { errnoOfFailure } from "../terminal/output.ts";

function faultOf(dir: string): string | null {
  try {
    const { blocks, bfree, files, ffree } = statfsSync(dir);
    if ((blocks > 0 && bfree === 0) || (files > 0 && ffree === 0)) return "full";
    accessSync(dir, constants.W_OK);
    return null;
  } catch (e) {
    // A mount makes a missing directory, and may have more rights than who asks.
    return errnoOfFailure(e) === EROFS ? "read-only" : null;
  }
}

export const localDiskProblems = (): string[] =>
  [runtimeDir(), stateDir()].flatMap((dir) => {
    const fault = faultOf(dir);
    return fault === null
      ? []
      : `the filesystem of ${
        printable(dir)
      } is ${fault}, so mounts cannot keep their records there`;
  });
