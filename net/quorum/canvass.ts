/**
 * Asking before standing for election ("pre-vote"): whether the others miss the leader too. A
 * candidacy raises the term, and a higher term ends a healthy leader; so a member that was cut off,
 * and only thinks that the leader is gone, must not come back with one.
 *
 * The questions travel as quorum messages that members of the reference ignore: a VOTE of term 0
 * with something in the version, which they do not look at (cluster §5, §6.2 step 1). Such a member
 * consents in its own way: it stands, votes or resigns. Silence is never consent.
 *
 * Members that ask at the same moment give way to the lowest slot, so that votes do not split.
 */

/** What `version` says in a message of a canvass. */
export const CANVASS_ASK = 0x5343_0001;
export const CANVASS_YES = 0x5343_0002;
export const CANVASS_NO = 0x5343_0003;

/** How long answers are waited for. */
export const CANVASS_MS = 100;
/** A leader that was silent for this long, ten heartbeats, is missed. */
export const MISSED_MS = 1_000;

/** What to do with the wish to stand. */
export type Advice = "stand" | "ask" | "wait" | "refrain";

export class Canvass {
  readonly #slot: number;
  /** Slots that stood, voted or resigned since the last heartbeat, and did not answer after it. */
  readonly #leaderless = new Set<number>();
  readonly #consent = new Set<number>();
  #refused = false;
  /** When the question went out; null: none is open. */
  #askedAt: number | null = null;

  constructor(slot: number) {
    this.#slot = slot;
  }

  /** Whether a question is open. */
  get open(): boolean {
    return this.#askedAt !== null;
  }

  /** What a member that may stand should do now; `others` are the other slots of the quorum. */
  advise(now: number, others: readonly number[], votesNeeded: number): Advice {
    if (votesNeeded <= 1) return "stand";
    if (this.#askedAt === null) {
      this.#askedAt = now;
      this.#consent.clear();
      this.#refused = false;
      return "ask";
    }
    if (this.#refused) return this.#close("refrain");
    if (this.#consent.size + 1 >= votesNeeded) return this.#close("stand");
    if (now - this.#askedAt < CANVASS_MS) return "wait";
    const possible = others.filter((s) => this.#consent.has(s) || this.#leaderless.has(s)).length;
    this.#leaderless.clear();
    return this.#close(possible + 1 >= votesNeeded ? "stand" : "refrain");
  }

  /** An answer came. */
  answered(from: number, yes: boolean): void {
    this.#leaderless.delete(from);
    if (this.#askedAt === null) return;
    if (yes) this.#consent.add(from);
    else this.#refused = true;
  }

  /**
   * The answer to a question: yes unless a leader is there, or we ask ourselves and go first. A
   * question of ours that has to give way is closed.
   */
  asked(from: number, leaderThere: boolean): boolean {
    if (leaderThere) return false;
    if (this.#askedAt === null) return true;
    if (this.#slot < from) return false;
    this.#refused = true;
    return true;
  }

  /** Another kind of message came from this slot; a heartbeat, of whatever term, is a refusal. */
  heard(from: number, heartbeat: boolean): void {
    if (heartbeat) {
      this.#refused = true;
      this.#leaderless.clear();
    } else this.#leaderless.add(from);
  }

  /** The reason to ask is gone. */
  cancel(): void {
    this.#askedAt = null;
  }

  #close(advice: Advice): Advice {
    this.#askedAt = null;
    return advice;
  }
}
