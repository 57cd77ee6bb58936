/** The flags of Versity's S3 gateway, on the model. */

import assert from "node:assert/strict";
import { SAM_FLAGS } from "../../../../archive/stored/state/sam_flags.ts";
import { Rig } from "../../agent/rig.ts";
import { Cluster } from "./cluster.ts";

function flagged(rig: Rig, path: string) {
  const file = rig.file(path);
  return {
    ...file,
    flags: () => rig.disk.get(file.ino).xattrs.get(SAM_FLAGS),
    set: (value: string) => void rig.disk.edit(file.ino).xattrs.set(SAM_FLAGS, value),
  };
}

Deno.test("1 is cleared when the file is staged, or replaced by 2; other bits stay", async () => {
  const rig = await Rig.make(["a"], { samFlags: true }), lost = flagged(rig, "lost");
  await rig.release({ wait: true });
  rig.places.a.objects.delete(rig.places.a.packs()[0]);
  const [early, late, odd] = ["early", "late", "odd"].map((name) => flagged(rig, name));
  await rig.release({ wait: true });
  const online = flagged(rig, "online");
  early.set("1");
  await using cluster = new Cluster(rig);
  await cluster.start("x");
  late.set("9223372036854775819");
  lost.set("9");
  online.set("1");
  odd.set("1x");
  await rig.sleep(3000);
  const flags = [early, late, lost, online, odd].map((file) => file.flags());
  assert.deepEqual(flags, ["0", "9223372036854775816", "10", "0", "1x"]);
  for (const file of [early, late]) file.reads();
  assert.ok(odd.isOffline());
});

Deno.test("a request outlasts a target that is away, and a keeper killed at any step", async () => {
  for (let at = 0; at < 60; at += 3) {
    const rig = await Rig.make(["a"], { samFlags: true }), f = flagged(rig, "f");
    await rig.release({ wait: true });
    await using cluster = new Cluster(rig);
    rig.leastSleepMs = 500;
    const x = await cluster.start("x");
    let left = at, hasSeen = false;
    x.step = (what) => {
      hasSeen ||= what.startsWith("a: read packs");
      if (hasSeen && left-- === 0) x.env.kill();
    };
    rig.places.a.fault = "away";
    f.set("1");
    await cluster.until(() => !x.isKeeper);
    assert.equal(f.flags(), "1");
    rig.places.a.fault = null;
    await cluster.start("y");
    await cluster.until(() => f.flags() === "0", 60_000);
    f.reads();
  }
});

Deno.test("4 forbids copies until it is cleared; without the option no flag counts", async () => {
  const rig = await Rig.make(["a"], { samFlags: true }), f = flagged(rig, "f");
  f.set("4");
  await rig.once();
  assert.equal(f.stamp(), null);
  f.set("0");
  await rig.once();
  assert.notEqual(f.stamp(), null);
  rig.set({ samFlags: false });
  const g = flagged(rig, "g");
  g.set("5");
  await rig.release({ wait: true });
  await rig.whileRunning(() => rig.sleep(5000));
  assert.deepEqual([g.isOffline(), g.flags()], [true, "5"]);
});
