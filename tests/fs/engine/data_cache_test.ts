// Clean file data in memory (fs/engine/data_cache.ts) against the device itself: eviction, changes,
// grants, reads ahead that end late or fail; and two mounts of one volume that change each other's
// files.

import { Buffer } from "node:buffer";
import assert from "node:assert/strict";
import { SM_SIZE } from "../../../format/constants.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { DataCache, type DataUse } from "../../../fs/engine/data_cache.ts";
import { DeviceError } from "../../../fs/io/errors.ts";
import { MemDevice } from "../../../fs/io/memory_device.ts";
import { write } from "../../../fs/ops/data.ts";
import { create } from "../../../fs/ops/names.ts";
import { truncate } from "../../../fs/ops/truncate.ts";
import { ReadParts } from "../../../fs/engine/read_parts.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { readBytes } from "../../helpers/read_bytes.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";
import { ShuffledQueue } from "../../helpers/shuffled_queue.ts";
import { DirectQueue } from "../../../fs/io/device_queue.ts";

const caller = { ...ROOT_CALLER, umask: 0o022 };

/** Each block holds its number and a version. */
function blocks(blkno: number, len: number, version: number): Uint8Array {
  const bytes = new Uint8Array(len * SM_SIZE);
  const words = new Uint32Array(bytes.buffer);
  for (let i = 0; i < len; i++) {
    words.fill((blkno + i) * 1000 + version, i * (SM_SIZE / 4), (i + 1) * (SM_SIZE / 4));
  }
  return bytes;
}

async function readAll(
  cache: DataCache,
  blkno: number,
  len: number,
  grant: number,
  use?: DataUse,
): Promise<Uint8Array> {
  const parts = new ReadParts();
  cache.begin(use);
  cache.read(blkno, len, grant, parts);
  const coming = cache.finish();
  if (coming !== null) return await coming.then(() => readAll(cache, blkno, len, grant, use));
  const bytes = new Uint8Array(len * SM_SIZE);
  assert.equal(parts.length, bytes.length);
  parts.moveTo(bytes);
  return bytes;
}

/** How the first streams use their data. The others read it repeatedly. */
const USES: DataUse[] = ["cachedByReader", "once"];

for (const seed of [1, 2, 3, 4]) {
  Deno.test(`data cache: reads equal the device (seed ${seed})`, async () => {
    const BLOCKS = 16384;
    const random = new SeededRandom(seed);
    const dev = new MemDevice(BLOCKS * SM_SIZE);
    const queue = seed === 1 ? new DirectQueue(dev) : new ShuffledQueue(dev, random);
    // Twenty of the device's 64 MiB, so that chunks are evicted all the time.
    const cache = new DataCache(queue, 20 << 20);
    let grant = 1;
    let version = 0;
    const streams = [0, 0, 0].map(() => random.below(BLOCKS));
    const extents = 3; // Ahead of each reader, blocks of its file as they lie on the device.
    for (let step = 0; step < 1500; step++) {
      const dice = random.below(100);
      if (dice < 50) {
        const file = random.below(extents);
        const first = streams[file]!;
        const len = Math.min(1 + random.below(random.below(2) === 0 ? 8 : 256), BLOCKS - first);
        if (len <= 0) {
          streams[file] = random.below(BLOCKS);
          continue;
        }
        const end = first + len;
        cache.begin();
        cache.readAhead(end, Math.min(512, BLOCKS - end), grant);
        const got = await readAll(cache, first, len, grant, USES[file]);
        const want = new Uint8Array(len * SM_SIZE);
        dev.read(want, first * SM_SIZE);
        assert.ok(Buffer.compare(got, want) === 0, `seed ${seed} step ${step}: ${first}+${len}`);
        streams[file] = random.below(8) === 0 ? random.below(BLOCKS) : end;
      } else if (dice < 80) {
        // Often just ahead of a reader, where reads are under way.
        const near = streams[random.below(extents)]! + random.below(600);
        const blkno = Math.min(random.below(2) === 0 ? near : random.below(BLOCKS), BLOCKS - 1);
        const len = Math.min(1 + random.below(40), BLOCKS - blkno);
        version = (version + 1) % 1000;
        const bytes = blocks(blkno, len, version);
        // Either order is that of one turn.
        if (random.below(2) === 0) cache.forget(blkno, len);
        dev.write(bytes, blkno * SM_SIZE);
        cache.forget(blkno, len);
      } else if (dice < 82) {
        cache.forget(0, BLOCKS);
        assert.equal(cache.blocks, 0);
      } else if (dice < 85) {
        // The lock was lost: others write, and nothing tells us of what.
        grant++;
        const blkno = random.below(BLOCKS - 2000);
        dev.write(blocks(blkno, 2000, ++version % 1000), blkno * SM_SIZE);
      } else if (dice < 90) await null;
    }
    assert.ok(cache.blocks * SM_SIZE <= 20 << 20);
    assert.ok(cache.counts.ahead > 100, "nothing was read ahead");
  });
}

function filledCache(count: number) {
  const dev = new MemDevice(count * SM_SIZE), queue = new ShuffledQueue(dev, new SeededRandom(1));
  dev.write(blocks(0, count, 1), 0);
  return { dev, cache: new DataCache(queue, 20 << 20) };
}

Deno.test("data cache: a second read does not reach the device, also beside another grant", async () => {
  const { dev, cache } = filledCache(256);
  await Promise.all([readAll(cache, 100, 50, 1), readAll(cache, 150, 2, 2)]);
  const before = dev.reads;
  assert.deepEqual(await readAll(cache, 120, 30, 1), blocks(120, 30, 1));
  assert.deepEqual(await readAll(cache, 150, 2, 2), blocks(150, 2, 1));
  assert.equal(dev.reads, before);
});

