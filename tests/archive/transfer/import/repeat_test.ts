/** A source that is still in use is imported again and again. `SCOUTFS_LONG=1` tries more histories. */

import assert from "node:assert/strict";
import { sampleOr } from "../../../helpers/long.ts";
import { ImportRig } from "./rig.ts";

const CHANGER = new URL("change_tree.py", import.meta.url).pathname;
const TREE = `mkdir -p src/d/e; cd src; for f in a b c d/f d/e/g; do echo $f >$f; done
  touch -d 2020-01-01 a b c d/f d/e/g`;

async function copied(): Promise<ImportRig> {
  const rig = await ImportRig.begin();
  rig.sh(TREE);
  await rig.import();
  await rig.once();
  return rig;
}

const edit = (rig: ImportRig, path: string) => rig.disk.edit(rig.ino(`in/${path}`));
const textOf = (rig: ImportRig, path: string) =>
  new TextDecoder().decode(rig.disk.read(rig.ino(`in/${path}`)));
const pathsOf = (problems: readonly string[]) => problems.map((line) => line.split(":")[0]);

Deno.test("after random changes of the source, the last import gives its very tree", async () => {
  for (let seed = 1; seed <= sampleOr(1, 100); seed++) {
    using rig = await ImportRig.begin();
    rig.sh(TREE);
    for (let round = 0; round < 5; round++) {
      rig.sh('python3 "$1" src "$2" 25; sleep 0.03', CHANGER, `${seed}.${round}`);
      assert.deepEqual(await rig.import("src", { deletes: true }), [], `seed ${seed}`);
      if (rig.random.oneIn(2)) await rig.once();
    }
    assert.equal(await rig.once(), "");
    assert.equal(await rig.needsAfterRepeat("src", { deletes: true }), "can go");
    await rig.stage();
    assert.deepEqual(rig.listing(), rig.place.listing("src"), `seed ${seed}`);
  }
});

Deno.test("a broken hard link whose names both get new modes is no conflict", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; cd src; echo x >a; ln a b");
  await rig.import();
  await rig.once();
  rig.sh("cd src; cp -p b c; mv c b; chmod 600 a; chmod 640 b");
  assert.deepEqual(await rig.import(), []);
  await rig.stage();
  assert.deepEqual(rig.listing(), rig.place.listing("src"));
});

Deno.test("a new owner, mode or attribute is taken over without a new copy", async () => {
  using rig = await copied();
  const ino = rig.ino("in/a");
  rig.sh("cd src; chown 7:8 a d; chmod 600 a; setfacl -m u:9:r b; setfattr -n user.x -v y c");
  assert.equal(await rig.needsAfterRepeat(), "restore_point");
  assert.deepEqual([rig.counts.updated, rig.counts.imported, rig.ino("in/a")], [4, 0, ino]);
  await rig.once();
  assert.equal((await rig.status()).needs, "repeat");
  const began = rig.now;
  assert.equal(await rig.needsAfterRepeat(), "can go");
  assert.equal((await rig.status()).imports[0].checked, began);
  await rig.stage();
  assert.deepEqual(rig.listing(), rig.place.listing("src"));
});

Deno.test("what has changed in the volume stays, and a change of both is named", async () => {
  using rig = await copied();
  await rig.stage();
  for (const path of ["a", "b", "d/e/g"]) {
    rig.disk.write(rig.ino(`in/${path}`), 0, Uint8Array.of(33));
  }
  edit(rig, "c").uid = edit(rig, "d/f").uid = 77;
  rig.file("in/d/e/own");
  rig.sh("cd src; echo new | tee b >c; chmod 600 a d/f; rm -r d/e");
  for (const _ of [1, 2]) {
    assert.deepEqual(pathsOf(await rig.import("src", { deletes: true })), [
      "in/b",
      "in/d/e/g",
      "in/d/f",
    ]);
  }
  await rig.stage();
  assert.deepEqual(["a", "b", "c"].map((path) => textOf(rig, path)), ["!\n", "!\n", "new\n"]);
  assert.deepEqual([edit(rig, "a").mode & 0o777, edit(rig, "c").uid], [0o600, 77]);
  assert.ok(["own", "g"].every((name) => rig.disk.tree().has(`in/d/e/${name}`)));
});

