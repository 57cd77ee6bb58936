/** Draining a target. */

import assert from "node:assert/strict";
import { textOfBytes } from "../../../../format/text.ts";
import { stageFiles } from "../../../../archive/agent/commands.ts";
import { writePoint } from "../../../../archive/stored/points/point.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { drain, type DrainRequest } from "../../../../archive/upkeep/reclaim/drain.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { PackRecords } from "../../../../archive/stored/state/pack_records.ts";
import { inspectCatalog, repairCatalog } from "../../../../archive/upkeep/verify/repair_catalog.ts";
import { verify } from "../../../../archive/upkeep/verify/verify.ts";
import { offlineBlocks } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";
import type { Step } from "../../model/volume.ts";
import { STEP_STRIDE, TRIED_STEPS } from "../../../helpers/long.ts";
import { before, GRACE, KEEP, overlapping, textsOf, Yard } from "./yard.ts";

/** All is on `a`, and the configuration asks for `b`. `x` is deleted, `y` offline. */
async function begin(): Promise<[Yard, hadX: number]> {
  const y = await Yard.begin(["a", "b"]);
  y.use("a");
  await y.pack("x");
  const hadX = y.now;
  y.remove("x");
  await y.pack("y");
  await y.release();
  y.use("b");
  return [y, hadX];
}

const drained = async (y: Yard, request: Partial<DrainRequest> = {}, step?: Step) =>
  (await drain(await y.open(step && { step }), { target: "a", ...request }))!;
const reasons = ({ left }: { left: readonly { reason: string }[] }) =>
  left.map((l) => l.reason).join("\n");

Deno.test("packs and points move without staging, and the target stays empty", async () => {
  const [y, hadX] = await begin(), had = y.everything();
  await drain(await y.open(), { target: "a", dryRun: true }, (plan) => {
    assert.deepEqual(
      [plan.to, plan.packs, plan.points, plan.bytesToCopy],
      [["b"], 2, 2, plan.bytes],
    );
  });
  assert.deepEqual(y.everything(), had);
  assert.deepEqual((await drained(y)).left, []);
  await y.run();
  await y.verify();
  assert.deepEqual([y.places.a.packs(), y.keys("catalog/segments/")], [[], []]);
  assert.ok(offlineBlocks(y.disk.tree().get("y")!) > 0);
  for (const targets of [["b"], ["a", "b"]]) {
    assert.deepEqual(await y.textsAt(hadX, targets), textsOf("x"));
  }
  delete y.places.a;
  assert.deepEqual(await y.texts(), textsOf("y"));
  await y.days(KEEP + GRACE + 2);
  assert.deepEqual([y.keys("catalog/moved/", "b"), await y.textsAt()], [[], textsOf("y")]);
  assert.ok(y.places.b.packs().length <= 2);
});

Deno.test("a drained target that is used again gets a whole catalog, without a warning", async () => {
  const [y] = await begin();
  await drained(y);
  y.use("a");
  await initArchive(y.env(), ["a"]);
  y.log.length = 0;
  await y.pack("z");
  assert.deepEqual(y.log.filter((line) => /anew|^warning/.test(line)), [
    "target a is in use again; the catalog is written anew",
  ]);
  assert.deepEqual(await y.textsAt(undefined, ["a", "b"]), textsOf("y", "z"));
});

Deno.test("verify misses no point on a drained target that is used again", async () => {
  const [y] = await begin();
  await drained(y);
  y.use("a", "b");
  await initArchive(y.env(), ["a"]);
  for (const check of [inspectCatalog, repairCatalog]) {
    assert.deepEqual(await check(await y.open(), "a"), { wasWhole: false, loss: null });
  }
  assert.deepEqual(await inspectCatalog(await y.open(), "a"), { wasWhole: true, loss: null });
});

Deno.test("a target that is in use, or no destination, is refused", async () => {
  const [y] = await begin();
  await assert.rejects(drained(y, { target: "b" }), /b is still in use/);
  await assert.rejects(drained(y, { to: ["a"] }), /onto itself/);
  await assert.rejects(drained(y, { target: "b", to: ["b"] }), /onto itself/);
  await assert.rejects(drained(y, { to: ["c"] }), /no target c/);
  y.set({ rules: [rule("x", ["b"]), rule("", ["c"])] });
  await assert.rejects(drained(y), /say with --onto/);
  y.places.b.fault = "unmounted";
  await assert.rejects(drained(y, { to: ["b"] }), /is it mounted/);
});

Deno.test("a copy stays unless the destination's reads back, also one that was there", async () => {
  const [y] = await begin();
  const lie: Step = (what) =>
    void (y.places.b.fault = /^b: store packs/.test(what) ? "spoils" : null);
  assert.match(reasons(await drained(y, {}, lie)), /does not read back/);
  assert.equal(y.places.a.packs().length, 2);

  const both = await Yard.begin(["a", "b"]);
  both.places.b.spoil(both.keyOf(await both.pack("x"), "b"), 3000);
  await both.release();
  both.use("b");
  assert.deepEqual((await drained(both)).left, []);
  assert.deepEqual(await both.texts(), textsOf("x"));
});

