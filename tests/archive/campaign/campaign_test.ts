/** A short campaign, and what keeps it honest. */

import assert from "node:assert/strict";
import { Installation, THIS_CHECKOUT } from "../../helpers/installation.ts";
import { testUnless } from "../../helpers/needs.ts";
import { whyNoMounts } from "../../helpers/volume.ts";
import { importsOf } from "../../house/imports.ts";
import { sampleOr } from "../../helpers/long.ts";
import { runCampaign } from "./campaign.ts";
import { planted, PLANTED_FAULTS } from "./planted_faults.ts";

testUnless(whyNoMounts(), "a short campaign finds nothing wrong", async () => {
  await using site = new Installation();
  assert.ok(await runCampaign(site, { seed: 1, seconds: sampleOr(30, 60) }) > 0);
});

Deno.test("the campaign imports nothing of the program", () => {
  const files = new Set(["tests/archive/campaign/main.ts"]);
  for (const file of files) {
    assert.match(file, /^tests\//);
    for (const next of importsOf(file, Deno.readTextFileSync(THIS_CHECKOUT + file))) {
      files.add(next);
    }
  }
  assert.ok(files.has("tests/helpers/tree_listing.ts"));
});

Deno.test("the faults that the campaign must find can still be planted", () => {
  for (const fault of Object.values(PLANTED_FAULTS)) planted(THIS_CHECKOUT, fault);
});
