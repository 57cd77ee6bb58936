/**
 * Losses strike a real site, and an administrator types only what she is told. `SCOUTFS_LONG=1` tries each
 * loss and every pair of them, and `SCOUTFS_LOSSES="volume+a fsck"` those that it names.
 */

import assert from "node:assert/strict";
import { startLauncher } from "../../../archive/stored/targets/launcher.ts";
import { sampleOr } from "../../helpers/long.ts";
import { mountTest } from "../../helpers/volume.ts";
import { loseAndRecover, TABLE } from "./administrator.ts";
import { LOSSES, type LossName, Site } from "./site.ts";

const NAMES = Object.keys(LOSSES);
const WORST_DAY = "volume+a+b+key+configuration";
const PAIRS = NAMES.flatMap((first, i) => NAMES.slice(i + 1).map((other) => `${first}+${other}`));
const CASES = Deno.env.get("SCOUTFS_LOSSES")?.split(" ") ??
  sampleOr([WORST_DAY, "snapshot+b"], [WORST_DAY, ...NAMES, ...PAIRS]);

Deno.test("each row of the recovery page's table is among the losses", () => {
  const rows = Object.values(LOSSES).map(({ row }) =>
    TABLE.find(({ what }) => what.startsWith(row))
  );
  assert.deepEqual(new Set(rows), new Set(TABLE));
});

// The agents run in this process, whose launcher outlasts them. Start it before the volume's
// variables are set, or it would count as a process of the volume that never ends.
startLauncher();

const which = sampleOr("a fixed sample of losses", "each loss, and every pair");
mountTest(`the messages lead out of ${which}`, { dataBytes: 64 << 20 }, async (volume) => {
  const site = new Site(volume), failed: string[] = [];
  await site.prepare();
  for (const losses of CASES) {
    await loseAndRecover(site, losses.split("+") as LossName[]).then(
      () => console.log(`recovered from ${losses}`),
      (e) => {
        failed.push(losses);
        console.log(`${e}`);
      },
    );
  }
  assert.deepEqual(failed, []);
});
