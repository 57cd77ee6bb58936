/** Repacking and merging change where things are, and nothing that a restore or `tar` gives. */

import assert from "node:assert/strict";
import { textOfBytes } from "../../../../format/text.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { reclaim, reclaimIfDue } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { takeTerm } from "../../../../archive/stored/state/term.ts";
import { BLOCK, offlineBlocks } from "../../model/disk.ts";
import { STEP_STRIDE, TRIED_STEPS } from "../../../helpers/long.ts";
import { before, GRACE, KEEP, textOf, textsOf, Yard } from "./yard.ts";

Deno.test("a repacked pack goes although kept points name it, and no file is staged", async () => {
  const [y, pack, hadZ] = await Yard.beforeRepacking(["a", "b"]), { ino } = y.disk.tree().get("y")!;
  y.disk.edit(ino).retention = true;
  await y.reclaim();
  assert.notEqual(y.packOf("y"), pack);
  y.now += DAY_MS / 2;
  await y.reclaim();
  assert.ok(y.has(pack));
  await y.days(1);
  assert.deepEqual([y.has(pack, "a"), y.has(pack, "b"), y.alerts], [false, false, ""]);
  assert.ok(offlineBlocks(y.disk.get(ino)) > 0);
  assert.ok(y.places.a.objects.get(y.keyOf(y.packOf("y")))!.length < 50_000);
  assert.deepEqual(await y.textsAt(hadZ, ["b"]), textsOf("y", "z"));
  assert.deepEqual(await y.textsAt(), textsOf("y"));
  assert.deepEqual(await y.texts(), textsOf("y"));
});

Deno.test("holes, pieces, links and odd names survive merging and repacking", async () => {
  const y = await Yard.begin();
  y.plantSample();
  y.set({ packBytes: 10 * BLOCK });
  for (const name of ["a", "odd/l", "odd/z", "q"]) y.put(name, textOf(name));
  await y.run();
  y.remove("a", "odd/l", "odd/z", "q");
  const parts = () =>
    [
      ...new Set(
        y.places.a.packs().flatMap((key) =>
          textOfBytes(y.places.a.objects.get(key)!).match(/\w\.scoutfs-part-\d+/g) ?? []
        ),
      ),
    ].sort();
  const listing = await y.listing(), had = parts(), packs = y.places.a.packs();
  await y.release();
  await y.days(KEEP + GRACE + 3);
  assert.ok(had.length > 1 && packs.filter((key) => y.places.a.objects.has(key)).length <= 1);
  assert.deepEqual([parts(), await y.listing()], [had, listing]);
  y.lose();
  assert.deepEqual(await y.restore(), []);
  assert.deepEqual(await y.listing(), listing);
});

Deno.test("a base has the order of its records: the later of two with one name wins", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  // More than a segment lies between the two.
  for (let i = 0; i < 40; i++) {
    y.disk.edit(y.put(`d/${i}`, "")).xattrs.set("trusted.x", "x".repeat(60_000));
  }
  await y.point();
  y.remove("x");
  y.put("x", "later");
  await y.copy();
  const at = await y.point({ fullScan: false });
  y.now += 5 * DAY_MS;
  await y.reclaim();
  y.now += 6 * DAY_MS;
  await y.reclaim();
  assert.equal(y.keys("catalog/bases/").length, 1);
  assert.deepEqual(await y.restore({ paths: ["x"], at, to: "then" }), []);
  await y.stage();
  assert.equal(textOfBytes(y.disk.read(y.disk.tree().get("then/x")!.ino)), "later");
});

Deno.test("a restore during which its points are merged reads the catalog again", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  y.move("x", "y");
  await y.until(({ merge }) => merge.length > 0);
  const old = y.disk, disk = y.newDisk();
  assert.deepEqual(
    await y.restore(
      { all: true },
      y.env({ disk, step: before(/read catalog\/segments/, () => y.reclaim()) }),
    ),
    [],
  );
  assert.notEqual(old, y.disk = disk);
  assert.deepEqual(await y.texts(), { y: textOf("x") });
});

Deno.test("the old edition stays while the new one is damaged, lacks a copy or lacks a file", async () => {
  const [start, pack] = await Yard.beforeRepacking(["a", "b"]);
  let y = start.fork();
  await y.reclaim();
  for (const name of ["a", "b"]) y.places[name].spoil(y.keyOf(y.packOf("y"), name), 3000);
  await y.days(GRACE + 1);
  assert.ok(y.has(pack));
  await y.run();
  await y.days(2 * GRACE);
  assert.deepEqual([y.has(pack), await y.texts()], [false, textsOf("y")]);

  y = start.fork();
  await y.reclaim(
    {},
    (what) => void (y.places.b.fault = /^b: store packs/.test(what) ? "full" : null),
  );
  await y.days(2 * GRACE);
  assert.deepEqual([y.packOf("y"), y.has(pack, "b")], [pack, true]);

  y = start.fork();
  await y.reclaim();
  assert.deepEqual(await y.restore({ paths: ["x"] }), []);
  await y.run();
  y.remove("x");
  const hadX = y.now;
  await y.days(2 * GRACE + 1);
  assert.deepEqual([y.has(pack), await y.textsAt(hadX)], [false, textsOf("x", "y")]);
});

