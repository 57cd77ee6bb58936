/**
 * The committed items of a volume that others change meanwhile, read without cluster locks
 * (items-and-operations §18): totals and the xattr index, which are written under locks that nobody
 * reads under. What is returned was current when its leaf was read; items of different leaves may be
 * of different commits. Nothing is cached but blocks, so a commit is visible at once.
 */

import { SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import { blockCrcOk } from "../../format/crc32c.ts";
import type { Key } from "../../format/key.ts";
import { SuperBlock } from "../../format/super.ts";
import { readFrom } from "../io/device_queue.ts";
import type { Timers } from "../io/env.ts";
import { CorruptError, StaleError } from "../io/errors.ts";
import { TimeSlice } from "../io/time_slice.ts";
import type { BlockCache } from "./block_cache.ts";
import type { TreeItem } from "./btree.ts";
import { ItemTrees } from "./resolve.ts";
import { whenLoaded } from "./block_miss.ts";

/** Each stale block means that somebody committed: so often in a row it is damage. */
const STALE_RETRIES = 10;

export class CommittedItems {
  readonly #buffers: Uint8Array[] = [];

  constructor(private readonly cache: BlockCache) {}

  /** The item with exactly this key, or null. */
  item(key: Key): Promise<TreeItem | null> {
    return this.read((sb) => new ItemTrees(this.cache, sb).item(key));
  }

  /** Visits the items of [first, last] in key order until `visit` returns false. */
  async forEach(
    timers: Timers,
    first: Key,
    last: Key,
    visit: (item: TreeItem) => boolean,
  ): Promise<void> {
    const slice = new TimeSlice(timers);
    let known: SuperBlock | undefined;
    for (let from = first; from.compare(last) <= 0;) {
      const next = (sb: SuperBlock) => new ItemTrees(this.cache, known = sb).firstItems(from, last);
      const { items, end } = await this.read(next, known);
      if (!items.every((item) => visit(item)) || end.compare(last) >= 0) return;
      from = end.inc();
      await slice.pause();
    }
  }

  /** Runs `work` on the trees of the super block, `known` or the device's, and again on newer ones. */
  async read<T>(work: (sb: SuperBlock) => T, known?: SuperBlock): Promise<T> {
    for (let tries = 1;; tries++, known = undefined) {
      const sb = known ?? await this.superBlock();
      try {
        return await whenLoaded(this.cache, () => work(sb));
      } catch (e) {
        if (!(e instanceof StaleError)) throw e;
        if (tries === STALE_RETRIES) throw e.asDamage;
      }
    }
  }

  /** The super block as it is on the device. */
  async superBlock(): Promise<SuperBlock> {
    const { queue } = this.cache, buffer = this.#buffers.pop() ?? queue.dev.allocBuffer(SM_SIZE);
    try {
      for (let tries = 0; tries < STALE_RETRIES; tries++) {
        await readFrom(queue, buffer, SUPER_BLKNO * SM_SIZE);
        // It may just be being written.
        if (blockCrcOk(buffer)) return SuperBlock.at(buffer.slice());
      }
    } finally {
      this.#buffers.push(buffer);
    }
    throw new CorruptError("the super block of the metadata device has a wrong checksum");
  }
}
