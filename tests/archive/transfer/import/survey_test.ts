/** A repeated import skips the directories that have not changed, and only those. */

import assert from "node:assert/strict";
import { DirectoryDigest } from "../../../../archive/stored/sources/directory_digest.ts";
import { E2BIG } from "../../../../format/errno.ts";
import { errnoError } from "../../../../fs/io/errors.ts";
import { openFile } from "../../../../fs/live/file.ts";
import { testUnless, whyNoTmpfs } from "../../../helpers/needs.ts";
import { ImportRig } from "./rig.ts";

/** A ctime that is younger than a tick of the kernel proves nothing. */
const SETTLE = "sleep 0.03";
const FILES = 40;
const TREE =
  `mkdir -p src/d/e src/l src/m src/many; cd src; for f in a d/f d/e/g l/x; do echo $f >$f; done
  ln l/x m/y; seq ${FILES} | split -l 1 - many/; touch -d 2020-01-01 a d/f d/e/g; ${SETTLE}`;
const DELETE = { deletes: true };

async function imported(options = {}, before = ":"): Promise<ImportRig> {
  const rig = await ImportRig.begin();
  rig.sh(`${before}; ${TREE}`);
  assert.deepEqual(await rig.import("src", options), []);
  await rig.once();
  return rig;
}

/** Of a repeat that finds nothing new. */
async function inodesRead(rig: ImportRig, options = {}): Promise<number> {
  let count = 0;
  rig.step = (what) => void (count += +(what === "describe"));
  assert.deepEqual(await rig.import("src", options), []);
  rig.step = () => {};
  const { imported, updated, deleted } = rig.counts;
  assert.equal(imported + updated + deleted, 0);
  return count;
}

Deno.test("the first repeat reads as many inodes for many files as for few, and counts all", async () => {
  using rig = await imported();
  const few = await inodesRead(rig, DELETE);
  assert.equal(rig.counts.present, rig.disk.tree().size);
  rig.sh(`seq ${FILES} | split -l 1 - src/many/more; rm src/many/aa; ${SETTLE}`);
  await rig.import("src", DELETE);
  assert.equal(await inodesRead(rig, DELETE), few);
  assert.equal(rig.counts.present, rig.disk.tree().size);
  assert.ok(await inodesRead(rig, { dropsChecksums: true }) > few + FILES);
});

const CHANGES: Record<string, string | ((rig: ImportRig) => unknown)> = {
  "an attribute": "setfattr -n user.x -v y d/e/g",
  "an ACL that leaves the mode": "setfacl -m u:9:r d/e/g",
  "a directory's attribute": "setfattr -n user.x -v y d/e",
  "a rewrite with the old size and mtime": "echo D/E/G >d/e/g; touch -d 2020-01-01 d/e/g",
  "such a rewrite with a chmod": "echo D/E/G >d/e/g; touch -d 2020-01-01 d/e/g; chmod 600 d/e/g",
  "such a rewrite with a new name": "echo D/E/G >d/e/g; touch -d 2020-01-01 d/e/g; ln d/e/g d/e/h",
  "a removal that leaves the mtime": "touch -r d/e ../t; rm d/e/g; touch -r ../t d/e",
  "a new path of a file with two names": "mv m n",
  "a removal in the volume": ({ disk }) => disk.remove(disk.at("in/d/e/g")),
  "one of a file's names in the volume": ({ disk }) => disk.remove(disk.at("in/m/y")),
};

Deno.test("no kind of change hides in a directory that was unchanged", async () => {
  for (const [name, change] of Object.entries(CHANGES)) {
    using rig = await imported();
    if (typeof change === "string") rig.sh(`cd src; ${change}; ${SETTLE}`);
    else change(rig);
    assert.deepEqual(await rig.import("src", DELETE), [], name);
    await rig.stage();
    assert.deepEqual(rig.listing(), rig.place.listing("src"), name);
  }
});

Deno.test("other options, a conflict and a removal during the import are not skipped", async () => {
  using rig = await imported({ excludes: ["g"] });
  const { disk } = rig;
  await rig.import();
  assert.ok(disk.tree().has("in/d/e/g"));
  rig.sh(`rm src/d/f; ${SETTLE}`);
  await rig.import();
  await rig.import("src", DELETE);
  assert.ok(!disk.tree().has("in/d/f"));
  disk.edit(rig.ino("in/many/aa")).uid = 7;
  rig.sh(`chmod 600 src/many/aa; ${SETTLE}`);
  for (const _ of [1, 2]) {
    assert.match(`${await rig.import()}`, /^in\/many\/aa: it has changed both/);
  }
  rig.sh(`echo new >src/d/e/new; ${SETTLE}`);
  rig.step = () => void (disk.tree().has("in/d/e/new") && disk.remove(disk.at("in/d/e/new")));
  await rig.import();
  rig.step = () => {};
  await rig.import();
  assert.ok(disk.tree().has("in/d/e/new"));
});

