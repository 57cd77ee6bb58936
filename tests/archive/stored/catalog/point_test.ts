/** Writing points: their cost, and what they hold after faults. */

import assert from "node:assert/strict";
import { requeueChanged } from "../../../../archive/transfer/copy/requeue.ts";
import { EIO } from "../../../../format/errno.ts";
import { errnoError } from "../../../../fs/io/errors.ts";
import {
  MOST_SEGMENTS,
  requireRoomInHead,
  segmentKey,
} from "../../../../archive/stored/catalog/documents.ts";
import { MAX_OBJECT_BYTES } from "../../../../archive/stored/catalog/objects.ts";
import {
  newestPointTime,
  verifyCatalog,
  writePoint,
} from "../../../../archive/stored/points/point.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { FAULTS } from "../../model/target.ts";
import { Scene } from "../../transfer/restore/scene.ts";
import { sampleOr, STEP_STRIDE, TRIED_STEPS } from "../../../helpers/long.ts";

/** From each target alone, and from all. */
async function assertRestores(s: Scene): Promise<void> {
  const { disk } = s, wanted = await s.listing();
  for (const from of [...Object.keys(s.places), undefined]) {
    s.lose();
    assert.deepEqual(await s.restore({ all: true, from }), []);
    assert.deepEqual(await s.listing(), wanted);
  }
  s.disk = disk;
}

Deno.test("an idle volume adds no objects, and its catalog counts as current", async () => {
  const s = await Scene.begin();
  s.plantSample();
  const first = await s.run(), keys = s.keys("");
  for (let i = 0; i < 3; i++) await s.run();
  assert.deepEqual(s.keys(""), keys);
  assert.ok((await newestPointTime(await s.open()))! > first);
});

Deno.test("a point takes the same steps among few and many files", async () => {
  async function stepsAmong(files: number): Promise<number> {
    const s = await Scene.begin();
    for (let i = 0; i < files; i++) s.put(`${i % 10}/${i}`, "");
    await s.point();
    for (let i = 0; i < 100; i++) s.edit(`${i % 10}/${i}`).uid = 1;
    let steps = 0;
    await writePoint(await s.open({ step: () => void steps++ }), { fullScan: false });
    return steps;
  }
  assert.equal(await stepsAmong(12_000), await stepsAmong(100));
});

Deno.test("inodes that are in no walk are neither missed nor taken for deleted", async () => {
  const s = await Scene.begin();
  s.put("log", "");
  await s.point();
  s.put("busy/file", "");
  const step = () => ["log", "busy"].forEach((path) => s.edit(path).uid = 5);
  await writePoint(await s.open({ step }));
  await assertRestores(s);
});

Deno.test("a tree that is removed during a point leaves nothing in lost+found", async () => {
  for (const fullScan of [false, true]) {
    for (const isMoved of [false, true]) {
      const s = await Scene.begin();
      await s.run();
      const file = s.put("dir/file", ""), archive = await s.open(), { volume } = archive;
      // The walk has the file, and its directory is busy and so in none.
      const walk: typeof volume.walk = async function* (...request) {
        for await (const batch of volume.walk(...request)) {
          yield batch.filter(({ ino }) => ino !== s.disk.tree().get("dir")?.ino);
        }
      };
      const describe = async (inos: readonly number[]) => {
        const infos = await volume.describe(inos);
        if (inos.includes(file) && s.disk.tree().has("dir")) {
          if (isMoved) s.move("dir/file", "moved");
          s.remove(...isMoved ? [] : ["dir/file"], "dir");
        }
        return infos;
      };
      await writePoint({ ...archive, volume: { ...volume, walk, describe } }, { fullScan });
      s.lose();
      assert.deepEqual(await s.restore(), []);
      assert.deepEqual(Object.keys(await s.texts()), isMoved ? ["moved"] : []);
    }
  }
});

Deno.test("a stamp that was left beside a later one goes with the next point", async () => {
  const s = await Scene.begin(), ino = s.put("file", "first");
  await s.run();
  const first = new Map(s.disk.get(ino).xattrs);
  s.disk.write(ino, 0, new Uint8Array(9));
  await s.run();
  const second = new Map(s.disk.get(ino).xattrs);
  for (const [name, value] of first) if (!second.has(name)) s.edit("file").xattrs.set(name, value);
  assert.equal(s.disk.get(ino).xattrs.size, second.size + 2);
  await s.run();
  assert.deepEqual(s.disk.get(ino).xattrs, second);

  s.edit("file").xattrs.set("scoutfs.hide.archive.1", "of a newer program");
  await s.point({ onInodes: requeueChanged(await s.open()) });
  assert.equal(s.disk.get(ino).xattrs.get("scoutfs.hide.archive.1"), "of a newer program");
});

