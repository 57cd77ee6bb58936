/** Nothing is written where a reset or another host has left the tape. */

import assert from "node:assert/strict";
import { sourceOf } from "../../../../../archive/base/target.ts";
import type { TapeTarget } from "../../../../../archive/stored/targets/tape/target.ts";
import { assertReads, LARGE } from "../suite.ts";
import { TapeSite } from "./site.ts";
import { KERNELS } from "./st.ts";

/** Three records. */
const PACK = LARGE.subarray(0, 600_000);

async function withPack(): Promise<TapeSite> {
  const site = new TapeSite({ cartridges: 1 });
  await site.admin((admin) => admin.label([], false));
  using target = site.target();
  await target.store("packs/old", sourceOf(PACK));
  return site;
}

Deno.test("tape: the model's st erases a tape by closing after a reset, before Linux 6.6", async () => {
  for (const kernel of KERNELS) {
    await using site = await withPack();
    await site.endAll();
    const { library } = site, [drive] = library.drives, cartridge = library.get("A01");
    const call = library.devices[0].callsOf(() => {}, new Set());
    library.kernel = kernel;
    drive.insert(cartridge);
    await call("openat", []);
    drive.at = cartridge.items.length;
    await call("write", [3, PACK]);
    drive.reset();
    await call("write", [3, PACK]);
    await call("close", [3]);
    assert.equal(cartridge.items.length, kernel === "before 6.6" ? 1 : 6);
  }
});

Deno.test("tape: a reset during a write erases nothing, even if the process is killed", async () => {
  for (const kernel of KERNELS) {
    for (const isKilled of [false, true]) {
      await using site = await withPack();
      const { library } = site, [drive] = library.drives;
      let writes = 0;
      const step = (what: string) => {
        if (writes === 2 && isKilled) env.kill();
        if (what === "tape: write" && ++writes === 2) drive.reset();
      };
      const env = site.env({ step });
      library.kernel = kernel;
      await (env.targets.get("lto") as TapeTarget).store("packs/a", sourceOf(PACK)).catch(() => {});
      await site.endAll();
      const target = site.target();
      await target.store("packs/b", sourceOf(PACK));
      for (const key of ["packs/old", "packs/b"]) await assertReads(target, key, PACK);
      assert.deepEqual([writes >= 2, library.sum("overwrites")], [true, 0]);
    }
  }
});

Deno.test("tape: another host's rewind is kept out by a reservation, or else noticed", async () => {
  for (const unknown of [[], ["reserve"], ["reserve", "position"]]) {
    await using site = await withPack();
    await site.endAll();
    const { library } = site, [drive] = library.drives, batch = site.target().beginBatch();
    const add = (key: string) => batch.add(key, sourceOf(PACK), () => Promise.resolve());
    [drive.unknown, drive.isReserved] = [unknown, false];
    // Only the reservation helps between two records.
    if (unknown.length === 0) {
      site.step = (what) => void (what === "tape: write" && drive.rewindForAnotherHost());
    }
    await add("packs/a");
    drive.rewindForAnotherHost();
    await add("packs/b").catch(() => {});
    await batch.finish();
    await site.sleep(10 * 60_000);
    assert.deepEqual([library.sum("overwrites"), drive.isReserved], [0, false]);
  }
});
