/** A source is known by what it holds, and not by its path. */

import assert from "node:assert/strict";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { ImportRig } from "./rig.ts";

const FILL = "mkdir src; for f in one two three; do echo $f >src/$f; done";

const STRANGERS = {
  "an empty mount point": "mkdir src",
  "another disk": "mkdir src; echo other >src/other",
  "a copy without the file that was left out": "cp -a away src; rm src/two",
};

for (const [stranger, make] of Object.entries(STRANGERS)) {
  Deno.test(`${stranger} does not let the source go that had its path`, async () => {
    using rig = await ImportRig.begin();
    rig.sh(FILL);
    rig.file("in/two");
    assert.equal((await rig.import()).length, 1);
    await rig.once();
    rig.disk.remove(rig.disk.at("in/two"));
    rig.sh(`mv src away; ${make}`);
    assert.deepEqual(await rig.import(), []);
    assert.match(rig.notes.join(), /counts as another source/);
    await rig.import();
    await rig.once();
    assert.deepEqual((await rig.status()).needs.split(", ").sort(), ["other_import", "problems"]);
    rig.sh("rm -r src; mv away src");
    assert.deepEqual([await rig.import(), rig.notes, rig.counts.imported], [[], [], 1]);
    await rig.once();
    const needs = (await rig.needsAfterRepeat()).split(", ").sort();
    assert.deepEqual(needs, ["can go", make === "mkdir src" ? "empty" : "can go"]);
  });
}

Deno.test("files that wait for a source are still read from it after an import of its mount point", async () => {
  using rig = await ImportRig.begin();
  rig.sh(FILL);
  await rig.import();
  rig.sh("mv src away; mkdir src");
  await rig.import();
  rig.sh("rmdir src; mv away src");
  assert.equal(await rig.once(), "");
  assert.deepEqual((await rig.needsAfterRepeat()).split(", ").sort(), ["can go", "empty"]);
});

Deno.test("a source that comes back with other inode numbers is the same source", async () => {
  using rig = await ImportRig.begin();
  rig.sh(FILL);
  await rig.import();
  rig.sh("mv src away; cp -a away src");
  assert.deepEqual([await rig.import(), rig.notes, rig.counts.replaced], [[], [], 3]);
  assert.equal(await rig.once(), "");
  assert.equal(await rig.needsAfterRepeat(), "can go");
});

Deno.test("a snapshot from before the copies reads its files after their source has gone", async () => {
  using rig = await ImportRig.begin();
  rig.sh(FILL);
  await rig.import();
  const snapshot = rig.disk.snapshot(), { ino, data } = rig.known("two");
  await rig.once();
  assert.equal(await rig.needsAfterRepeat(), "can go");
  rig.sh("rm -r src");
  rig.disk = snapshot;
  assert.equal((await restore(rig.env(), { all: true }, () => {})).problems, 0);
  await adopt(rig.env());
  await rig.stage();
  assert.deepEqual(rig.disk.read(ino), data);
});