Deno.test("--delete spares what was moved, excluded or not listed, and a dry run all", async () => {
  using rig = await copied();
  const { disk } = rig,
    paths = () => [...disk.tree().keys()].filter((p) => p !== "in").sort().join(" ");
  disk.rename(disk.at("in/a"), disk.at("in/mine"));
  rig.sh("cd src; rm -r a b c d; mkdir tmp; : >tmp/x");
  const options = { deletes: true, excludes: ["/b", "e", "tmp"] }, before = paths();
  await rig.import("src", { ...options, dryRun: true });
  await rig.import("src", { ...options, deletes: false });
  assert.equal(paths(), before);
  assert.deepEqual([await rig.import("src", options), rig.counts.deleted], [[], 2]);
  assert.equal(paths(), "in/b in/d in/d/e in/d/e/g in/mine");
  rig.sh("tar cf t.tar -C src .");
  await rig.import("t.tar", { to: "t" });
  rig.sh("head -c 700 t.tar >cut; cat cut >t.tar");
  await rig.import("t.tar", { to: "t", deletes: true });
  assert.match(`${rig.notes}`, /nothing is deleted/);
  assert.ok(disk.tree().has("t/tmp/x"));
});

Deno.test("a filesystem that is no longer mounted in the source loses nothing in the volume", async () => {
  for (const mount of ["-t tmpfs none", "--bind other"]) {
    for (const rest of [":", "touch src/sub/NOT_MOUNTED", "rmdir src/sub"]) {
      using rig = await ImportRig.begin();
      rig.sh(`mkdir -p other src/sub; touch src/g; mount ${mount} src/sub; echo x >src/sub/f`);
      await rig.import().finally(() => rig.sh(`umount src/sub; ${rest}`));
      const problems = await rig.import("src", { deletes: true });
      assert.match(`${problems}`, /^in\/sub: a filesystem was mounted/);
      assert.ok(rig.disk.tree().has("in/sub/f"));
    }
  }
});

Deno.test("a file that takes another's name is taken over, though size and mtime agree", async () => {
  using rig = await copied();
  rig.sh("sleep 0.02; mv src/b src/a");
  assert.deepEqual(await rig.import("src", { deletes: true }), []);
  await rig.stage();
  assert.equal(textOf(rig, "a"), "b\n");
});

Deno.test("a pattern counts from the source's root, even if it spells the source's path", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TREE);
  await rig.import("src", { excludes: [`${rig.place.dir}/src`] });
  assert.ok(rig.disk.tree().has("in/d/e/g"));
});

Deno.test("a change of owner that is interrupted opens nothing, and the next import ends it", async () => {
  for (let last = 1, isCut = true; isCut; last++) {
    using rig = await ImportRig.begin();
    rig.sh("mkdir src; echo x >src/a; chgrp 5 src/a; chmod 640 src/a");
    await rig.import();
    await rig.copy();
    rig.sh("chown 7:6 src/a; chmod 600 src/a");
    let steps = 0;
    rig.step = (what) =>
      /^(set|remove)/.test(what) && ++steps >= last ? Promise.reject("cut") : undefined;
    isCut = await rig.import().then(() => false, (e) => e === "cut" || Promise.reject(e));
    rig.step = () => {};
    const { gid, mode } = edit(rig, "a");
    assert.ok(gid === 5 || (mode & 0o77) === 0);
    assert.deepEqual(
      [await rig.import(), edit(rig, "a").uid, edit(rig, "a").mode & 0o777],
      [[], 7, 0o600],
    );
  }
});

Deno.test("a user's file that only looks like the source's is never replaced or deleted", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`${TREE}; mkdir empty`);
  const { disk } = rig, mtime = { sec: Number(rig.sh("stat -c %Y src/a")), nsec: 0 };
  for (const name of ["a", "b"]) {
    const ino = disk.put(`in/${name}`, new TextEncoder().encode("!\n"));
    Object.assign(disk.edit(ino), { mode: 0o100644, mtime });
  }
  disk.create(disk.at("in/empty"), { mode: 0o40755 });
  assert.deepEqual(await rig.import(), []);
  rig.sh("chmod 600 src/a; chmod 700 src/empty");
  assert.deepEqual([await rig.import(), edit(rig, "a").mode], [[], 0o100600]);
  rig.sh("rm -r src/a src/empty; echo other >src/b");
  assert.deepEqual(pathsOf(await rig.import("src", { deletes: true })), ["in/b"]);
  assert.deepEqual(pathsOf(rig.notes).sort(), ["in/a", "in/empty"]);
  assert.deepEqual([textOf(rig, "a"), textOf(rig, "b"), rig.counts.deleted], ["!\n", "!\n", 0]);
});

Deno.test("a source that has moved takes over the files of its first import", async () => {
  using rig = await copied();
  rig.sh("mv src moved");
  assert.deepEqual(await rig.import("moved"), []);
  rig.sh("rm -r moved/d; echo other >moved/a");
  assert.deepEqual(await rig.import("moved", { deletes: true }), []);
  assert.deepEqual([rig.counts.deleted, rig.counts.replaced], [4, 1]);
});
