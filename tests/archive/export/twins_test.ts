/** Names that are one name on exFAT, which ignores case. */

import assert from "node:assert/strict";
import { testUnless, whyNoLoops } from "../../helpers/needs.ts";
import { ensurePackages } from "../../setup.ts";
import { Scene } from "../restore/scene.ts";
import { Place } from "./place.ts";

const TWINS = [["Top", "top"], ["d/ÄB.csv", "d/äb.csv"], ["Dir/x", "dir/y"], ["d/mIx", "d/MiX"]];

testUnless(whyNoLoops(), "export: each run names one of two names that collide", async () => {
  ensurePackages(["exfat", "mkexfat"]);
  using place = new Place();
  using mounted = new DisposableStack();
  const s = await Scene.begin();
  // Twins agree in size and mtime, by which a second run knows what it has exported.
  for (const path of [...TWINS.flat(), "d/Single"]) s.put(path, path);
  await s.run();
  place.sh(`truncate -s 8M disk; mkfs.exfat disk; mkdir usb; loop=$(losetup -f --show disk)
    trap 'losetup -d $loop' EXIT; mount.exfat-fuse $loop usb`);
  mounted.defer(() => place.sh("umount -l usb"));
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
