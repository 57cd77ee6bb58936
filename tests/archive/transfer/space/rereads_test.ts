/** A release reads a copy first, unless one was read recently. */

import assert from "node:assert/strict";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { Copies } from "../../../../archive/stored/copies/copies.ts";
import { verifyCopy } from "../../../../archive/stored/copies/copy_checks.ts";
import { packKey } from "../../../../archive/stored/pack/manifest.ts";
import { pin } from "../../../../archive/service/requests/pins.ts";
import { Rig } from "../../agent/rig.ts";
import { BLOCK, onlineBlocks } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";

type File = ReturnType<Rig["file"]>;

function rot(rig: Rig, name: string, file: File, offset = 0): void {
  const { pack, at } = file.stamp()!.pieces[0];
  rig.places[name].spoil(packKey(pack), at + offset);
}

/** Returns the targets whose packs `work` has read, once for each request. */
async function readsOf(rig: Rig, work: () => Promise<unknown>): Promise<string[]> {
  const reads: string[] = [];
  rig.step = (what) => void reads.push(...what.match(/^\w(?=: read packs)/) ?? []);
  await work();
  rig.step = () => {};
  return reads;
}

Deno.test("a file whose sole copy has rotted stays online, and is copied anew", async () => {
  const rig = await Rig.make(), [before, file] = [rig.file("before"), rig.file("f")];
  await rig.copy();
  rig.now += 2 * DAY_MS;
  rot(rig, "a", file);
  assert.match(await rig.release({ force: true }), /^before later.*\nf later/);
  assert.equal(await rig.release({ wait: true }), "before done\nf done");
  await rig.stage();
  before.reads();
  file.reads();
});

Deno.test("the agent replaces a rotten copy before it frees the space", async () => {
  const rig = await Rig.make(), file = rig.file("f", 20 * BLOCK);
  await rig.once();
  rig.now += 2 * DAY_MS;
  rot(rig, "a", file, 19 * BLOCK);
  rig.disk.capacity = rig.disk.usedBytes;
  await rig.whileRunning(() => rig.sleep(120_000));
  assert.ok(file.isOffline());
  rig.disk.capacity = 2 ** 30;
  await rig.stage();
  file.reads();
});

Deno.test("how long a reading counts depends on the number of copies", async () => {
  const cases = [
    [["a"], 0.9, []],
    [["a"], 1.1, ["a"]],
    [["a"], -30, ["a"]],
    [["a", "b"], 89, []],
    [["a", "b"], 91, ["a"]],
  ] as const;
  for (const [names, days, expected] of cases) {
    const rig = await Rig.make([...names]);
    const files = Array.from({ length: 100 }, (_, i) => rig.file(`${i}`, 3000));
    await rig.copy();
    rig.now += days * DAY_MS;
    assert.deepEqual(await readsOf(rig, rig.release), expected, `${names} after ${days} days`);
    assert.ok(files.every((file) => file.isOffline()));
  }
});

Deno.test("a release loads no cartridge and thaws nothing, but reads a copy that is at hand", async () => {
  for (const kind of ["isTape", "isCold", "aged"] as const) {
    for (const names of [["a"], ["a", "b"]]) {
      const rig = await Rig.make(names), file = rig.file("f"), { a, b } = rig.places;
      await rig.copy();
      if (kind === "aged") a.aged.add(a.packs()[0]);
      else a[kind] = true;
      rig.now += 100 * DAY_MS;
      if (b) rot(rig, "b", file);
      const reads = await readsOf(rig, rig.release);
      assert.deepEqual(reads, kind === "aged" ? names : names.slice(1));
      assert.deepEqual([file.isOffline(), a.thawed.size], [b === undefined, 0]);
    }
  }
});

Deno.test("a copy that cannot be read keeps the file online", async () => {
  const rig = await Rig.make(), file = rig.file("f");
  await rig.copy();
  rig.now += 2 * DAY_MS;
  rig.places.a.lacksKey = true;
  assert.match(await rig.release(), /f later: .*no key fits/);
  rig.places.a.lacksKey = false;
  await rig.release();
  assert.ok(file.isOffline());
});

Deno.test("staging counts as a reading for a day", async () => {
  const rig = await Rig.make(["a"], { chunkBytes: 2 * BLOCK });
  const files = [rig.file("small"), rig.file("large", 50 * BLOCK)];
  await rig.release({ wait: true });
  for (const [days, expected] of [[0.9, []], [1.1, ["a"]]] as const) {
    rig.now += 10 * DAY_MS;
    await rig.stage();
    rig.now += days * DAY_MS;
    assert.deepEqual([...new Set(await readsOf(rig, rig.release))], expected);
    assert.ok(files.every((file) => file.isOffline()));
  }
});

Deno.test("of a partly online file, exactly the online chunks are read", async () => {
  for (const [rottenBlock, isReleased] of [[100, false], [10, true]] as const) {
    const rig = await Rig.make(["a"], { chunkBytes: 2 * BLOCK }), file = rig.file("f", 200 * BLOCK);
    const online = () => onlineBlocks(rig.disk.get(file.ino));
    const read = (block: number) =>
      rig.whileServing(async () => {
        rig.disk.reading.add({ ino: file.ino, offset: block * BLOCK, uid: 0 });
        await rig.sleep(2000);
      });
    await rig.release({ wait: true });
    await read(100);
    rig.now += 2 * DAY_MS;
    rot(rig, "a", file, rottenBlock * BLOCK);
    // Staging more of the file says nothing of the chunks that were online already.
    await read(180);
    assert.ok(online() > 0 && file.isOffline());
    await rig.release();
    assert.equal(online() === 0, isReleased);
  }
});

Deno.test("what is found or pinned while a release reads other copies still holds it up", async () => {
  const rig = await Rig.make(), [old, pinned] = [rig.file("old"), rig.file("pinned")];
  await rig.copy();
  rig.now += 2 * DAY_MS;
  const recent = rig.file("recent");
  await rig.copy();
  rig.before(/a: read packs/, async () => {
    rot(rig, "a", recent);
    const archive = await rig.archive(), copies = await Copies.of(archive);
    const record = await copies.records.get(recent.stamp()!.pieces[0].pack);
    await verifyCopy(copies, record!, copies.locationsOn(["a"], record)[0]);
    await pin(archive, [pinned.ino], { until: null, dryRun: false }, () => {});
  });
  await rig.release();
  assert.deepEqual([old, pinned, recent].map((file) => file.isOffline()), [true, false, false]);
});

Deno.test("staging counts for a file whose head stays online, but not for that head", async () => {
  const rules = [{ ...rule("", ["a"]), keepOnline: 2 * BLOCK }];
  const rig = await Rig.make(["a"], { chunkBytes: 2 * BLOCK, rules });
  const file = rig.file("f", 50 * BLOCK);
  await rig.release({ wait: true });
  rig.now += 10 * DAY_MS;
  rot(rig, "a", file);
  await rig.stage();
  assert.deepEqual(await readsOf(rig, rig.release), []);
  assert.match(await rig.release({ force: true }), /f later/);
  assert.equal(onlineBlocks(rig.disk.get(file.ino)), 2);
});
