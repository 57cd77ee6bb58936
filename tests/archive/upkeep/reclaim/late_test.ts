/** What a keeper does after it stood still keeps no pack for too long, and cuts no file off. */

import assert from "node:assert/strict";
import { writePoint } from "../../../../archive/stored/points/point.ts";
import { copyFiles } from "../../../../archive/agent/commands.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { before, GRACE, KEEP, textOf, textsOf, Yard } from "./yard.ts";

Deno.test("a point that stood still between its walks brings no deleted file back", async () => {
  const y = await Yard.begin();
  await y.pack("y");
  y.put("x", textOf("x"));
  await y.copy();
  const pack = y.packOf("x");
  const meanwhile = () => y.run().then(() => y.remove("x")).then(() => y.days(KEEP - 1));
  await writePoint(await y.open({ step: before(/^committedSeq/, meanwhile, 2) }));
  assert.deepEqual(await y.textsAt(), textsOf("y"));
  await y.days(GRACE + 3);
  assert.ok(!y.has(pack));
});

Deno.test("a drained point that adds to a much earlier one holds up no merging", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.use("a");
  await y.pack("y");
  const pack = await y.pack("x");
  y.put("z", "");
  const meanwhile = () => y.run().then(() => y.remove("x")).then(() => y.days(KEEP - 1));
  // The next point adds to this one, across all that came meanwhile.
  await writePoint(await y.open({ step: before(/^a: store catalog\/segments/, meanwhile) }));
  y.remove("z");
  await y.run();
  y.use("b");
  assert.deepEqual((await drain(await y.open(), { target: "a" }))!.left, []);
  await y.days(GRACE + 3);
  assert.deepEqual([y.has(pack, "b"), await y.textsAt()], [false, textsOf("y")]);
});

const PIECE = /^set scoutfs\.hide\.archive\.\d/;

Deno.test("a file that is stamped late with an edition that is gone reads at once, and is mended", async () => {
  const [y] = await Yard.beforeRepacking();
  // The second edition goes too, and takes its tag along.
  await y.reclaim({}, before(PIECE, () => y.days(KEEP + GRACE)));
  assert.ok(!y.has(y.packOf("y")));
  assert.deepEqual(await y.fork().texts(), textsOf("y"));
  await y.reclaim();
  assert.ok(y.has(y.packOf("y")));
});

Deno.test("a file that two copiers stamp at once moves when its pack is repacked", async () => {
  const y = await Yard.begin();
  for (const name of ["x", "y"]) y.put(name, textOf(name));
  const archive = await y.open({ step: before(PIECE, () => y.run(), 2) });
  await copyFiles(archive, [1], { wait: false, dryRun: false }, () => {});
  const pack = y.packOf("y");
  y.remove("x");
  await y.days(KEEP + GRACE);
  assert.deepEqual([y.has(pack), y.has(y.packOf("y"))], [false, true]);
});

Deno.test("a copier that stood still leaves out the files that were copied meanwhile", async () => {
  const y = await Yard.begin(), names = [..."stuvwxyz"];
  y.set({ packBytes: 32 << 10 });
  for (const name of names) y.put(name, textOf(name));
  const meanwhile = () => y.run().then(() => y.days(1)), results: string[] = [];
  const archive = await y.open({ step: before(/^a: list labels/, meanwhile) });
  await copyFiles(archive, [1], { wait: false, dryRun: false }, ({ result }) => {
    results.push(result);
  });
  assert.deepEqual(results.sort(), [...Array(7).fill("already"), "done"]);
  assert.deepEqual([y.places.a.packs().length, await y.textsAt()], [9, textsOf(...names)]);
});
