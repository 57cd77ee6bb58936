/**
 * Has other threads write an export's small files, in batches. Each file takes six system calls, and on
 * a network's filesystem each of those waits for the server.
 *
 * Invariant: once this is disposed of, no thread uses the staging directory.
 */

import { once } from "node:events";
import { Worker } from "node:worker_threads";
import { FsError } from "../../../fs/io/errors.ts";
import type { DirectoryHandle } from "./handles.ts";
import type { Outcomes } from "./outcomes.ts";
import { type SmallFile, writeSmallFiles, type Written } from "./small_file.ts";

export const SMALL_BYTES = 1 << 20;
const BATCH_BYTES = 4 * SMALL_BYTES, BATCH_FILES = 128;
/** One starts only while all others are at work. */
const MOST_THREADS = 4;

type OnEnd = (failure: FsError | null) => Promise<void>;

class Batch {
  readonly files: SmallFile[] = [];
  readonly listeners: OnEnd[] = [];
  bytes = 0;
  /** Null until its thread has answered. An error is a defect. */
  result: Written | Error | null = null;
  ended = Promise.resolve();

  constructor(readonly data = new Uint8Array(new SharedArrayBuffer(BATCH_BYTES))) {}
}

export class WriteThreads implements AsyncDisposable {
  #batch = new Batch();
  /** Oldest first. */
  readonly #underWay: Batch[] = [];
  readonly #idle: Worker[] = [];

  constructor(private readonly staging: DirectoryHandle, private readonly outcomes: Outcomes) {}

  /** Where the data of the next file goes. It throws what the listeners of earlier files throw. */
  async bufferFor(size: number): Promise<Uint8Array> {
    const { files, bytes } = this.#batch;
    if (files.length === BATCH_FILES || bytes + size > BATCH_BYTES) await this.#handOver();
    return this.#batch.data.subarray(this.#batch.bytes, this.#batch.bytes + size);
  }

  /** Call it when that buffer is filled and checked. */
  add(file: SmallFile, onEnd: OnEnd): void {
    this.#batch.files.push(file);
    this.#batch.listeners.push(onEnd);
    this.#batch.bytes += file.size;
  }

  /** This thread writes the last batch, so that a small export starts no other. */
  async finish(): Promise<void> {
    const last = this.#batch;
    last.result = writeSmallFiles(this.staging, last.files, last.data);
    this.#underWay.push(last);
    while (this.#underWay.length > 0) await this.#reportOldest();
  }

  async #handOver(): Promise<void> {
    const batch = this.#batch;
    const isDue = this.#underWay.length === MOST_THREADS || this.#underWay[0]?.result;
    this.#batch = new Batch(isDue ? await this.#reportOldest() : undefined);
    const thread = this.#idle.pop() ??
      new Worker(new URL("./write_worker.ts", import.meta.url), { workerData: this.staging.fd });
    // The runtime looks at each element of a message's arrays, and at each byte of a view.
    thread.postMessage({ files: JSON.stringify(batch.files), data: batch.data.buffer });
    batch.ended = once(thread, "message").then(([written]) => {
      batch.result = written;
      this.#idle.push(thread);
    }, ({ message }) => void (batch.result = new Error(`a writing thread has failed: ${message}`)));
    this.#underWay.push(batch);
  }

  /** Returns its buffer. */
  async #reportOldest(): Promise<Batch["data"]> {
    await this.#underWay[0].ended;
    const { result, listeners, data } = this.#underWay.shift()!;
    if (result instanceof Error) throw result;
    for (const remark of result!.remarks) this.outcomes.common(...remark);
    for (const [index, onEnd] of listeners.entries()) {
      const failure = result!.failures.get(index);
      await onEnd(failure ? new FsError(failure.errno, failure.message) : null);
    }
    return data;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { ended } of this.#underWay) await ended;
    for (const thread of this.#idle) await thread.terminate();
  }
}
