/**
 * How a mount and a server in the same process write one commit at the same time. The mount tells the
 * server of the commit while some of its own work is still with the devices, and pledges that work:
 *
 * | pledge   | the mount                    | the server waits for it before            |
 * | -------- | ---------------------------- | ----------------------------------------- |
 * | `blocks` | writes its metadata blocks   | it flushes them, or finds one to be wrong |
 * | `data`   | writes and flushes file data | it writes the super block                 |
 *
 * Each spares a commit waits for a device. A server that has waited for `PATIENCE_MS` takes the commit
 * back and serves the others (net/store/work_queue.ts). It cannot while its thread stands still for a
 * block, so `blocks` is pledged only on a volume's only mount. The state is in the gate's memory.
 */

import { type Timers, waitAtMost } from "./env.ts";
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
/** So long a pledge may hold up the commits of others; then the server also looks at the gate. */
const PATIENCE_MS = 50;

/** The mount's side of a pledge. */
export interface Pledging {
  /** The server is about to be told of a commit that needs this work. */
  promise(): void;
  /** `isDone` false: the mount has given up, and the server refuses its commit. */
  end(isDone: boolean): void;
}

/** The mount's side of the pact. */
export interface FlushPromise {
  /** No other mount depends on the server. */
  readonly isAlone: boolean;
  readonly blocks: Pledging;
  readonly data: Pledging;
}

/** The server's side of the pact. Its waits throw DeviceError when the mount has given up. */
export interface OwnPledges {
  /** Whether the client is the mount of this process. */
  isOwn(rid: bigint): boolean;
  /** None is open or has failed. */
  readonly areKept: boolean;
  /** Both resolve with false when the patience has ended first. */
  blocksWritten(): Promise<boolean>;
  dataDurable(): Promise<boolean>;
  /** For a step, which cannot yield: stops the thread, however long. */
  awaitBlocksNow(): void;
  /** The server is about to commit a list of so many mounts. */
  listed(mounts: number): void;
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
   * The server's side: whether the work is done; DeviceError when it failed. `doze` resolves with true
   * when the server is woken, with false when it will wait no longer.
   */
  async wait(doze: () => Promise<boolean>): Promise<boolean> {
    for (let ended; (ended = this.#endedWhileOpen()) !== null;) {
      if (Atomics.wait(this.#words, ENDED, ended, MOMENT_MS) !== "timed-out") continue;
      Atomics.store(this.#words, WAITING, 1);
      if (Atomics.load(this.#words, ENDED) === ended && !await doze()) {
        return this.#endedWhileOpen() === null;
      }
    }
    return true;
  }

  /** As `wait`, for a caller that cannot yield: it stops the thread. */
  waitNow(): void {
    for (let ended; (ended = this.#endedWhileOpen()) !== null;) {
      Atomics.wait(this.#words, ENDED, ended, PATIENCE_MS);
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
    const unflushed = () => new DeviceError("the data device", "a write or flush failed");
    this.blocks = new Pledge(gate, BLOCKS, unwritten, wakeServer);
    this.data = new Pledge(gate, DATA, unflushed, wakeServer);
    this.#words = new Int32Array(gate.shared);
  }

  get isAlone(): boolean {
    return Atomics.load(this.#words, MOUNTS) === 1;
  }

  get areKept(): boolean {
    return this.blocks.isKept && this.data.isKept;
  }

  listed(mounts: number): void {
    Atomics.store(this.#words, MOUNTS, mounts);
  }
}

/** The pact in the server's thread, for the mount `rid`. */
export class PledgeWatch implements OwnPledges {
  #wake = () => {};

  constructor(
    protected readonly pact: FlushPact,
    private readonly rid: bigint,
    private readonly clock: Timers,
  ) {}

  isOwn(rid: bigint): boolean {
    return rid === this.rid;
  }

  get areKept(): boolean {
    return this.pact.areKept;
  }

  blocksWritten(): Promise<boolean> {
    return this.pact.blocks.wait(this.#doze);
  }

  dataDurable(): Promise<boolean> {
    return this.pact.data.wait(this.#doze);
  }

  awaitBlocksNow(): void {
    this.pact.blocks.waitNow();
  }

  listed(mounts: number): void {
    this.pact.listed(mounts);
  }

  /** The mount has called `wakeServer`. */
  wake(): void {
    this.#wake();
  }

  readonly #doze = async (): Promise<boolean> => {
    let isWoken = false;
    const woken = new Promise<void>((resolve) => this.#wake = resolve);
    await waitAtMost(this.clock, PATIENCE_MS, woken.then(() => void (isWoken = true)));
    return isWoken;
  };
}
