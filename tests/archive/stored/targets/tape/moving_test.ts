/** Whole targets are drained from and onto tape. */

import assert from "node:assert/strict";
import { drain } from "../../../../../archive/upkeep/reclaim/drain.ts";
import { rule } from "../../../model/site.ts";
import { loadsOf } from "./scenes.ts";
import { TapeSite } from "./site.ts";

for (const [from, to] of [["a", "lto"], ["lto", "a"], ["lto", "lto2"]]) {
  Deno.test(`tape: after a drain from ${from} to ${to}, that alone restores the volume`, async () => {
    await using site = await TapeSite.begin({ targets: [from, to], drives: 2 });
    const use = (name: string) =>
      site.set({ rules: [rule("", [name])], catalog: { ...site.policy.catalog, targets: [name] } });
    use(from);
    site.files(30, 400_000);
    site.file("empty", 0);
    const before = site.contents();
    assert.equal(await site.once(), "");
    await site.release();
    await site.endAll();

    const copied = await drain(await site.archive(), { target: from, to: [to], keep: true });
    assert.deepEqual(copied!.left, []);
    // Five packs a cartridge. Two targets take each other's drive when both change cartridges.
    assert.ok(Math.max(...loadsOf(site)) <= ([from, to].includes("a") ? 1 : 2));
    await site.endAll();
    use(to);
    assert.deepEqual((await drain(await site.archive(), { target: from }))!.left, []);

    await site.loseAll();
    delete site.places[from];
    if (to !== "a") await site.admin((admin) => admin.rebuild([]), { name: to });
    assert.deepEqual(await site.restoreAll(), []);
    await site.stage();
    assert.deepEqual(site.contents(), before);
  });
}
