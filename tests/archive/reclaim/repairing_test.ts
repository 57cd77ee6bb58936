/** The keeper's jobs and the commands all repair packs, also at the same time. */

import assert from "node:assert/strict";
import { copyFiles, releaseFiles } from "../../../archive/agent/commands.ts";
import { Copies } from "../../../archive/copies/copies.ts";
import { agentOf } from "../../../archive/copies/destinations.ts";
import { initArchive } from "../../../archive/state/ownership.ts";
import { mendIncomplete, queueWeakPacks } from "../../../archive/verify/mend.ts";
import type { Step } from "../model/volume.ts";
import { before, Yard } from "./yard.ts";

/** Each leaves the target `b` without a good copy of the packs. */
const LOSSES: Record<string, (y: Yard, packs: string[]) => Promise<void>> = {
  async "a replaced target"(y) {
    y.drop("", "b");
    await queueWeakPacks(agentOf(await initArchive(y.env(), "b")));
  },
  async "bad copies"(y, packs) {
    const copies = await Copies.of(await y.open());
    for (const id of packs) {
      const record = (await copies.records.get(id))!, copy = copies.on("b", record)!;
      await copies.records.setCopy(record, copies.ids.get("b")!, { ...copy, state: "bad" });
    }
  },
};

const repair = async (y: Yard, step?: Step) =>
  await mendIncomplete(agentOf(await y.open(step && { step })));

for (const [loss, lose] of Object.entries(LOSSES)) {
  Deno.test(`two repairs of ${loss} store each pack once, wherever one overtakes the other`, async () => {
    for (let nth = 1, isOvertaken = true; isOvertaken; nth++) {
      const y = await Yard.begin(["a", "b"]);
      y.use("a", "b");
      const packs = [await y.pack("f"), await y.pack("g"), await y.pack("h")];
      await lose(y, packs);
      const had = y.places.b.packs().length, steps: string[] = [];
      isOvertaken = false;
      const overtake = before(/^[ab]: \w+ packs/, async () => {
        isOvertaken = true;
        await repair(y);
        steps.length = 0;
      }, nth);
      await repair(y, (what) => (steps.push(what), overtake(what)));
      assert.equal(y.places.b.packs().length, had + packs.length, `at request ${nth}`);
      const copies = await Copies.of(await y.open());
      for (const id of packs) {
        assert.deepEqual(copies.verifiedOn(await copies.records.get(id)), ["a", "b"]);
      }
      const fetched = steps.filter((what) => what.startsWith("a: read packs"));
      if (isOvertaken) assert.ok(new Set(fetched).size <= 1, `at request ${nth}: ${fetched}`);
      else assert.ok(nth > 3 * packs.length && fetched.length >= packs.length);
    }
  });
}

Deno.test("a copy that a dead repair has left is stored again under its key, and locked anew", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.use("a", "b");
  await LOSSES["a replaced target"](y, [await y.pack("f")]);
  const [key] = y.places.a.packs(), steps: string[] = [], extended: unknown[] = [];
  y.places.b.objects.set(key, y.places.a.objects.get(key)!);
  const agent = agentOf(await y.open({ step: (what) => void steps.push(what) }));
  async function* objects(key: string) {
    yield { extend: (until: number) => extended.push([key, until]) };
  }
  Object.assign(agent.targets.get("b")!, { locks: { lockMs: 1000, objects } });
  await mendIncomplete(agent);
  assert.deepEqual(y.places.b.packs(), [key]);
  assert.ok(steps.includes(`b: store ${key}`));
  assert.deepEqual(extended, [[key, y.now + 1000]]);
});

for (const [name, command] of Object.entries({ copy: copyFiles, release: releaseFiles })) {
  Deno.test(`${name} repairs the packs of its files, and leaves the others to the agent`, async () => {
    const y = await Yard.begin(["a", "b"]);
    y.use("a", "b");
    const packs = [await y.pack("f"), await y.pack("g"), await y.pack("h")];
    await LOSSES["a replaced target"](y, packs);
    const told: string[] = [], roots = [y.disk.tree().get("g")!.ino];
    await command(await y.open(), roots, { wait: true, dryRun: false }, (o) => told.push(o.result));
    assert.deepEqual(told, [name === "copy" ? "already" : "done"]);
    assert.deepEqual(packs.map((pack) => y.has(pack, "b")), [false, true, false]);
    await repair(y);
    assert.deepEqual(packs.map((pack) => y.has(pack, "b")), [true, true, true]);
  });
}
