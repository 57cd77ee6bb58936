/**
 * Seeded years (years.ts): a short span, or five years for each of the seeds in SCOUTFS_YEARS.
 * SCOUTFS_TRACE=1 prints what the targets hold in each round.
 */

import assert from "node:assert/strict";
import { Years } from "./years.ts";

const SEEDS = Deno.env.get("SCOUTFS_YEARS")?.split(",").map(Number);
const SPAN = SEEDS
  ? { days: 5 * 365 + 1, keepDays: 90, files: 250 }
  : { days: 120, keepDays: 15, files: 250 };

for (const seed of SEEDS ?? [1]) {
  Deno.test(`${SPAN.days} days, seed ${seed}: kept points restore, targets hold little more`, async () => {
    const years = new Years(seed, SPAN, Deno.env.has("SCOUTFS_TRACE") ? console.log : undefined);
    await years.run().finally(() => {
      const kinds = (["reclaim", "drain"] as const).map((job) => years.crashes.kindsOf(job).length);
      console.log(JSON.stringify({ ...years.tally, kindsOfCrashes: kinds }));
    });
    const { crashes, sleepers, merged, repacked, removed } = years.tally;
    assert.ok(
      Math.min(crashes, sleepers, merged, repacked, removed) > 0,
      "the run has missed its aim",
    );
  });
}
