/**
 * The targets that have lately failed a read. Readers try them last, or each file would wait out the
 * deadlines of a silent server before it came from another copy.
 *
 * Invariant: this only orders the copies. None is left untried because of it.
 */

import { isTargetFailure } from "./errors.ts";
import { restAfter, SHARE } from "./pauses.ts";
import type { Target } from "./target.ts";

/** A read can fail after a long time of good work, and the other copies may cost more. */
const LONGEST_MS = 15 * 60_000;

export class Outages {
  readonly #byName = new Map<string, { at: number; ms: number }>();

  /** A failure is remembered in proportion to the time that it took, and for at least `leastMs`. */
  constructor(private readonly leastMs = 0) {}

  note(target: Target, failure: unknown, beganAt: number, now: number): void {
    // A cartridge that is away says nothing of the others.
    if (!isTargetFailure(failure, "unavailable") || target.media !== undefined) return;
    const ms = Math.min(restAfter(now - beganAt, SHARE.background), LONGEST_MS);
    this.#byName.set(target.name, { at: now, ms: Math.max(ms, this.leastMs) });
  }

  has({ name }: Target, now: number): boolean {
    const outage = this.#byName.get(name);
    // The clock may have been set back.
    return outage !== undefined && Math.abs(now - outage.at) < outage.ms;
  }
}
