/** A lost volume gets its pins and quotas back from the targets. */

import assert from "node:assert/strict";
import { listPins, pin, unpin } from "../../../../archive/service/requests/pins.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { readQuotas, setLimits } from "../../../../archive/stored/state/quotas.ts";
import { offlineBlocks } from "../../model/disk.ts";
import { Scene } from "./scene.ts";

const inoOf = ({ disk }: Scene, path: string) => disk.tree().get(path)!.ino;
const setPin = async (s: Scene, path: string, until: number | null = null) =>
  await pin(await s.open(), [inoOf(s, path)], { until, dryRun: false }, () => {});
const pinsOf = async (s: Scene) =>
  (await Array.fromAsync(listPins(await s.open(), null))).map((p) => `${p.path} ${p.until}`).sort();
const quotasOf = async (s: Scene) =>
  (await readQuotas(await s.open()))?.map(({ kind, id, limits }) => [kind, id, limits]) ?? [];

for (const isOlderMount of [false, true]) {
  Deno.test(`pins come back on a new volume only${isOlderMount ? ", made in steps" : ""}`, async () => {
    const s = await Scene.begin(), until = s.now + DAY_MS;
    for (const path of ["tree/f", "one", "was", "other"]) s.put(path, path);
    await s.run();
    await setPin(s, "tree");
    await setPin(s, "one", until);
    await setPin(s, "was");
    await s.run();
    await unpin(await s.open(), [inoOf(s, "was")], { recursive: false, dryRun: false }, () => {});
    s.move("tree", "moved");
    await s.run();
    const pins = ["moved null", `one ${until}`];
    assert.deepEqual(await s.restore({ paths: ["moved", "one"], to: "old" }), []);
    assert.deepEqual(await pinsOf(s), pins);

    s.lose();
    assert.deepEqual(
      await s.restore({ all: true }, s.env(isOlderMount ? { mount: s.olderMount } : {})),
      [],
    );
    assert.deepEqual(await pinsOf(s), pins);
    const isOnline = (path: string) => offlineBlocks(s.disk.tree().get(path)!) === 0;
    await s.run();
    assert.ok(!isOnline("one"), "a restore for practice has staged a pinned file");
    await adopt(s.env());
    await s.run();
    assert.deepEqual(["moved/f", "one", "was", "other"].map(isOnline), [true, true, false, false]);
  });
}

Deno.test("quotas come back as they were at the point", async () => {
  const s = await Scene.begin();
  s.put("f", "text");
  await setLimits(await s.open(), { kind: "user", id: "1000" }, { bytes: 5000 });
  await setLimits(await s.open(), { kind: "group", id: "7" }, { files: 3 });
  const [earlier, at] = [await quotasOf(s), await s.run()];
  await setLimits(await s.open(), { kind: "group", id: "7" }, { files: null });
  await setLimits(await s.open(), { kind: "user", id: "1000" }, { files: 9 });
  await s.run();
  for (const [request, quotas] of [[{}, await quotasOf(s)], [{ at }, earlier]] as const) {
    s.lose();
    assert.deepEqual(await s.restore({ all: true, ...request }), []);
    assert.deepEqual(await quotasOf(s), quotas);
  }
});
