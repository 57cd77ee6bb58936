/** What a check and the thread that watches signals for it (interrupt.ts) tell each other. */

/** Bits of the exit status. */
export const REPAIRED = 1;
export const CANCELLED = 32;

/** Index of the shared word that counts finished rounds of repair. */
export const ROUNDS = 0;
/** What it holds while a repair is being taken back. */
export const UNDOING = -1;

export interface Watch {
  readonly shared: Int32Array<SharedArrayBuffer>;
  /** Output is records of JSON. */
  readonly json: boolean;
  /** The work goes on without its terminal. */
  readonly nohup: boolean;
}
