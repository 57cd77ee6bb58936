/**
 * Finding the mounted members that would not learn of a new slot. One of the reference goes by the
 * slots that it saw when it was mounted (cluster §3): with another slot it would count majorities
 * differently from the rest. Ours read the slots again, and are known by answering a canvass.
 *
 * Invariant: an answer counts only for the mount that had the slot both before and after it.
 */

import { QUORUM_EVENT_BEGIN } from "../../format/constants.ts";
import { sleep, type Timers } from "../../fs/io/env.ts";
import { mayRun, type SlotRecord } from "./blocks.ts";

const ASK_MS = 50;
/** A member that has just recorded BEGIN on a busy host answers within so long. */
const LIMIT_MS = 3_000;

export interface RollCallEnv {
  readonly timers: Timers;
  /** The blocks of the other slots; throws FsError. */
  readonly others: () => Promise<SlotRecord[]>;
  /** Sends the question of a canvass. */
  readonly ask: (slot: number) => void;
}

export class RollCall {
  readonly #env: RollCallEnv;
  readonly #answered = new Set<number>();

  constructor(env: RollCallEnv) {
    this.#env = env;
  }

  answered(slot: number): void {
    this.#answered.add(slot);
  }

  /** The slots whose members may run and do not answer. One call at a time. */
  async silent(): Promise<number[]> {
    const { timers, others, ask } = this.#env;
    const present = new Set<bigint>();
    const ridOf = ({ events }: SlotRecord) => events[QUORUM_EVENT_BEGIN].rid;
    // Time spent on reading does not count: the device may be silent for a while.
    for (let waited = 0;; waited += ASK_MS) {
      const silent = (await others()).filter((r) => mayRun(r) && !present.has(ridOf(r)));
      if (silent.length === 0 || waited >= LIMIT_MS) return silent.map((r) => r.slot);
      this.#answered.clear();
      for (const { slot } of silent) ask(slot);
      await sleep(timers, ASK_MS);
      for (const r of silent) if (this.#answered.has(r.slot)) present.add(ridOf(r));
    }
  }
}
