/**
 * How a mount and a server in the same process write one commit at the same time. The mount tells the
 * server of the commit while some of its own work is still with the devices, and pledges that work:
 *
 * | pledge   | the mount                   | the server waits for it before            |
 * | -------- | --------------------------- | ----------------------------------------- |
 * | `blocks` | writes its metadata blocks  | it flushes them, or finds one to be wrong |
 * | `data`   | flushes the data device     | it writes the super block                 |
 *
 * Each spares a commit one wait for a device. An open pledge stops the commits of all
 * mounts: so they are only made while the volume has no other mount, and `data` also for a device
 * that is called directly. The state is in the gate's memory.
 */

import { DeviceError } from "./errors.ts";
import type { Gate } from "./gate.ts";

// Words of the gate's memory.
const DATA = 3;
/** The mounts that the server's last commit listed. */
const MOUNTS = 6;
const BLOCKS = 7;

// Words of a pledge.
/** How often it was made. */
const MADE = 0;
/** The last of them that ended; negative if it failed. */
const ENDED = 1;
/** 1: the server wants to be woken. */
const WAITING = 2;

/** So long the server's thread stands still for a pledge: on a fast device that costs less. */
const MOMENT_MS = 0.2;
/** A server that waits looks so often whether the gate has closed. */
export const LOOK_MS = 100;

/** The mount's side of a pledge. */
export interface Pledging {
  /** The server is about to be told of a commit that needs this work. */
  promise(): void;
  /** `isDone` false: the mount has given up, and the server's commits fail. */
  end(isDone: boolean): void;
}

/** The mount's side of the pact. */
export interface FlushPromise {
  /** No other mount depends on the server. */
  readonly isAlone: boolean;
  readonly blocks: Pledging;
  readonly data: Pledging;
}

export class Pledge implements Pledging {
  readonly #words: Int32Array;

  constructor(
    private readonly gate: Gate,
    firstWord: number,
    private readonly failure: () => DeviceError,
    private readonly wakeServer: () => void,
  ) {
    this.#words = new Int32Array(gate.shared).subarray(firstWord);
  }

  get isKept(): boolean {
    return Atomics.load(this.#words, ENDED) === Atomics.load(this.#words, MADE);
  }

  promise(): void {
    // The sign says how it ended.
    const next = (Atomics.load(this.#words, MADE) % 0x7fff_ffff) + 1;
    Atomics.store(this.#words, MADE, next);
  }

  end(isDone: boolean): void {
    const made = Atomics.load(this.#words, MADE);
    Atomics.store(this.#words, ENDED, isDone ? made : -made);
    Atomics.notify(this.#words, ENDED);
    if (Atomics.exchange(this.#words, WAITING, 0) === 1) this.wakeServer();
  }

  /**
   * The server's side: resolves when the work is done; DeviceError when it failed. `doze` resolves
   * when the server is woken, and every `LOOK_MS`.
   */
  async wait(doze: () => Promise<void>): Promise<void> {
    for (let ended; (ended = this.#endedWhileOpen()) !== null;) {
      if (Atomics.wait(this.#words, ENDED, ended, MOMENT_MS) !== "timed-out") continue;
      Atomics.store(this.#words, WAITING, 1);
      if (Atomics.load(this.#words, ENDED) === ended) await doze();
    }
  }

  /** As `wait`, for a caller that cannot yield: it stops the thread. */
  waitNow(): void {
    for (let ended; (ended = this.#endedWhileOpen()) !== null;) {
      Atomics.wait(this.#words, ENDED, ended, LOOK_MS);
    }
  }

  /** The word that will change when the work ends; null when it is done. */
  #endedWhileOpen(): number | null {
    const ended = Atomics.load(this.#words, ENDED), made = Atomics.load(this.#words, MADE);
    if (ended === made) return null;
    if (ended === -made) throw this.failure();
    this.gate.check();
    return ended;
  }
}

export class FlushPact implements FlushPromise {
  readonly blocks: Pledge;
  readonly data: Pledge;
  readonly #words: Int32Array;

  /** `wakeServer`: ends the server's `doze`, from the mount's thread. */
  constructor(gate: Gate, wakeServer: () => void = () => {}) {
    const unwritten = () => new DeviceError("the metadata device", "a write of this mount failed");
    const unflushed = () => new DeviceError("the data device", "flush failed");
    this.blocks = new Pledge(gate, BLOCKS, unwritten, wakeServer);
    this.data = new Pledge(gate, DATA, unflushed, wakeServer);
    this.#words = new Int32Array(gate.shared);
  }

  get isAlone(): boolean {
    return Atomics.load(this.#words, MOUNTS) === 1;
  }

  /** The server's side: it is about to commit a list of so many mounts. */
  listed(mounts: number): void {
    Atomics.store(this.#words, MOUNTS, mounts);
  }
}
