/**
 * Tells from /proc whether a thread has taken a FUSE reply with names in it (fs/fuse/name_leases.ts).
 *
 * Writing the reply makes the thread runnable. Until it has stored the names' lifetimes it needs
 * less than a millisecond of a processor, unless it reclaims memory, and it sleeps only
 * uninterruptibly, below the kernel's functions for lookups and listings.
 *
 * Invariant: the serving thread reads none of these files. They wait for an execve(2) under way,
 * which may wait for us.
 */

import { libc, sysError } from "./libc.ts";
import type { SystemReactor } from "./reactor.ts";

/** Advances together with the kernel's tick count, also where ticks are late. */
const CLOCK_MONOTONIC_COARSE = 6;
/** The thread reclaims memory. */
const PF_MEMALLOC = 0x800;
/** Hundredths of a second. User and system time are rounded down each, so this proves one. */
const ENOUGH_TIME = 3;
const TAKING_REPLY = /fuse_(dentry_revalidate|lookup|readdir)/;
/** On its way back to user mode: by the function's name, or an interrupt as the outermost frame. */
const PREEMPTED_OUTSIDE =
  /exit_to_user_?mode|do_notify_resume|asm_(sysvec_\w+|common_interrupt)\S*\s*$/;
/**
 * A thread of which nothing is shown at so many calls in a row is in an execve(2), or guarded by a
 * security module. It may wait for another mount that waits for us, so it is given up.
 */
export const MAX_BLIND_CALLS = 1000;

/** The text of a thread's file in /proc; null when the thread has ended, "" when it is not shown. */
export type ThreadFiles = (name: "stat" | "stack") => Promise<string | null>;

/** Of one thread, which was sent a reply before. */
export class ReplyWatch {
  #taken = false;
  #looking = false;
  #blindCalls = 0;
  /** Its processor time when it was first seen runnable. */
  #firstTime: number | null = null;

  constructor(private readonly read: ThreadFiles) {}

  /** What earlier looks found; begins another one. */
  hasTaken(): boolean {
    if (this.#taken || ++this.#blindCalls > MAX_BLIND_CALLS) return true;
    if (this.#looking) return false;
    this.#looking = true;
    void this.#look().then((taken) => {
      this.#looking = false;
      if (taken === null) return;
      this.#taken = taken;
      this.#blindCalls = 0;
    });
    return false;
  }

  /** Null: not shown. */
  async #look(): Promise<boolean | null> {
    const stat = await this.read("stat");
    if (stat === null) return true;
    if (stat === "") return null;
    // Behind the name, which may contain anything: state is field 3, flags 9, the times 14 and 15.
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    if ((Number(fields[6]) & PF_MEMALLOC) !== 0) {
      this.#firstTime = null;
      return false;
    }
    const time = Number(fields[11]) + Number(fields[12]);
    if (fields[0] === "R") {
      if (time - (this.#firstTime ??= time) >= ENOUGH_TIME) return true;
      // One that is starved would need long for that.
      const stack = await this.read("stack");
      return stack === null || (PREEMPTED_OUTSIDE.test(stack) && !stack.includes("fuse"));
    }
    if (fields[0] !== "D") return true;
    const stack = await this.read("stack");
    if (stack === "") return null;
    return stack === null || stack.includes("request_wait_answer") || !TAKING_REPLY.test(stack);
  }
}

export const threadFiles = (thread: number): ThreadFiles => (name) =>
  Deno.readTextFile(`/proc/${thread}/task/${thread}/${name}`)
    .catch((e) => e instanceof Deno.errors.NotFound ? null : "");

/** Does /proc show other users' threads by the numbers that requests carry, and kernel stacks? */
function showsThreads(): boolean {
  try {
    Deno.statSync("/proc/1/stat");
    return Deno.readLinkSync("/proc/self") === `${Deno.pid}` &&
      Deno.readTextFileSync("/proc/thread-self/stack") !== "";
  } catch {
    return false;
  }
}

/** The host as leases of names need it; null where threads cannot be watched. */
export function leaseHost(reactor: SystemReactor) {
  if (!showsThreads()) return null;
  const time = new Uint32Array(4), bytes = new Uint8Array(time.buffer);
  return {
    ticks(): number {
      if (libc.clock_gettime(CLOCK_MONOTONIC_COARSE, bytes) < 0) throw sysError("clock_gettime");
      return time[0] * 1000 + time[2] / 1e6;
    },
    watch: (thread: number) => new ReplyWatch((name) => reactor.outside(threadFiles(thread)(name))),
  };
}
