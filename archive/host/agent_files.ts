/**
 * Looks after the files that the agent needs in order to stage, such as its configuration and the
 * targets' credentials. A site may keep them in the volume, so that all nodes share them. If one
 * were released, the agent would wait for itself, so `ReleaseCheck` asks which inodes they are.
 */

import type { Monitor } from "../base/monitor.ts";
import type { Config } from "../base/policy/config.ts";
import { isWithin } from "../transfer/history/paths.ts";
import { EAGAIN, EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { callHere } from "../../fs/sys/system_calls.ts";
import { placeOf } from "./places.ts";

/** Finds the inodes of the agent's files in the volume that is mounted at `mount`. */
export class AgentFiles {
  /** The last answer for each path: its inode in the volume, or null if it led to none there. */
  readonly #lastSeen = new Map<string, number | null>();

  constructor(private readonly mount: string, private readonly device: number) {}

  /**
   * Returns the inode numbers of those `paths` that lead into the volume. The paths are resolved at
   * each call, because an editor or a renewal of keys replaces the files. A path whose lookup stalls
   * or fails keeps its last answer, so that one stuck file does not stop the releasing. Throws if
   * such a path is below the mount point and has never answered, since it could name any file.
   */
  async inodesAmong(paths: readonly string[]): Promise<Set<number>> {
    const inos = await Promise.all(paths.map((path) => this.#inodeOf(path)));
    return new Set(inos.filter((ino) => ino !== null));
  }

  async #inodeOf(path: string): Promise<number | null> {
    const place = await placeOf(path);
    if (place !== null && place.failure === null) {
      this.#lastSeen.set(path, place.device === this.device ? place.ino : null);
    } else if (!this.#lastSeen.has(path) && isWithin(path, this.mount)) {
      const why = place?.failure ?? "it does not answer";
      throw new FsError(
        place ? EIO : EAGAIN,
        `the agent needs ${path}, and cannot find it: ${why}`,
      );
    }
    return this.#lastSeen.get(path) ?? null;
  }
}

async function isOffline(path: string): Promise<boolean> {
  const value = new Uint8Array(1);
  const length = await callHere("getxattr", [path, "scoutfs.offline", value, value.length]);
  return length === 1 && String.fromCharCode(value[0]) === "1";
}

/** Whether standard error is a file with offline data. */
export const isLogOffline = (): Promise<boolean> => isOffline("/proc/self/fd/2");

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
 * Warns of each offline file that the agent needs, since a target would only report a timeout.
 * Skips the paths that lie or lead outside the volume, because those may hang.
 */
export async function warnOfOfflineKeys(
  { mount, policy }: Config,
  device: number,
  monitor: Monitor,
) {
  for (const path of policy.agentFiles ?? []) {
    const isInVolume = isWithin(path, mount) && (await placeOf(path))?.device === device;
    if (!isInVolume || !await isOffline(path)) continue;
    monitor.log(
      `warning: ${path} is offline, and the agent needs it in order to stage. ` +
        "Stage it with a configuration that names a copy of it outside the volume",
    );
  }
}
