/**
 * System calls that may block for any time, made by other threads while the caller's loop goes on.
 *
 * The runtime's pool does not do for these: it has an end, so that calls which wait can keep out the
 * one that would end their wait, and it loses errno. Here a thread is added whenever all are blocked.
 *
 * Invariant: a call's buffers stay referenced until it has returned.
 */

import type { TimerId } from "../io/env.ts";
import { addressOf, libc, O_CLOEXEC, O_NONBLOCK, POLLIN, sysError } from "./libc.ts";
import type { SystemReactor } from "./reactor.ts";

/** Numbers of system calls. */
export const SYS = Deno.build.arch === "aarch64"
  ? { read: 63, write: 64, gettid: 178, process_vm_readv: 270, process_vm_writev: 271 }
  : { read: 0, write: 1, gettid: 186, process_vm_readv: 310, process_vm_writev: 311 };

/** When no call has returned for so long, all threads count as blocked. */
const BLOCKED_MS = 10;
/** Threads but the first end after so long without work: each is an isolate of some megabytes. */
const SPARE_MS = 30_000;

/** The 32-bit words that a thread shares with its owner, and the values of the first. */
const SLOT = { state: 0, result: 1, tid: 2, starting: 0, idle: 1, called: 2, ended: 3 } as const;

export interface ThreadStart {
  readonly words: Int32Array;
  /** The call's number and six arguments. */
  readonly args: BigInt64Array;
  readonly eventFd: number;
  readonly gettid: number;
  readonly slot: typeof SLOT;
}

/**
 * A thread's life. It is started from this text, so it refers to nothing outside: by the time a
 * mount needs another thread, an upgrade may have replaced the program's files.
 */
function work({ data: { words, args: a, eventFd, gettid, slot } }: { data: ThreadStart }): void {
  const { symbols: c } = Deno.dlopen("libc.so.6", {
    syscall: { parameters: ["i64", "i64", "i64", "i64", "i64", "i64", "i64"], result: "i32" },
    eventfd_write: { parameters: ["i32", "u64"], result: "i32" },
    __errno_location: { parameters: [], result: "pointer" },
  });
  const errno = new Int32Array(Deno.UnsafePointerView.getArrayBuffer(c.__errno_location()!, 4));
  words[slot.tid] = c.syscall(BigInt(gettid), 0n, 0n, 0n, 0n, 0n, 0n);
  for (;;) {
    Atomics.store(words, slot.state, slot.idle);
    c.eventfd_write(eventFd, 1n);
    while (Atomics.wait(words, slot.state, slot.idle) !== "not-equal");
    if (Atomics.load(words, slot.state) === slot.ended) return self.close();
    const result = c.syscall(a[0], a[1], a[2], a[3], a[4], a[5], a[6]);
    words[slot.result] = result < 0 ? -errno[0] : result;
  }
}

/**
 * To be called in the main isolate: it stops its caller for 20 ms, and a worker that another worker
 * starts takes a second to come up.
 */
export function startThread(start: ThreadStart): void {
  const url = `data:text/javascript,${encodeURIComponent(`self.onmessage = ${work}`)}`;
  new Worker(url, { type: "module", name: "blocking" }).postMessage(start);
}

interface Call {
  readonly nr: number;
  readonly args: readonly (number | Uint8Array)[];
  readonly onThread: ((tid: number) => void) | undefined;
  readonly done: (result: number) => void;
}

interface Thread extends ThreadStart {
  call: Call | null;
  usedAt: number;
}

const stateOf = (thread: Thread): number => Atomics.load(thread.words, SLOT.state);

function tell(thread: Thread, state: number): void {
  Atomics.store(thread.words, SLOT.state, state);
  Atomics.notify(thread.words, SLOT.state);
}

export class BlockingCalls {
  readonly #threads = new Set<Thread>();
  readonly #queue: Call[] = [];
  readonly #eventFd = libc.eventfd(0, O_CLOEXEC | O_NONBLOCK);
  #growing: TimerId | null = null;

  constructor(private readonly reactor: SystemReactor, private readonly start = startThread) {
    if (this.#eventFd < 0) throw sysError("eventfd");
    const count = new Uint8Array(8);
    reactor.watch(this.#eventFd, POLLIN, () => {
      libc.read(this.#eventFd, count, count.length);
      this.#dispatch();
      return false;
    });
  }

  /** Resolves with the result or a negated errno. `onThread` learns who is about to make the call. */
  call(nr: number, args: Call["args"], onThread?: (tid: number) => void): Promise<number> {
    return new Promise((done) => {
      this.#queue.push({ nr, args, onThread, done });
      if (this.#threads.size === 0) this.#addThread();
      this.#dispatch();
    });
  }

  /** Collects results and gives idle threads their next calls. */
  #dispatch(): void {
    for (const thread of this.#threads) {
      if (stateOf(thread) !== SLOT.idle) continue;
      thread.call?.done(thread.words[SLOT.result]);
      const call = thread.call = this.#queue.shift() ?? null;
      if (call === null) continue;
      thread.args[0] = BigInt(call.nr);
      call.args.forEach((arg, i) => {
        thread.args[1 + i] = typeof arg === "number" ? BigInt(arg) : addressOf(arg);
      });
      thread.usedAt = this.reactor.now();
      call.onThread?.(thread.words[SLOT.tid]);
      tell(thread, SLOT.called);
    }
    if (this.#queue.length === 0) return;
    this.#growing ??= this.reactor.setTimer(BLOCKED_MS, () => this.#grow());
  }

  #grow(): void {
    this.#growing = null;
    this.#dispatch();
    const since = this.reactor.now() - BLOCKED_MS;
    const isBlocked = (t: Thread) => stateOf(t) === SLOT.called && t.usedAt <= since;
    if (this.#queue.length > 0 && this.#threads.values().every(isBlocked)) this.#addThread();
  }

  #addThread(): void {
    const start: ThreadStart = {
      words: new Int32Array(new SharedArrayBuffer(3 * 4)),
      args: new BigInt64Array(new SharedArrayBuffer(7 * 8)),
      eventFd: this.#eventFd,
      gettid: SYS.gettid,
      slot: SLOT,
    };
    this.start(start);
    const thread: Thread = { ...start, call: null, usedAt: this.reactor.now() };
    if (this.#threads.add(thread).size > 1) this.#endWhenSpare(thread);
  }

  #endWhenSpare(thread: Thread): void {
    const { usedAt } = thread;
    this.reactor.setTimer(SPARE_MS, () => {
      const isIdle = thread.call === null && stateOf(thread) === SLOT.idle;
      if (!isIdle || thread.usedAt !== usedAt) return this.#endWhenSpare(thread);
      this.#threads.delete(thread);
      tell(thread, SLOT.ended);
    });
  }
}
