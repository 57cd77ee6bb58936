/**
 * How file data is flushed beside the metadata of the same commit when the server runs in this
 * process: the mount tells the server of the commit first and flushes the data device then, while the
 * server writes and flushes its blocks. The server waits for that before its super write, which makes
 * both valid. So a commit waits for two flushes one after the other, not for three. A data device
 * that falls silent meanwhile stops the commits of all mounts: so it is only for one that is called
 * directly, or while the volume has no other mount.
 *
 * Two numbers in the gate's memory: commits whose data was promised, and the last of them whose
 * flush ended, negative if it failed. After a failure the server commits nothing until the mount,
 * which repeats its commit, has flushed.
 */

import { DeviceError } from "./errors.ts";
import type { Gate } from "./gate.ts";

const PROMISED = 3;
const ENDED = 4;
/** 1: the server wants to be woken. */
const WAITING = 5;
/** The mounts that the server's last commit listed. */
const MOUNTS = 6;
/** So long the server's thread stands still for a flush: on a fast device that costs less. */
const MOMENT_MS = 0.2;

/** The mount's side of it. */
export interface FlushPromise {
  /** No other mount depends on the server. */
  readonly isAlone: boolean;
  /** The server is about to be told of data that is written and not yet flushed. */
  promise(): void;
  /** The flush that was promised last ended. */
  end(flushed: boolean): void;
}

export class FlushPact implements FlushPromise {
  readonly #words: Int32Array;

  /** `wakeServer`: ends the server's `doze`, from the mount's thread. */
  constructor(private readonly gate: Gate, private readonly wakeServer: () => void = () => {}) {
    this.#words = new Int32Array(gate.shared);
  }

  get isAlone(): boolean {
    return Atomics.load(this.#words, MOUNTS) === 1;
  }

  /** The server's side: it is about to commit a list of so many mounts. */
  listed(mounts: number): void {
    Atomics.store(this.#words, MOUNTS, mounts);
  }

  promise(): void {
    // The sign says how it ended.
    const next = (Atomics.load(this.#words, PROMISED) % 0x7fff_ffff) + 1;
    Atomics.store(this.#words, PROMISED, next);
  }

  end(flushed: boolean): void {
    const promised = Atomics.load(this.#words, PROMISED);
    Atomics.store(this.#words, ENDED, flushed ? promised : -promised);
    Atomics.notify(this.#words, ENDED);
    if (Atomics.exchange(this.#words, WAITING, 0) === 1) this.wakeServer();
  }

  /**
   * The server's side: resolves when what was promised is durable; DeviceError when it is not. `doze`
   * resolves when the server is woken, and now and then, so that it sees the gate close.
   */
  async wait(doze: () => Promise<void>): Promise<void> {
    for (;;) {
      const ended = Atomics.load(this.#words, ENDED);
      const promised = Atomics.load(this.#words, PROMISED);
      if (ended === promised) return;
      if (ended === -promised) throw new DeviceError("the data device", "flush failed");
      this.gate.check();
      if (Atomics.wait(this.#words, ENDED, ended, MOMENT_MS) !== "timed-out") continue;
      Atomics.store(this.#words, WAITING, 1);
      if (Atomics.load(this.#words, ENDED) === ended) await doze();
    }
  }
}