Deno.test("points stay unless the destination's can be read", async () => {
  const y = await Yard.begin(["a", "b"]);
  await y.pack("x");
  await y.pack("y");
  y.places.b.spoil(y.keys("catalog/segments/", "b")[0]);
  y.use("b");
  assert.match(reasons(await drained(y)), /checksum/);
  assert.deepEqual(await y.textsAt(), textsOf("x", "y"));
});

Deno.test("of two drains in opposite directions one stops", async () => {
  const y = await Yard.begin(["a", "b", "c"]);
  y.use("a", "b");
  const pack = await y.pack("x");
  y.use("c");
  const other = () => drained(y, { target: "b", to: ["a"] });
  await drained(y, { to: ["b"] }, before(/^set .*archive\.pack$/, other));
  assert.ok(y.has(pack, "a") || y.has(pack, "b"));
});

Deno.test("a copy stays for its paid time, and a cold one is thawed first", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.places.a.isCold = true;
  y.use("a");
  const key = y.keyOf(await y.pack("x"));
  y.use("b");
  y.set({ reclaim: { ...y.policy.reclaim, paidMs: new Map([["a", 5 * DAY_MS]]) } });
  assert.match(reasons(await drained(y)), /being thawed/);
  y.places.a.thawed.set(key, true);
  assert.match(reasons(await drained(y)), /it is copied, and paid for until/);
  y.now += 5 * DAY_MS;
  assert.deepEqual([(await drained(y)).left, y.keys("packs/"), y.keys("manifests/")], [[], [], []]);
});

Deno.test("the points of a former catalog target stay for keep, and no longer", async () => {
  const [y, hadX] = await begin();
  await y.days(KEEP - 1);
  assert.notDeepEqual(y.keys("catalog/segments/"), []);
  assert.deepEqual(await y.textsAt(hadX), textsOf("x"));
  await y.days(3);
  assert.deepEqual(y.keys("catalog/segments/"), []);
  y.use("a");
  await y.pack("z");
  assert.deepEqual(await y.textsAt(undefined, ["a"]), textsOf("y", "z"));
});

Deno.test(`a crash at ${TRIED_STEPS} of a drain loses nothing, and the next ends it`, async () => {
  const [start, hadX] = await begin(), changes: number[] = [];
  let count = 0;
  await drained(start.fork(), {}, (what) => {
    if (/^(set|remove|rename|unlink|create|sync|.: (store|remove))/.test(what)) changes.push(count);
    count++;
  });
  const crashes = changes.flatMap((step) => [2 * step, 2 * step + 1]);
  for (const nr of crashes.filter((_, i) => i % STEP_STRIDE === 0)) {
    const y = start.fork();
    assert.ok(
      await y.interrupted(nr, async (env) => drain(await openArchive(env), { target: "a" })),
    );
    assert.deepEqual(await y.fork().texts(), textsOf("y"), `step ${nr}`);
    assert.deepEqual(await y.textsAt(hadX), textsOf("x"), `step ${nr}`);
    assert.deepEqual([(await drained(y)).left, y.places.a.packs()], [[], []], `step ${nr}`);
    assert.deepEqual(await y.textsAt(hadX, ["b"]), textsOf("x"), `step ${nr}`);
    assert.deepEqual(y.places.b.packs().filter((key) => /\.\d\.tar/.test(key)), [], `step ${nr}`);
  }
});

Deno.test("packs that were copied before the rules change are not made anew", async () => {
  const [y] = await begin();
  y.use("a");
  await assert.rejects(drained(y, { keep: true }), /still in use/);
  assert.deepEqual((await drained(y, { keep: true, to: ["b"] })).left, []);
  y.use("b");
  await y.run();
  assert.deepEqual(y.places.b.packs().sort(), y.places.a.packs().sort());
});

Deno.test("a reader whose pack is drained under it gets its file, and no copy is brought back", async () => {
  const [y] = await begin(),
    archive = await y.open({ step: before(/^a: read packs/, () => drained(y)) });
  await stageFiles(
    archive,
    [1],
    { wait: false, dryRun: false },
    ({ reason }) => assert.equal(reason, null),
  );
  await y.run();
  assert.deepEqual([await y.texts(), y.places.a.packs()], [textsOf("y"), []]);
});

Deno.test("points that interleave with the destination's are merged in their turn", async () => {
  const y = await Yard.begin(["a", "b"]);
  for (const [name, targets] of [["u", ["a", "b"]], ["v", ["b"]], ["w", ["a"]]] as const) {
    y.use(...targets);
    y.now += 2 * DAY_MS;
    await y.pack(name);
  }
  y.use("b");
  assert.deepEqual((await drained(y)).left, []);
  await y.days(KEEP + 1);
  assert.deepEqual(await y.textsAt(undefined, ["b"]), textsOf("u", "v", "w"));
});

