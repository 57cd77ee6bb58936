/** The tape target by itself, on the model; and the parts of the real one that need no drive. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { spawnSync } from "node:child_process";
import { DamageError } from "../../../../../archive/base/errors.ts";
import { HEAD_BYTES, RECORD_BYTES } from "../../../../../archive/stored/targets/tape/layout.ts";
import { parseStatus } from "../../../../../archive/stored/targets/tape/mtx.ts";
import { PAGE_ROWS } from "../../../../../archive/stored/targets/tape/records.ts";
import { StDrive } from "../../../../../archive/stored/targets/tape/st.ts";
import { sourceOf } from "../../../../../archive/base/target.ts";
import { KILLED } from "../../../model/site.ts";
import { assertReads, keysOf, LARGE, SMALL, targetSuite } from "../suite.ts";
import { HOUR, type Layout, MIB, TapeSite } from "./site.ts";
import { sampleOr, TRIED_STEPS } from "../../../../helpers/long.ts";

const PACK = LARGE.subarray(0, MIB);

async function labelled(layout: Layout = {}): Promise<TapeSite> {
  const site = new TapeSite(layout);
  await site.admin((admin) => admin.label([], false));
  return site;
}

Deno.test("tape: the common suite", async (t) => {
  await using site = await labelled({ capacity: 40 * MIB, drives: 2 });
  await targetSuite(t, site.target());
  assert.equal(await site.states(), "A01 full, A02 open, A03 empty, A04 empty");
  assert.equal(site.library.sum("overwrites"), 0);
});

Deno.test("tape: packs that end around a record's end come back from the tape alone", async () => {
  await using site = await labelled({ capacity: 40 * MIB });
  const sizes = [0, 63, 64, 65, 1023, 1024, 1025, 1087, 1088, 1089]
    .map((less) => RECORD_BYTES - HEAD_BYTES - less);
  const long = `catalog/${"x".repeat(200)}`;
  {
    using target = site.target();
    await target.store(long, sourceOf(SMALL));
    await target.store("empty", sourceOf(new Uint8Array(0)));
    await target.tend(true);
    for (const n of sizes) await target.store(`packs/${n}`, sourceOf(LARGE.subarray(0, n)));
  }
  await site.loseAll();
  await assert.rejects(keysOf(site.target()), /no records .* tape rebuild/);
  await site.admin((admin) => admin.rebuild([]));
  const target = site.target();
  for (const n of sizes) await assertReads(target, `packs/${n}`, LARGE.subarray(0, n));
  await assertReads(target, long, SMALL);
  await assertReads(target, "empty", new Uint8Array(0));
});

Deno.test("tape: lists and checkpoints of more than a page", async () => {
  await using site = await labelled({ capacity: 40 * MIB });
  const keys = Array.from({ length: PAGE_ROWS + 2 }, (_, i) => `${1e5 + i}`);
  const target = site.target(), { records } = target.cartridgeSet;
  for (const key of keys) {
    await target.store(`m/${key}`, sourceOf(SMALL.subarray(0, 9)));
    records.addPlace({ key: `packs/${key}`, size: 1, barcode: "A01", file: 0, serial: 1 });
  }
  await target.tend(true);
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  const all = ["m", "packs"].flatMap((folder) => keys.map((key) => `${folder}/${key}`));
  assert.deepEqual(await keysOf(site.target()), all);
});

Deno.test("tape: tar reads every file of a cartridge", async () => {
  await using site = await TapeSite.begin();
  const file = site.file("a/report", 300_000);
  assert.equal(await site.once(), "");
  const tar = (records: Uint8Array[], ...args: string[]) => {
    const path = Deno.makeTempFileSync();
    Deno.writeFileSync(path, Buffer.concat(records));
    const { status, stdout, stderr } = spawnSync("tar", ["-b", "512", "-f", path, ...args]);
    Deno.removeSync(path);
    assert.deepEqual([status, `${stderr}`], [0, ""]);
    return stdout;
  };
  const files = site.library.get("A01").files(), [label, , pack, checkpoint] = files;
  assert.ok(files.length === 4 && files.flat().every(({ length }) => length === RECORD_BYTES));
  assert.match(`${tar(label, "-xO")}`, /"barcode":"A01"/);
  assert.ok(tar(pack, "-xO", "a/report").equals(file.data));
  assert.match(`${tar(checkpoint, "-t")}`, /objects\/catalog\/points\/0000000001\n/);
});

Deno.test("tape: only blank cartridges are labelled, and used ones only on demand", async () => {
  await using site = new TapeSite({ cartridges: 6 });
  const { library } = site,
    label = (...names: string[]) => site.admin((a) => a.label(names, false));
  library.get("A02").items.push(new Uint8Array(80), "mark");
  library.get("A03").items.push(new Uint8Array(MIB), "mark");
  library.get("A04").isProtected = true;
  library.get("A05").items.push(new Uint8Array(RECORD_BYTES), "mark");
  library.get("A05").bad.add(0);
  assert.match(await site.admin((a) => a.label([], false), { dryRun: true }), /A06: would be/);
  assert.equal(library.sum("loads") + library.records.size, 0);
  const [, small, large, locked, unreadable, last] = (await label()).split("\n");
  for (const line of [small, large]) assert.match(line, /^failed: .* of another program/);
  assert.match(locked, /^failed: cartridge A04: it is write-protected/);
  assert.match(unreadable, /^failed: cartridge A05: no label can be read/);
  assert.equal(last, "done: cartridge A06: labelled");
  assert.match(
    await label("A01", "B01", "A/", "A99"),
    /^already.*\n.*barcodes`\n.*A-Z.*\n.*not in the/,
  );

  await site.target().store("packs/a", sourceOf(PACK));
  assert.match(await site.admin((a) => a.label(["A01"], true)), /^failed: .* drain it first/);
  await site.loseAll();
  await assert.rejects(label(), /A01 has an archive: .* tape rebuild/);
  library.get("A04").isProtected = false;
  assert.match(await label("A04", "A01"), /labelled\nfailed: .* of another archive/);
  assert.equal(library.sum("overwrites"), 0);
});

Deno.test(`tape: a crash at ${TRIED_STEPS} loses no stored pack and overwrites nothing`, async () => {
  for (let nth = 1, isCut = true; isCut; nth += sampleOr(3, 1)) {
    await using site = await labelled({ cartridges: 3, capacity: 2.25 * MIB });
    const stored: string[] = [], bytes = LARGE.subarray(0, 300_000);
    let steps = 0;
    const env = site.env({ step: () => void (++steps === nth && env.kill()) });
    const work = async (target: ReturnType<TapeSite["target"]>) => {
      for (const key of ["packs/a", "held", "packs/b"]) {
        await target.store(key, sourceOf(bytes));
        stored.push(key);
        if (key === "held") await target.tend(true);
      }
    };
    isCut = await work(env.targets.get("lto") as ReturnType<TapeSite["target"]>)
      .then(() => false, (e) => (assert.equal(e, KILLED), true));
    for (const isRebuilt of [false, true]) {
      if (isRebuilt) await site.loseAll().then(() => site.admin((admin) => admin.rebuild([])));
      using target = site.target();
      if (!isRebuilt) await target.store("packs/z", sourceOf(bytes)).then(() => target.tend(true));
      const keys = await keysOf(target);
      assert.ok([...stored, "packs/z"].every((key) => keys.includes(key)), `step ${nth}: ${keys}`);
      for (const key of keys) await assertReads(target, key, bytes);
    }
    assert.equal(site.library.sum("overwrites"), 0);
  }
});

Deno.test("tape: a reset during a read is no damage, and a medium error is", async () => {
  await using site = await labelled();
  const { library } = site, target = site.target();
  for (const key of ["packs/a", "packs/b"]) await target.store(key, sourceOf(PACK));
  site.before(/tape: read/, () => library.drives[0].reset(), 3);
  await assertReads(target, "packs/a", PACK);
  site.step = (what) => void (what === "tape: read" && library.drives[0].reset());
  await assert.rejects(assertReads(target, "packs/b", PACK), { kind: "unavailable" });
  site.step = () => {};
  assert.match(await site.states(), /^A01 open/);

  // The label, and a record of the first pack.
  library.get("A01").bad.add(0).add(4);
  await assert.rejects(assertReads(target, "packs/a", PACK), DamageError);
  await assertReads(target, "packs/b", PACK);
  assert.match(site.log.join(), /cartridge A01: file 1, record 2: .* drain/);
  await assert.rejects(
    target.drain("A01", { dryRun: false }),
    /damaged packs stay: 1, such as packs.a/,
  );
  assert.deepEqual(
    [await target.mediumOf("packs/a"), await target.mediumOf("packs/b")],
    ["A01", "A02"],
  );
});

Deno.test("tape: a drive that cannot write closes one cartridge, not all", async () => {
  await using site = await labelled();
  const target = site.target(), store = () => target.store("packs/a", sourceOf(PACK));
  site.library.drives[0].isBroken = true;
  for (let i = 0; i < 8; i++) await assert.rejects(store(), { kind: "unavailable" });
  await assert.rejects(store(), /cartridge A02: .* check the drive/);
  site.library.drives[0].isBroken = false;
  await store();
  assert.equal(await site.states(), "A01 closed, A02 open, A03 empty, A04 empty");
});

Deno.test("tape: a pack larger than a cartridge uses up one, and a full library says so", async () => {
  await using site = await labelled({ cartridges: 2, capacity: 2 * MIB });
  const target = site.target(), store = (key: string, b = PACK) => target.store(key, sourceOf(b));
  for (const _ of [1, 2]) await assert.rejects(store("packs/a", LARGE), /lower pack_size/);
  await store("packs/b");
  await assert.rejects(store("packs/c"), /no cartridge has room: add blank ones/);
  assert.deepEqual(await keysOf(target), ["packs/b"]);
});

Deno.test("tape: a drained cartridge is used again, and a rebuild finds what is on it", async () => {
  await using site = await labelled({ cartridges: 3, capacity: 5 * MIB });
  const target = site.target(), keys = ["packs/a", "packs/b", "packs/c"];
  for (const key of keys) await target.store(key, sourceOf(PACK));
  await target.remove("packs/b");
  for (const dryRun of [true, false]) {
    assert.equal(await target.mediumOf("packs/a"), "A01");
    assert.deepEqual(await target.drain("A01", { dryRun }), { objects: 2, bytes: 2 * MIB });
  }
  assert.equal(await site.admin((a) => a.label(["A01"], true)), "done: cartridge A01: labelled");
  for (const key of ["packs/d", "packs/e"]) await target.store(key, sourceOf(PACK));
  assert.equal(await target.mediumOf("packs/e"), "A01");
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  const living = ["packs/a", "packs/c", "packs/d", "packs/e"];
  assert.deepEqual(await keysOf(site.target()), living);
  for (const key of living) await assertReads(site.target(), key, PACK);
});

Deno.test("tape: a rebuild finds a reused cartridge that other checkpoints call full", async () => {
  for (const [hasRoom, isOutside] of [[true, false], [false, false], [true, true]]) {
    await using site = await labelled({ cartridges: 2 });
    const [reused, other] = site.library.all, { slots } = site.library, target = site.target();
    const store = (key: string) => target.store(key, sourceOf(SMALL));
    await store("packs/old");
    reused.capacity = 0;
    await store("packs/other").then(() => target.tend(true));
    await target.remove("packs/old");
    reused.capacity = Infinity;
    if (!hasRoom) other.capacity = 0;
    assert.match(await site.admin((a) => a.label(["A01"], true)), /^done/);
    other.capacity = 0;
    await store("packs/new").then(() => store("held")).then(() => target.tend(true));
    await site.loseAll();
    if (isOutside) {
      slots[slots.indexOf(reused)] = null;
      assert.match(await site.admin((a) => a.rebuild([])), /failed: cartridge A01 may have newer/);
      slots[slots.indexOf(null)] = reused;
    }
    assert.doesNotMatch(await site.admin((a) => a.rebuild([])), /failed/);
    assert.deepEqual(await keysOf(site.target()), ["held", "packs/new", "packs/other"]);
  }
});

Deno.test(`tape: a drain that is cut off at ${TRIED_STEPS} loses nothing`, async () => {
  for (let nth = 1, isCut = true; isCut; nth += sampleOr(2, 1)) {
    await using site = await labelled({ cartridges: 2 });
    const keys = ["packs/a", "packs/b"], first = site.target();
    for (const key of keys) await first.store(key, sourceOf(SMALL));
    let steps = 0;
    const env = site.env({ step: () => void (++steps === nth && env.kill()) });
    isCut = await env.targets.get("lto")!.media!.drain("A01", { dryRun: false })
      .then(() => false, (e) => (assert.equal(e, KILLED), true));
    await first.drain("A01", { dryRun: false });
    await site.endAll();
    site.library.get("A01").items.length = 0;
    for (const key of keys) await assertReads(site.target(), key, SMALL);
  }
});

Deno.test("tape: a pack that may be on an unread cartridge is not missing", async () => {
  await using site = await labelled({ cartridges: 2, capacity: 3 * MIB });
  const { slots } = site.library, target = site.target();
  await target.tend(true);
  for (const key of ["packs/a", "packs/b"]) await target.store(key, sourceOf(PACK));
  await site.loseAll();
  const slot = slots.indexOf(site.library.get("A02")), [away] = slots.splice(slot, 1, null);
  assert.match(await site.admin((a) => a.rebuild([])), /failed: cartridge A02 may have newer/);
  await assert.rejects(site.target().sizeOf("packs/b"), /may be on cartridge A02/);
  await assert.rejects(site.target().store("labels/2", sourceOf(SMALL)), /newer catalog may be on/);
  const doubts = async () => [await site.target().unread(), await site.target().isAtHand("A02")];
  assert.deepEqual(await doubts(), [["A02"], false]);
  slots[slots.length - 1] = away;
  assert.equal(await site.admin((a) => a.import([])), "done: cartridge A02: imported");
  assert.deepEqual(await doubts(), [[], true]);
  await assertReads(site.target(), "packs/b", PACK);
  await site.admin((a) => a.forget(["A02"]));
  await assert.rejects(site.target().sizeOf("packs/b"), { kind: "missing" });
  await site.endAll();
  away!.bad.add(0).add(2);
  assert.match(await site.admin((a) => a.rebuild([])), /^failed: cartridge A02: no label/);
  await assert.rejects(site.target().sizeOf("packs/b"), /may be on cartridge A02/);
  away!.bad.clear();
  assert.match(await site.admin((a) => a.rebuild(["A02"])), /packs on it: 1/);
});

Deno.test("tape: a checkpoint is not relied on for more than 90 days", async () => {
  await using site = await labelled();
  const target = site.target(), cartridge = site.library.get("A01");
  await target.store("labels/1", sourceOf(SMALL));
  for (const [days, files] of [[89, 2], [2, 3], [2, 3]]) {
    site.now += days * 24 * HOUR;
    await target.tend(false);
    assert.equal(cartridge.files().length, files);
  }
  await site.loseAll();
  cartridge.bad.add(2);
  await site.admin((admin) => admin.rebuild([]));
  await assertReads(site.target(), "labels/1", SMALL);
});

Deno.test("tape: records that are behind learn what another host has appended", async () => {
  await using site = await labelled();
  const { records } = site.library, old = records.get("lto")!;
  await site.admin((admin) => admin.save());
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  await site.target().store("packs/a", sourceOf(PACK));
  await site.target().store("labels/2", sourceOf(SMALL));
  await site.endAll();
  records.set("lto", old);
  await site.target().store("packs/b", sourceOf(SMALL));
  assert.deepEqual(await keysOf(site.target()), ["labels/2", "packs/a", "packs/b"]);
  assert.equal(site.library.sum("overwrites"), 0);
});

Deno.test("tape: the operator of a lone drive is asked, and a wrong cartridge is ejected", async () => {
  await using site = new TapeSite({ hasChanger: false, capacity: 2 * MIB });
  const { library, log } = site, [drive] = library.drives, asked = /insert cartridge (\w+) into/;
  const served = async <T>(work: Promise<T>, ...barcodes: string[]): Promise<T> => {
    for (const barcode of barcodes) {
      await site.until(() => asked.test(log.at(-1) ?? "") && (!drive.cartridge || drive.isEjected));
      drive.insert(library.get(barcode));
      await site.until(() => !asked.test(log.at(-1)!) || drive.isEjected);
      if (drive.isEjected) log.push("insert cartridge again into it");
    }
    return await work;
  };
  await assert.rejects(site.admin((a) => a.label([], false)), /name the cartridges/);
  await served(site.admin((a) => a.label(["A01", "A02"], false)), "A01", "A02");
  const target = site.target();
  await served(target.store("packs/a", sourceOf(PACK)), "A03", "A01");
  await served(target.store("packs/b", sourceOf(PACK)), "A02");
  assert.match(log.join("\n"), /ejected a cartridge \(blank\)/);
  assert.equal(library.get("A03").items.length, 0);
  await assert.rejects(assertReads(target, "packs/a", PACK), /insert cartridge A01 into .dev.nst0/);
  drive.insert(library.get("A01"));
  await assertReads(target, "packs/a", PACK);
  assert.deepEqual([await target.isAtHand("A01"), await target.isAtHand("A02")], [true, false]);
});

Deno.test("tape: the status of mtx is read, and only a tape device is opened", async () => {
  const status = `  Storage Changer /dev/sg4:2 Drives, 4 Slots ( 1 Import/Export )
Data Transfer Element 0:Full (Storage Element 2 Loaded):VolumeTag = A00002L9${" ".repeat(24)}
Data Transfer Element 1:Full (Unknown Storage Element Loaded)
      Storage Element 1:Full :VolumeTag=A00001L9${" ".repeat(24)}:AlternateVolumeTag=X
      Storage Element 2:Empty:VolumeTag=${" ".repeat(32)}
      Storage Element 3:Full :VolumeTag=${" ".repeat(32)}
      Storage Element 4 IMPORT/EXPORT:Full :VolumeTag=A00004L9\n`;
  assert.deepEqual(parseStatus(status).map((e) => `${e.kind} ${e.nr} ${e.barcode} ${e.source}`), [
    "drive 0 A00002L9 2",
    "drive 1  undefined",
    "slot 1 A00001L9 undefined",
    "slot 2 null undefined",
    "slot 3  undefined",
    "mail 4 A00004L9 undefined",
  ]);
  await assert.rejects(new StDrive("/dev/null").open(), /is not a tape drive/);
  await assert.rejects(new StDrive(import.meta.filename!).open(), /is not a tape drive/);
});
