/**
 * The record in the runtime directory that describes a mount as a node of its cluster, for `scoutfs
 * status`. Unlike the record in fs/live/mount_records.ts, it already exists while the mount is
 * looking for a server.
 */

import { pidNamespace } from "../../fs/live/mount_records.ts";
import { readJsonFiles, removeIfThere, writeJsonFile } from "../../fs/sys/json_files.ts";
import type { FenceCommand } from "../../net/fencing/command.ts";
import type { OwnSlot } from "../../net/quorum/blocks.ts";
import type { TimedRefusal } from "./key_refusals.ts";

export interface NodeRecord {
  readonly name: string;
  readonly pid: number;
  readonly pidNamespace: string;
  readonly fsid: string;
  readonly rid: string;
  /** The three paths are absolute. `clusterKey` is "" if the mount has no key file. */
  readonly meta: string;
  readonly mountpoint: string;
  readonly clusterKey: string;
  /** Set if the mount uses the key that is stored on these devices. */
  readonly keyDevices?: { readonly meta: string; readonly data: string };
  readonly ownSlot: OwnSlot | null;
  /** The term of the server that the mount is connected to, or 0 if it is not connected. */
  readonly serverTerm: number;
  /**
   * The term of the last server that sent HEALTH. `scoutfs status` uses it to know whether to
   * expect a report from the leader, because a leader that sends HEALTH also supports reports.
   */
  readonly watchedTerm?: number;
  readonly keyRefusals?: readonly TimedRefusal[];
  /** How this mount fences others, for `scoutfs fenced --test`. Older versions omit this field. */
  readonly fencing?: {
    readonly disks: readonly string[] | null;
    readonly command: FenceCommand | null;
  };
}

const dirOf = (runtimeDir: string): string => `${runtimeDir}/nodes`;

export const writeNodeRecord = (runtimeDir: string, record: NodeRecord): void =>
  writeJsonFile(dirOf(runtimeDir), record.name, record);

export const removeNodeRecord = (runtimeDir: string, name: string): void =>
  removeIfThere(`${dirOf(runtimeDir)}/${name}.json`);

/** Returns the node records of our pid namespace, including those of killed mounts. */
export const nodeRecords = (runtimeDir: string): NodeRecord[] =>
  readJsonFiles<NodeRecord>(dirOf(runtimeDir)).filter((r) => r.pidNamespace === pidNamespace());
