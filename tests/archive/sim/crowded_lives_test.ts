/** Seeded lives (crowded_life.ts): SCOUTFS_LIVES of them, from the seed SCOUTFS_FIRST_LIFE on. */

import assert from "node:assert/strict";
import { CrowdedLife, newCrowdedTally } from "./crowded_life.ts";

const LIVES = Number(Deno.env.get("SCOUTFS_LIVES") ?? 8);
const FIRST = Number(Deno.env.get("SCOUTFS_FIRST_LIFE") ?? 1);

Deno.test(`${LIVES} lives of writers who outrun the target: every wait ends, and each ENOSPC has its cause`, async () => {
  const tally = newCrowdedTally(), failed: string[] = [];
  for (let seed = FIRST; seed < FIRST + LIVES; seed++) {
    const life = new CrowdedLife(seed, tally);
    await life.run().catch((e) => {
      if (LIVES === 1) console.log(life.log.join("\n"), e);
      failed.push(`seed ${seed}: ${e.message.slice(0, 200)}`);
    });
  }
  console.log(tally);
  assert.equal(failed.length, 0, failed.join("\n"));
  if (LIVES < 8) return;
  for (const [name, count] of Object.entries(tally)) assert.ok(count > 0, `no ${name}`);
});
