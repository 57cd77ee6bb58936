/**
 * Knows whether a server answers, so that its callers do not each have to find out. There is one
 * `Liveness` for each bucket, each directory target, each tape drive and each filesystem of an
 * import's source. Every request and every system call on such a server runs in `Liveness.call`,
 * except the commands of a drive that has given no reason for doubt (targets/tape/st.ts).
 *
 * A call that takes long proves nothing, since the server may be busy with it. So a slow call only
 * starts a *probe*: a small request that a working server answers at once. If the probe gets no
 * answer either, the server is *silent*. The waiting calls are then given up, and new calls fail at
 * once, until a probe is answered.
 *
 * Invariants:
 * - One probe runs at a time, and no caller waits for it.
 * - A call that transfers data keeps the time that it needs on a slow link, where the probe may be
 *   queued behind that data.
 * - A `SilenceError` says nothing about any object. A call that was given up may still take effect.
 * - Time is counted by timers, since the clock can jump.
 */

import { dirname } from "node:path";

/** The time from a call's start to the verdict that its server is silent. */
export const SILENCE_MS = 20_000;
/** A silent server that nobody has needed for this long is probed no more, and counts as unknown. */
const FORGET_MS = 15 * 60_000;

/** The server has not answered. `cause` is the failure of the last probe, if that has failed. */
export class SilenceError extends Error {}

/** Calls `fire` after `ms`, unless the result is disposed of before. */
export type StartTimer = (ms: number, fire: () => void) => Disposable;

const systemTimer: StartTimer = (ms, fire) => {
  const timer = setTimeout(fire, ms);
  return { [Symbol.dispose]: () => clearTimeout(timer) };
};

export interface LivenessOptions {
  /**
   * Resolves on any answer of the server, even an error. Rejects if the server cannot be reached.
   * A server that does one thing at a time has no probe, and is silent only while a call is overdue.
   */
  readonly probe?: (signal: AbortSignal) => Promise<unknown>;
  /**
   * True if the calls are system calls. Their quick answers may come from this host's caches, so
   * those do not show that the server lives. Such a call cannot be aborted either: it keeps a thread
   * until it returns.
   */
  readonly isInKernel: boolean;
  /**
   * Called when a probe is late. The caller can then have its other servers probed, so that servers
   * behind one broken link cost one timeout in all.
   */
  readonly onLateProbe?: (() => void) | undefined;
  /** The usual deadline of the calls. If it is less than `SILENCE_MS`, it replaces that time. */
  readonly deadlineMs?: number | undefined;
  /** Replaces `SILENCE_MS`, for calls that often take longer than that. */
  readonly silenceMs?: number;
  readonly startTimer?: StartTimer | undefined;
}

export interface CallOptions<T> {
  /** The call is *overdue* after this time, and is given up even if the server answers probes. */
  readonly deadlineMs: number;
  /** How long the call goes on waiting while the server is silent. */
  readonly graceMs?: number;
  /**
   * The file that the call is on. An overdue call on a filesystem makes all of that filesystem
   * silent until the call returns. With `path`, it silences only that file, and two such calls
   * silence their directory.
   */
  readonly path?: string;
  /** Called when the call is refused or given up. */
  readonly abort?: (reason: SilenceError) => void;
  /** Returns false for a result that is no sign of life, such as a gateway's own error. */
  readonly isFromServer?: (result: T) => boolean;
  /** Receives the result of a call that was given up, for example to close it. */
  readonly discard?: (result: T) => void;
}

/** This many overdue calls silence their filesystem, so that they use up no more threads. */
const MOST_OVERDUE = 32;

interface Call extends Pick<CallOptions<unknown>, "deadlineMs" | "graceMs" | "path"> {
  waitedMs: number;
  /** How long the server has been silent without a break during this call. */
  silentMs: number;
  timer: Disposable;
  /** Null once the call has been given up. */
  giveUp: ((reason: SilenceError) => void) | null;
}

const noReply = (ms: number) => new SilenceError(`no reply for ${ms / 1000} s`);

export class Liveness implements Disposable {
  readonly #calls = new Set<Call>();
  readonly #overdue = new Map<Call, SilenceError>();
  readonly #startTimer: StartTimer;
  readonly #silenceMs: number;
  #silence: SilenceError | null = null;
  /** Counts the answers that show that the server lives. */
  #answers = 0;
  /** How often in a row the server could not be reached. */
  #misses = 0;
  #unneededMs = 0;
  /** Ends the running probe, or the pause after it. Null while the server is not being probed. */
  #probing: DisposableStack | null = null;
  #isDisposed = false;

  constructor(private readonly options: LivenessOptions) {
    this.#startTimer = options.startTimer ?? systemTimer;
    this.#silenceMs = Math.min(options.deadlineMs ?? Infinity, options.silenceMs ?? SILENCE_MS);
  }

