/**
 * Notes why a service's mount could not start or has broken off, so that `scoutfs status` can name
 * the cause. The error also goes to the log, where it is easily missed.
 */

import { createHash } from "node:crypto";
import { isAbsolute, resolve } from "node:path";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { readJsonFiles, removeIfThere, writeJsonFile } from "../../fs/sys/json_files.ts";

interface FailureNote {
  readonly mountpoint: string;
  readonly why: string;
}

const dirOfNotes = (): string => `${runtimeDir()}/failures`;

/** Avoids the runtime's own `cwd`, which fails in a directory whose name is not UTF-8. */
const absolute = (path: string): string =>
  resolve("/", isAbsolute(path) ? "" : realPath("."), path);

/** Replaces the mount point's note, or removes it if `why` is null. */
export function noteFailure(path: string, why: string | null): void {
  const mountpoint = absolute(path), name = createHash("sha1").update(mountpoint).digest("hex");
  try {
    if (why === null) removeIfThere(`${dirOfNotes()}/${name}.json`);
    else writeJsonFile(dirOfNotes(), name, { mountpoint, why } satisfies FailureNote);
  } catch (e) {
    // The runtime directory is full or read-only, which `scoutfs status` sees for itself.
    if (!(e instanceof Error && "code" in e)) throw e;
  }
}

export const lastFailureAt = (path: string): string | undefined =>
  readJsonFiles<FailureNote>(dirOfNotes()).find(({ mountpoint }) => mountpoint === absolute(path))
    ?.why;