Deno.test("what an agent with the old configuration stores meanwhile is told", async () => {
  const [y] = await begin();
  const oldAgent = async () => {
    y.use("a");
    await y.pack("z");
  };
  const { left } = await drained(y, {}, before(/^b: store packs/, oldAgent));
  assert.deepEqual(left.map(({ pack }) => pack), [y.packOf("z"), "catalog"]);
  assert.match(reasons({ left }), /restart all agents/);
});

Deno.test("a copy that an agent puts back on record during the drain stays", async () => {
  const [y] = await begin(), pack = y.packOf("y");
  const oldAgent = async () => {
    const records = new PackRecords(await y.open());
    await records.add({ ...(await records.get(pack))!, targets: ["a", "b"] });
  };
  const left = await drained(y, {}, before(/^b: store catalog/, oldAgent));
  assert.match(reasons(left), /an agent has put it back/);
  assert.ok(y.has(pack, "a"));
});

Deno.test("the advice for a pack whose only copy is damaged ends the drain, soon or late", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.use("a");
  const key = y.keyOf(await y.pack("x", "y"));
  await y.release();
  y.places.a.spoil(key, textOfBytes(y.places.a.objects.get(key)!).indexOf("x".repeat(1000)) + 500);
  y.use("b");
  assert.match(reasons(await drained(y)), /run `scoutfs archive verify`.*`reclaim` removes/);
  await y.verify();
  y.remove("x");
  await y.run();
  const soon = y.fork();
  delete soon.places.a;
  assert.deepEqual([await soon.texts(), await soon.textsAt()], [textsOf("y"), textsOf("y")]);
  await y.days(KEEP + GRACE + 1);
  assert.deepEqual([(await drained(y)).left, y.places.a.packs()], [[], []]);
});

Deno.test("a point that such an agent ends after the drain is moved by the next", async () => {
  for (const step of [/^a: store catalog\/segments/, /^a: store catalog\/points/]) {
    const [y, hadX] = await begin();
    y.use("a");
    y.move("y", "moved");
    const meanwhile = () => (y.use("b"), drained(y));
    await writePoint(await y.open({ step: before(step, meanwhile) }));
    await y.reclaim();
    assert.deepEqual([(await drained(y)).left, y.keys("catalog/segments/")], [[], []]);
    assert.deepEqual(await y.textsAt(hadX, ["b"]), textsOf("x"));
    assert.deepEqual(await y.textsAt(undefined, ["b"]), { moved: textsOf("y").y });
    await y.days(KEEP + 1);
  }
});

Deno.test("a destination that misreads for a while does not get every pack a second time", async () => {
  const y = await Yard.begin(["a", "b"]), names = [..."uvwxyz"];
  for (const name of names) await y.pack(name);
  y.use("b");
  const misread: Step = (what) => {
    y.places.b.fault = what.startsWith("b: read packs") ? "misreads" : null;
  };
  const { packs, left } = await drained(y, {}, misread);
  assert.deepEqual([packs, left.length, y.places.a.packs().length], [0, 6, 6]);
  assert.match(reasons({ left: left.slice(-1) }), /target b: .* does not read back/);
  y.places.b.fault = null;
  assert.deepEqual((await drained(y)).left, []);
  assert.equal(y.places.b.packs().length, 7, "only the first pack is there twice");
  assert.deepEqual(await y.textsAt(), textsOf(...names));
});

Deno.test("four packs move at once, or what half of the spool holds, or one beside a tape", async () => {
  for (const [room, expected, isTape] of [[100, 4], [5, 2], [1, 1], [100, 1, true]] as const) {
    const y = await Yard.begin(["a", "b", "c"]), names = [..."stuvwxyz"];
    y.use("a");
    for (const name of names) await y.pack(name);
    await y.release();
    y.use("b");
    y.places.c.isTape = isTape ?? false;
    y.spoolBytes = room * y.places.a.objects.get(y.places.a.packs()[0])!.length;
    const stores = overlapping(/^b: store packs/, expected);
    const { left, packs } = await drained(y, {}, stores.step);
    assert.deepEqual([stores.most, left, packs, y.places.a.packs()], [expected, [], 8, []]);
    assert.deepEqual(await y.texts(), textsOf(...names));
  }
});

Deno.test("verify reads four packs at once, or one from tape, and tells of them in order", async () => {
  for (const [expected, isTape] of [[4, false], [1, true]] as const) {
    const y = await Yard.begin(), packs: string[] = [], told: string[] = [];
    for (const name of "stuvwxyz") packs.push(await y.pack(name));
    y.places.a.isTape = isTape;
    const reads = overlapping(/^a: read packs/, expected),
      archive = await y.open({ step: reads.step });
    await verify(archive, { dryRun: false }, ({ pack, result }) => told.push(`${pack} ${result}`));
    assert.equal(reads.most, expected);
    assert.deepEqual(told, [...packs.sort(), "catalog"].map((pack) => `${pack} good`));
  }
});
