/** Upgrades on the model: no target is left open to an agent that would misread the volume. */

import assert from "node:assert/strict";
import { readLabelling } from "../../../../archive/stored/catalog/documents.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { initArchive, requireOwned } from "../../../../archive/stored/state/ownership.ts";
import { currentStamp } from "../../../../archive/stored/state/stamp.ts";
import { upgrade } from "../../../../archive/stored/state/upgrade.ts";
import { BLOCK } from "../../model/disk.ts";
import { Yard } from "../../upkeep/reclaim/yard.ts";

const LARGE = "0123456789".repeat(5000);

async function inFormat(format: number): Promise<Yard> {
  const y = new Yard(["a", "b"]);
  y.set({ chunkBytes: 2 * BLOCK, packBytes: 8 * BLOCK });
  await initArchive(y.env(), undefined, format);
  y.put("old", LARGE);
  await y.run();
  await y.release();
  y.disk.commit();
  return y;
}

/** Of the volume, and then of each target. */
async function formats(y: Yard): Promise<number[]> {
  const { home, targets } = await y.open();
  const labels = await Promise.all(targets.values().map(readLabelling));
  return [await home.format(), ...labels.map(({ label }) => label!.format)];
}

async function getsChainedTables(y: Yard, name: string): Promise<boolean> {
  const ino = y.put(name, LARGE);
  await y.run();
  return currentStamp(y.disk.get(ino))!.pieces.every(({ table }) => table?.chained);
}

for (const old of [1, 2]) {
  Deno.test(`an upgrade from ${old} that is killed at any step leaves a working archive, and can be repeated`, async () => {
    const start = await inFormat(old), seen = new Set<string>();
    for (let nr = 0, wasKilled = true; wasKilled; nr++) {
      const y = start.fork();
      wasKilled = await y.interrupted(nr, async (env) => upgrade(await openArchive(env)));
      const left = await formats(y);
      seen.add(left.join(" "));
      assert.equal(await getsChainedTables(y, "between"), left[0] === 3);
      await upgrade(await y.open());
      assert.deepEqual(await formats(y), [3, 3, 3]);
      assert.ok(await getsChainedTables(y, "new"));
      await y.release();
      const all = { old: LARGE, between: LARGE, new: LARGE };
      assert.deepEqual([await y.textsAt(), await y.texts()], [all, all]);
    }
    assert.deepEqual([...seen], [`${old} ${old} ${old}`, `${old} 3 ${old}`, `${old} 3 3`, "3 3 3"]);
  });
}

Deno.test("an upgrade only adds labels, and none in a dry run or while a target is away", async () => {
  const y = await inFormat(1), had = new Set(y.everything());
  const added = () => [...new Set(y.everything()).symmetricDifference(had)];
  const planned = await upgrade(await y.open(), { dryRun: true });
  assert.deepEqual(planned, { from: 1, to: 3, labelled: ["a", "b"] });
  for (const [fault, why] of [["away", /it is away/], ["unmounted", /has no label/]] as const) {
    y.places.b.fault = fault;
    await assert.rejects(upgrade(await y.open()), why);
  }
  y.places.b.fault = null;
  assert.deepEqual([added(), await formats(y)], [[], [1, 1, 1]]);
  assert.deepEqual(await upgrade(await y.open()), planned);
  assert.deepEqual(await upgrade(await y.open()), { from: 3, to: 3, labelled: [] });
  assert.deepEqual(added().map((key) => /^. label/.test(key)), [true, true]);
});

Deno.test("a target that missed the upgrade gets nothing until it is repeated", async () => {
  const y = await inFormat(1), had = y.keys("", "b");
  await upgrade(await y.open({ targets: ["a"] }));
  await assert.rejects(requireOwned(await y.open(), "b"), /still in format 1: run .*upgrade/);
  y.put("new", LARGE);
  await y.run();
  assert.deepEqual(y.keys("", "b"), had);
  assert.deepEqual(await upgrade(await y.open()), { from: 3, to: 3, labelled: ["b"] });
  await y.run();
  assert.deepEqual(await y.textsAt(undefined, ["b"]), { old: LARGE, new: LARGE });
});

Deno.test("init changes no format, and a new volume or an old snapshot takes that of the targets", async () => {
  const y = await inFormat(1), snapshot = y.disk.snapshot();
  await assert.rejects(initArchive(y.env(), undefined, 2), /only `scoutfs archive upgrade`/);
  await initArchive(y.env());
  assert.deepEqual(await formats(y), [1, 1, 1]);

  const adoptedBy = async (y: Yard, disk = y.newDisk()) => {
    y.disk = disk;
    await y.restore();
    await adopt(y.env());
    return await formats(y);
  };
  assert.deepEqual(await adoptedBy(y.fork()), [1, 1, 1]);
  await upgrade(await y.open());
  assert.ok(await getsChainedTables(y, "new"));
  assert.deepEqual(await adoptedBy(y.fork()), [3, 3, 3]);
  assert.deepEqual(await adoptedBy(y, snapshot), [3, 3, 3]);
  assert.deepEqual(await y.texts(), { old: LARGE, new: LARGE });
});
