/** Names that are one name on exFAT, which ignores case. */

import assert from "node:assert/strict";
import { testUnless, whyNoLoops } from "../../../helpers/needs.ts";
import { ensurePackages } from "../../../setup.ts";
import { Scene } from "../restore/scene.ts";
import { Place } from "./place.ts";

const TWINS = [["Top", "top"], ["d/ÄB.csv", "d/äb.csv"], ["Dir/x", "dir/y"], ["d/mIx", "d/MiX"]];

function mountExfat(place: Place): Disposable {
  ensurePackages(["exfat", "mkexfat"]);
  place.sh(`truncate -s 8M disk; mkfs.exfat disk; mkdir usb; loop=$(losetup -f --show disk)
    trap 'losetup -d $loop' EXIT; mount.exfat-fuse $loop usb`);
  return { [Symbol.dispose]: () => void place.sh("umount -l usb") };
}

testUnless(whyNoLoops(), "export: each run names one of two names that collide", async () => {
  using place = new Place();
  using _usb = mountExfat(place);
  const s = await Scene.begin();
  // Twins agree in size and mtime, by which a second run knows what it has exported.
  for (const path of [...TWINS.flat(), "d/Single"]) s.put(path, path);
  await s.run();
  for (const run of [1, 2]) {
    await place.export(s.env(), "directory", { to: `${place.dir}/usb/out` });
    const files = place.files("usb/out");
    for (const path of files) assert.equal(place.sh('cat "usb/out/$1"', path), path);
    assert.ok(files.includes("d/Single"));
    for (const twins of TWINS) {
      const missing = twins.filter((path) => !files.includes(path));
      assert.equal(missing.length, 1, `${twins}`);
      const isNamed = place.said.some((line) =>
        line.startsWith(`${missing[0]}: `) && !/exported$/.test(line)
      );
      assert.ok(isNamed, `run ${run}: ${missing}: ${place.said.join("\n")}`);
    }
  }
});

testUnless(
  whyNoLoops(),
  "export: twins that two threads write do not replace each other",
  async () => {
    using place = new Place();
    using _usb = mountExfat(place);
    const s = await Scene.begin();
    // Each batch has the twins of the one before it.
    for (let i = 0; i < 1024; i++) s.put(`d/${i >> 8}${i & 128 ? "A" : "a"}${i & 127}`, `${i}`);
    await s.run();
    await place.export(s.env(), "directory", { to: `${place.dir}/usb/out` });
    assert.equal(place.sh("cd usb/out; sha256sum -c ../../sums | wc -l"), "512\n");
    assert.equal(place.said.filter((line) => /not exported: File exists/.test(line)).length, 512);
  },
);

testUnless(
  whyNoLoops(),
  "export: a repeat accepts files that cannot keep their modes",
  async () => {
    using place = new Place();
    using _usb = mountExfat(place);
    const s = await Scene.begin();
    s.put("d/f", "archived");
    await s.run();
    for (const _run of [1, 2]) {
      const problems = await place.export(s.env(), "directory", { to: `${place.dir}/usb/out` });
      assert.deepEqual(problems.filter((line) => line.startsWith("differs")), []);
      assert.equal(place.sh("cd usb/out; sha256sum -c ../../sums"), "d/f: OK\n");
    }
  },
);
