/**
 * System calls that other threads make while the runtime's event loop goes on. (A mount has a loop
 * of its own: blocking_calls.ts.) The runtime's pool loses errno, and has an end.
 *
 * Invariants:
 * - Calls that wait never keep out the one that would end their wait.
 * - Idle threads do not keep the process alive.
 */

import { Worker } from "node:worker_threads";
import { type CallArgument, type CallName, encodeCall, type SystemCalls } from "./system_calls.ts";

/** Each is an isolate of some megabytes. More start only while all are blocked, and end again. */
const KEPT_THREADS = 4;
/** A call waits so long before a kept thread is started for it; and before a further one. */
const BUSY_MS = 5, BLOCKED_MS = 200;
const SPARE_MS = 10_000;

/** A thread's life. It is started from this text, so it refers to nothing outside. */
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
    port.postMessage(result < 0 ? -errno[0] : result);
  }
}
/** The word behind a call's seven, and what it tells the thread. */
const ORDER = 7, CALL = 1n, END = -1n;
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
/** The last was used last. */
const idle: Thread[] = [];
let threads = 0, isStarting = false, isWatching = false, lastBegun = 0;
/** Starting a thread costs as much as hundreds of calls, so none ends while all are used now and then. */
let lastAllBusy = 0;

class Thread {
  readonly #words = new BigInt64Array(new SharedArrayBuffer(8 * 8));
  readonly #worker = new Worker(new URL(`data:text/javascript,${encodeURIComponent(SOURCE)}`), {
    workerData: this.#words,
  });
  #call: Call | null = null;

  constructor() {
    isStarting = true;
    this.#worker.on("message", (result: number) => this.#returned(result));
    // The runtime would only print it, and calls would wait for ever.
    this.#worker.on("error", (error: Error) => reportError(error));
    if (++threads > KEPT_THREADS) this.#endWhenSpare();
  }

  begin(call: Call): void {
    try {
      call.held = encodeCall(this.#words, call.name, call.args);
    } catch (e) {
      idle.push(this);
      return call.reject(e);
    }
    this.#call = call;
    this.#tell(CALL);
    this.#worker.ref();
    lastBegun = performance.now();
    if (idle.length === 0) lastAllBusy = lastBegun;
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
