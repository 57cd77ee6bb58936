/** Deletions without a census, and history through renames. */

import assert from "node:assert/strict";
import { EIO } from "../../../../format/errno.ts";
import { errnoError } from "../../../../fs/io/errors.ts";
import { Chain } from "../../../../archive/stored/points/chain.ts";
import { KeptIndex } from "../../../../archive/stored/index/open.ts";
import { freezeAt } from "../../../../archive/stored/points/indexing.ts";
import { writePoint } from "../../../../archive/stored/points/point.ts";
import { DeletionMarks } from "../../../../archive/stored/state/deletion_marks.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { FOREVER } from "../../../../archive/stored/state/queues.ts";
import { newestStamp } from "../../../../archive/stored/state/stamp.ts";
import { auditCatalog } from "../../../../archive/stored/points/audit.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { versionsOf } from "../../../../archive/transfer/history/versions.ts";
import { headIn } from "../../sim/audit.ts";
import { Scene } from "../../transfer/restore/scene.ts";

const fullScans = (s: Scene, name = "a") =>
  s.keys("catalog/points/", name).filter((key) => headIn(s.places[name].objects.get(key)!)!.census)
    .length;

/** The paths that a new volume gets from one target. */
async function restoredPaths(s: Scene, target = "a"): Promise<string[]> {
  const disk = s.newDisk();
  await restore(s.env({ disk, targets: [target] }), { all: true }, () => {});
  return [...disk.tree().keys()];
}

async function sample(names = ["a"]): Promise<Scene> {
  const s = await Scene.begin(names);
  for (const path of ["d/one", "d/two", "d/sub/deep/x", "d/sub/y", "e/one"]) s.put(path, path);
  s.disk.link(s.put("e/linked", "linked"), s.disk.at("d/linked"));
  await s.run();
  return s;
}

const CHANGES: Record<string, (s: Scene) => unknown> = {
  "a file": (s) => s.remove("d/one"),
  "a tree": (s) => s.remove("d/sub/deep/x", "d/sub/deep", "d/sub/y", "d/sub"),
  "a file, for one with a name as long": (s) => (s.remove("d/one"), s.put("d/new", "")),
  "a file, by a rename over it": (s) => (s.remove("d/one"), s.move("d/two", "d/one")),
  "one name of two": (s) => s.remove("d/linked"),
  "both names": (s) => s.remove("d/linked", "e/linked"),
  "a file that was moved first": (s) => (s.move("d/one", "new/one"), s.remove("new/one", "new")),
  "a tree, of which a part was moved out": (s) => {
    s.move("d/sub/deep", "deep");
    s.remove("d/sub/y", "d/sub");
  },
  "a file, while another moves in": (s) => (s.remove("d/one"), s.move("e/one", "d/one")),
};

for (const [what, change] of Object.entries(CHANGES)) {
  Deno.test(`the next point has the deletion of ${what}`, async () => {
    const s = await sample();
    change(s);
    await s.run();
    assert.deepEqual([await restoredPaths(s), fullScans(s)], [[...s.disk.tree().keys()], 1]);
  });
}

Deno.test("a name that no walk shows yet hides a deletion for one point only", async () => {
  const s = await sample(), ino = s.put("d/new", "");
  s.remove("d/one");
  const archive = await s.open(), { walk } = archive.volume;
  archive.volume.walk = async function* (...args) {
    for await (const batch of walk(...args)) yield batch.filter((entry) => entry.ino !== ino);
  };
  await s.point({}, archive);
  assert.ok((await restoredPaths(s)).includes("d/one"));
  s.disk.edit(ino);
  await s.point();
  assert.deepEqual([await restoredPaths(s), fullScans(s)], [[...s.disk.tree().keys()], 1]);
});

