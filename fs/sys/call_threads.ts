/**
 * Runs system calls on other threads, for programs that use the runtime's event loop, such as the
 * archive agent. A mount has its own event loop, and uses blocking_calls.ts instead. The runtime's
 * thread pool is unsuitable, because it does not report a call's errno, and has a fixed size.
 *
 * Invariants:
 * - A queued call gets a thread even if all threads are blocked, since it may be the call that
 *   unblocks them.
 * - Idle threads do not keep the process alive.
 */

import { Worker } from "node:worker_threads";
import { type CallArgument, type CallName, encodeCall, type SystemCalls } from "./system_calls.ts";

/**
 * The number of threads that may stay while idle. Each is an isolate of some megabytes. Further
 * threads are started only while all threads are blocked, and end when they have become
 * unnecessary.
 */
const KEPT_THREADS = 4;
/**
 * A queued call waits BUSY_MS before a further thread is started for it. Beyond KEPT_THREADS, a
 * thread is started only if no call has begun for BLOCKED_MS.
 */
const BUSY_MS = 5, BLOCKED_MS = 200;
const SPARE_MS = 10_000;

/** The main function of a thread. It runs from its source text, so it must be self-contained. */
function work(w: BigInt64Array, port: { postMessage(result: number): void }): void {
  const { symbols: c } = Deno.dlopen("libc.so.6", {
    syscall: { parameters: ["i64", "i64", "i64", "i64", "i64", "i64", "i64"], result: "i64" },
    __errno_location: { parameters: [], result: "pointer" },
  });
  const errno = new Int32Array(Deno.UnsafePointerView.getArrayBuffer(c.__errno_location()!, 4));
  port.postMessage(0);
  for (;;) {
    while (Atomics.wait(w, 7, 0n) !== "not-equal");
    if (Atomics.exchange(w, 7, 0n) < 0n) return;
    const result = Number(c.syscall(w[0], w[1], w[2], w[3], w[4], w[5], w[6]));
    w[9] = BigInt(result < 0 ? -errno[0] : result);
    if (Atomics.exchange(w, 8, 0n) === 1n) Atomics.notify(w, 8);
    else port.postMessage(Number(w[9]));
  }
}
/** ORDER is the index of the word after the call's number and arguments. It holds CALL or END. */
const ORDER = 7, CALL = 1n, END = -1n;
/**
 * The word at AWAITED is 1 while the caller blocks for the result. If the thread resets that word
 * first, the caller takes the result from the word at RESULT. If the caller stops waiting and
 * resets it first, the thread sends the result in a message.
 */
const AWAITED = 8, RESULT = 9;
/** `callInThreadBriefly` blocks for at most this long. */
const BRIEF_MS = 1;
const SOURCE = `import { parentPort, workerData } from "node:worker_threads";
(${work})(workerData, parentPort);`;

interface Call {
  readonly name: CallName;
  readonly args: readonly CallArgument[];
  readonly resolve: (result: number) => void;
  readonly reject: (error: unknown) => void;
  held?: unknown;
}

const queue: Call[] = [];
/** The idle threads, with the most recently used at the end. */
const idle: Thread[] = [];
let threads = 0, isStarting = false, isWatching = false, lastBegun = 0;
/**
 * The time at which all threads were last busy. No thread ends within SPARE_MS of that time,
 * because starting it again would cost as much as hundreds of calls.
 */
let lastAllBusy = 0;

class Thread {
  readonly #words = new BigInt64Array(new SharedArrayBuffer(8 * (RESULT + 1)));
  readonly #worker = new Worker(new URL(`data:text/javascript,${encodeURIComponent(SOURCE)}`), {
    workerData: this.#words,
  });
  #call: Call | null = null;

  constructor() {
    isStarting = true;
    this.#worker.on("message", (result: number) => this.#returned(result));
    // Report a thread's error as uncaught. Otherwise the runtime would only print it, and calls
    // would wait forever.
    this.#worker.on("error", (error: Error) => reportError(error));
    if (++threads > KEPT_THREADS) this.#endWhenSpare();
  }

  begin(call: Call, blockMs = 0): void {
    try {
      call.held = encodeCall(this.#words, call.name, call.args);
    } catch (e) {
      idle.push(this);
      return call.reject(e);
    }
    this.#call = call;
    Atomics.store(this.#words, AWAITED, blockMs > 0 ? 1n : 0n);
    this.#tell(CALL);
    if (blockMs > 0 && this.#returnsWithin(blockMs)) {
      this.#call = null;
      idle.push(this);
      return call.resolve(Number(Atomics.load(this.#words, RESULT)));
    }
    this.#worker.ref();
    lastBegun = performance.now();
    if (idle.length === 0) lastAllBusy = lastBegun;
  }

  #returnsWithin(ms: number): boolean {
    Atomics.wait(this.#words, AWAITED, 1n, ms);
    return Atomics.exchange(this.#words, AWAITED, 0n) === 0n;
  }

  #tell(order: bigint): void {
    Atomics.store(this.#words, ORDER, order);
    Atomics.notify(this.#words, ORDER);
  }

  #returned(result: number): void {
    if (this.#call === null) isStarting = false;
    this.#call?.resolve(result);
    this.#call = null;
    this.#worker.unref();
    idle.push(this);
    dispatch();
  }

  #endWhenSpare(): void {
    Deno.unrefTimer(setTimeout(() => {
      const isNeeded = performance.now() - lastAllBusy < SPARE_MS;
      if (isNeeded || !idle.includes(this)) return this.#endWhenSpare();
      idle.splice(idle.indexOf(this), 1);
      threads--;
      this.#tell(END);
    }, SPARE_MS));
  }
}

function dispatch(): void {
  while (queue.length > 0 && idle.length > 0) idle.pop()!.begin(queue.shift()!);
  if (threads === 0) new Thread();
  if (queue.length === 0 || isStarting || isWatching) return;
  isWatching = true;
  Deno.unrefTimer(setTimeout(grow, BUSY_MS));
}

function grow(): void {
  isWatching = false;
  const mayGrow = threads < KEPT_THREADS || performance.now() - lastBegun > BLOCKED_MS;
  if (queue.length > 0 && mayGrow) new Thread();
  dispatch();
}

export const callInThread: SystemCalls = (name, args) =>
  new Promise((resolve, reject) => {
    queue.push({ name, args, resolve, reject });
    dispatch();
  });

/**
 * Like `callInThread`, but blocks the event loop for a moment. That makes a quick call several
 * times cheaper, and suits a program that makes many calls one after another.
 */
export const callInThreadBriefly: SystemCalls = (name, args) =>
  idle.length === 0
    ? callInThread(name, args)
    : new Promise((resolve, reject) =>
      idle.pop()!.begin({ name, args, resolve, reject }, BRIEF_MS)
    );
