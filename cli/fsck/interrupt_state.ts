/** The state that fsck's main thread shares with its signal thread (interrupt.ts). */

/** Bits of the exit status. */
export const REPAIRED = 1;
export const CANCELLED = 32;

/** Index of the shared word that counts finished rounds of repair. */
export const ROUNDS = 0;
/** The value of the `ROUNDS` word during --undo-apply. */
export const UNDOING = -1;
/** Index of the shared word that is 1 while the repair's mark keeps mounts out. */
export const MARKED = 1;

export interface Watch {
  readonly shared: Int32Array<SharedArrayBuffer>;
  /** Whether to report the interruption as a JSON record. */
  readonly json: boolean;
  /** Whether fsck runs under nohup(1), and must survive SIGHUP. */
  readonly nohup: boolean;
}
