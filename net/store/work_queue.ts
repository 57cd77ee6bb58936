/**
 * The work that waits for the server's transaction, and which of it goes into the next commit.
 *
 * This process's mount may ask for its commit while pledged writes are still with the devices
 * (fs/io/flush_pact.ts). Such work runs *early* only in a commit of its own, which the transaction
 * can take back. Otherwise it waits here for the pledges, and all other work passes it.
 *
 * Invariant: while a pledge is open, work of the own mount's transaction is in no other batch than
 * an early one. Its order among itself never changes.
 */

import type { OwnPledges } from "../../fs/io/flush_pact.ts";

/**
 * Work in steps. Each call changes structures and says whether the work is finished; if not, it is
 * called again after a commit. A step starts with room for `holdBudget` blocks.
 */
export type Step = () => boolean;

export interface Work {
  step: Step;
  /** Run when the commit after the last step failed. */
  readonly undo: (() => void) | undefined;
  /** Only of the own mount's transaction: gives a step that begins from the start. */
  readonly anew: (() => Step) | null;
  readonly resolve: () => void;
  readonly reject: (e: unknown) => void;
}

export interface Batch {
  readonly works: readonly Work[];
  /** Set if it is early: what its commit has to wait for. */
  readonly pledges: OwnPledges | null;
}

const isOwn = (work: Work): boolean => work.anew !== null;
const isOther = (work: Work): boolean => work.anew === null;

export class WorkQueue {
  #works: Work[] = [];
  /** Own work waits until the pledges are kept. */
  #isPostponed = false;
  /** Why own work is refused where it would wait for the pledges. */
  #impatience: Error | null = null;

  /** `onReady`: postponed work can run. */
  constructor(
    private readonly pledges: OwnPledges | undefined,
    private readonly onReady: () => void,
  ) {}

  /** Whether `take` has anything to do. */
  get isReady(): boolean {
    return this.#isPostponed ? this.#works.some(isOther) : this.#works.length > 0;
  }

  add(work: Work): void {
    this.#works.push(work);
  }

  /** Work that goes on after a commit, before all that came later. */
  resume(works: readonly Work[]): void {
    if (works.length > 0) this.#works = [...works, ...this.#works];
  }

  /** `mayBeEarly`: the transaction is empty, so that taking it back would undo nothing else. */
  take(mayBeEarly: boolean): Batch {
    const { pledges } = this, all = this.#works;
    this.#works = [];
    if (pledges === undefined || pledges.areKept || all.every(isOther)) {
      return { works: all, pledges: null };
    }
    if (mayBeEarly && !this.#isPostponed && all.every(isOwn)) return { works: all, pledges };
    this.#works = all.filter(isOwn);
    void this.#postpone(pledges);
    return { works: all.filter(isOther), pledges: null };
  }

  /** The commit of an early batch was taken back: its work starts over when the pledges are kept. */
  takeBack(works: readonly Work[], pledges: OwnPledges): void {
    for (const work of works) work.step = work.anew!();
    this.resume(works);
    void this.#postpone(pledges);
  }

  /** From now on, work that is postponed fails with `why`. */
  stopPostponing(why: Error): void {
    this.#impatience = why;
    if (this.#isPostponed) this.#rejectOwn(why);
  }

  rejectAll(why: unknown): void {
    for (const work of this.#works.splice(0)) work.reject(why);
  }

  #rejectOwn(why: unknown): void {
    for (const work of this.#works.filter(isOwn)) work.reject(why);
    this.#works = this.#works.filter(isOther);
  }

  async #postpone(pledges: OwnPledges): Promise<void> {
    if (this.#impatience !== null) return this.#rejectOwn(this.#impatience);
    if (this.#isPostponed) return;
    this.#isPostponed = true;
    try {
      while (!pledges.areKept && this.#works.some(isOwn)) {
        if (await pledges.blocksWritten()) await pledges.dataDurable();
      }
    } catch (e) {
      this.#rejectOwn(e);
    }
    this.#isPostponed = false;
    if (this.isReady) this.onReady();
  }
}
