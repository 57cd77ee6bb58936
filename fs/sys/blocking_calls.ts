/**
 * Runs system calls on other threads if they may block indefinitely, so that a mount's event loop
 * keeps running.
 *
 * The runtime's thread pool is unsuitable for two reasons. It has a fixed size, so blocked calls
 * could occupy all its threads while the call that would unblock them waits in the queue. It also
 * does not report a call's errno. This pool adds a thread whenever all its threads are blocked.
 *
 * Invariant: a call's buffers stay referenced until the call has returned.
 */

import type { TimerId } from "../io/env.ts";
import { addressOf, libc, O_CLOEXEC, O_NONBLOCK, POLLIN, sysError } from "./libc.ts";
import type { SystemReactor } from "./reactor.ts";

/** Numbers of system calls. */
export const SYS = Deno.build.arch === "aarch64"
  ? {
    read: 63,
    write: 64,
    writev: 66,
    openat: 56,
    umount2: 39,
    gettid: 178,
    process_vm_readv: 270,
    process_vm_writev: 271,
  }
  : {
    read: 0,
    write: 1,
    writev: 20,
    openat: 257,
    umount2: 166,
    gettid: 186,
    process_vm_readv: 310,
    process_vm_writev: 311,
  };

/** A thread counts as blocked once its call has run for this long. */
const BLOCKED_MS = 10;
/** Every thread but the first ends after being idle this long, since each costs some megabytes. */
const SPARE_MS = 30_000;

/**
 * `state`, `result` and `tid` are indices of the 32-bit words that a thread shares with its owner.
 * The other fields are the values of the `state` word.
 */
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
 * The main function of a thread. The thread is started from this function's source text, so the
 * function must not refer to anything outside itself. The thread cannot be loaded from a file,
 * because an upgrade may have replaced the program's files by the time a mount needs another
 * thread.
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
 * Starts a thread. Call this in the main isolate rather than in a worker, for two reasons: the call
 * blocks its caller for 20 ms, and a thread that a worker starts takes a second to come up.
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

  /**
   * Resolves with the call's result or a negated errno. Just before the call, `onThread` receives
   * the id of the thread that will make it.
   */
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
