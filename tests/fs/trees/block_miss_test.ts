/** Metadata blocks that are read through a queue: misses, errors, and work that cannot fit. */

import assert from "node:assert/strict";
import { BlockRef } from "../../../format/block.ts";
import { LG_SIZE, MAGIC_BLOOM } from "../../../format/constants.ts";
import { CorruptError, DeviceError, StaleError } from "../../../fs/io/errors.ts";
import { MemDevice } from "../../../fs/io/memory_device.ts";
import { BlockCache, BlockWriter } from "../../../fs/trees/block_cache.ts";
import { whenLoaded } from "../../../fs/trees/block_miss.ts";
import { ShuffledQueue } from "../../helpers/shuffled_queue.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";

/** So many blocks from number 10 on, and an empty cache of 64. */
function stored(count: number) {
  const dev = new MemDevice(256 * LG_SIZE), random = new SeededRandom(1);
  const writer = new BlockWriter(new BlockCache(dev, 1n, { random }));
  const refs = Array.from({ length: count }, () => BlockRef.alloc());
  refs.forEach((ref, i) => writer.moveTo(ref, MAGIC_BLOOM, 10 + i));
  writer.write();
  const queue = new ShuffledQueue(dev, random);
  const cache = new BlockCache(dev, 1n, { random, queue, limitBytes: 0 });
  const read = (ref: BlockRef) => whenLoaded(cache, () => cache.read(ref, MAGIC_BLOOM).blkno);
  return { dev, refs, cache, read };
}

Deno.test("readers of one block share one read, and its error", async () => {
  const { dev, refs: [ref], read } = stored(1);
  dev.inject({ op: "read", kind: "fail", nth: 0 });
  await Promise.all([1, 2, 3].map(() => assert.rejects(read(ref), DeviceError)));
  assert.deepEqual(await Promise.all([read(ref), read(ref)]), [10, 10]);
  assert.equal(dev.reads, 2);
});

Deno.test("a torn read is repeated; a reused block is stale, or damage for its owner", async () => {
  const { dev, refs, cache, read } = stored(2);
  dev.inject({ op: "read", kind: "corrupt", nth: 0 });
  assert.equal(await read(refs[0]), 10);
  refs[1].set(11, 1, 2);
  await Promise.all([
    assert.rejects(read(refs[1]), StaleError),
    assert.rejects(whenLoaded(cache, () => cache.readOwned(refs[1], MAGIC_BLOOM)), CorruptError),
  ]);
  assert.deepEqual([dev.reads, cache.blockingReads], [4, 0]);
});

Deno.test("a read that ends late does not replace a new block of its number", async () => {
  const { refs: [old], cache, read } = stored(1);
  const late = read(old), ref = BlockRef.alloc();
  const block = new BlockWriter(cache).moveTo(ref, MAGIC_BLOOM, 10);
  await assert.rejects(late, StaleError);
  assert.equal(cache.read(ref, MAGIC_BLOOM), block);
});

Deno.test("work that needs more blocks at once than the cache holds ends", async () => {
  const { refs, cache } = stored(150);
  const all = await whenLoaded(cache, () => refs.map((ref) => cache.read(ref, MAGIC_BLOOM).blkno));
  assert.deepEqual(all, refs.map((ref) => ref.blkno));
  assert.ok(cache.blockingReads > 0);
});
