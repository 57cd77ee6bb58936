/**
 * Asynchronous access to the super block and the quorum blocks, for threads that must not block on
 * the device, such as the quorum service's. A block is fetched through the device's queue, and the
 * synchronous code of blocks.ts then works on the copy.
 *
 * Invariants:
 * - Each result comes from a read that began after the call.
 * - A recorded event is durable when its promise resolves.
 */

import { QUORUM_BLKNO, SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import { SuperBlock } from "../../format/super.ts";
import type { Piece } from "../../fs/io/device.ts";
import { type DeviceQueue, readFrom } from "../../fs/io/device_queue.ts";
import type { Clock } from "../../fs/io/env.ts";
import { UnreadableError } from "../../fs/io/errors.ts";
import { WrappedDevice } from "../../fs/io/wrapped_device.ts";
import { BAD_SECTOR_READS, type SlotRecord, SmallBlocks } from "./blocks.ts";

/** Asynchronous versions of the methods of `SmallBlocks`. The calls run one at a time. */
export class QueuedBlocks {
  readonly #copies: EditedCopies;
  readonly #blocks: SmallBlocks;
  #last: Promise<unknown> = Promise.resolve();

  constructor(queue: DeviceQueue, fsid: bigint) {
    this.#copies = new EditedCopies(queue);
    this.#blocks = new SmallBlocks(this.#copies, fsid);
  }

  get hasRestored(): boolean {
    return this.#blocks.hasRestored;
  }

  readSuper(): Promise<SuperBlock> {
    return this.#use(SUPER_BLKNO, () => SuperBlock.at(this.#blocks.readSuper().bytes.slice()));
  }

  readSlot(slot: number): Promise<SlotRecord> {
    return this.#use(QUORUM_BLKNO + slot, () => this.#blocks.readSlot(slot));
  }

  /**
   * Records BEGIN synchronously. Blocking is harmless at the start, because no other member expects
   * heartbeats from us yet.
   */
  beginNow(slot: number, term: number, rid: bigint, clock: Clock, hasDiskHeartbeat: boolean): void {
    this.#copies.fetchNow(QUORUM_BLKNO + slot);
    this.#blocks.begin(slot, term, rid, clock, hasDiskHeartbeat);
    this.#copies.storeNow();
  }

  record(slot: number, event: number, term: number, rid: bigint, clock: Clock): Promise<void> {
    return this.#use(QUORUM_BLKNO + slot, () => this.#blocks.record(slot, event, term, rid, clock));
  }

  beat(slot: number, rid: bigint, clock: Clock): Promise<void> {
    return this.#use(QUORUM_BLKNO + slot, () => this.#blocks.beat(slot, rid, clock));
  }

  recordFenced(slot: number, rid: bigint, clock: Clock): Promise<boolean> {
    return this.#use(QUORUM_BLKNO + slot, () => this.#blocks.recordFenced(slot, rid, clock));
  }

  /** Fetches the block, runs `call` on the copy, and writes the copy back if `call` changed it. */
  #use<T>(blkno: number, call: () => T): Promise<T> {
    const result = this.#last.then(async () => {
      await this.#copies.fetch(blkno);
      const value = call();
      await this.#copies.store();
      return value;
    });
    this.#last = result.catch(() => {}); // The caller receives the error through `result`.
    return result;
  }
}

/** A device that serves reads of small blocks from the copies that `fetch` last made. */
export class BlockCopies extends WrappedDevice {
  readonly #copies = new Map<number, Uint8Array>();
  /** The errors of the blocks whose last fetch found a bad sector. `read` throws them. */
  readonly #badSectors = new Map<number, UnreadableError>();

  constructor(protected readonly queue: DeviceQueue) {
    super(queue.dev);
  }

  /** Rejects if the device fails, but not for a bad sector in a quorum block. */
  async fetch(blkno: number): Promise<void> {
    this.#badSectors.delete(blkno);
    for (let reads = 1;; reads++) {
      try {
        return await readFrom(this.queue, this.copyOf(blkno), blkno * SM_SIZE);
      } catch (e) {
        if (!(e instanceof UnreadableError) || blkno === SUPER_BLKNO) throw e;
        await this.fetch(SUPER_BLKNO);
        if (reads === BAD_SECTOR_READS) return void this.#badSectors.set(blkno, e);
      }
    }
  }

  override read(buf: Uint8Array, off: number): void {
    const error = this.#badSectors.get(off / SM_SIZE);
    if (error !== undefined) throw error;
    buf.set(this.#copies.get(off / SM_SIZE)!);
  }

  protected copyOf(blkno: number): Uint8Array {
    const copy = this.#copies.get(blkno) ?? this.allocBuffer(SM_SIZE);
    this.#copies.set(blkno, copy);
    return copy;
  }
}

/** Block copies that also accept a write to one block, which `store` then writes to the device. */
class EditedCopies extends BlockCopies {
  #edited: Piece | null = null;

  override write(buf: Uint8Array, off: number): void {
    this.#edited = { buf: this.copyOf(off / SM_SIZE), off };
    this.#edited.buf.set(buf);
  }

  /** Does nothing, because `store` flushes the device. */
  override flush(): void {}

  async store(): Promise<void> {
    const piece = this.#takeEdited();
    if (piece !== null) await this.queue.writeDurably(piece);
  }

  fetchNow(blkno: number): void {
    this.queue.dev.read(this.copyOf(blkno), blkno * SM_SIZE);
  }

  storeNow(): void {
    const { buf, off } = this.#takeEdited()!;
    this.queue.dev.write(buf, off);
    this.queue.dev.flush();
  }

  #takeEdited(): Piece | null {
    const piece = this.#edited;
    this.#edited = null;
    return piece;
  }
}
