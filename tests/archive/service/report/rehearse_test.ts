/** Rehearsals on model targets: what they find, what they keep, and what they cost. */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { verdictOf } from "../../../../archive/service/status/verdict.ts";
import { packKey } from "../../../../archive/stored/pack/manifest.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import {
  type RehearsalRequest,
  rehearse,
} from "../../../../archive/upkeep/verify/rehearse/rehearse.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { Rig } from "../../agent/rig.ts";
import { rule } from "../../model/site.ts";
import { loadsOf } from "../../stored/targets/tape/scenes.ts";
import { TapeSite } from "../../stored/targets/tape/site.ts";

const USUAL = { files: 100, bytes: 2 ** 30, loads: 2, thaw: false };

const rehearsed = async (rig: Rig, name: string, request: Partial<RehearsalRequest> = {}) =>
  rehearse(await rig.archive(), name, { ...USUAL, ...request });
const reasonsOf = async (rig: Rig) =>
  verdictOf(await archiveStatus(await rig.archive())).reasons.map(({ id }) => id);

async function withFiles(count: number, rig?: Rig) {
  rig ??= await Rig.make(["a", "b"]);
  const files = Array.from({ length: count }, (_, i) => rig.file(`d/${i}`, 1000));
  assert.equal(await rig.once(), "");
  const [piece] = files[0].stamp()!.pieces;
  return { rig, files, piece, key: packKey(piece.pack) };
}

Deno.test("a rehearsal reads one target alone, and takes no data from the volume", async () => {
  const { rig } = await withFiles(5), steps: string[] = [];
  rig.step = (what) => void steps.push(what);
  const { result, files, bytes, pointTime } = await rehearsed(rig, "b");
  assert.deepEqual([result, files, bytes, pointTime !== null], ["passed", 5, 5000, true]);
  assert.deepEqual(steps.filter((what) => /^(a:|open|read|b: (store|remove))/.test(what)), []);
  assert.equal(steps.filter((what) => what.startsWith("b: read packs/")).length, 5);
});

Deno.test("files from before a restore are rehearsed, whatever inodes they have now", async () => {
  const rig = await Rig.make(["a", "b"]);
  rig.set({ catalog: { ...rig.policy.catalog, targets: ["a"] } });
  for (let i = 0; i < 50; i++) rig.file(`gone${i}`, 0);
  for (let i = 0; i < 50; i++) rig.disk.remove(rig.disk.at(`gone${i}`));
  const { key, piece } = await withFiles(5, rig);
  rig.disk = rig.newDisk();
  await restore(rig.env(), { all: true }, () => {});
  await adopt(rig.env());
  assert.equal((await rehearsed(rig, "a")).files, 5);
  rig.file("later");
  await rig.once();
  assert.equal((await rehearsed(rig, "b")).files, 6);
  rig.places.b.spoil(key, piece.at + 7);
  const { result, failures } = await rehearsed(rig, "b");
  assert.deepEqual([result, failures.map(({ path }) => path)], ["failed", ["d/0"]]);
});

type Made = Awaited<ReturnType<typeof withFiles>>;
const dropAll = ({ rig }: Made, prefix: string) => {
  const { objects } = rig.places.a;
  for (const key of objects.keys()) if (key.startsWith(prefix)) objects.delete(key);
};
const FAULTS: Record<string, [RegExp, (made: Made) => unknown]> = {
  "a changed bit": [/wrong checksum/, (m) => m.rig.places.a.spoil(m.key, m.piece.at + 7)],
  "a lost pack": [/pack \w+ is missing/, (m) => dropAll(m, m.key)],
  "a lost segment": [/segments.* is missing/, (m) => dropAll(m, "catalog/segments/")],
  "a lost first point": [/point \w+ is lost/, (m) => dropAll(m, "catalog/points/0000000001")],
  "a lost newest point": [/point \w+ is lost/, (m) => dropAll(m, "catalog/points/0000000002")],
  "a target that is away": [/it is away/, (m) => m.rig.places.a.fault = "away"],
  "a target that is not mounted": [/is it mounted/, (m) => m.rig.places.a.fault = "unmounted"],
};

for (const [fault, [reason, cause]] of Object.entries(FAULTS)) {
  Deno.test(`${fault} fails the rehearsal of its target, until it is put right`, async () => {
    const made = await withFiles(3), { rig } = made, { a } = rig.places;
    rig.file("later");
    await rig.once();
    const whole = new Map(a.objects);
    cause(made);
    const { result, failures } = await rehearsed(rig, "a");
    assert.equal(result, "failed");
    assert.match(failures[0].reason, reason);
    assert.equal((await rehearsed(rig, "b")).result, "passed");
    a.fault = null;
    for (const [key, bytes] of whole) a.objects.set(key, bytes);
    assert.deepEqual(await reasonsOf(rig), ["rehearsal_failed"]);
    assert.equal((await rehearsed(rig, "a")).result, "passed");
    assert.deepEqual(await reasonsOf(rig), []);
  });
}