Deno.test("a sparse file with a new mode keeps its inode, unless its data has changed too", async () => {
  using rig = await imported({}, "mkdir src; echo x >src/s; truncate -s 1M src/s; echo y >>src/s");
  const ino = rig.ino("in/s");
  rig.sh("chmod 600 src/s");
  assert.deepEqual([await rig.import(), rig.ino("in/s")], [[], ino]);
  rig.sh(`${SETTLE}; touch -r src/s t; echo z | dd of=src/s bs=4096 seek=9 conv=notrunc
    touch -r t src/s; chmod 640 src/s`);
  assert.deepEqual([await rig.import(), rig.counts.replaced], [[], 1]);
});

testUnless(whyNoTmpfs(), "nothing is skipped where the ctime is not known to be kept", async () => {
  using rig = await imported({}, "mkdir src; mount -t ramfs none src");
  const count = await inodesRead(rig).finally(() => rig.sh("umount -l src"));
  assert.ok(count > FILES + 10);
});

Deno.test("there is no digest while a further change could get the same ctime", async () => {
  await using root = await openFile("/", { blocking: true });
  const stat = { ...await root.stat(), mode: 0o100644, isMountRoot: false };
  const hasDigest = (nsec: number, began: number) => {
    const digest = new DirectoryDigest({ ...stat, ctime: { sec: 1, nsec: 1 } }, began);
    digest.add("file", { ...stat, ctime: { sec: 100, nsec } });
    return digest.finish() !== null;
  };
  assert.deepEqual([99_000, 100_010, 100_030].map((ms) => hasDigest(1, ms)), [false, false, true]);
  assert.deepEqual([101_900, 102_100].map((ms) => hasDigest(0, ms)), [false, true]);
});

Deno.test("directories that have changed places bring their own files, whatever their times", async () => {
  // Files that are written within one tick of the kernel have one ctime.
  for (let tries = 1, areTwins = false; !areTwins; tries++) {
    assert.ok(tries < 100, "no two files got the same times");
    using rig = await imported({}, "mkdir -p src/p src/q; echo p >src/p/f; echo q >src/q/f");
    areTwins = new Set(rig.sh("stat -c '%y %z' src/[pq]/f").trim().split("\n")).size === 1;
    rig.sh(`cd src; mv p t; mv q p; mv t q; ${SETTLE}`);
    assert.deepEqual(await rig.import("src", DELETE), []);
    await rig.stage();
    assert.deepEqual(rig.listing(), rig.place.listing("src"));
  }
});

Deno.test("a source that returns to an earlier state is not skipped", async () => {
  using rig = await imported();
  rig.disk.edit(rig.ino("in/many/aa")).uid = 7;
  const { mode } = rig.disk.get(rig.ino("in/many/ab"));
  rig.sh(`mv src first; cp -a first src; chmod 600 src/many/aa; chmod 666 src/many/ab; ${SETTLE}`);
  assert.match(`${await rig.import()}`, /in\/many\/aa: it has changed both/);
  rig.sh("rm -r src; mv first src");
  await rig.import();
  assert.equal(rig.disk.get(rig.ino("in/many/ab")).mode, mode);
});

Deno.test("another source takes no file over that has other contents, or lacks its ACL", async () => {
  using rig = await imported();
  rig.sh(`cp -a src other; cd other; echo A >a; touch -r ../src/a a; setfacl -m u:9:0 d/f`);
  const told = `${await rig.import("other")}`;
  assert.match(told, /in\/a: exists with other contents/);
  assert.match(`${rig.notes}`, /in\/d\/f: exists with another ACL/);
  rig.sh("rm other/a other/d/e/g");
  await rig.import("other", DELETE);
  assert.deepEqual(["in/a", "in/d/e/g"].map((path) => rig.disk.tree().has(path)), [true, false]);
});

Deno.test("a refused attribute is told by each repeat, and leaves nothing more open", async () => {
  using rig = await ImportRig.begin();
  const refusing = () => {
    rig.step = (what) =>
      /^(make|set user.big)$/.test(what) ? Promise.reject(errnoError(E2BIG)) : undefined;
    return rig.import();
  };
  rig.sh(`${TREE}; setfattr -n user.big -v 1 a d; ${SETTLE}`);
  assert.equal((await refusing()).length, 2);
  await rig.once();
  rig.sh(`cd src; chmod 600 d/f; setfattr -n user.big -v 1 d/f; ${SETTLE}`);
  for (const _ of [1, 2]) assert.equal((await refusing()).length, 3);
  const modes = ["in/a", "in/d", "in/d/f"].map((path) => rig.disk.get(rig.ino(path)).mode & 0o77);
  assert.deepEqual(modes, [0, 0, 0]);
  rig.step = () => {};
  assert.deepEqual(await rig.import(), []);
  await rig.stage();
  assert.deepEqual(rig.listing(), rig.place.listing("src"));
});
