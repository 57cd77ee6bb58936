/**
 * Manages the kernel's side of a mount for running.ts: mounts it, notices when it is moved or
 * detached, and unmounts it.
 *
 * Invariants:
 * - The code here never makes a call on the mounted filesystem from this process.
 * - The mount table is trusted only while we hold the source device, because only then can no other
 *   mount look like ours.
 */

import { isReadOnly } from "../../fs/engine/generic_options.ts";
import { type KernelMount, kernelMount, removeDeadMount } from "../../fs/fuse/mount.ts";
import { FsError } from "../../fs/io/errors.ts";
import { type BlockDevice, openDevice } from "../../fs/sys/device.ts";
import { deviceNumber } from "../../fs/sys/device_number.ts";
import { attachLoop, type LoopDevice } from "../../fs/sys/loop.ts";
import { forgetSource, keptByDeadMounts, noteSource } from "./dead_mounts.ts";
import type { Guarded } from "./guard.ts";
import { copiesOf, type Copy, describeHolders } from "./holders.ts";
import { noteForRestart } from "./restart_note.ts";
import { writeBack } from "./host_shutdown.ts";
import { pause, pauseUntil } from "../../fs/sys/pause.ts";
import { Watchdog } from "./watchdog.ts";
import { checkWithoutDevice, isLoopDeclined, makeUmountWait } from "./without_device.ts";

/** The interval at which `#follow` checks where the filesystem is mounted. */
const FOLLOW_MS = 500;
/**
 * How often a busy mount retries unmounting after it is asked to end, and for how long if there is
 * no `cutOffMs`.
 */
const RETRY = { everyMs: 500, forMs: 120_000 };
/** How long to let `umount -f` detach the mount. The command would fail if we detached it first. */
const FORCED_MS = 500;
/**
 * The time limit for detaching a dead mount. If the FUSE connection cannot be aborted, umount(8)
 * may block until this process exits.
 */
const DETACH_MS = 10_000;

export interface AttachmentEvents {
  readonly log: (line: string) => void;
  readonly onMoved: (mountpoint: string) => void;
  /** Fails the calls that wait for offline data or for space. */
  readonly endWaits: () => Promise<unknown>;
  /** Whether the kernel may hold stores to mappings that have not reached the mount. */
  readonly hasStores: () => Promise<boolean>;
  /** Begins a commit of all that was written so far. */
  readonly commit: () => void;
  /** Resolves once the fs worker will treat an aborted FUSE connection as an orderly unmount. */
  readonly expectCutOff: () => Promise<unknown>;
}

export class Attachment {
  /** Whether the mount's source is a block device, rather than the path of an image file. */
  blockDevice = false;
  readonly #guarded: Guarded;
  readonly #events: AttachmentEvents;
  readonly #watchdog = new Watchdog();
  #loop: LoopDevice | null = null;
  /**
   * An exclusive handle on the data device, used when a loop device is the mount's source. The
   * kernel then protects only the loop device. The handle can be opened only after the dead mount
   * has released the data device.
   */
  #claim: BlockDevice | null = null;
  /** The kernel's mount. It is set from `mount` until `release`. */
  #kernel: KernelMount | null = null;
  #isUnmounting = false;
  #wasAborted = false;

  constructor(guarded: Guarded, events: AttachmentEvents) {
    this.#guarded = guarded;
    this.#events = events;
  }

  /** Mounts with these generic options. Calls on the filesystem block until a worker serves it. */
  async mount(mountpoint: string, options: readonly string[]): Promise<KernelMount> {
    await removeDeadMount(mountpoint);
    const source = this.#chooseSource(), { blockDevice } = this;
    if (!blockDevice) checkWithoutDevice(this.#events.log);
    const readOnly = isReadOnly(options);
    const kernel = this.#kernel = kernelMount({
      mountpoint,
      source,
      blockDevice,
      readOnly,
      options,
    });
    if (blockDevice) noteSource({ device: kernel.device, meta: this.#guarded.metaPath });
    await this.#watchdog.watch(kernel.device).catch((e: Error) =>
      this.#events.log(`warning: after kill -9 this mount may hang until umount -f: ${e.message}`)
    );
    return kernel;
  }

