/** The data cache's tables against a Map and a Set. */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { ChunkIndex, NO_SLOT, SlotQueue } from "../../../fs/engine/data_slots.ts";

const SLOTS = 40;
const slots = fc.nat(SLOTS - 1);
const many = { size: "large" } as const;

Deno.test("the index finds each chunk's slot, also among chunks that share their low bits", async () => {
  const chunks = fc.tuple(fc.nat(40), fc.constantFrom(0, 2 ** 32, 2 ** 36, 2 ** 48))
    .map(([low, high]) => low + high);
  await fc.assert(fc.property(fc.array(fc.tuple(slots, chunks), many), (steps) => {
    const index = new ChunkIndex(SLOTS), model = new Map<number, number>();
    for (const [slot, chunk] of steps) {
      if (model.has(chunk)) continue;
      if (model.get(index.chunkOf(slot)) === slot) {
        model.delete(index.chunkOf(slot));
        index.remove(slot);
      }
      index.add(slot, chunk);
      model.set(chunk, slot);
      for (const [, c] of steps) assert.equal(index.slotOf(c), model.get(c) ?? NO_SLOT);
    }
  }));
});

Deno.test("the queue gives its slots in the order in which they were added", async () => {
  await fc.assert(fc.property(fc.array(fc.tuple(slots, fc.boolean()), many), (steps) => {
    const queue = new SlotQueue(SLOTS), model = new Set<number>();
    for (const [slot, adds] of steps) {
      for (const set of [queue, model]) set[adds ? "add" : "delete"](slot);
    }
    for (const slot of model) {
      assert.equal(queue.oldest, slot);
      queue.delete(slot);
    }
    assert.equal(queue.oldest, NO_SLOT);
  }));
});
