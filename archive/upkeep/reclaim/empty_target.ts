/**
 * Proves, at the end of a drain, that a target can be removed from the configuration. The proof
 * checks everything itself, and relies on nothing that the drain believes it has done.
 *
 * Invariants:
 * - The proof is made while the fence of state/store_fence.ts blocks uploads to the target. The
 *   fence stays up if the proof succeeds.
 * - Both sides must agree: the target lists no pack, and no record in the volume expects a copy
 *   there.
 * - The target's label is checked after the listing, to be sure that the right target was listed.
 */

import { readPointList } from "../../stored/catalog/point_list.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { listingGap, packsOn } from "../../stored/copies/listing.ts";
import { missingPoints } from "../../stored/points/heads.ts";
import type { Archive } from "../../stored/state/home.ts";
import { requireOwned } from "../../stored/state/ownership.ts";
import type { StoreFence } from "../../stored/state/store_fence.ts";
import { runningEntries } from "../../stored/state/roster.ts";

/** A reason why the target cannot be removed yet. */
export interface DrainObstacle {
  /**
   * A pack's id, "catalog" for restore points, or "stores" for uploads that may still happen and
   * for an incomplete listing.
   */
  readonly pack: string;
  readonly reason: string;
  /**
   * True if the obstacle is not an error, and a later `drain` or `reclaim` can clear it. The
   * administrator may have to act first, as `reason` says.
   */
  readonly isWaiting: boolean;
}

/**
 * The most times that `awaitWriters` checks for writers. Together with the pauses, that is long
 * enough for an agent to notice a changed configuration.
 */
const LOOKS = 20,
  /** The pause between two checks for writers. */
  PAUSE_MS = 500;

export const writtenMeanwhile = (pack: string): DrainObstacle => ({
  pack,
  reason:
    "it was written during the drain: if that happens again, restart all agents with this configuration",
  isWaiting: false,
});

const mayArrive = (reason: string): DrainObstacle => ({ pack: "stores", reason, isWaiting: true });

/** Returns an obstacle for each agent or command that may still upload to the target. */
export async function findWriters(archive: Archive, fence: StoreFence): Promise<DrainObstacle[]> {
  const reasons: string[] = [];
  for (const { entry: { host, takesJobs, storesOn } } of await runningEntries(archive)) {
    if (!takesJobs) continue;
    if (storesOn === undefined) {
      reasons.push(`the agent on ${host} is too old to tell where it stores: stop or upgrade it`);
    } else if ((await archive.home.targetIds(storesOn)).values().some((id) => id === fence.id)) {
      reasons.push(`the agent on ${host} still uses it: change the configuration on that host too`);
    }
  }
  if (await fence.isBeingStoredOn()) reasons.push("an agent or a command is still storing there");
  return reasons.map(mayArrive);
}

/** Like `findWriters`, but first waits briefly for the writers to stop. */
export async function awaitWriters(archive: Archive, fence: StoreFence): Promise<DrainObstacle[]> {
  for (let looks = 1;; looks++) {
    const writers = await findWriters(archive, fence);
    if (writers.length === 0 || looks === LOOKS) return writers;
    await archive.clock.sleep(PAUSE_MS);
  }
}

/**
 * Returns an obstacle for each pack that the target lists, or that a record expects there. Adds one
 * obstacle if the target has restore points that a catalog target lacks, and one if the target's
 * listing may be incomplete.
 */
export async function findContents(archive: Archive, name: string): Promise<DrainObstacle[]> {
  const { targets, policy, id } = archive, target = targets.get(name)!;
  const found = new Set(await Array.fromAsync(packsOn(target), ([pack]) => pack));
  const copies = await Copies.of(archive);
  for await (const record of copies.records.all()) {
    if (copies.belongs(name, record)) found.add(record.id);
  }
  const own = await readPointList(target, id);
  for (const other of policy.catalog.targets) {
    const lacking = missingPoints(own, await readPointList(targets.get(other)!, id));
    if (lacking.length > 0) found.add("catalog");
  }
  const gap = await listingGap(target);
  // Check the label, because an unmounted target would appear to be empty.
  await requireOwned(archive, name);
  return [...found.values().map(writtenMeanwhile), ...gap === null ? [] : [mayArrive(gap)]];
}

export class EmptyTarget {
  readonly #checkedAt: number;
  readonly unchecked = "the configuration files of hosts where no agent runs";

  private constructor(checkedAt: number) {
    this.#checkedAt = checkedAt;
  }

  get checkedAt(): number {
    return this.#checkedAt;
  }

  /** Returns the proof, or else at least one obstacle. */
  static async prove(archive: Archive, fence: StoreFence): Promise<EmptyTarget | DrainObstacle[]> {
    // Wait for the writers before blocking uploads with the fence. The fence would make uploads
    // fail for an agent that has not reloaded its configuration yet.
    const left = await awaitWriters(archive, fence);
    if (left.length > 0) return left;
    const raised = await fence.raise();
    let proof: EmptyTarget | undefined;
    try {
      left.push(...await findWriters(archive, fence));
      for (const one of await findContents(archive, fence.name)) left.push(one);
      if (!await raised.stands()) left.push(mayArrive("another process uses or drains it"));
      if (left.length === 0) proof = new EmptyTarget(archive.clock.now());
      return proof ?? left;
    } finally {
      if (proof === undefined) await raised.undo();
    }
  }
}
