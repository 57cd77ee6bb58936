/**
 * The gate stops a mount from writing and sending once it has lost the right to do so. It is a few
 * words of shared memory, which every worker checks before each device write and each message. Any
 * thread closes the gate when it learns of a forced unmount, lost leadership, or fencing by a local
 * hook. A closed gate never opens again (cluster §12.2, §29).
 *
 * The gate also holds the leader's lease, which ends when the other members would miss its
 * heartbeats and elect a new leader. The leader keeps renewing the lease. If its machine is
 * suspended, it can wake up with an expired lease. The first thread that then checks the gate looks
 * for another leader, and closes the gate if there is one.
 *
 * A device that fails may have been cut off to fence this mount, and its path may be restored
 * later. After any failure of a device, each thread therefore runs its `fenceChecks` before it
 * writes again.
 */

import { ENOLINK } from "../../format/errno.ts";
import type { Clock } from "./env.ts";
import { FsError } from "./errors.ts";

/** Checks for another leader when the lease has expired. Each thread has its own `Lookout`. */
export interface Lookout {
  readonly clock: Clock;
  /**
   * Whether another mount has become the leader. Finds out by reading the device, without sending a
   * message.
   */
  replaced(): boolean;
}

const CLOSED = 0;
/** This word holds the second since boot at which the lease expires, or 0 if there is no lease. */
const LEASE = 1;
/** This word counts the device writes in flight. */
const WRITES = 2;
/** This word is 1 while the gate is held (`tryHold`), which makes new writes wait. */
const HELD = 3;
/** This word counts the reads and writes of a device that have failed. */
const FAILURES = 4;
const SHARED_BYTES = 20;

/** If the lookout finds no other leader, the lease is extended by this long. */
const LOOK_SECONDS = 1;

export class Gate {
  lookout: Lookout | null = null;
  /**
   * Each check reads from the metadata device whether the cluster has fenced this mount, and closes
   * the gate if so. A check throws DeviceError if it cannot read, which fails the write.
   */
  readonly fenceChecks: (() => void)[] = [];
  readonly #words: Int32Array;
  /** The count of failures when this thread's `fenceChecks` last ran to their end. */
  #checkedFailures = 0;

  /** To share another worker's gate, pass its `shared` buffer. */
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

  /** Called when a read or write of a device has failed. */
  noteFailure(): void {
    Atomics.add(this.#words, FAILURES, 1);
  }

  /**
   * Call this before each device write, and `endWrite` after it. Throws ENOLINK when closed, and
   * DeviceError if one of the `fenceChecks` does.
   */
  beginWrite(): void {
    this.#checkAfterFailures();
    // Count the write before checking the gate. A thread that closes the gate and then sees a count
    // of 0 thus knows that no write will follow.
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
   * Begins a write, but returns false where `beginWrite` would block or throw. After it has
   * returned true, `tryHold` fails until `endWrite`, because a write is in flight. Calls of
   * `beginWrite` in that time therefore do not wait for a hold either.
   */
  tryBeginWrite(): boolean {
    Atomics.add(this.#words, WRITES, 1);
    if (Atomics.load(this.#words, HELD) === 0 && this.open) return true;
    this.endWrite();
    return false;
  }

  /**
   * Makes other threads block before their next write, until `release`. Returns false if the gate
   * is already held. Also returns false if a write is in flight, because the hold could block the
   * thread that has to complete that write.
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

  /**
   * Starts or renews the lease. The caller has just sent heartbeats, so a member that hears them
   * waits at least `ms` for the next one.
   */
  lease(clock: Clock, ms: number): void {
    const { sec, nsec } = clock.monotonic();
    const end = Math.floor(sec + nsec / 1e9 + ms / 1000);
    Atomics.store(this.#words, LEASE, Math.max(1, end));
  }

  /**
   * Removes the lease. A mount needs no lease if it is not the leader, or if it is the only quorum
   * member, because no election can then replace it.
   */
  endLease(): void {
    Atomics.store(this.#words, LEASE, 0);
  }

  #checkAfterFailures(): void {
    const failures = Atomics.load(this.#words, FAILURES);
    if (failures === this.#checkedFailures || !this.open) return;
    for (const check of this.fenceChecks) check();
    this.#checkedFailures = failures;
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
