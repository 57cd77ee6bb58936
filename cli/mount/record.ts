/** Writing and removing the records of mounts (fs/live/mount_records.ts); waiting for one to end. */

import { EBUSY } from "../../format/errno.ts";
import { errnoOf, FsError } from "../../fs/io/errors.ts";
import {
  allRecords,
  liveRecords,
  type MountRecord,
  placesOf,
  recordsDir,
} from "../../fs/live/mount_records.ts";
import { isRunning } from "../../fs/sys/host_record.ts";
import { controlDir } from "./control_tree.ts";
import { nodeRecords, removeNodeRecord } from "./node_record.ts";
import { describeHolders } from "./holders.ts";
import { removeIfThere, writeJsonFile } from "../../fs/sys/json_files.ts";
import { pause } from "../../fs/sys/pause.ts";

/** How long a mount waits for an earlier mount of its devices that is about to end. */
const ENDING_MS = 60_000;
/** After this one that waits for the cluster is asked to make room. */
const PATIENCE_MS = 1_000;
const REMOVAL_TRIES = 10;

export function writeRecord(runtimeDir: string, record: MountRecord): void {
  writeJsonFile(recordsDir(runtimeDir), record.name, record);
}

export function removeRecord(runtimeDir: string, name: string): void {
  removeIfThere(`${recordsDir(runtimeDir)}/${name}.json`);
}

/**
 * The mount's directory of control files (interfaces §4), fence requests among them. A thread that
 * was just terminated may still finish writing one.
 */
export function removeControlTree(runtimeDir: string, name: string): void {
  for (let tries = 1;; tries++) {
    try {
      return removeIfThere(controlDir(runtimeDir, name));
    } catch (e) {
      if ((e as { code?: string }).code !== "ENOTEMPTY" || tries === REMOVAL_TRIES) throw e;
    }
  }
}

/** Removes what mounts that were killed left in the runtime directory. */
export function sweepDead(runtimeDir: string): void {
  for (const { name, pid } of allRecords(runtimeDir)) {
    if (isRunning(pid)) continue;
    removeRecord(runtimeDir, name);
    removeControlTree(runtimeDir, name);
  }
  for (const { name, pid } of nodeRecords(runtimeDir)) {
    if (!isRunning(pid)) removeNodeRecord(runtimeDir, name);
  }
}

/** How: docs/filesystem/cluster.md. */
const SECOND_NODE = "for a second node on this host, give each node loop devices of its own";

/**
 * Runs `open`, which fails with EBUSY while the device is used. An earlier mount of it on this host
 * that is unmounted already, but still commits or leaves the cluster, is waited for, and asked to
 * make room if that takes long; any other user is an error at once, with the mount that has it if it
 * is one of ours.
 */
export async function openWhenFree<T>(
  runtimeDir: string,
  path: string,
  open: () => T,
): Promise<T> {
  const begun = performance.now();
  let asked = false;
  for (;;) {
    try {
      return open();
    } catch (e) {
      if (errnoOf(e) !== EBUSY) throw e;
      const user = liveRecords(runtimeDir).find((r) => r.meta === path || r.data === path);
      // One that ended between the attempt and this look has freed it, and took its record away
      // then.
      if (user === undefined) return open();
      const waited = performance.now() - begun;
      const why = await stillInUse(user);
      if (why !== null || waited > ENDING_MS) {
        const what = why ?? `unmounted from ${user.mountpoint}, but not yet given up`;
        const advice = placesOf(user).length > 0 ? `; ${SECOND_NODE}` : "";
        throw new FsError(EBUSY, `${path}: in use: ${what} by process ${user.pid}${advice}`);
      }
      if (waited > PATIENCE_MS && !asked && (user.phase ?? "committed") === "committed") {
        asked = true;
        askToEnd(user.pid);
      }
      await pause(user.phase === "serving" ? 200 : 20);
    }
  }
}

/** Who still uses a mount; null when it is seen nowhere, and so about to end. */
export async function stillInUse(record: MountRecord): Promise<string | null> {
  const [place] = placesOf(record), { device, source, phase } = record;
  if (place !== undefined) return `mounted at ${place.target}`;
  if (phase !== "serving" || device === undefined || source === undefined) return null;
  const holders = await describeHolders({ device, source });
  return holders === "" ? null : `unmounted here${holders}; served`;
}

/** At SIGTERM it would first give the other hosts time to shut down. */
function askToEnd(pid: number): void {
  try {
    Deno.kill(pid, "SIGINT");
  } catch (e) {
    if (!(e instanceof Deno.errors.NotFound)) throw e; // It has ended meanwhile.
  }
}

/** Of mount options, those that nobody may believe in force when they are not. */
export const safeguardsOf = (words: readonly string[]): string[] =>
  words.filter((word) =>
    /^(allow_from=|cluster_key=|fence=|fence_run=|archive_root_only$)/.test(word)
  );
