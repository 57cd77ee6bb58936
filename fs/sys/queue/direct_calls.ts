/**
 * Whether a device may be called directly, which stops the calling thread: only one that was
 * measured to answer in microseconds, and only as long as it does.
 */

import { SM_SIZE, SUPER_BLKNO } from "../../../format/constants.ts";
import type { Device } from "../../io/device.ts";
import type { Clock } from "../../io/env.ts";

/** No device behind a network reads a block in this time. */
const FAST_READ_MS = 0.05;
const PROBES = 64;
const PROBING_MS = 20;
/** What a direct call may take: a start, and 500 MB/s. */
const ALLOWED_MS = 0.2;
const ALLOWED_MS_PER_BYTE = 2e-6;
/** Calls that took so much longer than allowed, in sum, end direct calls for `PAUSE_MS`. */
const MAX_DEBT_MS = 20;
const PAUSE_MS = 2000;

/** Reads the super block, which is never a hole; the best time counts, as the host may be busy. */
export function answersInMicroseconds(dev: Device, clock: Pick<Clock, "now">): boolean {
  const buf = dev.allocBuffer(SM_SIZE), until = clock.now() + PROBING_MS;
  for (let i = 0, began = clock.now(); i < PROBES && began < until; i++, began = clock.now()) {
    dev.read(buf, SUPER_BLKNO * SM_SIZE);
    if (clock.now() - began < FAST_READ_MS) return true;
  }
  return false;
}

/** One kind of call of one device. */
export class DirectCalls {
  readonly #clock: Pick<Clock, "now">;
  /** When they are allowed again; 0: they are. */
  #pausedUntil: number;
  #debtMs = 0;

  constructor(clock: Pick<Clock, "now">, isFast: boolean) {
    this.#clock = clock;
    this.#pausedUntil = isFast ? 0 : Infinity;
  }

  get allowed(): boolean {
    if (this.#pausedUntil === Infinity) return false;
    if (this.#pausedUntil > 0 && this.#clock.now() >= this.#pausedUntil) this.#pausedUntil = 0;
    return this.#pausedUntil === 0;
  }

  /** A call that transferred `bytes` has just returned. */
  returned(began: number, bytes: number): void {
    const now = this.#clock.now(), allowed = ALLOWED_MS + bytes * ALLOWED_MS_PER_BYTE;
    this.#debtMs = Math.max(0, this.#debtMs + now - began - allowed);
    if (this.#debtMs <= MAX_DEBT_MS) return;
    // The debt stays: if the device is still slow after the pause, one call shows it.
    this.#debtMs = MAX_DEBT_MS;
    this.#pausedUntil = now + PAUSE_MS;
  }
}
