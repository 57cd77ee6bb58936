/**
 * The memory that the transfers of one bucket share to keep several parts in flight.
 *
 * Invariant: nobody waits for a buffer. A transfer that gets none goes on with fewer parts at once,
 * so a slow transfer cannot stop another.
 */

/** A part is in memory until the server has answered, so larger ones cost much of it. */
export const PART_BYTES = 8 << 20;
/** Of one transfer. At 50 ms from the server, so many parts carry more than 1 GB a second. */
export const PARTS_AT_ONCE = 8;
const SHARED_PARTS = 16;

/** New buffers cost page faults and collections, so they are kept through the gap between two packs. */
const KEPT_MS = 10_000;

export class PartBuffers implements Disposable {
  #free: Uint8Array[] = [];
  #lent = 0;
  #forgetting: ReturnType<typeof setTimeout> | undefined;

  /** Returns null while all buffers are in use. */
  take(): Uint8Array | null {
    return this.#lent >= SHARED_PARTS ? null : this.takeAnyway();
  }

  /** For the first part of an upload. */
  takeAnyway(): Uint8Array {
    this.#lent++;
    return this.#free.pop() ?? new Uint8Array(PART_BYTES);
  }

  giveBack(buffer: Uint8Array): void {
    if (--this.#lent + this.#free.length < SHARED_PARTS) this.#free.push(buffer);
    clearTimeout(this.#forgetting);
    Deno.unrefTimer(this.#forgetting = setTimeout(() => this.#free = [], KEPT_MS));
  }

  [Symbol.dispose](): void {
    clearTimeout(this.#forgetting);
    this.#free = [];
  }
}
