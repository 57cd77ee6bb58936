/** Undeleting, going back in time, and restoring a lost volume. */

import assert from "node:assert/strict";
import { S_IFLNK } from "../../../../format/linux.ts";
import { bytesOfText } from "../../../../format/text.ts";
import { releaseFiles } from "../../../../archive/agent/commands.ts";
import { packKey, packOfKey, readManifest } from "../../../../archive/stored/pack/manifest.ts";
import { PackWriter } from "../../../../archive/stored/pack/writer.ts";
import { archiveStatus, fileStatuses } from "../../../../archive/service/status/status.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { versionsOf } from "../../../../archive/transfer/history/versions.ts";
import { currentStamp } from "../../../../archive/stored/state/stamp.ts";
import { memoryFile } from "../../model/site.ts";
import { piecesIn } from "../../sim/audit.ts";
import { sampleOr, STEP_STRIDE, TRIED_STEPS } from "../../../helpers/long.ts";
import { Scene } from "./scene.ts";

async function sample(names = ["a"]) {
  const s = await Scene.begin(names);
  s.plantSample();
  await s.run();
  return { s, wanted: await s.listing() };
}

Deno.test("a lost volume comes back offline from one target, and again after adopt", async () => {
  const { s, wanted } = await sample(["a", "b"]),
    stampOf = () => currentStamp(s.disk.tree().get("pieces")!)!;
  const { pieces } = stampOf();
  s.places.a.fault = "away";
  for (let loss = 0; loss < 3; loss++) {
    s.lose();
    const env = s.env();
    assert.deepEqual(await s.restore({ all: true }, env), ["damage"]);
    assert.deepEqual(env.monitor.done.restored, env.monitor.expected);
    assert.equal(s.disk.usedBytes, 0);
    const file = s.disk.tree().get("pieces")!;
    assert.equal(stampOf().dataSeq, file.dataSeq);
    assert.ok(!file.xattrs.keys().some((name) => name.includes(".indx.")));
    assert.deepEqual(await s.listing(), wanted);
    assert.deepEqual((await adopt(s.env())).targets.map((t) => t.outcome), ["adopted", "failed"]);
    await s.run();
  }
  s.places.a.fault = null;
  await adopt(s.env());
  await releaseFiles(await s.open(), [1], { wait: false, dryRun: false }, () => {});
  assert.equal(s.disk.usedBytes, 0);
  assert.deepEqual(stampOf().pieces, pieces, "it was copied again");
});

Deno.test("points of a volume that adopted before restoring hide nothing", async () => {
  const { s } = await sample(), texts = await s.texts();
  s.lose();
  await adopt(s.env());
  s.put("home/early", "early");
  await s.run();
  for (let loss = 0; loss < 2; loss++) {
    assert.deepEqual(await s.restore(), []);
    assert.deepEqual(await s.texts(), { ...texts, "home/early": "early" });
    assert.equal(s.disk.get(1).mode, 0o41777);
    s.lose();
  }
});

for (const way of ["in one step", "in the staging directory"]) {
  Deno.test(`a restore that makes inodes ${way} goes on after a crash at ${TRIED_STEPS}`, async () => {
    const { s, wanted } = await sample();
    for (let nr = 0, wasCut = true; wasCut; nr += STEP_STRIDE) {
      s.lose();
      const mount = way === "in one step" ? s.disk : s.olderMount;
      wasCut = await s.interrupted(nr, (env) => s.restore({ all: true }, env), mount);
      assert.deepEqual(await s.restore(), []);
      assert.deepEqual(await s.listing(), wanted, `step ${nr}`);
      assert.equal(s.edit(".archive/restore").entries.size, 0);
    }
  });
}

