/** Reclaiming on a target that stores nothing more. */

import assert from "node:assert/strict";
import { EIO } from "../../../../format/errno.ts";
import { errnoError } from "../../../../fs/io/errors.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { reclaim, reclaimIfDue } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { packTag } from "../../../../archive/stored/state/stamp.ts";
import { GRACE, KEEP, textsOf, Yard } from "./yard.ts";

Deno.test("a dead pack leaves a target that takes neither a base nor a point", async () => {
  for (const names of [["a"], ["a", "b"]]) {
    const y = await Yard.begin(names), pack = await y.pack("x"), hadX = y.now;
    await y.pack("y");
    y.remove("x");
    await y.run();
    await y.reclaim();
    y.now += KEEP * DAY_MS;
    y.places.a.fault = "full";
    await y.reclaim({ trustsClock: true });
    assert.match(y.alerts, /not merged: target a: it is full: a run after .* removes unused packs/);
    // The last point on the target still has it.
    y.remove("y");
    await y.days(GRACE);
    assert.match(y.alerts, /a did not store the restore point: unused packs were removed, so run/);
    assert.deepEqual(names.filter((name) => y.has(pack, name)), []);
    await y.days(1);
    assert.match(y.alerts, /no pack can go without that; if it is full, enlarge it/);
    y.places.a.fault = null;
    assert.deepEqual(await y.textsAt(undefined, ["a"]), textsOf("y"));
    const late = y.fork();
    late.lose();
    assert.deepEqual(await late.restore({ all: true, at: hadX }), ["damage x"]);
    await y.reclaim();
    assert.equal(y.alerts, "");
  }
});

Deno.test("the keeper's alert ends at its next look after the target has room again", async () => {
  for (const everyMs of [30 * DAY_MS, null]) {
    const [y] = await Yard.beforeRemoval();
    y.set({ reclaim: { ...y.policy.reclaim, everyMs: 30 * DAY_MS } });
    y.remove("y");
    y.places.a.fault = "full";
    const look = async () => {
      y.now += DAY_MS / 24;
      return (await reclaimIfDue(await y.open())).map(({ cause }) => cause.message).join("\n");
    };
    assert.match(await look(), /did not store the restore point/);
    assert.match(await look(), /did not store the restore point/);
    y.places.a.fault = null;
    y.set({ reclaim: { ...y.policy.reclaim, everyMs } });
    assert.doesNotMatch(await look(), /did not store the restore point/);
  }
});

Deno.test("what the point that was not taken would refer to stays", async () => {
  const [y, pack] = await Yard.beforeRemoval(), other = y.fork();
  await other.restore({ paths: ["x"] });
  // No search finds it.
  const xattrs = new Map(other.disk.tree().get("x")!.xattrs);
  assert.ok(xattrs.delete(packTag(pack)));
  y.disk.edit(y.put("z", "")).xattrs = xattrs;
  y.places.a.fault = "full";
  await y.days(GRACE + 1);
  assert.ok(y.has(pack));
});

Deno.test("without a point nothing goes while an inode cannot be read, and no repacked pack", async () => {
  const [y, pack] = await Yard.beforeRepacking();
  await y.reclaim();
  y.places.a.fault = "full";
  await y.days(GRACE + 1);
  assert.ok(y.has(pack));
  const archive = await y.open(), { volume } = archive, ino = y.put("new", "");
  const describe = async (inos: readonly number[]) =>
    (await volume.describe(inos)).map((info, i) => inos[i] === ino ? errnoError(EIO) : info);
  await assert.rejects(reclaim({ ...archive, volume: { ...volume, describe } }, {}), /fsck/);
});
