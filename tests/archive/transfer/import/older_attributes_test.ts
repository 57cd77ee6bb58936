/** Repeats imports whose files have the attributes that version 0.3 gave them. */

import assert from "node:assert/strict";
import { changeOne, describeOne } from "../../../../archive/stored/state/inodes.ts";
import { BASELINE, madeTag, overwrittenTag } from "../../../../archive/stored/state/origin.ts";
import { baselineAttribute, hashOf } from "../../../../archive/transfer/import/baseline.ts";
import { ImportRig } from "./rig.ts";

const PACK = "touch -h -d @1000000000 *; rm -f ../x.zip; zip -qy ../x.zip *";
const NAMES = ["small", "large", "empty", "link", "written"];

async function importAsOlder(rig: ImportRig): Promise<void> {
  rig.sh(`mkdir src; cd src; echo 1 | tee small written; seq 300000 >large; : >empty
    ln -s small link; ${PACK}`);
  await rig.import("x.zip");
  await rig.once();
  const { volume } = await rig.archive();
  for (const name of NAMES) {
    const { ino, xattrs } = await describeOne(volume, rig.ino(`in/${name}`));
    const base = { ...JSON.parse(xattrs.get(BASELINE)!), revision: [hashOf(""), hashOf(name)] };
    await changeOne(volume, {
      ino,
      set: [baselineAttribute(base)],
      remove: [madeTag(base.import)],
    });
  }
}

Deno.test("a repeat keeps what 0.3 unpacked from a zip file", async () => {
  using rig = await ImportRig.begin();
  await importAsOlder(rig);
  for (const _ of [1, 2]) {
    assert.deepEqual([await rig.import("x.zip"), rig.counts.imported], [[], 0]);
  }
});

Deno.test("a repeat brings in the members that 0.3 missed or got wrong", async () => {
  using rig = await ImportRig.begin();
  await importAsOlder(rig);
  rig.sh(`cd src; sed -i 1s/1/2/ large; echo 3 >missed; ${PACK}`);
  assert.deepEqual(await rig.import("x.zip", { maxUnpacked: 3e6 }), []);
  assert.deepEqual(
    [rig.counts.replaced, rig.text("in/large")[0], rig.text("in/missed")],
    [1, "2", "3\n"],
  );
});

const rewrite = (rig: ImportRig) =>
  rig.disk.write(rig.ino("in/written"), 0, new TextEncoder().encode("mine"));

Deno.test("a rewritten file is a conflict, however old the zip file is", async () => {
  using rig = await ImportRig.begin();
  rig.now = Date.now() + 60_000;
  await importAsOlder(rig);
  rewrite(rig);
  rig.sh(`cd src; echo 2 >written; ${PACK}`);
  assert.match(`${await rig.import("x.zip")}`, /^in.written: it has changed both/);
  assert.equal(rig.text("in/written"), "mine");
});

async function dropNewerTags(rig: ImportRig): Promise<void> {
  const { volume } = await rig.archive();
  const { ino, xattrs } = await describeOne(volume, rig.ino("in/written"));
  const nr = JSON.parse(xattrs.get(BASELINE)!).import;
  await changeOne(volume, { ino, remove: [madeTag(nr), overwrittenTag(nr)] });
}

const TWO_FILES = "mkdir src; echo 1 | tee src/other src/written; tar czf x.tgz -C src .";

Deno.test("after a repeat, the removal of an uncopied file of 0.3 keeps the source", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TWO_FILES);
  await rig.import("x.tgz");
  await dropNewerTags(rig);
  assert.deepEqual(await rig.import("x.tgz"), []);
  await (await rig.archive()).volume.remove({ parent: rig.ino("in"), name: "written" });
  await rig.once();
  assert.equal((await rig.status()).needs, "removed");
});

Deno.test("a repeat names a file that may have been overwritten before 0.3 copied it", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TWO_FILES);
  await rig.import("x.tgz");
  rewrite(rig);
  await rig.once();
  await dropNewerTags(rig);
  assert.deepEqual(await rig.import("x.tgz"), []);
  assert.match(`${rig.notes}`, /^in.written: it was changed in the volume perhaps before its copy/);
  await rig.once();
  assert.deepEqual((await rig.status()).imports[0].proof?.notChecked, ["overwritten"]);
});
