/**
 * The model test of the page cache (page_cache/): seeded programs on two real mounts mix all ways
 * to reach a file's data, while files are released and staged. SCOUTFS_PAGE_SEEDS is the number of
 * seeds, and SCOUTFS_FIRST_SEED the first of them.
 */

import assert from "node:assert/strict";
import { THIS_CHECKOUT } from "../helpers/installation.ts";
import { sampleOr } from "../helpers/long.ts";
import { testUnless, whyNoLoops } from "../helpers/needs.ts";
import { whyNoMounts } from "../helpers/volume.ts";
import { planted } from "../site/campaign/planted_faults.ts";
import { EXCUSES } from "./page_cache/excuses.ts";
import { PLANTED_FAULTS } from "./page_cache/planted_faults.ts";
import { runSeeds, runsOf } from "./page_cache/seeds.ts";

const SEEDS = Number(Deno.env.get("SCOUTFS_PAGE_SEEDS") ?? sampleOr(3, 200));
const FIRST_SEED = Number(Deno.env.get("SCOUTFS_FIRST_SEED") ?? 1);

Deno.test("each excuse of the page cache's model quotes the manual", () => {
  for (const [name, { page, quote }] of Object.entries(EXCUSES)) {
    const text = Deno.readTextFileSync(THIS_CHECKOUT + page).replaceAll(/\s+/g, " ");
    assert.ok(text.includes(quote), `${page} no longer has the row for "${name}"`);
  }
});

Deno.test("the faults that the model must find can still be planted", () => {
  for (const fault of Object.values(PLANTED_FAULTS)) planted(THIS_CHECKOUT, fault);
});

for (const run of runsOf(FIRST_SEED, SEEDS)) {
  const where = run.isFull ? " on a full device" : "";
  const name = `random calls find the page cache right${where}, as Linux ${
    run.asKernel ?? "is here"
  }`;
  testUnless(whyNoMounts() ?? whyNoLoops(), name, async () => console.log(await runSeeds(run)));
}
