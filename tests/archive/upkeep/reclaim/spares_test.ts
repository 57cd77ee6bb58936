/** Damaged segments of the catalog. */

import assert from "node:assert/strict";
import { agentOf } from "../../../../archive/agent.ts";
import { verify } from "../../../../archive/upkeep/verify/verify.ts";
import { verifyDue } from "../../../../archive/upkeep/verify/scrub.ts";
import { KEEP, textsOf, Yard } from "./yard.ts";

async function begin(): Promise<[Yard, segment: string, hadX: number]> {
  const y = await Yard.begin(["a", "b"]);
  await y.pack("x");
  const hadX = y.now;
  y.move("x", "moved");
  await y.pack("y");
  return [y, y.keys("catalog/segments/")[0], hadX];
}

async function verified(y: Yard, dryRun = false): Promise<string> {
  const results: string[] = [];
  await verify(await y.open(), { dryRun }, (f) => f.pack === "catalog" && results.push(f.result));
  return results.join();
}

Deno.test("a segment that another target has is copied by verify, reclaim and the agent", async () => {
  const [start, segment, hadX] = await begin();
  const repairs = [
    async (y: Yard) => assert.equal(await verified(y), "repaired,good"),
    (y: Yard) => y.reclaim(),
    async (y: Yard) => verifyDue(agentOf(await y.open())),
  ];
  for (const repair of repairs) {
    const y = start.fork();
    for (const key of [segment, segment.replace(/zst$/, "1.zst")]) {
      y.places.a.spoil(key);
      const had = y.everything();
      assert.equal(await verified(y, true), "bad,good");
      assert.deepEqual([y.everything(), y.log.filter((line) => /anew/.test(line))], [had, []]);
      await (await y.open()).home.set("verify.catalog", y.now - y.policy.verify.everyMs);
      await repair(y);
      assert.equal(await verified(y), "good,good");
    }
    assert.deepEqual(await y.textsAt(hadX, ["a"]), textsOf("x"));
    await y.days(KEEP + 1);
    assert.deepEqual(y.keys(segment.replace(/zst$/, "")), []);
  }
});

Deno.test("a segment that no target has is bad until it expires", async () => {
  const [y, segment] = await begin(), { catalog } = y.policy;
  for (const place of Object.values(y.places)) place.spoil(segment);
  await y.assertRefused(/a repair has failed; .*--give-up-points/);
  assert.deepEqual([await verified(y), await verified(y)], ["bad,bad", "bad,bad"]);
  y.now += 2000;
  y.set({ catalog: { ...catalog, keepMs: 1000 } });
  await y.reclaim({ shortensKeep: true });
  y.set({ catalog });
  assert.equal(await verified(y), "good,good");
  assert.deepEqual(Object.keys(await y.textsAt()).sort(), ["moved", "y"]);
});
