/**
 * A mount as a node of its cluster, for `scoutfs status`. Unlike the record of
 * fs/live/mount_records.ts it is there from the moment that the mount looks for a server.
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
  /** Absolute paths; `clusterKey` is "" without one. */
  readonly meta: string;
  readonly mountpoint: string;
  readonly clusterKey: string;
  readonly ownSlot: OwnSlot | null;
  /** Of the server that it is connected to; 0: there is none. */
  readonly serverTerm: number;
  /** Of the last server that has asked for its health. Such a leader also answers `status`. */
  readonly watchedTerm?: number;
  readonly keyRefusals?: readonly TimedRefusal[];
  /** How it fences others, for `scoutfs fenced --test`. Older versions do not say. */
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

/** Of our pid namespace, those of killed mounts among them. */
export const nodeRecords = (runtimeDir: string): NodeRecord[] =>
  readJsonFiles<NodeRecord>(dirOf(runtimeDir)).filter((r) => r.pidNamespace === pidNamespace());
