/** A target that the new volume did not know at first has a history that no restore has read. */

import assert from "node:assert/strict";
import { S_IFLNK } from "../../../../format/linux.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { GRACE, KEEP, Yard } from "../../upkeep/reclaim/yard.ts";

/** `b` alone has the old volume's last changes. The new one has run on `a`, and deleted a file. */
async function forgotten(catalog = ["a", "b"]) {
  const y = await Yard.begin(["a", "b"]), { a, b } = y.places;
  y.set({ catalog: { ...y.policy.catalog, targets: catalog } });
  for (const name of ["old", "changed", "deleted"]) y.put(name, name);
  await y.run();
  const { policy } = y;
  a.fault = "away";
  y.put("d/thesis", "precious");
  y.edit("d").uid = 7;
  y.disk.create(y.disk.at("link"), { mode: S_IFLNK | 0o777, target: "d" });
  const lost = `lost+found/#${y.put("changed", "later")}/changed`;
  await y.run();
  a.fault = null;
  const forget = () => {
    delete y.places.b;
    y.use("a");
  };
  const remember = () => {
    y.places.b = b;
    y.policy = policy;
  };
  y.lose();
  forget();
  assert.deepEqual(await y.restore(), []);
  await adopt(y.env());
  await y.run();
  y.remove("deleted");
  await y.run();
  remember();
  const all = { changed: "later", "d/thesis": "precious", old: "old" };
  return { y, all, lost, forget, remember };
}

for (const catalog of [["a", "b"], ["a"]]) {
  Deno.test(`what only a late target has comes back once; catalog on ${catalog}`, async () => {
    const { y, all, lost } = await forgotten(catalog);
    assert.deepEqual(await y.restore({ paths: ["changed"] }), ["differs changed"]);
    await y.run();
    assert.ok((await adopt(y.env())).needsRestore);
    await y.run();
    const other = y.fork();
    other.lose();
    assert.deepEqual([await y.restore(), await y.texts()], [[], all]);
    // A further volume has no journal to tell it that nobody has touched the stale file.
    assert.deepEqual(await other.restore(), ["differs changed"]);
    assert.deepEqual(await other.texts(), { ...all, changed: "changed", [lost]: "later" });
    if (catalog.includes("b")) {
      assert.deepEqual([y.edit("d").uid, y.edit("link").target], [7, "d"]);
    }
    await y.run();
    y.remove("d/thesis");
    await y.run();
    assert.deepEqual(await y.restore(), []);
    await y.days(KEEP + GRACE + 2);
    const { "d/thesis": _, ...left } = all;
    assert.deepEqual(await y.textsAt(), left);
  });
}

Deno.test("a late target's history stays until a restore has read that very target", async () => {
  const { y, all, forget, remember } = await forgotten();
  await adopt(y.env());
  forget();
  assert.deepEqual(await y.restore(), []);
  await y.run();
  remember();
  await y.assertRefused(/restore --all/);
  y.use("a");
  await assert.rejects(drain(await y.open(), { target: "b", to: ["a"] }), /restore --all/);
  await y.run();
  assert.deepEqual(await y.restore(), []);
  assert.deepEqual(await y.texts(), all);
  await y.reclaim();
});
