/** The running agent reclaims and verifies by itself, and alerts where it must not remove. */

import assert from "node:assert/strict";
import { packStatus } from "../../../../archive/service/status/pack_status.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { trustClock } from "../../../../archive/stored/state/clock.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { reconcileAll } from "../../../../archive/upkeep/verify/reconcile.ts";
import { Rig } from "../../agent/rig.ts";
import { ModelPlace } from "../../model/target.ts";
import { reclaimIfDue } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { takeTerm } from "../../../../archive/stored/state/term.ts";
import { before, textsOf, Yard } from "./yard.ts";

Deno.test("the keeper alerts after a jump of the clock and on a damaged catalog, and goes on", async () => {
  const rig = await Rig.make(), { catalog, reclaim, verify } = rig.policy, { a } = rig.places;
  rig.set({
    catalog: { ...catalog, keepMs: 5000 },
    reclaim: { ...reclaim, everyMs: 2000, graceMs: 2000 },
    verify: { ...verify, everyMs: 2000 },
  });
  rig.file("f");
  await rig.once();
  rig.disk.remove(rig.disk.at("f"));
  const [segment] = a.objects.keys().filter((key) => key.startsWith("catalog/segments/"));
  const sound = a.objects.get(segment)!;
  const alertsWithin = (ms: number, subject: string, expected: RegExp) =>
    rig.whileRunning(async ({ alerts }) => {
      await rig.sleep(ms);
      assert.match(alerts.get(subject) ?? "", expected);
    });
  rig.now += 365 * DAY_MS;
  await alertsWithin(15_000, "clock", /the clock is 365 days after .* --trust-clock/);
  rig.now -= 365 * DAY_MS;
  a.spoil(segment);
  await alertsWithin(1000, "reclaiming", /the catalog cannot be read, so nothing is removed/);
  assert.equal(a.packs().length, 1);
  a.objects.set(segment, sound);
  rig.file("g");
  await rig.whileRunning(async ({ alerts, done }) => {
    await rig.sleep(60_000);
    assert.deepEqual([a.packs().length, [...alerts], done.verified.files > 0], [1, [], true]);
  });
});

Deno.test("after catalog.keep was shortened, neither keeper nor command reclaims unasked", async () => {
  const y = await Yard.begin(), term = await takeTerm(await y.open());
  const nextDay = async () => {
    y.now += DAY_MS;
    return (await reclaimIfDue(await y.open(), term)).map(({ cause }) => cause.message).join();
  };
  await y.pack("x");
  const hadX = await y.run();
  assert.equal(await nextDay(), "");
  y.remove("x");
  await y.pack("y");
  const { catalog, reclaim } = y.policy, shorter = { ...catalog, keepMs: 90 * 60_000 };
  y.set({ catalog: shorter, reclaim: { ...reclaim, everyMs: DAY_MS } });
  await y.reclaim({ dryRun: true, shortensKeep: true });
  const refusal = /catalog.keep was shortened.* reclaim --shorten-keep/;
  for (const _ of [1, 2]) {
    await y.assertRefused(refusal);
    await assert.rejects(y.plan(), refusal);
    assert.match(await nextDay(), refusal);
  }
  assert.deepEqual(await y.textsAt(hadX), textsOf("x"));
  y.set({ catalog });
  assert.equal(await nextDay(), "");
  y.set({ catalog: shorter });
  await y.assertRefused(refusal);
  assert.equal((await y.reclaim({ shortensKeep: true })).merge.length, 1);
  await y.reclaim();
  assert.equal(await nextDay(), "");
});

Deno.test("a keeper that never reclaims alerts too, until clock and catalog are right again", async () => {
  const rig = await Rig.make(), { a } = rig.places;
  rig.file("f");
  await rig.once();
  const [head] = a.objects.keys().filter((key) => key.startsWith("catalog/points/"));
  const sound = a.objects.get(head)!;
  a.spoil(head);
  rig.now += 365 * DAY_MS;
  await rig.whileRunning(async ({ alerts }) => {
    await rig.sleep(30_000);
    assert.match(alerts.get("clock")!, /the clock is 365 days after .* --trust-clock/);
    assert.match(
      alerts.get("old points on a")!,
      /0000000001 has a wrong checksum: a repair has failed/,
    );
    a.objects.set(head, sound);
    await trustClock(await rig.archive(), rig.now += DAY_MS);
    await rig.sleep(30_000);
    assert.deepEqual([...alerts], []);
  });
});

Deno.test("after a jump of a year either way the keeper alerts, and still copies and writes points", async () => {
  for (const days of [365, -365]) {
    const rig = await Rig.make(["a"], { settleMs: 10_000 }), { objects } = rig.places.a;
    await rig.once();
    const before = rig.file("before"), had = new Map(objects);
    rig.now += days * DAY_MS;
    const after = rig.file("after");
    await rig.whileRunning(async ({ alerts }) => {
      await rig.sleep(90_000);
      assert.deepEqual([...alerts.keys()], ["clock"]);
    });
    assert.ok(before.stamp() !== null && after.stamp() !== null);
    assert.ok(objects.has("catalog/points/0000000002"));
    for (const [key, bytes] of had) assert.equal(objects.get(key), bytes);
  }
});

Deno.test("a long repair that has made copies does not put off the next one", async () => {
  const rig = await Rig.make(["a", "b"]), { b } = rig.places;
  for (const name of ["f", "g"]) {
    rig.file(name);
    await rig.once();
  }
  const lose = async (key: string) => {
    b.objects.delete(key);
    await reconcileAll(agentOf(await rig.archive()));
  };
  const [first, second] = b.packs(), slow = before(/^b: store packs/, () => rig.sleep(200_000));
  await lose(second);
  await rig.whileRunning(async () => {
    await rig.sleep(100_000);
    // The running repair has passed it.
    await lose(first);
    await rig.sleep(130_000);
    assert.equal(b.packs().length, 2);
  }, slow);
});

Deno.test("a pack that was repaired on a target that is being replaced gets its copy all the same", async () => {
  const lacking = async (rig: Rig) => (await packStatus(await rig.archive())).endangered.files;
  const agents = [
    (rig: Rig) => rig.once(),
    (rig: Rig) => rig.whileRunning(() => rig.sleep(90_000)),
  ];
  for (const runAgent of agents) {
    const rig = await Rig.make(["a", "b"]), { b: old } = rig.places, next = new ModelPlace();
    rig.file("f");
    await rig.once();
    // The agent still has the earlier configuration, and the old place still answers.
    const repair = before(/./, async () => {
      rig.places.b = old;
      await rig.once();
      rig.places.b = next;
    });
    const step = async (what: string) => {
      if (await lacking(rig) > 0) await repair(what);
    };
    rig.places.b = next;
    await initArchive(rig.env({ step }), ["b"]);
    assert.equal(old.packs().length, 2);
    await runAgent(rig);
    assert.deepEqual([next.packs().length, await lacking(rig)], [1, 0]);
  }
});
