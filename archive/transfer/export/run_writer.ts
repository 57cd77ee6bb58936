/**
 * Writes an export's small files into the staging directory, a run at a time. Each file takes six system
 * calls, and on a network's filesystem each of those waits for the server. So other threads take over once
 * the calls have proved slow. Where they are fast, threads would only cost processor time and memory.
 *
 * Invariant: once this is disposed of, no thread uses the staging directory.
 */

import { once } from "node:events";
import { Worker } from "node:worker_threads";
import type { DirectoryHandle } from "./handles.ts";
import { type SmallFile, writeSmallFiles, type Written } from "./small_file.ts";

export const RUN_BYTES = 4 << 20, RUN_FILES = 128;
/** One starts only while all others are at work. */
const MOST_THREADS = 4;
/** Calls are slow if the files so far have taken this long each, and the start of the threads on top. */
const SLOW_FILE_MS = 0.25, START_MS = 200;

type OnEnd = (written: Written) => Promise<void>;

interface RunInThread {
  readonly data: Uint8Array;
  readonly onEnd: OnEnd;
  /** An error is a defect. */
  readonly result: Promise<Written | Error>;
}

const newBuffer = (): Uint8Array => new Uint8Array(new SharedArrayBuffer(RUN_BYTES));

export class RunWriter implements AsyncDisposable {
  /** Where the data of the next run goes. */
  data = newBuffer();
  /** Oldest first. */
  readonly #underWay: RunInThread[] = [];
  readonly #idle: Worker[] = [];
  /** For how much longer this thread may write. */
  #spareMs = START_MS;

  constructor(
    private readonly staging: DirectoryHandle,
    private readonly clock: { now(): number },
  ) {}

  /** Call it when `data` is filled and checked. It throws what `onEnd` throws, also of an earlier run. */
  async write(files: readonly SmallFile[], onEnd: OnEnd): Promise<void> {
    if (this.#spareMs < 0) return await this.#handOver(files, onEnd);
    const began = this.clock.now(), written = writeSmallFiles(this.staging, files, this.data);
    this.#spareMs += files.length * SLOW_FILE_MS - (this.clock.now() - began);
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
    // The runtime looks at each element of a message's arrays, and at each byte of a view.
    thread.postMessage({ files: JSON.stringify(files), data: data.buffer });
    const result = once(thread, "message").then(([written]): Written => {
      this.#idle.push(thread);
      return written;
    }, ({ message }) => new Error(`a writing thread has failed: ${message}`));
    this.#underWay.push({ data, onEnd, result });
  }

  /** Returns its buffer. */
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
