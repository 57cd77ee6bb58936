/**
 * The record of a running mount: who serves what where, for people, tools and later mounts of the
 * same images. One JSON file per mount below the runtime directory, removed at its end.
 */

import { EBUSY, EINVAL } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { errnoOf, FsError } from "../../fs/io/errors.ts";
import { isMountOf, mountAt, type MountEntry, mountTable } from "../../fs/sys/mount_table.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { isRunning } from "../../net/fencing/host_record.ts";
import { controlDir } from "./control_tree.ts";
import { describeHolders } from "./holders.ts";
import { readJsonFiles, removeIfThere, writeJsonFile } from "./json_files.ts";
import { pause } from "./pause.ts";

/** The kernel has the filesystem; it has let go; the last commit is durable. */
export type Phase = "serving" | "unmounted" | "committed";

export interface MountRecord {
  /** f.FFFFFF.r.RRRRRR */
  readonly name: string;
  readonly pid: number;
  /** In which `pid` counts; older versions do not say. */
  readonly pidNamespace?: string;
  /** Absolute paths. */
  readonly meta: string;
  readonly data: string;
  readonly mountpoint: string;
  /** As the table of mounts has them. Records of older versions lack these two, and `phase`. */
  readonly device?: string;
  readonly source?: string;
  readonly phase?: Phase;
  /** Its options that protect the volume, as they were written. */
  readonly safeguards?: readonly string[];
  readonly fsid: string;
  readonly rid: string;
}

/** How long a mount waits for an earlier mount of its devices that is about to end. */
const ENDING_MS = 60_000;
/** After this one that waits for the cluster is asked to make room. */
const PATIENCE_MS = 1_000;

const dirOf = (runtimeDir: string) => `${runtimeDir}/mounts`;

export function writeRecord(runtimeDir: string, record: MountRecord): void {
  writeJsonFile(dirOf(runtimeDir), record.name, record);
}

export function removeRecord(runtimeDir: string, name: string): void {
  removeIfThere(`${dirOf(runtimeDir)}/${name}.json`);
}

/** The mount's directory of control files (interfaces §4), fence requests among them. */
export function removeControlTree(runtimeDir: string, name: string): void {
  removeIfThere(controlDir(runtimeDir, name));
}

/** The records of mounts whose process is alive. */
export function liveRecords(runtimeDir: string): MountRecord[] {
  return allRecords(runtimeDir).filter((r) => isRunning(r.pid));
}

/** Removes what mounts that were killed left in the runtime directory. */
export function sweepDead(runtimeDir: string): void {
  for (const { name, pid } of allRecords(runtimeDir)) {
    if (isRunning(pid)) continue;
    removeRecord(runtimeDir, name);
    removeControlTree(runtimeDir, name);
  }
}

export const pidNamespace = (): string => Deno.readLinkSync("/proc/self/ns/pid");

/** Of our pid namespace: the pid in any other record would name the wrong process. */
function allRecords(runtimeDir: string): MountRecord[] {
  return readJsonFiles<MountRecord>(dirOf(runtimeDir)).filter((r) =>
    r.pidNamespace === undefined || r.pidNamespace === pidNamespace()
  );
}

/** Is this entry of the table of mounts served by that mount? */
function serves({ device, source, phase, mountpoint }: MountRecord, entry: MountEntry): boolean {
  if (device === undefined || source === undefined) return entry.target === mountpoint;
  return phase === "serving" && isMountOf(entry, { device, source });
}

/** Where a mount is seen in our namespace. */
export const placesOf = (record: MountRecord): MountEntry[] =>
  mountTable().filter((entry) => serves(record, entry));

/** What is mounted at a path as somebody typed it; EINVAL unless it is ours, alive or dead. */
export function scoutfsAt(given: string): MountEntry {
  // With a slash at its end the path of a dead mount cannot be resolved.
  const entry = mountAt(realPath(given.replace(/(?<=.)\/+$/, "")));
  if (entry?.type.endsWith(".scoutfs")) return entry;
  throw new FsError(EINVAL, `${printable(given)}: no ScoutFS volume is mounted there`);
}

/** The mount that serves the mount point `path`, which is absolute and without symbolic links. */
export function recordAt(runtimeDir: string, path: string): MountRecord | undefined {
  const entry = mountAt(path);
  return entry && liveRecords(runtimeDir).find((record) => serves(record, entry));
}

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
        throw new FsError(EBUSY, `${path}: in use: ${what} by process ${user.pid}`);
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

function askToEnd(pid: number): void {
  try {
    Deno.kill(pid, "SIGTERM");
  } catch (e) {
    if (!(e instanceof Deno.errors.NotFound)) throw e; // It has ended meanwhile.
  }
}

/** Of mount options, those that nobody may believe in force when they are not. */
export const safeguardsOf = (words: readonly string[]): string[] =>
  words.filter((word) => /^(allow_from=|fence_run=|archive_root_only$)/.test(word));
