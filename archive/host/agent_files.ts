/**
 * Looks after the files that the agent needs in order to stage, such as its configuration and the
 * targets' credentials. A site may keep them in the volume, so that all nodes share them. If one
 * were released, the agent would wait for itself, so `ReleaseCheck` asks which inodes they are.
 */

import type { Monitor } from "../base/monitor.ts";
import type { Config } from "../base/policy/config.ts";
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

async function isOffline(path: string): Promise<boolean> {
  const value = new Uint8Array(1);
  const length = await callHere("getxattr", [path, "scoutfs.offline", value, value.length]);
  return length === 1 && String.fromCharCode(value[0]) === "1";
}

/**
 * Explains the wait, if the configuration file is offline. A restore leaves it so. The file is not
 * refused, because an agent that is already running will stage it.
 */
export async function warnIfOffline(path: string, monitor: Monitor): Promise<void> {
  if (!await isOffline(path)) return;
  monitor.log(
    `warning: waiting for ${path}, which is offline. If no agent runs, stage it with ` +
      "a copy of the configuration, which `scoutfs archive recover-config` prints",
  );
}

/**
 * Names the targets' files that are offline, since the failure of a target would not show that
 * cause. Looks only below the mount point, because other paths may hang.
 */
export async function warnOfOfflineKeys({ mount, policy }: Config, monitor: Monitor) {
  for (const path of policy.agentFiles ?? []) {
    if (!path.startsWith(`${mount}/`) || !await isOffline(path)) continue;
    monitor.log(
      `warning: ${path} is offline, and the agent needs it in order to stage. ` +
        "Stage it with a configuration that names a copy of it outside the volume",
    );
  }
}