Deno.test("a point between the two halves of an undelete does not cut it short", async () => {
  for (let nr = 0, wasCut = true; wasCut; nr += sampleOr(5, 2)) {
    const { s, wanted } = await sample();
    s.remove("home/user/notes", "home/user", "home/link", "home/empty", "home");
    await s.point();
    wasCut = await s.interrupted(nr, (env) => s.restore({ paths: ["home"] }, env));
    await s.run();
    assert.deepEqual(await s.restore({ paths: ["home"] }), []);
    assert.deepEqual((await s.listing()).slice(1), wanted.slice(1));
  }
});

Deno.test("each version restores by its time and the last without one, also across adopt", async () => {
  const s = await Scene.begin(), texts = ["1", "22", "333", "4444"];
  for (const [i, text] of texts.entries()) {
    s.put("dir/file", text);
    // Every other version is in no point.
    await (i % 2 === 0 ? s.run() : s.copy());
  }
  s.remove("dir/file", "dir");
  await s.run();
  s.lose();
  await s.restore();
  await adopt(s.env());
  await s.run();
  assert.deepEqual(await s.texts(), {});
  const versions = await versionsOf(s.env(), "dir/file");
  assert.deepEqual(versions.map((v) => v.restorable && v.until && v.size), [1, 2, 3, 4]);
  for (const [i, at] of [...versions.map((v) => v.time), undefined].entries()) {
    assert.deepEqual(await s.restore({ paths: ["./dir/file"], at, to: `v/${i}` }), []);
    assert.equal((await s.texts())[`v/${i}/dir/file`], texts[i] ?? "4444");
  }
});

Deno.test("a file that lived between two points can be undeleted, and is not part of all", async () => {
  const s = await Scene.begin();
  s.put("brief", "brief");
  await s.copy();
  s.remove("brief");
  await s.run();
  assert.deepEqual([await s.restore(), await s.texts()], [[], {}]);
  assert.deepEqual(await s.restore({ paths: ["brief", "never"] }), ["failed never"]);
  assert.deepEqual(await s.texts(), { brief: "brief" });
});

Deno.test("a tree at a time fills in what is missing and replaces nothing", async () => {
  const s = await Scene.begin();
  for (const name of ["same", "changed", "gone"]) s.put(`t/${name}`, name);
  const at = await s.point();
  await s.run();
  s.put("t/changed", "CHANGED");
  s.remove("t/gone");
  await s.run();
  assert.deepEqual(await s.restore({ paths: ["t"], at }), ["differs t/changed"]);
  assert.deepEqual(await s.texts(), { "t/same": "same", "t/changed": "CHANGED", "t/gone": "gone" });
  assert.deepEqual(await s.restore({ all: true, at: 5 }), ["failed"]);
});

Deno.test("a dry run counts the same and changes nothing", async () => {
  const { s } = await sample();
  s.lose();
  const dry = await restore(s.env(), { all: true, dryRun: true }, () => {});
  assert.equal(s.disk.nodes.size, 1);
  assert.deepEqual(dry, await restore(s.env(), { all: true }, () => {}));
  assert.equal(dry.restored, s.disk.tree().size);
});

Deno.test("files whose last contents have no copy are listed, also by a second run", async () => {
  const s = await Scene.begin();
  s.put("changed", "first");
  await s.run();
  s.put("changed", "second");
  s.edit("changed").mode |= 0o4000;
  s.put("new", "new");
  await s.point();
  assert.deepEqual(await s.restore(), []);
  s.lose();
  for (let run = 0; run < 2; run++) {
    assert.deepEqual(await s.restore(), ["no-copy new", "outdated changed"]);
    assert.deepEqual(await s.texts(), { changed: "first" });
  }
  assert.equal(s.edit("changed").mode, 0o100644);
  s.drop("packs/");
  s.lose();
  assert.ok((await s.restore()).includes("damage changed"));
});

