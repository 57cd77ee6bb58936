/** A target has one owner. */

import assert from "node:assert/strict";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { initArchive, requireOwned } from "../../../../archive/stored/state/ownership.ts";
import { ModelPlace } from "../../model/target.ts";
import { Scene } from "../../transfer/restore/scene.ts";

/** The agent says why, and writes nothing. */
async function assertRefused(s: Scene, why: RegExp, name = "a"): Promise<void> {
  await assert.rejects(requireOwned(await s.open(), name), why);
  const before = s.keys("", name);
  s.put("new", `${s.now}`);
  await s.run();
  assert.deepEqual(s.keys("", name), before);
}

Deno.test("an empty place is refused until init labels it, with a new id", async () => {
  const s = await Scene.begin(), id = await requireOwned(await s.open(), "a"), first = s.places.a;
  s.places.a = new ModelPlace();
  await assertRefused(s, /no label: is it mounted/);
  assert.notEqual(await requireOwned(await initArchive(s.env()), "a"), id);
  s.places.a = first;
  await assertRefused(s, /not the place that had this name/);
  assert.equal(await requireOwned(await initArchive(s.env()), "a"), id);
});

Deno.test("init refuses two names for one place", async () => {
  const s = new Scene(["a", "b"]);
  s.places.b = s.places.a;
  await assert.rejects(initArchive(s.env()), /target b: it is the same place as target a/);
  await assert.rejects(requireOwned(await s.open(), "b"), /not the place/);
});

Deno.test("another volume cannot init, can restore, and writes only after adopt", async () => {
  const s = await Scene.begin(), first = s.disk;
  await s.run();
  s.lose();
  await assert.rejects(initArchive(s.env()), /holds the archive of another volume/);
  assert.deepEqual(await s.restore(), []);
  await adopt(s.env(), { dryRun: true });
  await assertRefused(s, /belongs to another volume/);
  assert.equal((await adopt(s.env())).targets[0].outcome, "adopted");
  assert.equal((await adopt(s.env())).targets[0].outcome, "owned");
  s.disk = first;
  await assertRefused(s, /belongs to another volume/);
});

Deno.test("a snapshot is refused, also without a catalog there; its adopt stops the original", async () => {
  const s = await Scene.begin(["a", "b"]), original = s.disk;
  s.policy = { ...s.policy, catalog: { ...s.policy.catalog, targets: ["a"] } };
  const snapshot = original.snapshot();
  await s.run();
  s.disk = snapshot;
  for (const name of ["a", "b"]) await assertRefused(s, /snapshot/, name);
  await adopt(s.env());
  s.disk = original;
  for (const name of ["a", "b"]) await assertRefused(s, /belongs to another copy/, name);
});

Deno.test("a snapshot that has begun the same number as the original is refused", async () => {
  const s = await Scene.begin();
  await s.point();
  s.drop("catalog/points/");
  const snapshot = s.disk.snapshot();
  await s.point();
  assert.equal(s.keys("catalog/points/").length, 1);
  s.disk = snapshot;
  await assertRefused(s, /snapshot/);
});

Deno.test("a damaged label stops writing until adopt", async () => {
  const s = await Scene.begin();
  await s.run();
  s.places.a.spoil(s.keys("labels/")[0]);
  await assertRefused(s, /label is damaged/);
  await assert.rejects(initArchive(s.env()), /label is damaged/);
  await adopt(s.env());
  await requireOwned(await s.open(), "a");
});

Deno.test("init and adopt can be repeated after a crash at any step", async () => {
  for (const verb of [initArchive, adopt]) {
    for (let nr = 0, wasCut = true; wasCut; nr++) {
      const s = verb === adopt ? await Scene.begin(["a", "b"]) : new Scene(["a", "b"]);
      s.lose();
      wasCut = await s.interrupted(nr, verb);
      await verb(s.env());
      for (const name of ["a", "b"]) await requireOwned(await s.open(), name);
    }
  }
});

Deno.test("the check takes four requests however many points there are", async () => {
  const s = await Scene.begin(), steps: string[] = [];
  for (let i = 0; i < 30; i++) {
    s.put(`${i}`, "");
    await s.point();
  }
  await requireOwned(await s.open({ step: (what) => void steps.push(what) }), "a");
  assert.equal(steps.filter((what) => what.startsWith("a: ")).length, 4);
});

Deno.test("adopt refuses a volume that has written since the restore began, unless forced", async () => {
  for (const write of ["copy", "point"] as const) {
    for (const cure of ["force", "restore"]) {
      const s = await Scene.begin(["a", "b"]), production = s.disk, spare = s.newDisk();
      s.put("old", "old");
      await s.run();
      s.disk = spare;
      await s.restore();
      s.disk = production;
      s.put("new", "new");
      await s[write]();
      s.disk = spare;
      for (const dryRun of [true, false]) {
        await assert.rejects(adopt(s.env(), { dryRun }), /target a has changed since the restore/);
      }
      s.disk = production;
      for (const name of ["a", "b"]) await requireOwned(await s.open(), name);
      s.disk = spare;
      if (cure === "restore") await s.restore();
      await adopt(s.env(), { force: cure === "force" });
      await requireOwned(await s.open(), "a");
    }
  }
});
