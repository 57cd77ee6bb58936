/** Counts what this process has staged for each user under the rules that have `stage_per_day`. */

import type { WallClock } from "../base/env.ts";
import type { Verdict } from "../policy/policy.ts";

const HOUR_MS = 3_600_000;
const HOURS = 24;

/** Replaces the bytes that were charged by those that were fetched. */
export type Settle = (bytes: number) => void;

export class Allowances {
  /** By rule and user, and then by the hour. */
  readonly #spent = new Map<string, Map<number, number>>();

  constructor(private readonly clock: WallClock) {}

  /** Returns null, and charges nothing, if the user would exceed the limit of the file's rule. */
  charge(user: number, verdict: Verdict | null, bytes: number): Settle | null {
    const limit = verdict?.stagePerDay;
    if (limit === undefined) return () => {};
    const key = `${limit.rule} ${user}`, hours = this.#spent.get(key) ?? new Map<number, number>();
    const hour = Math.floor(this.clock.now() / HOUR_MS);
    this.#spent.set(key, hours);
    for (const other of hours.keys()) if (Math.abs(hour - other) > HOURS) hours.delete(other);
    if (hours.values().reduce((sum, spent) => sum + spent, bytes) > limit.bytes) return null;
    const add = (more: number) => void hours.set(hour, Math.max(0, (hours.get(hour) ?? 0) + more));
    add(bytes);
    return (fetched) => add(fetched - bytes);
  }
}