Deno.test("manifests add what was copied after the last point, as far as it is whole", async () => {
  const s = await Scene.begin();
  for (const name of ["changed", "replaced"]) s.put(name, "old");
  await s.run();
  s.remove("replaced");
  for (const name of ["changed", "replaced", "dir/new"]) s.put(name, "new");
  await s.copy();
  s.lose();
  assert.deepEqual(await s.restore(), []);
  assert.deepEqual(await s.texts(), { changed: "new", replaced: "new", "dir/new": "new" });
  const key = s.places.a.packs()[1],
    [first] = piecesIn(s.places.a.objects.get(key)!, packOfKey(key)!);
  s.places.a.spoil(key, first.piece.at);
  s.lose();
  assert.deepEqual(await s.restore(), ["outdated changed"]);
  await adopt(s.env());
  await s.run();
  await s.run();
  // The agent has given the files that were whole a pack that is.
  s.places.a.objects.delete(key);
  await s.release();
  assert.deepEqual(await s.texts(), { changed: "old", replaced: "new", "dir/new": "new" });
});

Deno.test("packs alone restore the files", async () => {
  const { s } = await sample();
  s.put("home/link", "later");
  s.put("home/empty", "no longer");
  await s.run();
  const texts = await s.texts();
  s.drop("catalog/");
  s.drop("labels/");
  s.lose();
  assert.deepEqual(await s.restore(), ["damage"]);
  assert.deepEqual(await s.texts(), texts);
  assert.equal(s.edit("home/link").links.length, 2);
  assert.equal(s.edit("home/user").mode, 0o40700);
});

Deno.test("without index and full scan too much comes back, and the newer of two names wins", async () => {
  const s = await Scene.begin();
  for (const path of ["file", "gone", "dir/inner"]) s.put(path, "old");
  await s.run();
  s.remove("file", "gone", "dir/inner", "dir");
  for (const path of ["file", "dir"]) s.put(path, "new");
  await s.copy();
  s.indexes.clear();
  await s.point({ fullScan: false });
  s.lose();
  await s.restore();
  const orphan = "lost+found/#1/dir/inner";
  assert.deepEqual(await s.texts(), { file: "new", dir: "new", gone: "old", [orphan]: "old" });
});

Deno.test("a snapshot that adopts gives inode numbers to other files", async () => {
  const s = await Scene.begin(), snapshot = s.disk.snapshot(), ino = s.put("theirs", "a");
  s.put("theirs", "theirs");
  await s.run();
  s.disk = snapshot;
  s.now -= 60_000;
  await adopt(s.env());
  assert.equal(s.put("ours", "ours"), ino);
  await s.run();
  s.lose();
  assert.deepEqual([await s.restore(), await s.texts()], [[], { ours: "ours", theirs: "theirs" }]);
});

Deno.test("what a snapshot copies before its first point does not hide later contents", async () => {
  const s = await Scene.begin(), ino = s.put("file", "old");
  await s.point();
  const snapshot = s.disk.snapshot();
  s.disk.write(ino, 0, bytesOfText("new"));
  await s.run();
  s.disk = snapshot;
  await adopt(s.env());
  await s.copy();
  assert.deepEqual(await s.restore(), ["differs file"]);
  s.lose();
  assert.deepEqual([await s.restore(), await s.texts()], [[], { file: "new" }]);
});

for (const later of ["its contents", "its contents and an earlier copy", "other contents"]) {
  Deno.test(`a snapshot's only copy is restored if the last point has ${later}`, async () => {
    const s = await Scene.begin(), ino = s.put("file", "1st");
    if (later.includes("copy")) await s.run();
    s.disk.write(ino, 0, bytesOfText("2nd"));
    await s.point();
    const snapshot = s.disk.snapshot();
    if (later === "other contents") s.disk.write(ino, 0, bytesOfText("3rd"));
    s.disk.create(s.disk.at("link"), { mode: S_IFLNK | 0o777, target: "file" });
    await s.point();
    s.disk = snapshot;
    await adopt(s.env());
    await s.copy();
    s.lose();
    const problems = later === "other contents" ? ["outdated file"] : [];
    assert.deepEqual([await s.restore(), await s.texts()], [problems, { file: "2nd" }]);
  });
}

