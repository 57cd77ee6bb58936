/**
 * Looks after the files that the agent needs in order to stage, such as its configuration and the
 * targets' credentials. A site may keep them in the volume, so that all nodes share them. If one
 * were released, the agent would wait for itself, so `ReleaseCheck` asks which inodes they are.
 */

import type { Monitor } from "../base/monitor.ts";
import { callHere } from "../../fs/sys/system_calls.ts";
import { placeOf } from "./places.ts";

/**
 * Returns the inode numbers of those `paths` that are on the volume's `device`. The paths are
 * resolved at each call, because an editor or a renewal of keys replaces the files.
 */
export async function inodesOn(device: number, paths: readonly string[]): Promise<Set<number>> {
  const places = await Promise.all(paths.map(placeOf));
  return new Set(places.flatMap((place) => place?.device === device ? place.ino ?? [] : []));
}

/**
 * Explains the wait, if the configuration file is offline. A restore leaves it so. The file is not
 * refused, because an agent that is already running will stage it.
 */
export async function warnIfOffline(path: string, monitor: Monitor): Promise<void> {
  const value = new Uint8Array(1);
  const length = await callHere("getxattr", [path, "scoutfs.offline", value, value.length]);
  if (length !== 1 || String.fromCharCode(value[0]) !== "1") return;
  monitor.log(
    `warning: waiting for ${path}, which is offline. If no agent runs, stage it with ` +
      "a copy of the configuration, which `scoutfs archive recover-config` prints",
  );
}
