/**
 * The buffers of a session, for reuse.
 *
 * Invariant: after a burst of waiting requests at most `WARM_BYTES` of the idle ones stay resident.
 */

import { discardMemory, mapMemory, PAGE } from "../sys/memory.ts";
import { IN_HEADER, MAX_IO, WRITE_IN } from "./abi.ts";
import { type Buffer, bufferOf } from "./request.ts";

const WARM_BYTES = 64 << 20;
/** Idle buffers of one size that keep only their addresses: a mapping goes when it is collected. */
const MAX_COLD = 512;

class Idle<T> {
  readonly warm: T[] = [];
  readonly cold: T[] = [];

  constructor(readonly bytes: number) {}
}

export class BufferPool {
  readonly #inputs = new Idle<Buffer>(PAGE + MAX_IO);
  /** By size, a power of two. */
  readonly #data = new Map<number, Idle<Uint8Array>>();
  #warmBytes = 0;

  /** For reading a request so that the payload of a WRITE begins at a page. */
  takeInput(): Buffer {
    return this.#take(this.#inputs) ??
      bufferOf(mapMemory(this.#inputs.bytes).subarray(PAGE - IN_HEADER - WRITE_IN));
  }

  giveInput(input: Buffer): void {
    this.#give(this.#inputs, input, input.bytes);
  }

  /** Page-aligned, at least `bytes` long. */
  takeData(bytes: number): Uint8Array {
    let size = PAGE;
    while (size < bytes) size *= 2;
    if (!this.#data.has(size)) this.#data.set(size, new Idle(size));
    return this.#take(this.#data.get(size)!) ?? mapMemory(size);
  }

  giveData(data: Uint8Array): void {
    this.#give(this.#data.get(data.length)!, data, data);
  }

  #take<T>({ warm, cold, bytes }: Idle<T>): T | undefined {
    if (warm.length === 0) return cold.pop();
    this.#warmBytes -= bytes;
    return warm.pop();
  }

  #give<T>({ warm, cold, bytes }: Idle<T>, buffer: T, memory: Uint8Array): void {
    if (this.#warmBytes + bytes <= WARM_BYTES) {
      this.#warmBytes += bytes;
      warm.push(buffer);
      return;
    }
    discardMemory(memory.buffer);
    if (cold.length < MAX_COLD) cold.push(buffer);
  }
}