Deno.test("a snapshot's file without a copy does not hide later contents", async () => {
  const s = await Scene.begin(), ino = s.put("file", "old");
  s.disk.commit();
  const snapshot = s.disk.snapshot();
  s.now += 1000;
  s.disk.write(ino, 0, bytesOfText("new"));
  await s.run();
  s.disk = snapshot;
  await adopt(s.env());
  await s.point();
  assert.deepEqual(await s.restore(), ["differs file"]);
  s.lose();
  assert.deepEqual([await s.restore(), await s.texts()], [[], { file: "new" }]);
});

Deno.test("a file that a snapshot moves and copies before its first point gets the path", async () => {
  const s = await Scene.begin();
  s.put("final/text", "old");
  await s.run();
  s.put("draft/text", "new");
  await s.point();
  const snapshot = s.disk.snapshot();
  s.remove("draft/text");
  await s.point();
  s.disk = snapshot;
  await adopt(s.env());
  s.remove("final/text");
  s.move("draft/text", "final/text");
  await s.copy();
  s.lose();
  assert.deepEqual([await s.restore(), await s.texts()], [[], { "final/text": "new" }]);
});

Deno.test("nothing goes through a link, into the archive's directory or to a stranger", async () => {
  const { s } = await sample(), paths = ["home/user/notes"];
  s.move("home/user", "elsewhere");
  s.remove("elsewhere/notes");
  s.disk.create(s.disk.at("home/user"), { mode: S_IFLNK | 0o777, target: "../elsewhere" });
  assert.deepEqual(await s.restore({ paths }), ["differs home/user"]);
  await assert.rejects(s.restore({ paths, to: "home/user/x" }), /not a directory/);
  for (const to of ["..", ".archive/x"]) {
    await assert.rejects(s.restore({ paths, to }), /not a path/);
  }
  s.remove("home/user");
  s.move("elsewhere", "home/user");
  s.edit("home/user").uid = 1001;
  assert.deepEqual(await s.restore({ paths }), ["differs home/user"]);
  assert.equal(s.edit("home/user").entries.size, 0);
});

Deno.test("undeleting reads no manifest, and building the index only one with a loose entry", async () => {
  const s = await Scene.begin(), read = new Set<string>();
  for (let i = 0; i < 10; i++) {
    s.put(`${i}`, "first");
    await s.run();
  }
  s.put("0", "last");
  await s.copy();
  s.remove("0", "1");
  await s.run();
  const step = (what: string) => void (what.startsWith("a: read packs/") && read.add(what));
  await s.restore({ paths: ["0", "1"], dryRun: true }, s.env({ step }));
  assert.equal(read.size, 0);
  s.indexes.clear();
  assert.deepEqual(await s.restore({ paths: ["0", "1"] }, s.env({ step })), []);
  assert.equal(read.size, 1);
  assert.deepEqual(Object.values(await s.texts()).slice(0, 2), ["last", "first"]);
});

Deno.test("paths in a manifest lead nowhere else", async () => {
  const { s } = await sample(), target = s.env().targets.get("a")!, pack = "ab".repeat(8);
  const { head, entries: [entry] } = await readManifest(target, s.places.a.packs()[0]);
  const bad = ["../x", "/x", "a/../../x", "a//x", ".archive/x", "a\0", ""];
  using writer = new PackWriter(memoryFile(), { ...head, pack, created: s.now });
  for (const [i, path] of [...bad, "odd/symlink/x"].entries()) {
    const file = { ...entry, path, links: [], ino: 900 + i, size: 0 };
    await writer.add(file, { offset: 0, bytes: 0, ranges: [] }, new Uint8Array());
  }
  await target.store(packKey(pack), await writer.finish());
  assert.deepEqual(await s.restore(), [...bad.map(() => "damage"), "differs odd/symlink"]);
  assert.ok(s.disk.nodes.values().every((node) => !node.entries.has("x")));
});

