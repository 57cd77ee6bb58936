/**
 * Recognises a program that writes and syncs in a loop, alone, on a data device that answers about as
 * fast as the metadata device. Its commits write data and metadata at the same time. All other commits
 * write their data first, so that a slow or silent data device holds up no other change (trans.ts).
 */

/** From one commit's beginning to the next one's; the first has written and flushed data in it. */
const MAX_ROUND_MS = 10;
/** A write, which may have had to ask twice. */
const MAX_HOLDS = 2;

export class SyncLoop {
  #at = -Infinity;
  #holds = 0;
  #isLoop = false;

  /** A commit with file data begins; `holds` counts those of all operations so far. */
  continues(now: number, holds: number): boolean {
    this.#isLoop = now - this.#at < MAX_ROUND_MS && holds - this.#holds <= MAX_HOLDS;
    this.#at = now;
    this.#holds = holds;
    return this.#isLoop;
  }

  /** The last commit with file data was of a loop, and no more than its next write has come since. */
  goesOn(holds: number): boolean {
    return this.#isLoop && holds - this.#holds <= MAX_HOLDS;
  }
}