Deno.test("a name that was recorded after its directory hides no later deletion", async () => {
  const s = await sample(), archive = await s.open(), { volume } = archive, { walk } = volume;
  const dir = s.disk.at("d/one").parent;
  let walks = 0;
  s.remove("d/two");
  volume.walk = async function* (...args) {
    const isFirst = ++walks === 1;
    // A walk leaves out a directory that is being changed.
    for await (const batch of walk(...args)) {
      yield batch.filter(({ ino }) => isFirst || ino !== dir);
    }
    if (isFirst) s.put("d/new", "");
  };
  await s.point({}, archive);
  assert.ok((await restoredPaths(s)).includes("d/new"));
  s.remove("d/one");
  await s.point();
  assert.deepEqual([await restoredPaths(s), fullScans(s)], [[...s.disk.tree().keys()], 1]);
});

Deno.test("a target that missed a deletion learns of it, and a point without index is made up for", async () => {
  const s = await sample(["a", "b"]);
  s.remove("d/one");
  s.places.b.fault = "away";
  await s.run();
  s.places.b.fault = null;
  s.remove("d/two");
  await s.point({ fullScan: false });
  assert.ok((await restoredPaths(s, "b")).includes("d/two"));
  await s.run();
  for (const name of ["a", "b"]) {
    assert.deepEqual(await restoredPaths(s, name), [...s.disk.tree().keys()]);
  }
});

Deno.test("a record that only one target has is not left out as unchanged", async () => {
  const s = await sample(["a", "b"]), ino = s.put("late", "late");
  s.places.b.fault = "away";
  await s.point();
  s.places.b.fault = null;
  const archive = await s.open(), { walk } = archive.volume;
  archive.volume.walk = async function* (...args) {
    for await (const batch of walk(...args)) yield batch.filter((entry) => entry.ino !== ino);
  };
  await s.point({}, archive);
  s.disk.edit(ino);
  await s.point();
  const disk = s.newDisk(),
    problems = await s.restore({ all: true }, s.env({ disk, targets: ["b"] }));
  assert.ok(problems.includes("no-copy late"));
});

Deno.test("a base that a full scan finds necessary has the unchanged records too", async () => {
  const s = await sample();
  s.put("later", "later");
  await s.run();
  s.drop("catalog/points/0000000001");
  await s.point({ fullScan: true });
  s.drop("packs/");
  assert.deepEqual(await restoredPaths(s), [...s.disk.tree().keys()]);
});

Deno.test("the audit finds what no walk shows, and goes on where it stopped", async () => {
  const s = await sample(), { ino } = s.edit("d/one"), dir = s.disk.at("d/one").parent;
  await s.run();
  // As fsck does it: no sequence number moves.
  s.disk.commit();
  s.disk.nodes.delete(ino);
  s.disk.nodes.set(999, {
    ...s.disk.get(s.disk.lookup(s.disk.at("e/one"))!),
    ino: 999,
    links: [{ parent: dir, name: "one" }],
  });
  s.disk.get(dir).entries.set("one", 999);
  assert.equal(await auditCatalog(await s.open()), false);
  s.now += s.policy.audit.everyMs;
  let steps = 0;
  while (await auditCatalog(await s.open())) steps++;
  assert.ok(steps > 2);
  assert.deepEqual(await (await s.open()).home.get("catalog.suspects"), [999, ino]);
  await s.run();
  assert.deepEqual([await (await s.open()).home.get("catalog.suspects"), fullScans(s)], [[], 1]);
  s.lose();
  await s.restore();
  assert.equal((await s.texts())["d/one"], "e/one");
});

Deno.test("a file that was deleted after its directory's rename has the new path", async () => {
  const s = await sample(), notes: string[] = [];
  s.move("d", "final");
  s.remove("final/sub/y");
  await s.run();
  assert.equal((await versionsOf(s.env(), "final/sub/y")).length, 1);
  await restore(
    s.env(),
    { paths: ["final/sub/y"] },
    (e) => e.kind === "note" && notes.push(e.message),
  );
  assert.deepEqual([notes, (await s.texts())["final/sub/y"]], [["it was d/sub/y then"], "d/sub/y"]);
});