  /**
   * Returns the source to mount. A loop device is used for an image file, and also if a dead mount
   * still holds the data device, because the kernel would otherwise reuse that dead mount. If no
   * loop device is available, the source is the data device's path, and the mount has no block
   * device.
   */
  #chooseSource(): string {
    const { blockDevice, data, dataPath, metaPath } = this.#guarded;
    const isKept = blockDevice && keptByDeadMounts(metaPath).includes(deviceNumber(data));
    if (isKept) this.#events.log("programs still hold a dead mount of this volume, and get errors");
    // Only root can mount a block device.
    if (Deno.uid() !== 0) return blockDevice ? data.name : dataPath;
    if (blockDevice && !isKept) {
      this.blockDevice = true;
      return data.name;
    }
    this.#loop = isLoopDeclined() ? null : attachLoop(dataPath);
    this.blockDevice = this.#loop !== null;
    return this.#loop?.path ?? dataPath;
  }

  /**
   * Tries to open the data device exclusively if it is not our source, to keep other programs out.
   */
  #claimData({ source }: KernelMount): void {
    const { blockDevice, data } = this.#guarded;
    if (!blockDevice || source === data.name) return;
    try {
      this.#claim ??= openDevice(`/proc/self/fd/${data.fd}`, { write: false, exclusive: true });
    } catch (e) {
      if (!(e instanceof FsError)) throw e; // `#follow` tries again at its next check.
    }
  }

  /**
   * Finishes the setup, or throws FsError. Call it only after the fs worker has answered the kernel's
   * handshake.
   */
  async served(kernel: KernelMount): Promise<void> {
    kernel.tune();
    void this.#follow(kernel);
    if (!this.blockDevice) await makeUmountWait(kernel, this.#events.log);
  }

  /**
   * Starts a commit, and unmounts as soon as the mount is no longer busy. While it is busy, the
   * calls that wait for offline data or for space are failed. Programs that still use the mount
   * after `cutOffMs` get errors. If `cutOffMs` is null, a mount that is still busy after two
   * minutes stays mounted.
   */
  async unmount(cutOffMs: number | null): Promise<void> {
    const kernel = this.#kernel, { log, commit, endWaits } = this.#events;
    if (kernel === null) return;
    commit();
    const end = performance.now() + (cutOffMs ?? RETRY.forMs);
    const obstacle = await this.#tryUnmount(kernel);
    if (obstacle !== null) log(`warning: asked to unmount, but ${obstacle}`);
    if (this.#isUnmounting) return;
    this.#isUnmounting = true;
    while (this.#kernel !== null && performance.now() < end) {
      if (kernel.places().length > 0) void endWaits();
      await pause(RETRY.everyMs);
      if (this.#kernel !== null) await this.#unmountIfIdle(kernel);
    }
    this.#isUnmounting = false;
    if (this.#kernel === null) return;
    if (cutOffMs === null) log("warning: it is still in use, and stays mounted");
    else await this.#cutOff(kernel);
  }

  /**
   * Unmounts, and returns null or the reason for the failure. Without a block device, an unmount
   * discards the write-outs that the kernel has queued, so the mount counts as busy until they have
   * come.
   */
  async #unmountIfIdle(kernel: KernelMount): Promise<string | null> {
    if (!this.blockDevice && await this.#events.hasStores()) return "busy with a mapped file";
    return await kernel.unmount(false);
  }

  /** Tries to unmount. Returns a description of what keeps the mount alive, or null. */
  async #tryUnmount(kernel: KernelMount): Promise<string | null> {
    const why = await this.#unmountIfIdle(kernel);
    if (why !== null) return `${why.includes("busy") ? "the mount is busy" : why}; it goes on`;
    const holders = this.#kernel === null ? "" : await describeHolders(kernel);
    return holders === "" ? null : `it is unmounted here; it goes on${holders}`;
  }

  /**
   * Disconnects the programs that still use the mount. Every acknowledged write is included in the
   * last commit, and no later write is acknowledged.
   */
  async #cutOff(kernel: KernelMount): Promise<void> {
    await writeBack(kernel.places().at(0));
    if (this.#kernel === null) return;
    this.#events.log("warning: it is still in use; its users get errors from now on");
    await this.#events.expectCutOff();
    this.abort();
  }

  /**
   * Cleans up after the FUSE session: detaches any dead mount that is left, and frees the source.
   */
  async release({ forced = false } = {}): Promise<void> {
    const kernel = this.#kernel;
    this.#kernel = null;
    if (kernel !== null) {
      if (forced) await pauseUntil(() => kernel.places().length === 0, FORCED_MS);
      await Promise.race([kernel.unmount(true), pause(DETACH_MS)]);
      if (!this.#wasAborted) forgetSource(kernel.device);
    }
    this.#claim?.close();
    this.#loop?.close();
    this.#loop = null;
  }

  /**
   * Aborts the FUSE connection, so that all pending and later calls on the filesystem fail. This
   * has no effect if the watchdog could not open the connection's abort file.
   */
  abort(): void {
    this.#wasAborted = true;
    this.#watchdog.abort();
  }

  async #follow(kernel: KernelMount): Promise<void> {
    let mountpoint = kernel.mountpoint, copies: Copy[] = [], readOnly: boolean | undefined;
    for (; this.#kernel !== null; await pause(FOLLOW_MS)) {
      this.#claimData(kernel);
      const places = kernel.places();
      const now = places.find((m) => m.root === "/")?.target ?? mountpoint;
      if (now !== mountpoint) this.#events.onMoved(mountpoint = now);
      if (places.length > 0 && places[0].readOnly !== readOnly) {
        readOnly = places[0].readOnly;
        noteForRestart(readOnly ? "ro" : "rw", this.#events.log);
      }
      if (places.length > 0) continue;
      // Check the processes that had a copy of the mount last time, before scanning all processes.
      // A container may keep its copy for months.
      copies = copiesOf(kernel, copies.map((copy) => copy.pid));
      if (copies.length === 0) copies = copiesOf(kernel);
      // After `umount -l`, no archive agent can reach the offline files, so fail the waits for
      // them.
      if (copies.length === 0) await this.#events.endWaits();
    }
  }
}
