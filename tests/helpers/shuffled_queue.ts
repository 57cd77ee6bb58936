/**
 * A device queue that does all that a real one may: the pieces of all requests end in any order, a
 * write reaches the device only as it ends, a flush covers no write that was under way, and a block
 * that is written while it is read comes old or new. It fails a test that changes a buffer in
 * flight, or has two writes of one block in flight.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import type { Device, Piece } from "../../fs/io/device.ts";
import { allEnded, type DeviceQueue, writeAndFlush } from "../../fs/io/device_queue.ts";
import type { Random } from "../../fs/io/env.ts";

type Kind = "read" | "write" | "flush" | "discard";

export class ShuffledQueue implements DeviceQueue {
  readonly readsDirectly = false;
  readonly isQuick = false;
  readonly writesDirectly = false;
  readonly reading = new Set<Piece>();
  readonly writing = new Set<Piece>();
  readonly discarding = new Set<{ off: number; bytes: number }>();
  /** The most reads that were in flight together. */
  deepestReading = 0;
  readonly #flushes = new Set<Promise<void>>();
  readonly #stalls = new Map<Kind, Promise<void>>();

  /** `latency`: without a clock, some turns of the promise queue. */
  constructor(
    readonly dev: Device,
    private readonly random: Random,
    private readonly latency: () => Promise<void> = async () => {
      for (let turns = random.below(random.below(8) === 0 ? 200 : 20); turns > 0; turns--) {
        await null;
      }
    },
  ) {}

  /** No request of these kinds ends until the returned function is called. */
  stall(kinds: readonly Kind[] = ["read", "write", "flush", "discard"]): () => void {
    const { promise, resolve } = Promise.withResolvers<void>();
    for (const kind of kinds) this.#stalls.set(kind, promise);
    return resolve;
  }

  readNow = () => false;
  writeNow: DeviceQueue["writeNow"] = () => false;

  read(pieces: readonly Piece[]): Promise<void> {
    return allEnded(pieces.map((p) => this.#read(p).finally(() => this.reading.delete(p))));
  }

  write(pieces: readonly Piece[]): Promise<void> {
    return allEnded(pieces.map((p) => this.#write(p).finally(() => this.writing.delete(p))));
  }

  writeDurably(piece: Piece): Promise<void> {
    return writeAndFlush(this, piece);
  }

  flush(): Promise<void> {
    const flush: Promise<void> = this.#wait("flush").then(() => {
      this.#flushes.delete(flush);
      this.dev.flush();
    });
    this.#flushes.add(flush);
    return flush;
  }

  get canDiscard(): boolean {
    return this.dev.discard !== undefined;
  }

  /** It takes effect as it ends, so it destroys whatever anybody has written there meanwhile. */
  async discard(off: number, bytes: number): Promise<void> {
    const range = { off, bytes };
    this.discarding.add(range);
    await this.#wait("discard");
    this.discarding.delete(range);
    this.dev.discard!(off, bytes);
  }

  async #read(piece: Piece): Promise<void> {
    const { buf, off } = piece;
    this.deepestReading = Math.max(this.deepestReading, this.reading.add(piece).size);
    buf.fill(0xdd);
    const early = this.random.below(2) === 0 ? new Uint8Array(buf.length) : null;
    if (early !== null) this.dev.read(early, off);
    await this.#wait("read");
    if (early === null) this.dev.read(buf, off);
    else buf.set(early);
  }

  async #write(piece: Piece): Promise<void> {
    const { buf, off } = piece, sent = buf.slice();
    for (const other of this.writing) {
      const isApart = other.off >= off + buf.length || off >= other.off + other.buf.length;
      assert.ok(isApart, "two writes of one block are in flight");
    }
    this.writing.add(piece);
    await this.#wait("write");
    while (this.#flushes.size > 0) await Promise.allSettled(this.#flushes);
    assert.ok(Buffer.compare(sent, buf) === 0, "a buffer changed while it was being written");
    this.dev.write(buf, off);
  }

  async #wait(kind: Kind): Promise<void> {
    await this.latency();
    await this.#stalls.get(kind);
  }
}
