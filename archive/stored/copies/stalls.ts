/**
 * Keeps a dead tape drive from holding up the copying to other targets. A drive that has died in a
 * command cannot be told from one that retries or seeks, so the command keeps its timeout of hours.
 * But the keeper stops waiting for it: it gives up the stores that wait for a *stalled* drive, and
 * copies on without that target. destinations.ts runs each store through `unlessStalled`.
 *
 * Invariants:
 * - A store that was given up runs on, but its pack is never recorded as a copy, as after a crash.
 * - The target gets no new store until those that were given up have ended.
 */

import { TargetError } from "../../base/errors.ts";
import { type DriveState, tapesOf } from "../../base/media.ts";
import type { Target } from "../../base/target.ts";
import type { Archive } from "../state/home.ts";

/** A drive is stalled after this long without moving data. Changing a cartridge takes half of it. */
const STALL_MS = 10 * 60_000;

class TargetStores {
  /** The functions that give up the running stores. */
  readonly running = new Set<(error: TargetError) => void>();
  /** Set from the time at which the stores are given up until they have ended. */
  stall: TargetError | null = null;
  /** When each drive's present state was first seen, by the JSON of that state. */
  seenAt = new Map<string, number>();
}

/** Each open target's stores. A target can outlive a reload of the configuration. */
const stores = new WeakMap<Target, TargetStores>();

function storesOf(target: Target): TargetStores {
  if (!stores.has(target)) stores.set(target, new TargetStores());
  return stores.get(target)!;
}

export const stallOf = (target: Target): TargetError | null => stores.get(target)?.stall ?? null;

/** Runs `store`. Rejects with a `TargetError` if the target has stalled, or stalls meanwhile. */
export function unlessStalled<T>(target: Target, store: () => Promise<T>): Promise<T> {
  if (tapesOf(target) === null) return store();
  const own = storesOf(target);
  if (own.stall !== null) return Promise.reject(own.stall);
  return new Promise((resolve, reject) => {
    own.running.add(reject);
    store().then(resolve, reject).then(() => {
      own.running.delete(reject);
      if (own.running.size === 0) own.stall = null;
    });
  });
}

/**
 * Returns the stalled drive that the stores wait for. A drive that has stalled under a reader counts
 * only if no other drive is at work.
 */
function awaitedAmong(drives: readonly DriveState[], isStalled: (drive: DriveState) => boolean) {
  const busy = drives.filter(({ state }) => state !== "unused" && state !== "idle");
  const writing = busy.filter(({ state }) => state === "writing");
  return busy.every(isStalled) ? writing.at(0) ?? busy.at(0) : writing.find(isStalled);
}

/** Looks at the drives. The keeper calls this about once a minute. */
export function giveUpStalledStores({ targets, policy, clock }: Archive): void {
  const now = clock.monotonic();
  for (const [name, target] of targets) {
    const drives = tapesOf(target)?.state().drives;
    // Waiting costs nothing if no other target takes copies.
    const hasOthers = policy.rules.some(({ copies }) => copies.some((other) => other !== name));
    if (drives === undefined || !hasOthers) continue;
    const own = storesOf(target), states = drives.map((drive) => JSON.stringify(drive));
    own.seenAt = new Map(states.map((state) => [state, own.seenAt.get(state) ?? now]));
    const isStalled = (drive: DriveState) =>
      now - own.seenAt.get(JSON.stringify(drive))! >= STALL_MS;
    const drive = awaitedAmong(drives, isStalled);
    if (drive === undefined || own.running.size === 0) continue;
    const line = `${drive.path} has moved no data for ${STALL_MS / 60_000} minutes`;
    own.stall = new TargetError(name, "unavailable", line, true);
    for (const giveUp of own.running) giveUp(own.stall);
  }
}
