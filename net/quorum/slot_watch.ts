/**
 * A member's looks at the slots in the super block. Open slots can be given at any time (claims.ts),
 * and each changes the majority: so a member that cannot see them must not stand for election.
 */

import type { Clock } from "../../fs/io/env.ts";
import { type Slots, slotsOf } from "./blocks.ts";
import type { QueuedBlocks } from "./queued_blocks.ts";

/** What a read gives after so long may be from before the path fell silent. */
const STALE_MS = 1_000;

export class SlotWatch {
  #looks = 0;
  #hasFailed = false;
  #areAllGiven = false;

  constructor(
    private readonly blocks: QueuedBlocks,
    private readonly clock: Pick<Clock, "now">,
    private readonly onSlots: (filled: Slots) => void,
  ) {}

  /** No slot can have been given behind a silent or failing path. */
  get isCurrent(): boolean {
    return this.#areAllGiven || (this.#looks === 0 && !this.#hasFailed);
  }

  /** Whether some slots are still open. Throws FsError; the caller then looks again. */
  async look(): Promise<boolean> {
    this.#looks++;
    try {
      const began = this.clock.now(), first = await this.blocks.readSuper();
      const { qconf } = this.clock.now() - began < STALE_MS ? first : await this.blocks.readSuper();
      this.onSlots(slotsOf(qconf));
      this.#hasFailed = false;
      this.#areAllGiven = qconf.openSlots().length === 0;
      return !this.#areAllGiven;
    } catch (e) {
      this.#hasFailed = true;
      throw e;
    } finally {
      this.#looks--;
    }
  }
}
