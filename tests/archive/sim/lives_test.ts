/** Seeded lives (life.ts): SCOUTFS_LIVES of them, from the seed SCOUTFS_FIRST_LIFE on. */

import assert from "node:assert/strict";
import { Life, newTally } from "./life.ts";

const LIVES = Number(Deno.env.get("SCOUTFS_LIVES") ?? 20);
/** The first forty have so few marked copies that a sample of them would take twice the lives. */
const FIRST = Number(Deno.env.get("SCOUTFS_FIRST_LIFE") ?? (LIVES > 20 ? 1 : 41));

Deno.test(`${LIVES} lives: every offline file reads right, every point restores`, async () => {
  const tally = newTally(), failed: string[] = [];
  let excused = 0;
  // Each change of the agent's calls deals the events out anew, and the rarest may need further lives.
  const isTooFew = (lives: number) =>
    LIVES >= 20 && lives < Math.max(80, 1.5 * LIVES) &&
    Object.values(tally).some((count) => count <= LIVES / 2);
  for (let seed = FIRST; seed < FIRST + LIVES || isTooFew(seed - FIRST); seed++) {
    const life = new Life(seed, tally);
    await life.run().catch((e) => {
      if (LIVES === 1) console.log(life.site.log.join("\n"), e);
      failed.push(`seed ${seed}: ${e.message.slice(0, 200)}`);
    });
    excused += life.excused;
  }
  console.log({ ...tally, excused });
  assert.equal(failed.length, 0, failed.join("\n"));
  if (LIVES < 20) return;
  for (const [name, count] of Object.entries(tally)) assert.ok(count > LIVES / 2, `few ${name}`);
});
