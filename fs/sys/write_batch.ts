/**
 * Writes to many places of a device that are under way at the same time, by io_submit(2). Not by
 * io_uring: its writes can outlive their process, and a mount whose process is gone counts as fenced.
 *
 * Invariant: no write is under way when a call returns.
 */

import { EINTR, strerror } from "../../format/errno.ts";
import { assert } from "../io/errors.ts";
import { addressOf, errno } from "./libc.ts";

const { symbols: calls } = Deno.dlopen("libc.so.6", {
  setup: { name: "syscall", parameters: ["i64", "u32", "buffer"], result: "i32" },
  destroy: { name: "syscall", parameters: ["i64", "u64"], result: "i32" },
  submit: { name: "syscall", parameters: ["i64", "u64", "i64", "buffer"], result: "i32" },
  events: {
    name: "syscall",
    parameters: ["i64", "u64", "i64", "i64", "buffer", "pointer"],
    result: "i32",
  },
});

const SYS = {
  x86_64: { setup: 206n, destroy: 207n, submit: 209n, events: 208n },
  aarch64: { setup: 0n, destroy: 1n, submit: 2n, events: 4n },
}[Deno.build.arch];

/** Writes under way at most. */
export const BATCH_WRITES = 64;
const IOCB_BYTES = 64;
const EVENT_BYTES = 32;
const IOCB_CMD_PWRITE = 1;

export class WriteBatch {
  readonly #context: bigint;
  readonly #iocbs = new DataView(new ArrayBuffer(BATCH_WRITES * IOCB_BYTES));
  readonly #pointers = new BigUint64Array(BATCH_WRITES);
  readonly #events = new Int32Array(BATCH_WRITES * EVENT_BYTES / 4);
  #count = 0;
  /** Bytes that were added, and are not known to be written. */
  #missing = 0;

  /** Null where the kernel has no such writes for us. */
  static open(fd: number): WriteBatch | null {
    const context = new BigUint64Array(1);
    return calls.setup(SYS.setup, BATCH_WRITES, context) === 0
      ? new WriteBatch(context[0]!, fd)
      : null;
  }

  private constructor(context: bigint, fd: number) {
    this.#context = context;
    const first = addressOf(new Uint8Array(this.#iocbs.buffer));
    for (let i = 0; i < BATCH_WRITES; i++) {
      this.#pointers[i] = first + BigInt(i * IOCB_BYTES);
      this.#iocbs.setUint16(i * IOCB_BYTES + 16, IOCB_CMD_PWRITE, true);
      this.#iocbs.setUint32(i * IOCB_BYTES + 20, fd, true);
    }
  }

  /** The caller keeps `buf` until `write` has returned. */
  add(buf: Uint8Array, off: number): void {
    const at = this.#count++ * IOCB_BYTES;
    this.#iocbs.setBigUint64(at + 24, addressOf(buf), true);
    this.#iocbs.setUint32(at + 32, buf.length, true);
    this.#iocbs.setBigUint64(at + 40, BigInt(off), true);
    this.#missing += buf.length;
  }

  /** Writes what was added; false unless all of it was written. */
  write(): boolean {
    let left = calls.submit(SYS.submit, this.#context, BigInt(this.#count), this.#pointers);
    while (left > 0) {
      const all = BigInt(left);
      const ended = calls.events(SYS.events, this.#context, all, all, this.#events, null);
      if (ended < 0) assert(errno() === EINTR, `io_getevents: ${strerror(errno())}`);
      // A result is the bytes written, or a negated errno.
      for (let i = 0; i < ended; i++, left--) {
        this.#missing -= this.#events[(i * EVENT_BYTES + 16) / 4]!;
      }
    }
    const isWritten = this.#missing === 0;
    this.#count = this.#missing = 0;
    return isWritten;
  }

  close(): void {
    calls.destroy(SYS.destroy, this.#context);
  }
}
