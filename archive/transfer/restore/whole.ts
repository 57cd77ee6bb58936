/**
 * `WholeRestore` is the proof that `restore --all` has restored everything that the targets have.
 * Only this proof lets reclaiming resume, and keeps `adopt` from asking for another restore.
 *
 * It does not prove that the packs' bytes are intact. `verify` checks that.
 */

import type { Home } from "../../stored/state/home.ts";
import type { LabelledTarget } from "../../stored/state/sources.ts";
import type { Inventory } from "../history/inventory.ts";
import { listingDigests } from "./coverage.ts";

export interface RestoreEvidence {
  readonly inventory: Inventory;
  /** The checksums of the targets' listings, taken before the catalog was read. */
  readonly digests: ReadonlyMap<string, string>;
  /** The targets that another volume could write to when the restore began. */
  readonly foreign: readonly LabelledTarget[];
  /** The number of paths in the plan, or 0 for a share, whose paths are not counted. */
  readonly planned: number;
  /** The number of planned paths that the builder has created, found or skipped. */
  readonly settled: number;
  readonly hasFailed: boolean;
  readonly hasSkippedTree: boolean;
}

export class WholeRestore {
  private constructor(private readonly digests: RestoreEvidence["digests"]) {}

  /** Returns the proof, or else a message that says why the restore may be incomplete. */
  static async from(evidence: RestoreEvidence): Promise<WholeRestore | string> {
    const { inventory: { packs, history, packed }, digests, foreign } = evidence;
    const until = "nothing is reclaimed until `scoutfs archive restore --all` has";
    if (!packs.isListComplete) {
      return `not all targets were read: ${until} read all that the configuration names`;
    }
    if (history.hasObstacle || packed.unread.some(({ since }) => since === Infinity)) {
      return `a part of the archive cannot be read now: ${until} read it`;
    }
    if (evidence.hasSkippedTree) {
      return `a directory was left out, as its error explains: ${until} brought it back`;
    }
    if (evidence.hasFailed || evidence.settled < evidence.planned) {
      return `not all paths were restored: ${until} brought them back`;
    }
    for (const source of foreign) {
      const now = await listingDigests([source]);
      if (now.entries().some(([id, digest]) => digests.get(id) === digest)) continue;
      return `target ${source.target.name} has changed during the restore: ${until} read it again`;
    }
    return new WholeRestore(digests);
  }

  /**
   * Stores the proof in the volume. `wasPartial` says whether the volume was partial when the
   * restore began.
   */
  async record(home: Home, wasPartial: boolean): Promise<void> {
    for (const [id, digest] of this.digests) await home.set(`restored.${id}`, digest);
    if (wasPartial) await home.set("partial", false);
  }
}
