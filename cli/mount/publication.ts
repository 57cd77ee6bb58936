/**
 * Publishes a mount's state to the other programs on its host, and keeps it current: the mount
 * record, the node record, the control files and the metrics. running.ts reports each change here.
 * If a record or the control files cannot be created, the mount fails to start. A later failure to
 * update them is only logged.
 */

import type { MountOptions } from "../../fs/engine/options.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { type NodeRecord, removeNodeRecord, writeNodeRecord } from "./node_record.ts";
import { printable } from "../../format/text.ts";
import type { KernelMount } from "../../fs/fuse/mount.ts";
import { mountName, ridText } from "../../format/mount_name.ts";
import { controlDir, linkLiveFiles, serverState, writeControlTree } from "./control_tree.ts";
import { deviceNumber } from "../../fs/sys/device_number.ts";
import type { Guarded } from "./guard.ts";
import { ownSlot } from "./own_slot.ts";
import { rememberMount } from "./last_mounts.ts";
import { removeControlTree, removeRecord, safeguardsOf, writeRecord } from "./record.ts";
import { type MountRecord, type Phase, pidNamespace } from "../../fs/live/mount_records.ts";
import type { Scrape } from "./state.ts";
import { writeReceipt } from "./receipt.ts";
import type { ClusterKey, KeyRefusal } from "../../net/keys/keyring.ts";
import { withRefusal } from "./key_refusals.ts";
import { type HealthSummary } from "../../net/health/summary.ts";
import { withoutRepeats } from "../../net/log.ts";
import { failedFenceChecks } from "./fence_checks.ts";
import { usesVolumeKey } from "./volume_key.ts";

export class Publication {
  readonly #guarded: Guarded;
  readonly #name: string;
  readonly #ids: { readonly fsid: string; readonly rid: string };
  readonly #words: readonly string[];
  readonly #log: (line: string) => void;
  readonly #logOnce: (line: string) => void;
  #record: MountRecord | null = null;
  #node: NodeRecord | null = null;
  #health: HealthSummary | null = null;
  #isNodeStale = false;
  #stopMetrics = (): void => {};

  /** `words`: the mount's options as they were written. */
  constructor(
    guarded: Guarded,
    rid: bigint,
    words: readonly string[],
    log: (line: string) => void,
  ) {
    this.#guarded = guarded;
    this.#name = mountName(guarded.volume.fsid, rid);
    this.#ids = { fsid: ridText(guarded.volume.fsid), rid: ridText(rid) };
    this.#words = words;
    this.#log = log;
    this.#logOnce = withoutRepeats(log);
  }

  /** Writes the node record. Called before the mount looks for its cluster. */
  joining(mountpoint: string, options: MountOptions, keys: readonly ClusterKey[]): void {
    const { fenceRun, fenceRunArgs } = options, { metaPath: meta, dataPath: data } = this.#guarded;
    this.#node = {
      name: this.#name,
      pid: Deno.pid,
      pidNamespace: pidNamespace(),
      ...this.#ids,
      meta,
      mountpoint: realPath(mountpoint),
      clusterKey: options.clusterKey,
      ...usesVolumeKey(options, keys) && { keyDevices: { meta, data } },
      ownSlot: ownSlot(options),
      serverTerm: 0,
      fencing: {
        disks: options.fence === "scsi" ? [meta, data] : null,
        command: fenceRun === "" ? null : { run: fenceRun, args: fenceRunArgs },
      },
    };
    writeNodeRecord(runtimeDir(), this.#node);
  }

