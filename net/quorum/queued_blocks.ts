/**
 * The super block and the quorum blocks, for a thread that must not wait for the device.
 *
 * Invariant: each result comes from a read that began after it was asked for.
 */

import { QUORUM_BLKNO, SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import { SuperBlock } from "../../format/super.ts";
import { type DeviceQueue, readFrom } from "../../fs/io/device_queue.ts";
import { WrappedDevice } from "../../fs/io/wrapped_device.ts";
import { type SlotRecord, SmallBlocks } from "./blocks.ts";

/** As the reads of `SmallBlocks`, one after the other. */
export class QueuedBlocks {
  readonly #copies: BlockCopies;
  readonly #blocks: SmallBlocks;
  #last: Promise<unknown> = Promise.resolve();

  constructor(queue: DeviceQueue, fsid: bigint) {
    this.#copies = new BlockCopies(queue);
    this.#blocks = new SmallBlocks(this.#copies, fsid);
  }

  readSuper(): Promise<SuperBlock> {
    return this.#read(SUPER_BLKNO, () => SuperBlock.at(this.#blocks.readSuper().bytes.slice()));
  }

  readSlot(slot: number): Promise<SlotRecord> {
    return this.#read(QUORUM_BLKNO + slot, () => this.#blocks.readSlot(slot));
  }

  #read<T>(blkno: number, decode: () => T): Promise<T> {
    const result = this.#last.then(() => this.#copies.fetch(blkno)).then(decode);
    this.#last = result.catch(() => {}); // Its caller has the failure.
    return result;
  }
}

/** A device whose reads give small blocks as they were fetched last. */
export class BlockCopies extends WrappedDevice {
  readonly #queue: DeviceQueue;
  readonly #copies = new Map<number, Uint8Array>();

  constructor(queue: DeviceQueue) {
    super(queue.dev);
    this.#queue = queue;
  }

  fetch(blkno: number): Promise<void> {
    const copy = this.#copies.get(blkno) ?? this.allocBuffer(SM_SIZE);
    this.#copies.set(blkno, copy);
    return readFrom(this.#queue, copy, blkno * SM_SIZE);
  }

  override read(buf: Uint8Array, off: number): void {
    buf.set(this.#copies.get(off / SM_SIZE)!);
  }
}
