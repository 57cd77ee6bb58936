/**
 * Tells a wait for space whether the agents are busy with files that come before its own. A copy
 * pass takes files in the order of their changes, including files that free nothing, such as those
 * that stay online and imported ones. Without this, a long copy of such files would run out the
 * wait's `write_wait` before the files that end the wait were even tried. The forecaster and
 * stage/room_wait.ts each follow their waits with a `CopyOrder`.
 *
 * Invariant: other files count only until the keeper has ended one pass that began after the wait's
 * last own progress. That pass has tried every file, so further copying cannot prolong the wait.
 */

import type { RosterEntry } from "../../stored/state/home_values.ts";
import type { Agent } from "../../agent.ts";

type Copying = Pick<RosterEntry, "otherSteps" | "lastPassAt">;

export class CopyOrder {
  /** When the wait began or last made progress of its own. Null before the first look. */
  #since: number | null = null;
  /** Each agent's `otherSteps` at the last look, by the agent's id. */
  #steps = new Map<string, number>();

  /** Call it when the wait has made progress of its own, or has ended. */
  restart(): void {
    this.#since = null;
  }

  /** Whether an agent has advanced since the last call, and the wait's files have not had their turn. */
  isAdvancing({ clock, progress }: Agent, others: Iterable<[id: string, Copying]>): boolean {
    const since = this.#since ??= clock.now(), before = this.#steps;
    const agents: [string, Copying][] = [...others, ["", progress]];
    this.#steps = new Map(agents.map(([id, { otherSteps = 0 }]) => [id, otherSteps]));
    const passes = agents.flatMap(([, { lastPassAt }]) => lastPassAt ?? []);
    return passes.length > 0 && Math.max(...passes) < since &&
      agents.some(([id, { otherSteps = 0 }]) => otherSteps > (before.get(id) ?? Infinity));
  }
}
