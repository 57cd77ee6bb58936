/** What can be learned of the threads behind requests, beyond what FUSE tells. */

/** "dying": it ends once we answer. "asked to end": a handler is due for Ctrl-C or the like. */
export type Fate = "lives" | "asked to end" | "dying";

/** What a thread does at the moment. */
export type Activity = "awaits reply" | "runs" | "other" | "unknown";

/** Why a thread looks a name up. */
export type Purpose =
  | { readonly call: "open"; readonly flags: number }
  /** "change": any other call that locks the inode which it finds. "unsettled": ask again. */
  | { readonly call: "truncate" | "change" | "other" | "unsettled" };

export interface CallerThreads {
  /** The process of a thread; 0 when it has ended. */
  processOf(thread: number): number;
  /** Once the thread has ended, the fate of `process`: asynchronous I/O outlives its submitter. */
  fateOf(thread: number, process: number): Promise<Fate>;
  activityOf(thread: number): Promise<Activity>;
  /** Of a thread whose LOOKUP is unanswered. */
  purposeOf(thread: number): Promise<Purpose>;
  /** Does anybody on this host hold or await an advisory lock on an inode of the mount? */
  isLocked(ino: number): Promise<boolean>;
}
