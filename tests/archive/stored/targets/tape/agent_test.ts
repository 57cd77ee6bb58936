/** The agent and its commands on a model library. */

import assert from "node:assert/strict";
import { reclaim } from "../../../../../archive/upkeep/reclaim/reclaim.ts";
import { TO_STAGE } from "../../../../../archive/stored/state/queues.ts";
import { rule } from "../../../model/site.ts";
import { fiveCartridges, loadsOf, recall } from "./scenes.ts";
import { HOUR, type Layout, MIB, MINUTE, TapeSite } from "./site.ts";

/** With three released files in a pack on A01. */
async function released(layout: Layout = {}) {
  const site = await TapeSite.begin(layout), files = site.files(3, 300_000);
  assert.equal(await site.once(), "");
  await site.release();
  await site.endAll();
  assert.ok(files.every((file) => file.isOffline()));
  return { site, files, [Symbol.asyncDispose]: () => site.endAll() };
}

const alertsOf = ({ alerts }: { alerts: Map<string, string> }) => [...alerts.values()].join("\n");

Deno.test("tape: the tapes alone restore a volume, and full ones are read only for data", async () => {
  await using site = await TapeSite.begin({ cartridges: 5 });
  site.files(20, 400_000);
  site.file("large", 5 * MIB);
  const before = site.contents();
  assert.equal(await site.once(), "");
  await site.release();
  await site.endAll();
  await site.stage();
  assert.deepEqual([site.contents(), loadsOf(site)], [before, [1, 1, 1]]);
  assert.equal(site.library.sum("backwards"), 0);

  await site.loseAll();
  assert.doesNotMatch(await site.admin((admin) => admin.rebuild([])), /failed/);
  const full = site.library.all.slice(0, 2), reads = () => full.map(({ reads }) => reads);
  assert.deepEqual([loadsOf(site), reads()], [[1, 1, 1, 1, 1], [1, 1]]);
  assert.deepEqual(await site.restoreAll(), []);
  assert.deepEqual(reads(), [1, 1]);
  await site.stage();
  assert.deepEqual(site.contents(), before);
  site.file("new");
  assert.equal(await site.once(), "");
  await site.endAll();
  assert.doesNotMatch(await site.verify(), /bad|unchecked/);
  assert.deepEqual([loadsOf(site), site.library.sum("backwards")], [[1, 1, 1], 0]);
  assert.equal(site.library.sum("overwrites"), 0);
});

Deno.test("tape: packs behind the last checkpoint come back, with or without the volume", async () => {
  for (const losesVolume of [false, true]) {
    await using scene = await released();
    const { site } = scene, { disk } = site, late = site.file("late");
    await site.withAgent(() =>
      site.until(() => late.stamp() !== null).then(() => site.sleep(2 * MINUTE))
    );
    await site.release();
    await site.loseAll();
    if (!losesVolume) site.disk = disk;
    if (!losesVolume) assert.match(await site.once(), /no records .* tape rebuild/);
    await site.admin((admin) => admin.rebuild([]));
    if (losesVolume) assert.deepEqual(await site.restoreAll(), []);
    assert.equal(await site.once(), "");
    await site.stage();
    assert.deepEqual(site.contents().get("late"), late.data);
  }
});

Deno.test("tape: reclaiming loads nothing, and the cartridge that it empties is used again", async () => {
  await using scene = await released({ cartridges: 2 });
  const { site, files } = scene, { disk, library } = site, { catalog } = site.policy;
  site.set({ catalog: { ...catalog, keepMs: 24 * HOUR } });
  library.get("A01").capacity = 0;
  const kept = site.file("kept");
  files.forEach((_, i) => disk.remove(disk.at(`d/${1e6 + i}`)));
  for (let day = 0; day < 12; day++) {
    site.file(`empty${day}`, 0);
    if (day === 0) assert.equal(await site.once(), "");
    await site.endAll();
    site.now += 24 * HOUR;
    await reclaim(await site.archive(), { trustsClock: true });
    assert.equal(library.sum("loads"), 0);
  }
  library.get("A01").capacity = 8 * MIB;
  assert.match(await site.admin((admin) => admin.label(["A01"], true)), /^done/);
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  assert.deepEqual(await site.restoreAll(), []);
  await site.stage();
  assert.deepEqual(
    [site.contents().get("kept"), site.contents().has("empty11")],
    [kept.data, true],
  );
  assert.equal((await Array.fromAsync(site.target().list("manifests/"))).length, 1);
});