  /**
   * The interval at which a waiting call is checked. A call that lasts this long counts as slow. A
   * probe times out after `#silenceMs` minus this interval.
   */
  get #tickMs(): number {
    return this.#silenceMs / 4;
  }

  /** Returns the error with which a call on `path` would fail at once, or null. */
  refusal(path?: string): SilenceError | null {
    this.#unneededMs = 0;
    return this.#silence ?? (this.#overdue.size === 0 ? null : this.#overdueAt(path));
  }

  #overdueAt(path: string | undefined): SilenceError | null {
    let neighbours = 0;
    for (const [{ path: hung }, error] of this.#overdue) {
      if (hung === undefined || hung === path || this.#overdue.size >= MOST_OVERDUE) return error;
      if (path !== undefined && dirname(hung) === dirname(path) && ++neighbours > 1) return error;
    }
    return null;
  }

  /** Runs `work`. Rejects with a `SilenceError` if the server is silent, or `work` is overdue. */
  call<T>(work: () => Promise<T>, options: CallOptions<T>): Promise<T> {
    const refusal = this.refusal(options.path);
    if (refusal !== null) {
      options.abort?.(refusal);
      return Promise.reject(refusal);
    }
    return new Promise((resolve, reject) => {
      const call: Call = {
        ...options,
        waitedMs: 0,
        silentMs: 0,
        timer: this.#startTimer(this.#tickMs, () => this.#tick(call)),
        giveUp(reason) {
          call.giveUp = null;
          reject(reason);
          options.abort?.(reason);
        },
      };
      const end = () => {
        call.timer[Symbol.dispose]();
        this.#calls.delete(call);
        this.#overdue.delete(call);
      };
      this.#calls.add(call);
      Promise.try(work).then((result) => {
        end();
        const wasAsked = call.waitedMs > 0 || !this.options.isInKernel;
        if (wasAsked && (options.isFromServer?.(result) ?? true)) this.#noteAnswer();
        if (call.giveUp === null) options.discard?.(result);
        else resolve(result);
      }, (e) => {
        end();
        reject(e);
      });
    });
  }

  #tick(call: Call): void {
    call.waitedMs += this.#tickMs;
    if (call.waitedMs >= call.deadlineMs) {
      const error = noReply(call.waitedMs);
      if (this.options.isInKernel) this.#overdue.set(call, error);
      return call.giveUp?.(error);
    }
    call.timer = this.#startTimer(this.#tickMs, () => this.#tick(call));
    if (call.giveUp === null) return;
    const refusal = this.refusal(call.path);
    call.silentMs = refusal === null ? 0 : call.silentMs + this.#tickMs;
    if (refusal !== null && call.silentMs >= (call.graceMs ?? 0)) call.giveUp(refusal);
    else this.probe();
  }

  #noteAnswer(): void {
    this.#answers++;
    this.#misses = 0;
    this.#silence = null;
  }

  #noteSilence(error: SilenceError): void {
    this.#silence = error;
    for (const { graceMs = 0, giveUp } of this.#calls) if (graceMs < this.#tickMs) giveUp?.(error);
  }

  /**
   * Reports that a request has failed without an answer, as when its connection is refused. The
   * server is silent if a probe fails too.
   */
  noteUnreachable(): void {
    this.#misses++;
    this.probe();
  }

  /** Takes over another process's finding that the server is silent, until a probe is answered. */
  presumeSilent(): void {
    this.#noteSilence(noReply(this.#silenceMs));
    this.probe();
  }

  /** Begins to probe the server, unless it is being probed. */
  probe(): void {
    const { probe, onLateProbe } = this.options;
    if (probe === undefined || this.#probing !== null || this.#isDisposed) return;
    const probing = this.#probing = new DisposableStack(), answers = this.#answers;
    const ending = new AbortController();
    probing.defer(() => ending.abort());
    if (this.#silence === null && onLateProbe !== undefined) {
      probing.use(this.#startTimer(this.#tickMs / 2, onLateProbe));
    }
    probing.use(this.#startTimer(this.#silenceMs - this.#tickMs, () => {
      ending.abort();
      this.#unneededMs += this.#silenceMs - this.#tickMs;
      if (this.#answers === answers) this.#noteSilence(noReply(this.#silenceMs));
    }));
    const ended = (failure: SilenceError | null) => {
      // A late result counts for nothing. It may be the kernel's own error after its timeout.
      if (!ending.signal.aborted) {
        if (failure === null) this.#noteAnswer();
        else if (this.#answers === answers && ++this.#misses > 1) this.#noteSilence(failure);
      }
      probing.dispose();
      if (!this.#isDisposed) this.#pause(failure === null && this.#silence !== null);
    };
    Promise.try(() => probe(ending.signal)).then(
      () => ended(null),
      (cause) => ended(new SilenceError("it cannot be reached", { cause })),
    );
  }

  /** Waits after a probe, and starts the next if the server is still silent or a call is slow. */
  #pause(isAnsweredLate: boolean): void {
    const isInDoubt = this.#silence !== null || this.#misses > 0;
    const ms = isAnsweredLate ? 0 : isInDoubt ? this.#tickMs / 5 : this.#tickMs;
    this.#probing = new DisposableStack();
    this.#probing.use(this.#startTimer(ms, () => {
      this.#probing = null;
      if ((this.#unneededMs += ms) >= FORGET_MS) [this.#silence, this.#misses] = [null, 0];
      const hasSlowCall = this.#calls.values().some((call) => call.waitedMs > 0 && call.giveUp);
      if (this.#silence !== null || this.#misses > 0 || hasSlowCall) this.probe();
    }));
  }

  /** Ends the probing. */
  [Symbol.dispose](): void {
    this.#isDisposed = true;
    this.#probing?.dispose();
  }
}
