// Write-behind (fs/engine/dirty_data.ts) against a plain map of blocks.

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { DirtyData } from "../../../fs/engine/dirty_data.ts";
import { DirectQueue } from "../../../fs/io/device_queue.ts";
import { DeviceError } from "../../../fs/io/errors.ts";
import { MemDevice } from "../../../fs/io/memory_device.ts";
import { ShuffledQueue } from "../../helpers/shuffled_queue.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";

const noCache = { forget() {}, put() {} };
const noSlice = () => Promise.resolve();

function bench(seed: number, direct = false) {
  const dev = new MemDevice(8192 * 4096);
  const queue = new ShuffledQueue(dev, new SeededRandom(seed));
  const dirty = new DirtyData(direct ? new DirectQueue(dev) : queue, noCache, 8 << 20);
  const stored = (blkno: number) => {
    const buf = new Uint8Array(4096);
    dev.read(buf, blkno * 4096);
    return buf;
  };
  return { dev, queue, dirty, stored };
}

Deno.test("dirty data: interleaved streams go out in large pieces, before any commit", async () => {
  const { dev, dirty, stored } = bench(1, true);
  for (let b = 0; b < 1024; b++) {
    for (const start of [0, 4096]) dirty.edit(start + b).fill(b & 255);
    if (b % 16 === 15) dirty.writeBehind();
  }
  assert.equal(dev.writes, 10);
  await dirty.write(noSlice);
  assert.equal(dev.writes, 16);
  assert.equal(dirty.pages, 0);
  for (let b = 0; b < 1024; b += 37) assert.ok(stored(4096 + b).every((x) => x === (b & 255)));
});

for (const direct of [true, false]) {
  Deno.test(`dirty data: what cannot be written stays dirty (direct: ${direct})`, async () => {
    const { dev, dirty, stored } = bench(2, direct);
    dirty.edit(7).fill(7);
    dirty.edit(9).fill(9);
    dev.inject({ op: "write", kind: "fail", nth: 1 });
    await assert.rejects(dirty.write(noSlice), DeviceError);
    assert.equal(dirty.pages, 2);
    await dirty.write(noSlice);
    assert.equal(dirty.pages, 0);
    assert.deepEqual([stored(7)[0], stored(9)[0]], [7, 9]);
  });
}

Deno.test("dirty data: a flush does not count for a write that ended meanwhile", async () => {
  const { dirty } = bench(3);
  dirty.edit(7);
  await Promise.all([dirty.write(noSlice), dirty.flush()]);
  assert.ok(dirty.isUnflushed);
  await dirty.flush();
  assert.ok(!dirty.isUnflushed);
});

Deno.test("dirty data: stores and drops beside writes that end late or fail equal a map", async () => {
  const step = fc.record({
    kind: fc.constantFrom("store", "store", "store", "drop", "hurry", "fail", "wait", "write"),
    at: fc.nat(1500),
    len: fc.oneof(fc.integer({ min: 1, max: 8 }), fc.integer({ min: 1, max: 400 })),
    byte: fc.integer({ min: 1, max: 255 }),
  });
  const steps = fc.array(step, { maxLength: 80, size: "max" });
  await fc.assert(
    fc.property(fc.nat(), fc.boolean(), steps, async (seed, direct, steps) => {
      const { dev, queue, dirty, stored } = bench(seed, direct);
      const model = new Map<number, number>();
      for (const { kind, at, len, byte } of steps) {
        if (kind === "store") {
          const data = new Uint8Array(len * 4096).fill(byte);
          if (byte % 2 === 0 || !dirty.writeThrough(at, data)) dirty.store(at, data);
          dirty.writeBehind();
          for (let b = at; b < at + len; b++) model.set(b, byte);
        } else if (kind === "drop") {
          dirty.drop(at, len);
          for (let b = at; b < at + len; b++) assert.ok((model.delete(b), !dirty.has(b)));
        } else if (kind === "hurry") dirty.hurry();
        else if (kind === "fail") dev.inject({ op: "write", kind: "short", nth: byte % 3 });
        else if (kind === "wait") { for (let i = 0; i < len; i++) await null; }
        else await dirty.write(noSlice).catch((e) => assert.ok(e instanceof DeviceError, e));
      }
      for (const [b, byte] of model) assert.equal((dirty.page(b) ?? stored(b))[4095], byte);
      dev.clearFaults();
      while (dirty.nextEnd() !== null) await dirty.nextEnd();
      await dirty.write(noSlice);
      assert.deepEqual([dirty.isDirty, dirty.full, queue.writing.size], [false, false, 0]);
      for (const [b, byte] of model) assert.equal(stored(b)[0], byte);
    }),
    { numRuns: 60 },
  );
});

Deno.test("dirty data: a direct write does not overtake a queued one", async () => {
  const { dev, queue, dirty, stored } = bench(1), direct = new DirectQueue(dev);
  const resume = queue.stall(), newer = new Uint8Array(4096).fill(2);
  dirty.edit(7).fill(1);
  dirty.hurry();
  queue.writeNow = (pieces) => direct.writeNow(pieces);
  if (!dirty.writeThrough(7, newer)) dirty.store(7, newer);
  resume();
  while (dirty.isDirty) await dirty.write(() => Promise.resolve());
  assert.deepEqual(stored(7), newer);
});