Deno.test("versions follow a file through renames, unless another file had the name", async () => {
  const s = await sample();
  s.put("d/one", "second");
  await s.run();
  s.move("d/one", "renamed");
  s.remove("d/two");
  s.move("d/sub/y", "d/two");
  await s.run();
  const sizes = async (path: string) => (await versionsOf(s.env(), path)).map(({ size }) => size);
  assert.deepEqual([await sizes("renamed"), await sizes("d/two")], [[5, 6], [5, 7]]);
  for (const [path, text] of [["renamed", "d/one"], ["d/two", "d/two"]]) {
    const [{ time: at }] = await versionsOf(s.env(), path);
    assert.deepEqual(await s.restore({ paths: [path], at, to: "old" }), []);
    assert.equal((await s.texts())[`old/${path}`], text);
  }
});

Deno.test("a version between two points is listed, also if only its stamp is in a point", async () => {
  const s = await sample();
  s.put("d/one", "copied");
  await s.copy();
  s.put("d/one", "not copied");
  await s.point();
  const versions = await versionsOf(s.env(), "d/one");
  assert.deepEqual(versions.map((v) => [v.size, v.restorable]), [
    [5, true],
    [6, true],
    [10, false],
  ]);
});

for (const isRolledBack of [false, true]) {
  Deno.test(`a large archive finds a pack after the last point${isRolledBack ? ", behind a snapshot" : ""}`, async () => {
    const s = await sample(), snapshot = s.disk.snapshot(), lists: string[] = [];
    s.policy = { ...s.policy, audit: { ...s.policy.audit, cheapInodes: 0 } };
    s.put("brief", "brief");
    await s.copy();
    s.remove("brief");
    if (isRolledBack) s.disk = snapshot;
    const env = s.env({ step: (what) => void lists.push(what) });
    assert.deepEqual(await s.restore({ paths: ["brief"] }, env), []);
    assert.deepEqual(
      [(await s.texts()).brief, lists.includes("a: list packs/")],
      ["brief", isRolledBack],
    );
  });
}

Deno.test("a file in two packs comes back if the volume knows only the last of them", async () => {
  const s = await sample(), snapshot = s.disk.snapshot(), text = "0123456789".repeat(4000);
  const audit = { ...s.policy.audit, cheapInodes: 0 };
  s.policy = { ...s.policy, audit, packBytes: 32 << 10, chunkBytes: 4 << 10 };
  const ino = s.put("large", text);
  await s.copy();
  const { pieces } = newestStamp(s.disk.edit(ino).xattrs)!;
  assert.equal(new Set(pieces.map(({ pack }) => pack)).size, 2);
  s.disk = snapshot;
  // As by an audit that was interrupted.
  await new DeletionMarks(await s.open()).mark({ id: pieces[1].pack, since: s.now });
  assert.deepEqual(await s.restore({ paths: ["large"] }), []);
  assert.equal((await s.texts()).large, text);
});

Deno.test("a file that is deleted while the point that records it is written does not stay", async () => {
  const s = await sample(), doomed = ["d/brief", "new/x", "new"];
  for (const path of doomed.slice(0, 2)) s.put(path, path);
  await s.copy();
  await s.point({ onInodes: () => Promise.resolve(s.remove(...doomed.splice(0))) });
  assert.deepEqual(
    [doomed, await restoredPaths(s), fullScans(s)],
    [[], [...s.disk.tree().keys()], 1],
  );
  await s.run();
  for (const path of ["d/brief", "new/x"]) {
    assert.deepEqual(await s.restore({ paths: [path] }), []);
    assert.equal((await s.texts())[path], path);
  }
});

