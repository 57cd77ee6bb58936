/** Readers of files on tape: whole files, turns between users, and programs that are killed. */

import assert from "node:assert/strict";
import { readAll, readAt } from "../../../agent/readers.ts";
import { BLOCK } from "../../../model/disk.ts";
import { loadsOf } from "./scenes.ts";
import { MIB, MINUTE, TapeSite } from "./site.ts";

/** Each file is on a cartridge of its own. */
async function spread(count: number) {
  const site = await TapeSite.begin({ cartridges: count + 1, capacity: 4 * MIB });
  site.set({ chunkBytes: 64 * BLOCK, packBytes: 2 * MIB });
  const files = site.files(count, 2 * MIB);
  await site.release({ wait: true });
  await site.endAll();
  site.leastSleepMs = 1000;
  const loads = () => loadsOf(site).reduce((a, b) => a + b, 0);
  return { site, files, loads, [Symbol.asyncDispose]: () => site.endAll() };
}

Deno.test("tape: users get cartridges in turns, and whole files read forward", async () => {
  await using scene = await spread(6);
  const { site, files: [one, ...many], loads } = scene;
  await site.whileServing(async () => {
    const others = Promise.all(many.map((file) => readAt(site, file, MIB, { uid: 1 })));
    await site.sleep(5000);
    await readAt(site, one, MIB, { uid: 2 });
    assert.equal(many.filter((file) => !file.isOffline()).length, 1);
    await others;
    await site.sleep(MINUTE);
  });
  for (const file of scene.files) file.reads();
  assert.deepEqual([loads(), site.library.sum("backwards")], [6, 0]);
});

Deno.test("tape: no cartridge is loaded for a killed reader, or for a neighbour", async () => {
  await using scene = await spread(5);
  const { site, files, loads } = scene, { reading } = site.disk;
  await site.whileServing(async ({ done }) => {
    for (const { ino } of files.slice(0, 3)) reading.add({ ino, offset: 0, uid: 1 });
    await site.sleep(3000);
    reading.clear();
    await site.sleep(20 * MINUTE);
    // The first one was on its way.
    assert.deepEqual([loads(), done.staged.bytes], [1, 0]);
  });
});

Deno.test("tape: a file twice the size of the data device is read from end to end", async () => {
  await using site = await TapeSite.begin({ capacity: 40 * MIB });
  site.set({ chunkBytes: 16 * BLOCK, packBytes: MIB / 2 });
  const file = site.file("f", 4 * MIB);
  await site.release({ wait: true });
  await site.endAll();
  site.disk.capacity = 2 * MIB;
  site.leastSleepMs = 1000;
  await site.whileServing(async ({ done }) => {
    assert.equal(await readAll(site, file, { length: 50_000 }), 0);
    assert.equal(done.staged.bytes, 4 * MIB);
  });
  assert.deepEqual([loadsOf(site), site.library.sum("backwards")], [[1], 0]);
});

Deno.test("tape: a file whose pieces alternate between cartridges loads each once", async () => {
  await using site = await TapeSite.begin({ capacity: 6 * MIB });
  site.set({ chunkBytes: 16 * BLOCK, packBytes: MIB });
  const file = site.file("f", 2 * MIB);
  await site.copy({ wait: true });
  site.file("filler", 4 * MIB);
  await site.copy({ wait: true });
  for (const chunk of [3, 9, 20]) site.disk.write(file.ino, chunk * 16 * BLOCK, site.bytes(9));
  const data = site.disk.read(file.ino);
  await site.release({ wait: true });
  await site.endAll();
  assert.ok(file.stamp()!.pieces.length > 6);
  site.leastSleepMs = 1000;
  await site.whileServing(async () => {
    await readAt(site, { ...file, data }, 0);
    await site.until(() => !file.isOffline());
  });
  file.reads(data);
  assert.deepEqual(loadsOf(site), [1, 1]);
});