Deno.test("a damaged file fails every rehearsal until it is repaired, whatever else is drawn", async () => {
  const { rig, key, piece } = await withFiles(60), { a } = rig.places;
  const failed = async (files: number) =>
    (await rehearsed(rig, "a", { files })).failures.map(({ path }) => path ?? "target");
  a.spoil(key, piece.at);
  assert.deepEqual([await failed(60), await failed(2), await failed(1)], Array(3).fill(["d/0"]));
  a.fault = "away";
  assert.deepEqual(await failed(2), ["d/0", "target"]);
  a.fault = null;
  assert.deepEqual(await failed(2), ["d/0"]);
  await rig.verify();
  assert.deepEqual(await failed(60), []);
});

Deno.test("files of other targets, and those that were reclaimed or repacked, are no failure", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("solo/", ["b"]), rule("", ["a", "b"])] });
  rig.set({ catalog: { ...rig.policy.catalog, keepMs: DAY_MS } });
  rig.file("solo/f");
  rig.file("big", 500_000);
  const { files, key } = await withFiles(4, rig);
  rig.disk.remove(rig.disk.at("big"));
  rig.disk.put("d/1", rig.bytes(10));
  for (let day = 0; day < 12; day++, rig.now += DAY_MS) {
    await reclaim(await rig.archive(), { trustsClock: true });
    // Before the next point, the catalog still names the pack that was repacked.
    const [a, b] = [await rehearsed(rig, "a"), await rehearsed(rig, "b")];
    assert.deepEqual([a.result, b.result, b.files - a.files], ["passed", "passed", 1]);
    assert.ok(a.files >= 3 && a.pointTime !== null);
    await rig.once();
  }
  assert.ok(!rig.places.a.objects.has(key) && packKey(files[0].stamp()!.pieces[0].pack) !== key);
});

Deno.test("a target without a catalog is read by its manifests, and a lost pack is noticed", async () => {
  const rig = await Rig.make(["a", "b"], { packBytes: 4096 });
  rig.set({ catalog: { ...rig.policy.catalog, targets: ["a"] } });
  const { key } = await withFiles(12, rig), { files, pointTime } = await rehearsed(rig, "b");
  assert.deepEqual([files, pointTime], [12, null]);
  rig.places.b.objects.delete(key);
  assert.match((await rehearsed(rig, "b")).failures[0].reason, /pack \w+ is missing/);
});

Deno.test("a file with holes and pieces is read whole, or one piece if it is too large", async () => {
  const rig = await Rig.make(["a"], { packBytes: 1 << 16, chunkBytes: 1 << 14 });
  const { ino } = rig.file("large", 5 << 16);
  rig.disk.write(ino, 1 << 20, rig.bytes(4096));
  await rig.once();
  const whole = await rehearsed(rig, "a"), part = await rehearsed(rig, "a", { bytes: 1 });
  assert.deepEqual([whole.files, whole.partFiles, whole.bytes], [1, 0, (5 << 16) + 4096]);
  assert.deepEqual([part.files, part.partFiles, part.bytes <= 1 << 16], [1, 1, true]);
});

Deno.test("cold packs are thawed only on request, and only a few", async () => {
  const rig = new Rig(["a", "b"]), { b } = rig.places;
  b.isCold = true;
  rig.set({ packBytes: 4096 });
  await initArchive(rig.env());
  await withFiles(12, rig);
  const cold = await rehearsed(rig, "b");
  assert.deepEqual([cold.result, cold.unreadFiles, b.thawed.size], ["unread", 12, 0]);
  const thawing = rehearsed(rig, "b", { thaw: true });
  await rig.sleep(600_000);
  for (const key of b.thawed.keys()) b.thawed.set(key, true);
  const { result, files, unreadFiles } = await thawing;
  assert.deepEqual([result, files + unreadFiles, b.thawed.size], ["passed", 12, 2]);
  assert.ok(b.packs().length > 2 && unreadFiles > 0);
});

Deno.test("tape: a few cartridges are each loaded once, and none from outside the library", async () => {
  await using site = await TapeSite.begin({ cartridges: 4 });
  for (const cartridge of site.library.all) {
    site.files(5, 100_000, cartridge.barcode);
    assert.equal(await site.once(), "");
    cartridge.capacity = 0;
  }
  await site.endAll();
  const { result, files } = await rehearsed(site, "lto");
  assert.deepEqual([result, files, loadsOf(site)], ["passed", 10, [1, 1]]);
  assert.equal(site.library.sum("backwards"), 0);
  await site.endAll();
  await site.admin((admin) => admin.export(["A01"]));
  const all = await rehearsed(site, "lto", { loads: 9 });
  assert.deepEqual([all.result, all.files, all.unreadFiles], ["passed", 15, 5]);
});

Deno.test("a rehearsal asks no more of a large archive than of a smaller one", async () => {
  const costs: number[] = [];
  for (const count of [120, 360]) {
    const rig = await Rig.make(["a", "b"], { packBytes: 4096 });
    rig.set({ catalog: { ...rig.policy.catalog, targets: ["a"] } });
    await withFiles(count, rig);
    let requests = 0;
    rig.step = (what) => void (/^[ab]: /.test(what) && requests++);
    for (const name of "ab") assert.equal((await rehearsed(rig, name, { files: 5 })).files, 5);
    costs.push(requests);
  }
  assert.ok(costs[1] <= 1.1 * costs[0], `${costs} requests`);
});
