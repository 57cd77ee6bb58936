/**
 * Remembers which targets have recently failed a read, so that readers try these targets last.
 * Otherwise every file would wait for the retries of a server that throttles or returns errors,
 * before it was read from another copy. A silent target needs no such care, since its calls fail at
 * once (liveness.ts).
 *
 * Invariant: an outage only changes the order of the copies. No copy is skipped because of it.
 */

import { isTargetFailure } from "./errors.ts";
import { restAfter, SHARE } from "./pauses.ts";
import type { Target } from "./target.ts";

/**
 * The longest time for which a failure is remembered. A failure is remembered for a multiple of the
 * failed read's duration, and a read may have run for a long time before it failed. Without a
 * limit, readers would then avoid the target for hours, although the other copies may cost more to
 * read.
 */
const LONGEST_MS = 15 * 60_000;

export class Outages {
  readonly #byName = new Map<string, { at: number; ms: number }>();

  /**
   * A failure is remembered for a multiple of the failed read's duration, and at least `leastMs`.
   */
  constructor(private readonly leastMs = 0) {}

  note(target: Target, failure: unknown, beganAt: number, now: number): void {
    // A tape target is exempt: one unavailable cartridge says nothing about the other cartridges.
    if (!isTargetFailure(failure, "unavailable") || target.media !== undefined) return;
    const ms = Math.min(restAfter(now - beganAt, SHARE.background), LONGEST_MS);
    this.#byName.set(target.name, { at: now, ms: Math.max(ms, this.leastMs) });
  }

  has({ name }: Target, now: number): boolean {
    const outage = this.#byName.get(name);
    return outage !== undefined && now - outage.at < outage.ms;
  }
}