for (const fullScan of [false, true]) {
  Deno.test(`a directory that is closed and filled during a ${fullScan ? "full scan" : "point"} is closed in it`, async () => {
    const s = await sample(), close = () => s.edit("open").mode &= ~0o77;
    s.put("open/below/first", "first");
    s.edit("open").mode |= 0o755;
    let isFilled = false;
    const fill = () => {
      if (isFilled) return;
      isFilled = true;
      close();
      s.put("open/below/secret", "secret");
      s.disk.commit();
    };
    const step = (what: string) => {
      if (!what.includes("walk")) return;
      // Without a scan it stays busy, so that no walk lists it.
      if (!fullScan && isFilled) close();
      if ([...archive.monitor.phases].some(({ name }) => name === "scanning the volume")) fill();
    };
    const archive = await s.open({ step });
    const onInodes = () => Promise.resolve(fullScan ? undefined : fill());
    await s.point({ fullScan, onInodes }, archive);
    await s.copy();
    s.lose();
    await s.restore();
    const tree = s.disk.tree();
    assert.deepEqual([tree.has("open/below/secret"), tree.get("open")!.mode & 0o77], [true, 0]);
  });
}

for (const to of [undefined, "old"]) {
  Deno.test(`restoring a file${to ? " elsewhere" : ""} hides no loose entry of its pack`, async () => {
    const s = await sample();
    for (const path of ["kept", "brief"]) s.put(path, path);
    await s.copy();
    s.remove("brief");
    await s.run();
    if (to === undefined) s.remove("kept");
    await s.restore({ paths: ["kept"], to });
    await s.run();
    for (const _ of ["kept", "built anew"]) {
      assert.equal((await versionsOf(s.env(), "brief")).length, 1);
      s.indexes.clear();
    }
  });
}

Deno.test("a file that is undeleted before a point has its stamp keeps its copy at the last point", async () => {
  const s = await sample();
  s.put("new", "text");
  await s.point();
  await s.copy();
  s.remove("new");
  await s.restore({ paths: ["new"] });
  await s.run();
  for (const _ of ["kept", "built anew"]) {
    assert.deepEqual((await versionsOf(s.env(), "new")).map((one) => one.restorable), [true]);
    s.indexes.clear();
  }
});

Deno.test("versions between points follow the rename of their directory", async () => {
  const s = await sample();
  for (const text of ["1", "22", "333"]) {
    s.put("d/one", text);
    await (text === "22" ? s.run() : s.copy());
  }
  s.move("d", "final");
  s.remove("final/one");
  await s.run();
  assert.deepEqual((await versionsOf(s.env(), "final/one")).map(({ size }) => size), [5, 1, 2, 3]);
  await s.restore({ paths: ["final/one"] });
  assert.equal((await s.texts())["final/one"], "333");
});

for (const hasPointBetween of [true, false]) {
  Deno.test(`undeleting after directories were swapped, ${hasPointBetween ? "in turn" : "at once"}`, async () => {
    const s = await sample(), notes: string[] = [];
    s.move("d", "previous");
    if (hasPointBetween) await s.run();
    s.move("e", "d");
    s.remove("d/one");
    await s.run();
    await restore(s.env(), { paths: ["d/one"] }, (e) => e.kind === "note" && notes.push(e.message));
    assert.deepEqual(
      [(await s.texts())["d/one"], ...notes],
      hasPointBetween
        ? ["e/one", "it was e/one then"]
        : ["d/one", "what had this path last was not deleted: it is previous/one"],
    );
  });
}

for (const walk of [1, 2, 3]) {
  Deno.test(`a deletion after the walk ${walk} of a point with a full scan is in the next one`, async () => {
    const s = await sample(), archive = await s.open(), { volume } = archive, all = volume.walk;
    s.put("d/brief", "brief");
    await s.copy();
    let walks = 0;
    volume.walk = async function* (...args) {
      const isDue = ++walks === walk, busy = s.disk.at("d/brief").parent;
      for await (const batch of all(...args)) {
        yield walk === 3 && isDue ? batch.filter(({ ino }) => ino !== busy) : batch;
      }
      if (isDue) s.remove("d/brief");
      else s.edit("e/one");
    };
    await s.point({ fullScan: true }, archive);
    await s.point();
    assert.deepEqual([walks, await restoredPaths(s)], [3, [...s.disk.tree().keys()]]);
    s.policy = { ...s.policy, catalog: { ...s.policy.catalog, keepMs: 1 } };
    const { merge } = (await reclaim(await s.open(), {}))!;
    assert.deepEqual([merge.length, await restoredPaths(s)], [1, [...s.disk.tree().keys()]]);
  });
}

