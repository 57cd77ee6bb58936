/**
 * The peers with which a mount has lately failed to agree on a cluster key. They go from its workers
 * into its record as a node, where `scoutfs status` finds them. Strangers can cause any number, so
 * each step on that way is bounded.
 */

import type { Clock } from "../../fs/io/env.ts";
import type { KeyRefusal } from "../../net/keys/keyring.ts";

/** A peer that tries on is refused again well within this time. */
const RECENT_MS = 30_000;
const REPEAT_MS = 5_000;
const MAX_PEERS = 32;

export interface TimedRefusal extends KeyRefusal {
  /** Milliseconds since 1970. */
  readonly at: number;
}

type Listener = (refusal: KeyRefusal) => void;

/** A peer that we refuse can refuse us too, and neither may hide the other. */
const kindOf = ({ addr, why }: KeyRefusal): string => `${addr} ${why === null}`;

/** Passes on one refusal of each kind in a while. */
export function nowAndThen(clock: Pick<Clock, "now">, listener: Listener): Listener {
  const told = new Set<string>();
  let since = -Infinity;
  return (refusal) => {
    if (clock.now() - since > REPEAT_MS) {
      told.clear();
      since = clock.now();
    }
    if (told.has(kindOf(refusal)) || told.size >= MAX_PEERS) return;
    told.add(kindOf(refusal));
    listener(refusal);
  };
}

export const recentRefusals = (all: readonly TimedRefusal[] = []): TimedRefusal[] =>
  all.filter(({ at }) => Math.abs(Date.now() - at) < RECENT_MS);

export function withRefusal(all: readonly TimedRefusal[] | undefined, refusal: KeyRefusal) {
  const others = recentRefusals(all).filter((other) => kindOf(other) !== kindOf(refusal));
  return [...others, { ...refusal, at: Date.now() }].slice(-MAX_PEERS);
}