Deno.test("a stamp of an edition that is gone is mended: an old keeper's, a snapshot's", async () => {
  const [start, pack] = await Yard.beforeRepacking();
  let y = start.fork();
  const term = await takeTerm(await y.open());
  await y.reclaim(
    { term },
    before(/^set .*srch\.totl/, async () => {
      await takeTerm(await y.open());
      await y.days(2 * KEEP + GRACE);
    }),
  ).catch(() => {});
  assert.ok(!y.has(y.packOf("y")));
  await y.reclaim();
  assert.deepEqual(await y.texts(), textsOf("y"));

  y = start.fork();
  const snapshot = y.disk.snapshot();
  await y.days(GRACE + 2);
  assert.ok(!y.has(pack));
  y.disk = snapshot;
  await adopt(y.env());
  assert.deepEqual(await y.restore(), []);
  // So long that no kept point tells of the new edition.
  for (let i = 0; i < 3; i++) await y.point().then(() => y.now += 5 * DAY_MS);
  await y.days(GRACE + 2);
  assert.deepEqual(await y.texts(), textsOf("y"));
});

Deno.test("a bad copy that was replaced goes too, and a pack that would not shrink is read once", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.places.a.spoil(y.keyOf(await y.pack("x")));
  await y.verify();
  for (const name of ["u", "v", "w"]) y.put(name, textOf("same"));
  await y.run();
  await y.days(KEEP + GRACE + 2);
  assert.equal(y.places.a.packs().length, 2);
  await y.reclaim({}, (what) => assert.doesNotMatch(what, /(read|store) packs/));
});

Deno.test("the keeper reclaims when it is due, and leaves thawing to the command", async () => {
  const y = await Yard.begin();
  y.places.a.isCold = true;
  const pack = await y.pack("w", "x", "y"), term = await takeTerm(await y.open());
  y.remove("w", "x");
  await reclaimIfDue(await y.open({ step: (what) => assert.doesNotMatch(what, /^a:/) }), term);
  y.set({ reclaim: { ...y.policy.reclaim, everyMs: DAY_MS } });
  for (let day = 0; day <= KEEP + 1; day++, y.now += DAY_MS) {
    await reclaimIfDue(await y.open(), term);
    await reclaimIfDue(await y.open({ step: (what) => assert.doesNotMatch(what, /^a:/) }), term);
  }
  assert.deepEqual([y.keys("catalog/bases/").length, y.places.a.thawed.size], [1, 0]);
  await y.reclaim();
  y.places.a.thawed.set(y.keyOf(pack), true);
  await y.days(GRACE + 2);
  assert.deepEqual([y.has(pack), y.keys("manifests/").length, y.alerts], [false, 1, ""]);
});

Deno.test(`a crash at ${TRIED_STEPS} of repacking, merging and removing loses nothing`, async () => {
  const [first, pack, hadZ] = await Yard.beforeRepacking(), second = first.fork();
  await second.until(({ remove }) => remove.length > 0);
  for (const start of [first, second]) {
    const changes: number[] = [];
    let count = 0;
    // A crash before a step that only reads is one before the next that does not.
    await start.fork().reclaim({}, (what) => {
      if (/^(set|remove|rename|unlink|create|sync|a: (store|remove))/.test(what)) {
        changes.push(count);
      }
      count++;
    });
    const crashes = changes.flatMap((step) => [2 * step, 2 * step + 1]);
    for (const nr of crashes.filter((_, i) => i % STEP_STRIDE === 0)) {
      const y = start.fork();
      assert.ok(await y.interrupted(nr, async (env) => reclaim(await openArchive(env), {})));
      assert.deepEqual(await y.textsAt(hadZ), textsOf("y", "z"), `step ${nr}`);
      for (const days of [0, 0, 1]) await y.reclaim().then(() => y.now += days * DAY_MS);
      await y.reclaim();
      assert.deepEqual(
        [y.has(pack), y.places.a.packs().length, y.alerts],
        [false, 1, ""],
        `step ${nr}`,
      );
      assert.deepEqual(await y.texts(), textsOf("y"));
    }
  }
});

Deno.test("no file is made of a pack that was repacked, while the new one is out of reach", async () => {
  const [y, pack, hadZ] = await Yard.beforeRepacking(["a", "b"]);
  await y.days(3);
  assert.ok(!y.has(pack));
  y.drop("packs/", "a");
  y.places.b.fault = "away";
  assert.deepEqual(await y.restore({ paths: ["z"], at: hadZ }), ["damage", "failed z"]);
  y.places.b.fault = null;
  assert.deepEqual(await y.restore({ paths: ["z"], at: hadZ }), []);
  assert.deepEqual(await y.texts(), textsOf("y", "z"));
});