for (const fault of FAULTS) {
  Deno.test(`a target catches up, and has an alert meanwhile: ${fault}`, async () => {
    for (const fromStep of ["", "b: store catalog/points"]) {
      const s = await Scene.begin(["a", "b"]);
      s.put("old", "");
      await s.point();
      s.remove("old");
      s.put("new", "");
      let isBroken = true;
      const step = (what: string) => {
        if (isBroken && what.startsWith(fromStep)) s.places.b.fault = fault;
      };
      const archive = await s.open({ step });
      assert.deepEqual((await writePoint(archive)).targets, ["a"]);
      assert.deepEqual([...archive.monitor.alerts.keys()], ["catalog on b"]);
      [isBroken, s.places.b.fault] = [false, null];
      // A silent target is used again once it has answered a probe.
      if (fault === "silent") await s.sleep(2000);
      await writePoint(archive);
      assert.equal(archive.monitor.alerts.size, 0);
      await assertRestores(s);
    }
  });
}

Deno.test("a point that no target takes fails, and the catalog ages", async () => {
  const s = await Scene.begin();
  s.places.a.fault = "spoils";
  await assert.rejects(s.point(), /does not read back/);
  assert.equal(await newestPointTime(await s.open()), null);
});

Deno.test("verifying finds damage in any object, and the next point is whole", async () => {
  for (let nr = 0; nr < 6; nr++) {
    const s = await Scene.begin();
    for (const name of ["one", "two"]) {
      s.put(name, name);
      await s.run();
    }
    assert.equal(await verifyCatalog(await s.open(), "a"), true);
    s.places.a.spoil(s.keys("catalog/")[nr]);
    assert.equal(await verifyCatalog(await s.open(), "a"), false);
    await s.point();
    await assertRestores(s);
  }
});

Deno.test("an inode that cannot be read has an alert and is tried again", async () => {
  const s = await Scene.begin(), bad = s.put("bad", "");
  await s.point();
  s.edit("bad").uid = 9;
  const archive = await s.open(), { volume } = archive;
  const describe = async (inos: readonly number[]) =>
    (await volume.describe(inos)).map((info, i) => inos[i] === bad ? errnoError(EIO) : info);
  await writePoint({ ...archive, volume: { ...volume, describe } });
  assert.match(archive.monitor.alerts.get("catalog")!, new RegExp(`inode ${bad} `));
  await s.point();
  await assertRestores(s);
});

async function changedScene(): Promise<Scene> {
  const s = await Scene.begin(["a", "b"]);
  s.put("old", "");
  await s.point();
  s.remove("old");
  s.put("dir/new", "");
  return s;
}

Deno.test(`the next point is right after a crash at ${TRIED_STEPS}`, async () => {
  for (let nr = 0, wasCut = true; wasCut; nr += STEP_STRIDE) {
    const s = await changedScene();
    wasCut = await s.interrupted(nr, async (env) => writePoint(await openArchive(env)));
    await s.point();
    await assertRestores(s);
  }
});

Deno.test(`a point reaches all targets although another node overtook at ${TRIED_STEPS}`, async () => {
  for (let nr = 0, left = -1; left < 0; nr += STEP_STRIDE) {
    const s = await changedScene();
    const step = async () => {
      if (left-- !== 0) return;
      s.move("dir/new", "moved");
      s.put("more", "");
      await s.point();
    };
    left = nr;
    const { targets } = await writePoint(await s.open({ step }));
    assert.deepEqual([targets, s.log], [["a", "b"], []], `step ${nr}`);
    await s.point();
    await assertRestores(s);
  }
});

Deno.test("three nodes that write a point at once all succeed, however they interleave", async () => {
  for (let seed = 0; seed < 20; seed += sampleOr(3, 1)) {
    const s = await changedScene(), step = () => s.sleep(s.random.u32() % (1 + seed));
    const all = [0, 1, 2].map(async () => (await writePoint(await s.open({ step }))).targets);
    assert.deepEqual([await Promise.all(all), s.log], [Array(3).fill(["a", "b"]), []]);
    await assertRestores(s);
  }
});

Deno.test("the largest point that is written can be read, and a larger one is refused in words", () => {
  const key = segmentKey("f".repeat(16), 2 ** 32 * MOST_SEGMENTS);
  const listed = JSON.stringify({ key, length: MAX_OBJECT_BYTES, sha256: "f".repeat(64) });
  assert.ok((listed.length + 1) * MOST_SEGMENTS < 0.9 * MAX_OBJECT_BYTES);
  requireRoomInHead(MOST_SEGMENTS - 1);
  assert.throws(() => requireRoomInHead(MOST_SEGMENTS), /at most 1000000 MiB of records/);
});
