/** Repeats the import of a zip file whose files have the baselines of version 0.3. */

import assert from "node:assert/strict";
import { changeOne, describeOne } from "../../../../archive/stored/state/inodes.ts";
import { BASELINE, madeTag } from "../../../../archive/stored/state/origin.ts";
import { baselineAttribute, hashOf } from "../../../../archive/transfer/import/baseline.ts";
import { ImportRig } from "./rig.ts";

const PACK = "touch -h -d @1000000000 *; rm -f ../x.zip; zip -qy ../x.zip *";
const NAMES = ["small", "large", "empty", "link", "written"];

/** The volume's clock is `aheadMs` ahead of the zip file's. A user then rewrites one file. */
async function importAsOlder(rig: ImportRig, aheadMs: number): Promise<void> {
  rig.sh(`mkdir src; cd src; echo 1 | tee small written; seq 300000 >large; : >empty
    ln -s small link; ${PACK}`);
  rig.now = Date.now() + aheadMs;
  await rig.import("x.zip");
  await rig.once();
  const { volume } = await rig.archive();
  for (const name of NAMES) {
    const { ino, xattrs } = await describeOne(volume, rig.ino(`in/${name}`));
    const base = { ...JSON.parse(xattrs.get(BASELINE)!), revision: [hashOf(""), hashOf(name)] };
    // Of a zip file that 7-Zip wrote, version 0.3 took the rounded mtime.
    if (name === "written") base.contents = base.contents.replace("1000000000", "1000000002");
    await changeOne(volume, {
      ino,
      set: [baselineAttribute(base)],
      remove: [madeTag(base.import)],
    });
  }
  rig.disk.write(rig.ino("in/written"), 0, new TextEncoder().encode("mine"));
}

Deno.test("a repeat keeps what 0.3 unpacked from a zip file, and what a user rewrote", async () => {
  using rig = await ImportRig.begin();
  await importAsOlder(rig, 60_000);
  for (const _ of [1, 2]) {
    assert.deepEqual([await rig.import("x.zip"), rig.counts.imported], [[], 0]);
  }
  assert.equal(rig.text("in/written"), "mine");
});

Deno.test("a repeat brings in the members that 0.3 missed or got wrong", async () => {
  using rig = await ImportRig.begin();
  await importAsOlder(rig, 60_000);
  rig.sh(`cd src; sed -i 1s/1/2/ large; echo 3 >missed; ${PACK}`);
  assert.deepEqual(await rig.import("x.zip", { maxUnpacked: 3e6 }), []);
  assert.deepEqual([rig.counts.replaced, rig.text("in/large")[0], rig.text("in/missed")], [
    1,
    "2",
    "3\n",
  ]);
});

Deno.test("a rewritten file is a conflict if the zip file changed after 0.3 read it", async () => {
  using rig = await ImportRig.begin();
  await importAsOlder(rig, -60_000);
  rig.sh(`cd src; echo 2 >written; ${PACK}`);
  assert.match(`${await rig.import("x.zip")}`, /^in.written: it has changed both/);
});
