/**
 * Writes an export's small files into the staging directory, in batches called *runs*. Each file
 * takes six system calls, and on a network filesystem each call waits for the server. So other
 * threads take over once the calls have proved slow. Where calls are fast, threads would only cost
 * processor time and memory.
 *
 * Invariant: once the writer is disposed of, no thread uses the staging directory.
 */

import { once } from "node:events";
import { Worker } from "node:worker_threads";
import type { DirectoryHandle } from "./handles.ts";
import { RUN_BYTES } from "./schedule.ts";
import { type SmallFile, writeSmallFiles, type Written } from "./small_file.ts";

/** A new thread starts only when all existing threads are busy. */
const MOST_THREADS = 4;
/** The time that writing one file may take on average. Any further time counts as lost. */
const SLOW_FILE_MS = 0.25,
  /** The estimated time for starting the threads. They start once this much time is lost. */
  START_MS = 200;

type OnEnd = (written: Written) => Promise<void>;

interface RunInThread {
  readonly data: Uint8Array;
  readonly onEnd: OnEnd;
  /** An Error means that the thread itself failed, which is a bug. */
  readonly result: Promise<Written | Error>;
}

const newBuffer = (): Uint8Array => new Uint8Array(new SharedArrayBuffer(RUN_BYTES));

export class RunWriter implements AsyncDisposable {
  /** The buffer that the caller fills with the next run's data. */
  data = newBuffer();
  /** Oldest first. */
  readonly #underWay: RunInThread[] = [];
  readonly #idle: Worker[] = [];
  /** The time that this thread may still spend on slow calls before other threads take over. */
  #spareMs = START_MS;

  constructor(
    private readonly staging: DirectoryHandle,
    private readonly clock: { monotonic(): number },
  ) {}

  /**
   * Writes a run. Call it when `data` is filled and checked. It throws any error of `onEnd`,
   * including that of an earlier run.
   */
  async write(files: readonly SmallFile[], onEnd: OnEnd): Promise<void> {
    if (this.#spareMs < 0) return await this.#handOver(files, onEnd);
    const began = this.clock.monotonic(), written = writeSmallFiles(this.staging, files, this.data);
    this.#spareMs += files.length * SLOW_FILE_MS - (this.clock.monotonic() - began);
    await onEnd(written);
  }

  async finish(): Promise<void> {
    while (this.#underWay.length > 0) await this.#reportOldest();
  }

  async #handOver(files: readonly SmallFile[], onEnd: OnEnd): Promise<void> {
    const { data } = this;
    this.data = this.#underWay.length === MOST_THREADS ? await this.#reportOldest() : newBuffer();
    const thread = this.#idle.pop() ??
      new Worker(new URL("./write_worker.ts", import.meta.url), { workerData: this.staging.fd });
    // Send a string and a whole buffer, because the runtime would examine each element of an array
    // and each byte of a view.
    thread.postMessage({ files: JSON.stringify(files), data: data.buffer });
    const result = once(thread, "message").then(([written]): Written => {
      this.#idle.push(thread);
      return written;
    }, ({ message }) => new Error(`a writing thread has failed: ${message}`));
    this.#underWay.push({ data, onEnd, result });
  }

  /** Waits for the oldest run and calls its `onEnd`. Returns that run's buffer for reuse. */
  async #reportOldest(): Promise<Uint8Array> {
    const { result, onEnd, data } = this.#underWay.shift()!, written = await result;
    if (written instanceof Error) throw written;
    await onEnd(written);
    return data;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { result } of this.#underWay) await result;
    for (const thread of this.#idle) await thread.terminate();
  }
}