Deno.test("data cache: readers that want five times its memory at once all end", async () => {
  const { cache } = filledCache(100 * 256);
  await Promise.all(Array.from({ length: 100 }, async (_, i) => {
    assert.ok(Buffer.compare(await readAll(cache, i * 256, 256, 1), blocks(i * 256, 256, 1)) === 0);
  }));
  assert.ok(cache.counts.reads <= 110, `${cache.counts.reads} reads`);
});

Deno.test("data cache: a read ahead that failed is an error only for who needs it", async () => {
  const { dev, cache } = filledCache(1024);
  const bad = { from: 300 * SM_SIZE, to: 301 * SM_SIZE };
  dev.inject({ op: "read", kind: "fail", nth: 0, sticky: true, ...bad });
  cache.readAhead(256, 256, 1);
  assert.deepEqual(await readAll(cache, 256, 8, 1), blocks(256, 8, 1));
  await assert.rejects(readAll(cache, 256, 256, 1), DeviceError);
  dev.clearFaults();
  assert.deepEqual(await readAll(cache, 256, 256, 1), blocks(256, 256, 1));
});

Deno.test("read parts: windows in order, neighbours joined, trimmed, moved", () => {
  const memory = new Uint8Array(4096).map((_, i) => i);
  const parts = new ReadParts();
  parts.add(memory.subarray(0, 100));
  parts.add(memory.subarray(100, 300));
  parts.add(memory.subarray(1000, 1010));
  assert.deepEqual([parts.count, parts.length], [2, 310]);
  parts.trim(299, 5);
  assert.deepEqual([parts.count, parts.length], [2, 5]);
  const out = new Uint8Array(8);
  parts.moveTo(out);
  assert.deepEqual([parts.count, parts.length], [1, 5]);
  assert.deepEqual([...out], [299 & 255, 1000 & 255, 1001 & 255, 1002 & 255, 1003 & 255, 0, 0, 0]);
  parts.trim(1, 2);
  assert.deepEqual([...parts.part(0)], [1000 & 255, 1001 & 255]);
});

Deno.test("two mounts never read each other's past", async () => {
  const random = new SeededRandom(9);
  const cluster = await LocalCluster.make({ dataBytes: 1 << 30, queued: true });
  const mounts = [await LocalFs.mount(cluster), await LocalFs.mount(cluster)];
  const [a] = mounts;
  const name = new TextEncoder().encode("f");
  const ino = await a!.run((op, fs) => create(op, fs, 1, name, 0o100644, 0), caller);
  let model = new Uint8Array(0);
  let id = 1;
  const SIZE = 4 << 20;
  for (let step = 0; step < 300; step++) {
    const m = mounts[random.below(2)]!;
    const dice = random.below(100);
    if (dice < 35) {
      const offset = random.below(SIZE / SM_SIZE) * SM_SIZE + (random.below(3) === 0 ? 77 : 0);
      const data = new Uint8Array(1 + random.below(random.below(3) === 0 ? 1 << 20 : 30_000));
      data.fill(1 + (step % 255));
      await write(m.fs, {
        ino,
        offset,
        data,
        append: false,
        direct: random.below(3) === 0,
        sync: random.below(10) === 0,
        killSuidgid: false,
        pageWrite: false,
        caller,
        id: id++,
      });
      if (offset + data.length > model.length) {
        const grown = new Uint8Array(offset + data.length);
        grown.set(model);
        model = grown;
      }
      model.set(data, offset);
    } else if (dice < 42) {
      const size = random.below(SIZE);
      await truncate(m.fs, ino, size, caller, id++);
      const cut = new Uint8Array(size);
      cut.set(model.subarray(0, size));
      model = cut;
    } else {
      // In order, so that reads ahead are under way when the lock goes.
      let offset = random.below(4) === 0 ? random.below(SIZE) : 0;
      for (let n = random.below(6); n >= 0 && offset < model.length; n--) {
        const length = random.below(3) === 0 ? 1 << 20 : 128 << 10;
        const got = await readBytes(m.fs, { ino, offset, length, caller, id: id++ });
        const want = model.subarray(offset, offset + length);
        assert.ok(Buffer.compare(got, want) === 0, `step ${step}: ${length} bytes at ${offset}`);
        offset += length;
      }
    }
  }
  for (const m of mounts) await m.unmount();
});

Deno.test("data cache: what the kernel has cached makes room before new memory is touched", async () => {
  const { cache } = filledCache(4096);
  await readAll(cache, 0, 256, 1);
  for (let b = 256; b < 4096; b += 256) {
    const bytes = await readAll(cache, b, 256, 1, "cachedByReader");
    assert.ok(Buffer.compare(bytes, blocks(b, 256, 1)) === 0);
  }
  assert.equal(cache.blocks, 512);
  const { reads } = cache.counts;
  await readAll(cache, 0, 256, 1);
  assert.equal(cache.counts.reads, reads);
});

Deno.test("data cache: on a quick device, only data that is read once makes room", async () => {
  for (const [use, kept] of [["once", 256], ["cachedByReader", 4096]] as const) {
    const cache = new DataCache(new DirectQueue(new MemDevice(4096 * SM_SIZE)), 20 << 20);
    for (let b = 0; b < 4096; b += 256) await readAll(cache, b, 256, 1, use);
    assert.equal(cache.blocks, kept, use);
  }
});