Deno.test("tape: points and checks load nothing, and the catalog is saved once a day", async () => {
  await using scene = await released();
  const { site, files } = scene, { disk, library } = site;
  const rename = (from: string, to: string) => disk.rename(disk.at(from), disk.at(to));
  await site.withAgent(async (monitor) => {
    for (let i = 0; i < 4; i++) {
      rename(i === 0 ? "d" : `d${i - 1}`, `d${i}`);
      await site.sleep(2 * MINUTE);
      site.now += 5 * HOUR;
    }
    assert.equal(library.sum("loads"), 0);
    site.now += 5 * HOUR;
    await site.sleep(10 * MINUTE);
    assert.deepEqual([library.sum("loads"), alertsOf(monitor)], [1, ""]);
  });
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  assert.deepEqual(await site.restoreAll(), []);
  await site.stage();
  assert.deepEqual(site.contents().get("d3/1000000"), files[0].data);
});

Deno.test("tape: random recalls load each cartridge once and never seek back", async () => {
  const times: number[] = [];
  for (const drives of [1, 3]) {
    const scene = await fiveCartridges(400, drives);
    await using site = scene.site;
    times.push(await recall(scene));
    assert.deepEqual([loadsOf(site), site.library.sum("backwards")], [[1, 1, 1, 1, 1], 0]);
  }
  assert.ok(times[1] < 0.7 * times[0], `three drives are not faster than one: ${times}`);
});

Deno.test("tape: requests gather across the batches of their queue", async () => {
  const scene = await fiveCartridges(400, 1), { files } = scene;
  await using site = scene.site;
  site.batch = 50;
  files.forEach(({ ino }, i) => site.disk.edit(ino).xattrs.set(...TO_STAGE.entry(i)));
  await site.withAgent(() =>
    site.until(() => !files.some((f) => TO_STAGE.has(site.disk.get(f.ino))))
  );
  for (const file of files) file.reads();
  assert.deepEqual([loadsOf(site), site.library.sum("backwards")], [[1, 1, 1, 1, 1], 0]);
});

Deno.test("tape: a reader gets the one drive from a backlog, also of another process", async () => {
  for (const isCommand of [false, true]) {
    await using scene = await released({ capacity: 400 * MIB });
    const { site, files: [file] } = scene, backlog = site.files(20, 5000, "new");
    // Each pack takes a minute.
    let written = 0;
    site.step = async (what) => {
      if (what === "tape: write a mark") await site.sleep(MINUTE).then(() => written++);
    };
    site.set({ settleMs: isCommand ? 24 * HOUR : 0, packBytes: 8192 });
    await site.withAgent(async () => {
      const copying = isCommand ? site.copy() : null;
      await site.until(() => written > 0);
      site.disk.waiting.add(file.ino);
      await site.until(() => !file.isOffline(), 10 * MINUTE);
      assert.ok(backlog.length - written > 8);
      await site.until(() => backlog.every((f) => f.stamp() !== null), 3 * HOUR);
      await copying;
    });
    assert.doesNotMatch(site.log.join("\n"), /error/);
  }
});

Deno.test("tape: a reader goes before hours of requests", async () => {
  await using site = await TapeSite.begin({ capacity: 40 * MIB });
  const files = site.files(30, 256 << 10);
  await site.once();
  await site.release();
  await site.endAll();
  const last = files.pop()!;
  for (const { ino } of files) site.disk.edit(ino).xattrs.set(...TO_STAGE.entry(0));
  site.step = (what) => what === "tape: read" ? site.sleep(MINUTE) : undefined;
  await site.withAgent(async () => {
    await site.until(() => !files[0].isOffline());
    site.disk.waiting.add(last.ino);
    await site.until(() => !last.isOffline(), 20 * MINUTE);
    assert.ok(files.filter((file) => file.isOffline()).length > 10);
    await site.until(() => files.every((file) => !file.isOffline()), 3 * HOUR);
  });
});

Deno.test("tape: a wrong cartridge in a slot is neither read nor written", async () => {
  await using scene = await released();
  const { site, files: [file] } = scene, { library } = site;
  const [right, wrong] = [library.get("A01"), library.get("A04")], { length } = wrong.items;
  [right.barcode, wrong.barcode] = ["A04", "A01"];
  const fresh = site.file("fresh");
  await site.withAgent(async (monitor) => {
    site.disk.waiting.add(file.ino);
    await site.until(() => fresh.stamp() !== null);
    await site.sleep(5 * MINUTE);
    assert.match(
      alertsOf(monitor),
      /A01: a tape that was labelled A04 has this barcode: put the right/,
    );
    assert.deepEqual([wrong.loads, wrong.items.length, site.disk.failed], [1, length, []]);
    [right.barcode, wrong.barcode] = ["A01", "A04"];
    assert.match(await site.admin((admin) => admin.import(["A01"])), /^done/);
    await site.until(() => !file.isOffline() && monitor.alerts.size === 0, 10 * MINUTE);
  });
  file.reads();
});

