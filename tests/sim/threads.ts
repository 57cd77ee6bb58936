/** The threads of a simulated host, as its mount sees them. */

import type { MemoryCopy } from "../../fs/io/caller_memory.ts";
import type {
  Activity,
  CallerThreads,
  Fate,
  NfsServer,
  Purpose,
} from "../../fs/io/caller_threads.ts";

/** A thread that is killed when it waits for offline data. */
export const DOOMED = 1;
/** A thread that changes attributes by path. */
export const CHANGER = 2;
const FIRST_IOCTL = 3;

export class Threads implements CallerThreads {
  /** Of threads in an ioctl. */
  readonly #memories = new Map<number, Uint8Array>();

  processOf(thread: number): number {
    return thread < FIRST_IOCTL || this.#memories.has(thread) ? thread : 0;
  }
  fateOf(thread: number): Promise<Fate> {
    return Promise.resolve(thread === DOOMED ? "dying" : "lives");
  }
  activityOf(): Promise<Activity> {
    return Promise.resolve("unknown");
  }
  purposeOf(thread: number): Promise<Purpose> {
    return Promise.resolve({ call: thread === CHANGER ? "change" : "other" });
  }
  readCallOf(): Promise<null> {
    return Promise.resolve(null);
  }
  newestPid(): number {
    return 1;
  }
  sharedMappingsOf(): Promise<never[]> {
    return Promise.resolve([]);
  }
  nfsServerOf(): Promise<NfsServer | null> {
    return Promise.resolve(null);
  }
  isLocked(): Promise<boolean> {
    return Promise.resolve(false);
  }
  hasOpen(): Promise<boolean> {
    return Promise.resolve(true);
  }

  /** Has a thread make a call, with `memory` at address 0. */
  withMemory<T>(memory: Uint8Array, call: (thread: number) => Promise<T>): Promise<T> {
    let thread = FIRST_IOCTL;
    while (this.#memories.has(thread)) thread++;
    this.#memories.set(thread, memory);
    return call(thread).finally(() => this.#memories.delete(thread));
  }

  copy({ toCaller, pid, addr, buf }: MemoryCopy): Promise<void> {
    const there = this.#memories.get(pid)!.subarray(Number(addr), Number(addr) + buf.length);
    if (toCaller) there.set(buf);
    else buf.set(there);
    return Promise.resolve();
  }
}