Deno.test("a restore lets the event loop turn, which its requests to targets need", async () => {
  const s = await Scene.begin();
  for (let i = 0; i < 300; i++) s.put(`f${i}`, "text");
  await s.run();
  s.lose();
  let sinceTurn = 0, most = 0;
  const step = (what: string) => {
    if (!what.startsWith("rename")) return;
    if (sinceTurn === 0) setImmediate(() => sinceTurn = 0);
    most = Math.max(most, ++sinceTurn);
  };
  assert.deepEqual(await s.restore({ all: true }, s.env({ step, mount: s.olderMount })), []);
  assert.ok(most >= 1 && most <= 32, `${most} files in one turn`);
});

Deno.test("the directories above what was asked for do not count as already there", async () => {
  const s = await Scene.begin();
  for (const name of ["a/b/gone", "a/b/stays"]) s.put(name, name);
  await s.run();
  for (const [path, expected] of [["a/b/gone", [1, 0]], ["a/b", [1, 2]]] as const) {
    s.remove("a/b/gone");
    const { restored, present } = await restore(s.env(), { paths: [path] }, () => {});
    assert.deepEqual([restored, present], expected);
  }
});

Deno.test("status calls a copy that only a spoilt point had recorded unread, and a lost one missing", async () => {
  for (const isLost of [false, true]) {
    const s = await Scene.begin(["a", "b"]);
    await s.run();
    s.put("w", "w");
    await s.run();
    for (const name of ["a", "b"]) s.places[name].spoil(s.keys("catalog/segments/", name).at(-2)!);
    if (isLost) s.drop("packs/", "b");
    s.lose();
    assert.deepEqual(await s.restore(), ["damage"]);
    await adopt(s.env());
    const told = async () => {
      const archive = await s.open(),
        [{ copies }] = await Array.fromAsync(fileStatuses(archive, [1]));
      const { incompletePacks, unreadPacks, endangered } = await archiveStatus(archive);
      return [
        copies.map(({ state }) => state).join(),
        incompletePacks,
        unreadPacks,
        endangered.files,
      ];
    };
    assert.deepEqual(
      await told(),
      isLost ? ["unread,missing", 1, 0, 1] : ["unread,unread", 0, 1, 0],
    );
    await s.run();
    assert.deepEqual(await told(), ["verified,verified", 0, 0, 0]);
  }
});

Deno.test("after a whole restore, status finds no pack that lacks a copy", async () => {
  const s = await Scene.begin(["a", "b"]);
  s.put("w", "w");
  await s.run();
  s.lose();
  assert.deepEqual(await s.restore(), []);
  assert.equal((await archiveStatus(await s.open())).incompletePacks, 0);
});

Deno.test("contents that got a version's number after a snapshot come back with their own time", async () => {
  const s = await Scene.begin();
  s.put("f", "one");
  await s.run();
  const snapshot = s.disk.snapshot();
  s.now += 1000;
  s.put("f", "two");
  const { dataVersion } = s.edit("f");
  const had = new Set(s.keys("catalog/"));
  await s.point();
  // The snapshot does not see that point, so it goes on copying.
  const { objects } = s.places.a,
    point = [...objects].filter(([key]) => key.startsWith("catalog/") && !had.has(key));
  for (const [key] of point) objects.delete(key);
  s.disk = snapshot;
  s.now += 1000;
  s.put("f", "six");
  const { mtime } = s.edit("f");
  assert.equal(s.edit("f").dataVersion, dataVersion);
  await s.copy();
  for (const [key, bytes] of point) objects.set(key, bytes);
  s.lose();
  assert.deepEqual(await s.restore(), []);
  assert.deepEqual([s.edit("f").mtime, await s.texts()], [mtime, { f: "six" }]);
});
