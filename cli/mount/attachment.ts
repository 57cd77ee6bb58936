/**
 * A mount's place in the host's tree of files: mounting it, following it when it is moved or
 * detached, taking it away.
 *
 * Invariants: nothing here asks the mounted filesystem for anything. The table of mounts is believed
 * only while the source is ours, for then no other mount can look like this one.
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
import { announceToUmount } from "./umount_helper.ts";
import { Watchdog } from "./watchdog.ts";

/** Between two looks at where the mount is. */
const FOLLOW_MS = 500;
/** A busy mount that is asked to end tries to unmount this often, and for so long. */
const RETRY = { everyMs: 500, forMs: 120_000 };
/** How long `umount -f` gets to take the mount away itself: it would fail if we were faster. */
const FORCED_MS = 500;
/** Where the connection cannot be aborted, umount(8) may wait for a dead mount until we exit. */
const DETACH_MS = 10_000;

export interface AttachmentEvents {
  readonly log: (line: string) => void;
  readonly onMoved: (mountpoint: string) => void;
  /** Fails the calls that wait for offline data. */
  readonly endWaits: () => Promise<unknown>;
  /** Begins a commit of all that was written so far. */
  readonly commit: () => void;
  /** Resolves when the filesystem takes the end of its connection for an orderly unmount. */
  readonly expectCutOff: () => Promise<unknown>;
}

export class Attachment {
  /** What the kernel has mounted is a block device, and not the path of an image. */
  blockDevice = false;
  readonly #guarded: Guarded;
  readonly #events: AttachmentEvents;
  readonly #watchdog = new Watchdog();
  #loop: LoopDevice | null = null;
  /** The data device, once a dead mount has let go of it: the kernel keeps only our source for us. */
  #claim: BlockDevice | null = null;
  /** From mounting until `release`. */
  #kernel: KernelMount | null = null;
  #isUnmounting = false;
  #wasAborted = false;

  constructor(guarded: Guarded, events: AttachmentEvents) {
    this.#guarded = guarded;
    this.#events = events;
  }

  /** Mounts with these generic options. Callers wait until the descriptor is served. */
  async mount(mountpoint: string, options: readonly string[]): Promise<KernelMount> {
    await removeDeadMount(mountpoint);
    const source = this.#chooseSource(), { blockDevice } = this;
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

  /** On the device of a dead mount the kernel would give us that mount again: a loop device stands in. */
  #chooseSource(): string {
    const { blockDevice, data, dataPath, metaPath } = this.#guarded;
    const isKept = blockDevice && keptByDeadMounts(metaPath).includes(deviceNumber(data));
    if (isKept) this.#events.log("programs still hold a dead mount of this volume, and get errors");
    if (blockDevice && !isKept) {
      this.blockDevice = true;
      return data.name;
    }
    this.#loop = mayUseLoop() ? attachLoop(dataPath) : null;
    this.blockDevice = this.#loop !== null;
    return this.#loop?.path ?? dataPath;
  }

  /** Keeps other programs off a data device that is not our source, as soon as that can be done. */
  #claimData({ source }: KernelMount): void {
    const { blockDevice, data } = this.#guarded;
    if (!blockDevice || source === data.name) return;
    try {
      this.#claim ??= openDevice(`/proc/self/fd/${data.fd}`, { write: false, exclusive: true });
    } catch (e) {
      if (!(e instanceof FsError)) throw e; // It is tried again at the next look.
    }
  }

  /** What can be done only when the kernel's handshake is answered. */
  async served(kernel: KernelMount): Promise<void> {
    kernel.tune();
    void this.#follow(kernel);
    if (this.blockDevice) return;
    const why = await announceToUmount(kernel);
    const umount = why === null ? "" : `, and umount does not wait (${why}): use scoutfs umount`;
    this.#events.log(`warning: no loop device: sync does not reach this mount${umount}`);
  }

  /**
   * Commits, and unmounts as soon as nobody uses the mount; waits for offline data end. After
   * `cutOffMs` those who still use it get errors. Without that, the mount goes on if they stay.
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
      if (this.#kernel !== null) await kernel.unmount(false);
    }
    this.#isUnmounting = false;
    if (this.#kernel === null) return;
    if (cutOffMs === null) log("warning: it is still in use, and stays mounted");
    else await this.#cutOff(kernel);
  }

  /** What keeps the mount alive, or null. */
  async #tryUnmount(kernel: KernelMount): Promise<string | null> {
    const why = await kernel.unmount(false);
    if (why !== null) return `${why.includes("busy") ? "the mount is busy" : why}; it goes on`;
    const holders = this.#kernel === null ? "" : await describeHolders(kernel);
    return holders === "" ? null : `it is unmounted here; it goes on${holders}`;
  }

  /** Every write that was answered is in the last commit, and no other is answered. */
  async #cutOff(kernel: KernelMount): Promise<void> {
    await writeBack(kernel.places().at(0));
    if (this.#kernel === null) return;
    this.#events.log("warning: it is still in use; its users get errors from now on");
    await this.#events.expectCutOff();
    this.abort();
  }

  /** The session is over: takes away a dead mount that it may have left, and gives the source up. */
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

  /** Whoever still asks the filesystem for something gets an error. */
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
      // Those who had a copy first: a container may keep one for months.
      copies = copiesOf(kernel, copies.map((copy) => copy.pid));
      if (copies.length === 0) copies = copiesOf(kernel);
      // After `umount -l` no archive agent can find the files that are waited for.
      if (copies.length === 0) await this.#events.endWaits();
    }
  }
}

/** Only root may mount on one. SCOUTFS_LOOP=0 is for hosts that have none to spare. */
const mayUseLoop = (): boolean => Deno.uid() === 0 && Deno.env.get("SCOUTFS_LOOP") !== "0";
