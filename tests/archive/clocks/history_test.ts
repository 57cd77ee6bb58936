/** What is listed and restored after the clock was wrong for a while, and was corrected. */

import assert from "node:assert/strict";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import { deletedPaths } from "../../../archive/service/query/missing.ts";
import { versionsOf } from "../../../archive/transfer/history/versions.ts";
import { Yard } from "../upkeep/reclaim/yard.ts";
import { HOUR_MS, STEPS, whileWrong } from "./steps.ts";

function save(y: Yard, text: string): void {
  if (y.disk.tree().has("f")) y.remove("f");
  y.put("f", text);
}

for (const [name, step] of STEPS) {
  Deno.test(`versions are listed in the order of their writing: ${name}`, async () => {
    const y = await Yard.begin();
    const saveTwo = async (recorded: string, onlyCopied: string) => {
      save(y, recorded);
      await y.run();
      save(y, onlyCopied);
      await y.copy();
    };
    await saveTwo("1", "22");
    await whileWrong(y, step, () => saveTwo("333", "4444"));
    await saveTwo("55555", "666666");
    assert.deepEqual((await versionsOf(y.env(), "f")).map(({ size }) => size), [1, 2, 3, 4, 5, 6]);
  });

  Deno.test(`a time after the correction gives the last state of an idle volume: ${name}`, async () => {
    const y = await Yard.begin();
    save(y, "before");
    await y.run();
    await whileWrong(y, step, () => (save(y, "during"), y.run()));
    assert.deepEqual(await y.textsAt(await y.run()), { f: "during" });
    const points = y.keys("catalog/points/");
    await y.run();
    assert.deepEqual(y.keys("catalog/points/"), points);
  });

  Deno.test(`a later time does not give a state from before the correction: ${name}`, async () => {
    const y = await Yard.begin();
    await y.run();
    await whileWrong(y, step, () => (save(y, "during"), y.run()));
    save(y, "after");
    await y.run();
    y.now += 3 * HOUR_MS;
    assert.deepEqual(await y.textsAt(await y.run()), { f: "after" });
  });

  Deno.test(`only the files deleted since a time are listed as that: ${name}`, async () => {
    const y = await Yard.begin();
    await y.pack("a", "b", "c", "d");
    const remove = (path: string) => (y.remove(path), y.run()), hadAll = await y.run();
    await whileWrong(y, step, () => remove("a"));
    await remove("b");
    y.now += DAY_MS;
    const hadC = await y.run();
    await remove("c");
    const since = async (time: number) =>
      [...(await deletedPaths(await y.open(), [""], time)).keys()].join();
    assert.deepEqual([await since(hadAll), await since(hadC)], ["a,b,c", "c"]);
  });
}
