/** Counts what this process has staged for each user under the rules that have `stage_per_day`. */

import type { Range } from "../../fs/live/volume.ts";
import type { WallClock } from "../base/env.ts";
import { endOf } from "../pack/sparse_map.ts";
import type { Verdict } from "../policy/policy.ts";
import { DAY_MS } from "../policy/units.ts";
import type { Archive } from "../state/home.ts";
import type { Subject } from "../copies/survey.ts";

const HOUR_MS = 3_600_000;
const HOURS = 24;
/** Longer than any thaw takes. */
const ORDERS_KEPT_MS = 7 * DAY_MS;

/** Replaces the bytes that were charged by those that were fetched. */
export type Settle = (bytes: number) => void;

export class Allowances {
  /** By rule and user, and then by the hour. */
  readonly #spent = new Map<string, Map<number, number>>();

  constructor(private readonly archive: Archive) {}

  /** Returns null, and charges nothing, if the user would exceed the limit of the file's rule. */
  charge(user: number, verdict: Verdict | null, bytes: number): Promise<Settle | null> {
    return Promise.resolve(this.#charge(user, verdict, bytes));
  }

  #charge(user: number, verdict: Verdict | null, bytes: number): Settle | null {
    const limit = verdict?.stagePerDay;
    if (limit === undefined) return () => {};
    const key = `${limit.rule} ${user}`, hours = this.#spent.get(key) ?? new Map<number, number>();
    const hour = Math.floor(this.archive.clock.now() / HOUR_MS);
    this.#spent.set(key, hours);
    for (const other of hours.keys()) if (Math.abs(hour - other) > HOURS) hours.delete(other);
    if (hours.values().reduce((sum, spent) => sum + spent, bytes) > limit.bytes) return null;
    const add = (more: number) => void hours.set(hour, Math.max(0, (hours.get(hour) ?? 0) + more));
    add(bytes);
    return (fetched) => add(fetched - bytes);
  }
}

const contains = (outer: Range, inner: Range): boolean =>
  outer.offset <= inner.offset && endOf(inner) <= endOf(outer);

const keyOf = (user: number, { info }: Subject): string =>
  `${user} ${info.ino} ${info.dataVersion}`;

/**
 * The ranges of files that users were charged for before any data came: thaws, and requests to the
 * keeper. The data then comes over many tries and waits, none of which is charged again.
 */
export class Orders {
  /** By user and file, the one with the latest order last. */
  readonly #orders = new Map<string, { range: Range; at: number }[]>();

  constructor(private readonly clock: WallClock) {}

  /** An order holds for the waits that begin within a day of it, however long they last. */
  covers(user: number, file: Subject, range: Range, waitsSince: number): boolean {
    const orders = this.#orders.get(keyOf(user, file)) ?? [];
    return orders.some((order) => waitsSince < order.at + DAY_MS && contains(order.range, range));
  }

  add(user: number, file: Subject, range: Range, waitsSince: number): void {
    if (!file.verdict?.stagePerDay || this.covers(user, file, range, waitsSince)) return;
    const key = keyOf(user, file), at = this.clock.now(), earlier = this.#orders.get(key) ?? [];
    this.#orders.delete(key);
    for (const [other, orders] of this.#orders) {
      if (orders.at(-1)!.at > at - ORDERS_KEPT_MS) break;
      this.#orders.delete(other);
    }
    const kept = earlier.filter((order) => order.at > at - ORDERS_KEPT_MS);
    this.#orders.set(key, [...kept, { range, at }]);
  }

  /** `range` was staged. Should it be released and read again, that counts anew. */
  end(user: number, file: Subject, range: Range): void {
    const key = keyOf(user, file);
    const open = this.#orders.get(key)?.filter((order) => !contains(range, order.range)) ?? [];
    if (open.length > 0) this.#orders.set(key, open);
    else this.#orders.delete(key);
  }
}