Deno.test("tape: a write-protected cartridge is read, and passed over for writing", async () => {
  await using scene = await released();
  const { site, files } = scene, cartridge = site.library.get("A01");
  cartridge.isProtected = true;
  const fresh = site.file("fresh");
  assert.match(
    await site.once(),
    /^target lto: cartridge A01: it is write-protected: take .* A01`$/,
  );
  assert.ok(fresh.stamp() !== null);
  await site.stage();
  for (const file of files) file.reads();
  cartridge.isProtected = false;
  await site.admin((admin) => admin.import(["A01"]));
  assert.equal(await site.once(), "");
});

Deno.test("tape: a medium error costs one file its copy, and another tape has it", async () => {
  for (const targets of [["lto"], ["lto", "lto2"]]) {
    await using scene = await released({ targets });
    const { site, files } = scene;
    // Label, checkpoint and their marks, then the pack: its third record has only the second file.
    site.library.get("A01").bad.add(4 + 2);
    await site.withAgent(async (monitor) => {
      for (const { ino } of files) site.disk.waiting.add(ino);
      await site.until(() => site.disk.waiting.size === 0);
      assert.match(alertsOf(monitor), /cartridge A01: file 2, record 2: .* archive drain/);
      await site.sleep(20 * MINUTE);
    });
    const lost = targets.length === 1 ? files.slice(1) : [];
    assert.deepEqual(site.disk.failed.toSorted(), lost.map(({ ino }) => ino));
    for (const file of files) if (!lost.includes(file)) file.reads();
    if (targets.length === 2) assert.equal(await site.verify(), "lto good, lto2 good");
    assert.equal(site.library.sum("overwrites"), 0);
  }
});

Deno.test("tape: after a reset in the middle of a pack, it is written anew behind it", async () => {
  await using scene = await released();
  const { site, files } = scene, fresh = site.file("fresh", 900_000);
  site.before(/tape: write$/, () => site.library.drives[0].reset(), 3);
  await site.withAgent(async (monitor) => {
    await site.until(() =>
      /warning: .* cannot write: it was reset.* tried again/.test(site.log.join())
    );
    await site.until(() => fresh.stamp() !== null && monitor.alerts.size === 0);
  });
  await site.release();
  await site.stage();
  for (const file of [fresh, ...files]) file.reads();
  assert.match(await site.states(), /^A01 open, A02 empty/);
  assert.equal(site.library.sum("overwrites"), 0);
});

Deno.test("tape: a cartridge that fails to write is closed, and the next is taken", async () => {
  await using scene = await released();
  const { site } = scene, fresh = site.file("fresh");
  site.library.get("A01").failsWrites = true;
  await site.withAgent(() => site.until(() => fresh.stamp() !== null));
  assert.match(await site.states(), /^A01 closed, A02 open/);
});

Deno.test("tape: a reader of an exported cartridge waits, unless there is another copy", async () => {
  await using scene = await released({ targets: ["lto", "nas"] });
  const { site, files: [first, second] } = scene;
  assert.match(await site.admin((admin) => admin.export(["A01"])), /^done: .* to mail slot 7$/);
  await site.withAgent(async (monitor) => {
    site.disk.waiting.add(first.ino);
    await site.until(() => !first.isOffline(), MINUTE);
    site.places.nas.fault = "away";
    site.disk.waiting.add(second.ino);
    await site.sleep(5 * MINUTE);
    assert.match(alertsOf(monitor), /1000001 waits: .* A01 is not in the library: .* tape import/);
    assert.deepEqual(site.disk.failed, []);
    await site.admin((admin) => admin.import([]));
    await site.until(() => !second.isOffline(), 5 * MINUTE);
  });
  second.reads();
  site.places.nas.fault = null;
  assert.equal(await site.verify(), "lto good, nas good");
});

Deno.test("tape: a file that shares chunks with an exported cartridge stays online", async () => {
  await using site = await TapeSite.begin({ cartridges: 2 });
  site.set({ chunkBytes: 1 << 16 });
  const file = site.file("log", 300_000);
  assert.equal(await site.once(), "");
  await site.endAll();
  assert.match(await site.admin((admin) => admin.export(["A01"])), /^done/);
  site.disk.write(file.ino, 300_000, site.bytes(100));
  assert.equal(await site.once(), "");
  assert.match(await site.release(), /^log later: .* A01 is not in the library/);
  await site.endAll();
  await site.admin((admin) => admin.import([]));
  assert.equal(await site.release(), "log done");
});

Deno.test("tape: a reader of a disk is not held up by those of tape", async () => {
  await using site = await TapeSite.begin({ targets: ["lto", "nas"] });
  site.set({ rules: [rule("d/", ["lto"]), rule("", ["nas"])] });
  const slow = site.files(40, 5000), quick = site.file("quick");
  await site.once();
  await site.release();
  await site.endAll();
  await site.withAgent(async () => {
    for (const { ino } of [...slow, quick]) site.disk.waiting.add(ino);
    await site.until(() => !quick.isOffline());
    assert.ok(slow.every((file) => file.isOffline()));
  });
});
