/** The running agent reclaims and verifies by itself, and alerts where it must not remove. */

import assert from "node:assert/strict";
import { DAY_MS } from "../../../archive/policy/units.ts";
import { Rig } from "../agent/rig.ts";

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
  const alertsWithin = (ms: number, expected: RegExp) =>
    rig.whileRunning(async ({ alerts }) => {
      await rig.sleep(ms);
      assert.match(alerts.get("reclaiming") ?? "", expected);
    });
  rig.now += 365 * DAY_MS;
  await alertsWithin(15_000, /the clock is 365 days after .* --trust-clock/);
  rig.now -= 365 * DAY_MS;
  a.spoil(segment);
  await alertsWithin(1000, /the catalog cannot be read, so nothing is removed/);
  assert.equal(a.packs().length, 1);
  a.objects.set(segment, sound);
  rig.file("g");
  await rig.whileRunning(async ({ alerts, done }) => {
    await rig.sleep(60_000);
    assert.deepEqual([a.packs().length, [...alerts], done.verified.files > 0], [1, [], true]);
  });
});
