/** Two processes that add the same copy to a pack store it once: a tape never gets the room back. */

import assert from "node:assert/strict";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { openMountedVolume } from "../../../../fs/live/mounted_volume.ts";
import { mountTest } from "../../../helpers/volume.ts";
import { rule } from "../../model/site.ts";
import type { Step } from "../../model/volume.ts";
import { TapeSite } from "../../stored/targets/tape/site.ts";
import { before, Yard } from "./yard.ts";

const COPY = { target: "a", to: ["b"], keep: true };

for (const kind of ["a directory", "tape", "cold storage"]) {
  Deno.test(`two processes store a pack once on ${kind}, wherever they meet`, async () => {
    for (
      const meeting of [/^a: read packs/, /^b: store packs/, /^set .*archive\.copy\.[0-9a-f]{16}/]
    ) {
      const y = await Yard.begin(["a", "b"]);
      Object.assign(y.places.b, { isTape: kind === "tape", isCold: kind === "cold storage" });
      y.use("a");
      await y.pack("x");
      let stores = 0, second: ReturnType<typeof drain> | undefined;
      const count: Step = (what) => void (stores += Number(what.startsWith("b: store packs")));
      const meet = before(meeting, async () => {
        second = drain(await y.open({ step: count }), COPY);
        await y.sleep(10_000);
      });
      const first = await drain(await y.open({ step: (what) => (count(what), meet(what)) }), COPY);
      assert.deepEqual([first!.left, (await second)!.left, stores], [[], [], 1], `${meeting}`);
    }
  });
}

Deno.test("a process that has stopped in its store holds up no other for ever", async () => {
  for (const isTape of [true, false]) {
    const y = await Yard.begin(["a", "b"]);
    y.places.b.isTape = isTape;
    y.use("a");
    await y.pack("x");
    let reasons = "";
    const step = before(/^b: store packs/, async () => {
      reasons = (await drain(await y.open(), COPY))!.left.map(({ reason }) => reason).join();
    });
    await drain(await y.open({ step }), COPY);
    assert.match(reasons, isTape ? /another process is storing/ : /^$/);
    assert.equal(y.places.b.packs().length, 1);
  }
});

Deno.test("a pack that another process has just put on a cartridge is read, and not written", async () => {
  await using site = await TapeSite.begin({ targets: ["a", "lto"] });
  site.set({ rules: [rule("", ["a"])] });
  site.file("f");
  await site.once();
  await site.endAll();
  const copy = async () => (await drain(await site.archive(), { ...COPY, to: ["lto"] }))!.left;
  site.before(/^a: read packs/, copy);
  assert.deepEqual(await copy(), []);
  assert.equal((await Array.fromAsync(site.target().list("packs/"))).length, 1);
});

mountTest("only one holder has a byte alone", {}, async (v) => {
  await v.mount();
  await v.sh("touch f");
  await using volume = await openMountedVolume(v.mnt);
  const ino = (await volume.lookup({ parent: 1, name: "f" }))!, byte = 2 ** 51;
  for (const _ of ["at first", "after it was given up"]) {
    await using first = await volume.lockByteAlone(ino, byte);
    await using second = await volume.lockByteAlone(ino, byte);
    await using other = await volume.lockByteAlone(ino, byte + 1);
    assert.deepEqual([first, second, other].map(Boolean), [true, false, true]);
  }
});
