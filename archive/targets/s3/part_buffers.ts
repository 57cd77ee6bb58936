/**
 * The memory that the transfers of one bucket share to keep several parts in flight.
 *
 * Invariant: nobody waits for a buffer. A transfer that gets none goes on with fewer parts at once,
 * so a slow transfer cannot stop another.
 */

/** `fetch` copies each body, and streams only without a length: larger parts cost much memory. */
export const PART_BYTES = 8 << 20;
/** Of one transfer. At 50 ms from the server, so many parts carry more than 1 GB a second. */
export const PARTS_AT_ONCE = 8;
const SHARED_PARTS = 16;

export class PartBuffers {
  /** Held weakly, so that an idle agent gives the memory back. */
  readonly #free: WeakRef<Uint8Array>[] = [];
  #lent = 0;

  /** Returns null while all buffers are in use. */
  take(): Uint8Array | null {
    if (this.#lent === SHARED_PARTS) return null;
    this.#lent++;
    return this.#free.pop()?.deref() ?? new Uint8Array(PART_BYTES);
  }

  giveBack(buffer: Uint8Array): void {
    this.#lent--;
    this.#free.push(new WeakRef(buffer));
  }
}