  linked(serverTerm: number): void {
    if (serverTerm !== this.#node?.watchedTerm) this.#health = null;
    this.#changeNode({ serverTerm });
  }

  /**
   * Stores the server's health summary. This is called every few seconds, so it also retries
   * writing a node record that a full disk has left stale.
   */
  watched(watchedTerm: number, summary: HealthSummary): void {
    this.#health = summary;
    if (this.#isNodeStale || watchedTerm !== this.#node?.watchedTerm) {
      this.#changeNode({ watchedTerm });
    }
  }

  keyRefused(refusal: KeyRefusal): void {
    this.#changeNode({ keyRefusals: withRefusal(this.#node?.keyRefusals, refusal) });
  }

  #changeNode(change: Partial<NodeRecord>): void {
    if (this.#node === null) return;
    const node = this.#node = { ...this.#node, ...change };
    this.#isNodeStale = true;
    this.#tryTo(() => {
      writeNodeRecord(runtimeDir(), node);
      this.#isNodeStale = false;
    });
  }

  mounted({ mountpoint, device, source }: KernelMount): void {
    const { metaPath, dataPath, data, volume } = this.#guarded;
    this.#record = {
      name: this.#name,
      pid: Deno.pid,
      pidNamespace: pidNamespace(),
      meta: metaPath,
      data: dataPath,
      mountpoint,
      device,
      source,
      phase: "serving",
      safeguards: safeguardsOf(this.#words),
      ...this.#ids,
    };
    writeRecord(runtimeDir(), this.#record);
    writeControlTree(runtimeDir(), this.#name, {
      ...this.#ids,
      fmtVers: volume.fmtVers,
      dataDevice: deviceNumber(data),
      mountpoint,
    });
    writeReceipt(controlDir(runtimeDir(), this.#name), false);
  }

  async serveMetrics(
    address: string,
    mountpoint: string,
    ask: () => Promise<Scrape>,
  ): Promise<void> {
    // Import on demand, so that mounts without metrics do not load prom-client.
    const { serveMetrics } = await import("./metrics.ts");
    const server = () => serverState(controlDir(runtimeDir(), this.#name));
    this.#stopMetrics = serveMetrics(address, {
      labels: { ...this.#ids, mountpoint },
      ask,
      server,
      health: () => this.#health,
      failedFenceChecks: () => failedFenceChecks(this.#ids.fsid).length,
    });
  }

  /** Saves the mount's options, so that its line in /proc/mounts can mount the volume again. */
  remember(): void {
    const words = this.#words.map((word) =>
      word.startsWith("cluster_key=") ? `cluster_key=${this.#node?.clusterKey}` : word
    );
    this.#renew((record) => rememberMount(stateDir(), record, words));
  }

  moved(mountpoint: string): void {
    this.#renew((record) => {
      writeRecord(runtimeDir(), this.#record = { ...record, mountpoint });
      linkLiveFiles(runtimeDir(), this.#name, mountpoint);
    });
    this.remember();
    this.#log(`moved to ${printable(mountpoint)}`);
  }

  /** Tells `scoutfs umount` that every acknowledged write is durable (receipt.ts). */
  confirmCommit(): void {
    this.#renew(({ name }) => writeReceipt(controlDir(runtimeDir(), name), true));
  }

  enter(phase: Phase): void {
    this.#renew((record) => writeRecord(runtimeDir(), this.#record = { ...record, phase }));
  }

  /**
   * Removes the records and stops the metrics. A later mount may now take the devices, and will
   * need the metrics' address too.
   */
  devicesFreed(): void {
    this.#stopMetrics();
    this.#stopMetrics = () => {};
    this.#record = null;
    this.#node = null;
    removeNodeRecord(runtimeDir(), this.#name);
    removeRecord(runtimeDir(), this.#name);
  }

  close(): void {
    this.devicesFreed();
    removeControlTree(runtimeDir(), this.#name);
  }

  #renew(write: (record: MountRecord) => void): void {
    const record = this.#record;
    if (record !== null) this.#tryTo(() => write(record));
  }

  #tryTo(write: () => void): void {
    try {
      write();
    } catch (e) {
      this.#logOnce(`warning: its records are out of date: ${e instanceof Error ? e.message : e}`);
    }
  }
}
