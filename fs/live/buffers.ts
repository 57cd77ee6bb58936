/**
 * Allocates and reuses buffers for data that passes through the kernel.
 *
 * Direct I/O needs aligned buffers. Alignment also speeds up ordinary I/O, because the kernel
 * copies page by page. A plain array begins a few bytes into a page, and on some processors copying
 * it takes over twice as long.
 */

import { addressOf } from "../sys/c_values.ts";
import { PAGE } from "../sys/memory.ts";

/**
 * Returns a buffer that starts at a page boundary. Unlike with `mapMemory`, the garbage collector
 * knows how much memory the buffer holds.
 */
export function alignedBuffer(length: number): Uint8Array {
  const bytes = new Uint8Array(length + PAGE), start = PAGE - Number(addressOf(bytes)) % PAGE;
  return bytes.subarray(start, start + length);
}

/**
 * Keeps up to `most` buffers for reuse. A new buffer for each call would cost a page fault for each
 * of its pages, and cause full garbage collections.
 */
export class SpareBuffers {
  readonly #spare: Uint8Array[] = [];

  constructor(private readonly most: number) {}

  /** Lends `length` bytes with arbitrary contents, until the result is disposed of. */
  lend(length: number): { readonly bytes: Uint8Array } & Disposable {
    const spare = this.#spare, used = spare.pop();
    const buffer = used && used.length >= length ? used : new Uint8Array(length);
    return {
      bytes: buffer.subarray(0, length),
      [Symbol.dispose]: () => void (spare.length < this.most && spare.push(buffer)),
    };
  }
}
