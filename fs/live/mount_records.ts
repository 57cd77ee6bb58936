/**
 * The record of a running mount: who serves what where, for people, tools and later mounts of the
 * same images. One JSON file per mount below the runtime directory, removed at its end.
 */

import { EINVAL } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../io/errors.ts";
import { isMountOf, mountAt, type MountEntry, mountTable } from "../sys/mount_table.ts";
import { realPath } from "../sys/paths.ts";
import { isRunning } from "../sys/host_record.ts";
import { readJsonFiles } from "../sys/json_files.ts";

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

export const recordsDir = (runtimeDir: string) => `${runtimeDir}/mounts`;

/** The records of mounts whose process is alive. */
export function liveRecords(runtimeDir: string): MountRecord[] {
  return allRecords(runtimeDir).filter((r) => isRunning(r.pid));
}

export const pidNamespace = (): string => Deno.readLinkSync("/proc/self/ns/pid");

/** Of our pid namespace: the pid in any other record would name the wrong process. */
export function allRecords(runtimeDir: string): MountRecord[] {
  return readJsonFiles<MountRecord>(recordsDir(runtimeDir)).filter((r) =>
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
