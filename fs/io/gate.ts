/**
 * The gate of a mount: shared words that every worker checks before each device write and each
 * send. Whoever learns that this mount must not act any more (forced unmount, lost leadership,
 * fenced by a local hook) closes it; it never opens again (cluster §12.2, §29).
 *
 * A leader acts under a lease: it ends when the others may elect somebody else, if the leader does
 * not renew it. A machine that was suspended wakes up with an old one, and whichever thread runs
 * first looks whether there is another leader before it writes or sends anything.
 */

import { ENOLINK } from "../../format/errno.ts";
import type { Clock } from "./env.ts";
import { FsError } from "./errors.ts";

/** Who looks when a lease has run out; each isolate has its own. */
export interface Lookout {
  readonly clock: Clock;
  /** Whether somebody else leads now. It reads the device, and sends nothing. */
  replaced(): boolean;
}

const CLOSED = 0;
/** Second since boot at which the lease ends; 0: there is none. */
const LEASE = 1;
/** Writes that a device has and has not ended. */
const WRITES = 2;
/** 1: writes wait. */
const HELD = 3;
const SHARED_BYTES = 16;

/** After a look that found nothing, the next one is due so much later. */
const LOOK_SECONDS = 1;

export class Gate {
  lookout: Lookout | null = null;
  readonly #words: Int32Array;

  /** Pass `shared` of another worker's gate to join it. */
  constructor(readonly shared: SharedArrayBuffer = new SharedArrayBuffer(SHARED_BYTES)) {
    this.#words = new Int32Array(shared);
  }

  get open(): boolean {
    if (Atomics.load(this.#words, CLOSED) !== 0) return false;
    const end = Atomics.load(this.#words, LEASE);
    return end === 0 || this.#inTime(end);
  }

  /** From now on nothing is written or sent. Cannot be undone. */
  close(): void {
    Atomics.store(this.#words, CLOSED, 1);
  }

  /** Throws ENOLINK when closed. */
  check(): void {
    if (!this.open) {
      throw new FsError(ENOLINK, "this mount was cut off: it writes and sends nothing");
    }
  }

  /** A write is about to go to a device; throws as `check`. `endWrite` must follow. */
  beginWrite(): void {
    // Counted first: whoever closes the gate and then finds no write knows that none will come.
    Atomics.add(this.#words, WRITES, 1);
    while (Atomics.load(this.#words, HELD) !== 0) {
      this.endWrite();
      Atomics.wait(this.#words, HELD, 1);
      Atomics.add(this.#words, WRITES, 1);
    }
    if (this.open) return;
    this.endWrite();
    this.check();
  }

  /**
   * Until `release`, other threads stop before their next write. False while one is in flight, whose
   * thread has to run to end it, or while the gate is held already.
   */
  tryHold(): boolean {
    if (Atomics.compareExchange(this.#words, HELD, 0, 1) !== 0) return false;
    if (!this.hasWritesInFlight) return true;
    this.release();
    return false;
  }

  release(): void {
    Atomics.store(this.#words, HELD, 0);
    Atomics.notify(this.#words, HELD);
  }

  endWrite(): void {
    Atomics.sub(this.#words, WRITES, 1);
  }

  /** Whether a write that passed the gate may still reach its device. */
  get hasWritesInFlight(): boolean {
    return Atomics.load(this.#words, WRITES) > 0;
  }

  /** This mount leads, and nobody else will for so long. */
  lease(clock: Clock, ms: number): void {
    const { sec, nsec } = clock.monotonic();
    const end = Math.floor(sec + nsec / 1e9 + ms / 1000);
    Atomics.store(this.#words, LEASE, Math.max(1, end));
  }

  /** This mount does not lead: nobody can take its place. */
  endLease(): void {
    Atomics.store(this.#words, LEASE, 0);
  }

  #inTime(end: number): boolean {
    const { lookout } = this;
    if (lookout === null) return true;
    const { sec } = lookout.clock.monotonic();
    if (sec < end) return true;
    if (lookout.replaced()) {
      this.close();
      return false;
    }
    Atomics.compareExchange(this.#words, LEASE, end, sec + LOOK_SECONDS);
    return true;
  }
}
