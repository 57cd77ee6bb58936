/**
 * Decides whether a wait for space on the data device can still end. `prospectOf` is the only
 * function that does so. It compares the bytes that the wait needs with the bytes that can ever be
 * freed for it (supply.ts). The keeper asks it for the writers that the mounts hold back
 * (agent/forecaster.ts), and each agent asks it for the files that it cannot stage (room.ts).
 *
 * Invariants:
 * - A failing target counts against a wait only if the wait needs space that depends on that
 *   target.
 * - Space that could not be examined never makes a wait hopeless, and is never counted on.
 */

import type { Agent } from "../../agent.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import type { Supply } from "../../base/space_claims.ts";

export interface Need {
  /** The wait ends when this much of the data device is free. */
  readonly bytes: number;
  /**
   * True if all writers wait for these bytes. The files that they have open then stay open, so the
   * space of files in use cannot end the wait.
   */
  readonly stopsWriters: boolean;
}

export type Prospect =
  /** The agents can free enough, at once or after copying. */
  | { readonly kind: "coming" }
  /** The agents can free enough only when one of these failing targets works again. */
  | { readonly kind: "outage"; readonly targets: readonly string[] }
  /** It depends on something that the agents do not control, such as a program closing a file. */
  | { readonly kind: "uncertain" }
  /** No more than `most` bytes can be had, unless somebody removes files, pins or rules. */
  | { readonly kind: "none"; readonly most: number }
  /** The need exceeds the whole device, which has `most` bytes. */
  | { readonly kind: "too large"; readonly most: number };

/**
 * Whether the target fails for the keeper, which copies to it, or for this process, which releases.
 * A target that is attached to another host always fails here, which says nothing about it.
 */
export const isFailing = (agent: Agent, { keeper }: Supply, name: string): boolean =>
  keeper?.failing?.includes(name) === true ||
  (agent.destinations.isFailing(name) && !(agent.targets.get(name) instanceof ElsewhereTarget));

export function prospectOf(agent: Agent, need: Need, supply: Supply): Prospect {
  if (need.bytes > supply.total) return { kind: "too large", most: supply.total };
  const failing = new Set<string>();
  let coming = supply.free + supply.releasable, stuck = 0, uncertain = supply.unknown;
  for (const { targets, bytes } of supply.pending.values()) {
    const away = targets.filter((name) => isFailing(agent, supply, name));
    for (const name of away) failing.add(name);
    if (away.length > 0) stuck += bytes;
    else if (supply.keeper !== null) coming += bytes;
    else uncertain += bytes;
  }
  if (coming >= need.bytes) return { kind: "coming" };
  if (coming + stuck >= need.bytes) return { kind: "outage", targets: [...failing] };
  const most = coming + stuck + uncertain + (need.stopsWriters ? 0 : supply.inUse);
  return most >= need.bytes ? { kind: "uncertain" } : { kind: "none", most };
}

/** Whether waiting is of no use. */
export const isHopeless = ({ kind }: Prospect): boolean => kind === "none" || kind === "too large";

/** The time for which a wait has come no nearer to its end. `write_wait` limits this time. */
export class Stall {
  /** `isOutage` is true if `ms` counts from the failure of a target that the wait needs. */
  constructor(public ms = 0, public isOutage = false) {}

  reset(): void {
    [this.ms, this.isOutage] = [0, false];
  }

  /**
   * Adds time without progress. When an outage begins, the count restarts once, so that the wait
   * gives the target the whole `write_wait`, however long it had already lasted.
   */
  add(ms: number, isOutage: boolean): void {
    if (isOutage && !this.isOutage) [this.ms, this.isOutage] = [0, true];
    else this.ms += ms;
  }
}
