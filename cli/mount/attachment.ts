/**
 * A mount's place in the host's tree of files: mounting it, following it when it is moved or
 * detached, taking it away.
 *
 * Invariants: nothing here asks the mounted filesystem for anything. The table of mounts is believed
 * only while the source is ours, for then no other mount can look like this one.
 */

import { isReadOnly } from "../../fs/engine/generic_options.ts";
import { type KernelMount, kernelMount } from "../../fs/fuse/mount.ts";
import { attachLoop, type LoopDevice } from "../../fs/sys/loop.ts";
import type { Guarded } from "./guard.ts";
import { copiesOf, type Copy, describeHolders } from "./holders.ts";
import { pause, pauseUntil } from "../../fs/sys/pause.ts";
import { announceToUmount } from "./umount_helper.ts";
import { Watchdog } from "./watchdog.ts";

/** Between two looks at where the mount is. */
const FOLLOW_MS = 500;
/** Programs whose waits were ended get so many pauses to close their files. */
const GRACE = { pauses: 50, ms: 100 };
/** How long `umount -f` gets to take the mount away itself: it would fail if we were faster. */
const FORCED_MS = 500;
/** Where the connection cannot be aborted, umount(8) may wait for a dead mount until we exit. */
const DETACH_MS = 10_000;

export interface AttachmentEvents {
  readonly log: (line: string) => void;
  readonly onMoved: (mountpoint: string) => void;
  /** Fails the calls that wait for offline data; resolves with their number. */
  readonly endWaits: () => Promise<number>;
}

export class Attachment {
  /** What the kernel mounts: a block device, or the path of an image. */
  readonly source: string;
  readonly blockDevice: boolean;
  readonly #events: AttachmentEvents;
  readonly #watchdog = new Watchdog();
  #loop: LoopDevice | null;
  /** From mounting until `release`. */
  #kernel: KernelMount | null = null;

  constructor({ blockDevice, data, dataPath }: Guarded, events: AttachmentEvents) {
    this.#events = events;
    this.#loop = !blockDevice && mayUseLoop() ? attachLoop(dataPath) : null;
    this.source = blockDevice ? data.name : this.#loop?.path ?? dataPath;
    this.blockDevice = blockDevice || this.#loop !== null;
  }

  /** Mounts with these generic options. Callers wait until the descriptor is served. */
  async mount(mountpoint: string, options: readonly string[]): Promise<KernelMount> {
    const { source, blockDevice } = this;
    const readOnly = isReadOnly(options);
    const kernel = this.#kernel = kernelMount({
      mountpoint,
      source,
      blockDevice,
      readOnly,
      options,
    });
    await this.#watchdog.watch(kernel.device).catch((e: Error) =>
      this.#events.log(`warning: after kill -9 this mount may hang until umount -f: ${e.message}`)
    );
    return kernel;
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

  /** An ordinary unmount, which ends waits for offline data; the log says why if it goes on. */
  async unmount(): Promise<void> {
    const kernel = this.#kernel, { log, endWaits } = this.#events;
    if (kernel === null) return;
    let why = await kernel.unmount(false);
    const waited = why !== null && await endWaits() > 0;
    for (let i = 0; waited && why !== null && i < GRACE.pauses; i++) {
      await Promise.all([endWaits(), pause(GRACE.ms)]);
      if (this.#kernel === null) return;
      why = await kernel.unmount(false);
    }
    if (why !== null) {
      const reason = why.includes("busy") ? "the mount is busy" : why;
      return log(`warning: asked to unmount, but ${reason}; it goes on`);
    }
    const holders = this.#kernel === null ? "" : await describeHolders(kernel);
    if (holders === "") return;
    log(`warning: asked to unmount, but it is unmounted here; it goes on${holders}`);
  }

  /** The session is over: takes away a dead mount that it may have left, and gives the source up. */
  async release({ forced = false } = {}): Promise<void> {
    const kernel = this.#kernel;
    this.#kernel = null;
    if (kernel !== null) {
      if (forced) await pauseUntil(() => kernel.places().length === 0, FORCED_MS);
      await Promise.race([kernel.unmount(true), pause(DETACH_MS)]);
    }
    this.#loop?.close();
    this.#loop = null;
  }

  /** Whoever still asks the filesystem for something gets an error. */
  abort(): void {
    this.#watchdog.abort();
  }

  async #follow(kernel: KernelMount): Promise<void> {
    let mountpoint = kernel.mountpoint, copies: Copy[] = [];
    for (; this.#kernel !== null; await pause(FOLLOW_MS)) {
      const places = kernel.places();
      const now = places.find((m) => m.root === "/")?.target ?? mountpoint;
      if (now !== mountpoint) this.#events.onMoved(mountpoint = now);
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
