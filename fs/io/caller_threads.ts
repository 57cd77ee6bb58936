/**
 * The interface through which fs/fuse learns facts that a FUSE request does not contain about the
 * thread that sent it, such as its pending signals. fs/sys/caller_threads.ts implements it for
 * Linux.
 */

import { sleep, type Timers } from "./env.ts";

/**
 * Whether a thread is about to end. A "dying" thread ends as soon as the mount answers its request.
 * A thread that is "asked to end" has a pending signal, such as that of Ctrl-C, whose handler has
 * yet to run.
 */
export type Fate = "lives" | "asked to end" | "dying";

/** What a thread does at the moment. */
export type Activity = "awaits reply" | "runs" | "other" | "unknown";

/**
 * Why a thread has sent its request: for a lookup, the system call that needs the name, and for a
 * lock request, the kind of file lock.
 */
export type Purpose =
  | { readonly call: "open"; readonly flags: number }
  /**
   * "change" is a call other than open and truncate during which the kernel locks the inode that
   * the lookup finds, such as chmod. "unsettled" means that the thread is still running, so its
   * system call cannot be read yet and the caller should ask again.
   */
  | { readonly call: "truncate" | "change" | "other" | "unsettled" }
  | { readonly call: "process lock" | "description lock" };

/** The addresses from `start` up to, not including, `end` in the memory of a process. */
export interface AddressRange {
  readonly start: bigint;
  readonly end: bigint;
}

/** A call of read(2), pread(2), readv(2) or a similar function that has not returned. */
export interface ReadCall {
  readonly ino: number;
  /** The open flags of the call's descriptor. */
  readonly flags: number;
  readonly offset: number;
  /**
   * If true, `address` and `count` give an array of struct iovec. If false, they give the buffer.
   */
  readonly isVector: boolean;
  readonly address: bigint;
  readonly count: number;
}

export type NfsServer = "kernel" | "ganesha";

export interface CallerThreads {
  /** Returns the id of the thread's process, or 0 if the thread has ended. */
  processOf(thread: number): number;
  /**
   * Returns the thread's fate. If the thread has ended, returns the fate of `process`, since
   * asynchronous I/O outlives the thread that submitted it.
   */
  fateOf(thread: number, process: number): Promise<Fate>;
  activityOf(thread: number): Promise<Activity>;
  /** Finds out why the thread has sent its request, which must still be unanswered. */
  purposeOf(thread: number): Promise<Purpose>;
  /** Returns null unless the thread reads a file of the mount, and "unsettled" while it runs. */
  readCallOf(thread: number): Promise<ReadCall | "unsettled" | null>;
  /** Returns the id of the process or thread that the host created last, or null if unknown. */
  newestPid(): number | null;
  /** Lists where the thread's process has mapped files of the mount shared and writable. */
  sharedMappingsOf(thread: number): Promise<AddressRange[]>;
  /** Returns the NFS server to which the thread belongs, if any. */
  nfsServerOf(thread: number): Promise<NfsServer | null>;
  /** Does the kernel keep a lease or an advisory lock on an inode of the mount? */
  isLocked(ino: number): Promise<boolean>;
  /**
   * Whether the process may have a descriptor of an inode with this number. Returns true if that
   * cannot be found out.
   */
  hasOpen(process: number, ino: number): Promise<boolean>;
}

/**
 * Polls `purposeOf` until the thread has gone to sleep, since only then can its system call be
 * read. Returns "other" if the request ends first, which `open` reports by returning false.
 */
export async function settledPurpose(
  threads: CallerThreads,
  clock: Timers,
  thread: number,
  open = () => true,
): Promise<Purpose> {
  while (open()) {
    const purpose = await threads.purposeOf(thread);
    if (purpose.call !== "unsettled") return purpose;
    await sleep(clock, 1);
  }
  return { call: "other" };
}