Deno.test("a new pack whose record cannot be read is found on the target", async () => {
  const s = await sample();
  s.policy = { ...s.policy, audit: { ...s.policy.audit, cheapInodes: 0 } };
  s.put("d/one", "the last contents");
  await s.copy();
  const { pack } = newestStamp(s.edit("d/one").xattrs)!.pieces[0];
  const record = s.disk.lookup(s.disk.at(`.archive/packs/${pack.slice(0, 2)}/${pack}`));
  const env = s.env(), { describe } = env.volume;
  env.volume.describe = async (inos) =>
    (await describe(inos)).map((info, i) => inos[i] === record ? errnoError(EIO) : info);
  assert.deepEqual((await versionsOf(env, "d/one")).map(({ size }) => size), [5, 17]);
});

Deno.test("moving a chain's cursor does not take back another node's point", async () => {
  const s = await sample(), archive = await s.open(), chain = await Chain.open(archive, "a");
  await s.point({ fences: true });
  await chain.skipTo(s.disk.seq);
  const newest = headIn(s.places.a.objects.get(s.keys("catalog/points/").at(-1)!)!)!;
  assert.equal(await Chain.tipOf(archive, "a"), newest.id);
});

Deno.test("a file that only an interrupted point has recorded is not in the next after its deletion", async () => {
  const scene = await Scene.begin();
  scene.put("kept", "kept");
  await scene.run();
  scene.put("brief", "brief");
  const env = scene.env({
    step: () => void (scene.keys("catalog/points/").length > 1 && env.kill()),
  });
  await assert.rejects(writePoint(await openArchive(env)), /killed/);
  scene.remove("brief");
  await scene.point();
  scene.lose();
  assert.deepEqual(await scene.restore(), []);
  assert.deepEqual(await scene.texts(), { kept: "kept" });
});

Deno.test("an index that is too far behind to catch up is not taken for current", async () => {
  const scene = await Scene.begin();
  scene.put("kept", "kept");
  await scene.run();
  const archive = await openArchive(scene.env()), tip = (await Chain.tipOf(archive, "a"))!;
  using kept = new KeptIndex(archive, archive.id);
  assert.equal(await freezeAt(archive, kept, tip, true), true);
  // Stands for one point of many segments. These writers leave the index alone.
  for (let i = 0; i < 260; i++) {
    scene.put("brief", `version ${i}`);
    await writePoint(await openArchive(scene.env()));
  }
  assert.equal(kept.freeze() && kept.index.state.last?.id, tip);
  assert.equal(await freezeAt(archive, kept, tip, true), false);
});

Deno.test("the files of a tree that is deleted during a full scan are gone at the next point", async () => {
  const s = await sample(), archive = await s.open(), { walk } = archive.volume;
  const sub = s.disk.lookup(s.disk.at("d/sub"));
  // The census has come by all else when the tree goes.
  archive.volume.walk = async function* (...args) {
    for await (const batch of walk(...args)) yield batch.filter(({ ino }) => ino !== sub);
    if (args[2] === FOREVER && args[0] === "meta_seq") CHANGES["a tree"](s);
  };
  await s.point({ fullScan: true }, archive);
  assert.ok((await restoredPaths(s)).includes("lost+found"));
  await s.run();
  assert.deepEqual([await restoredPaths(s), fullScans(s)], [[...s.disk.tree().keys()], 2]);
});
