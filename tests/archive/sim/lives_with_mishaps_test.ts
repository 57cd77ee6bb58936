/** Seeded lives (mishaps/life.ts): SCOUTFS_LIVES of them, from the seed SCOUTFS_FIRST_LIFE on. */

import assert from "node:assert/strict";
import { MishapLife } from "./mishaps/life.ts";
import { AT_ANY_TIME, AT_REST } from "./mishaps/mishaps.ts";

const SAMPLE = 12;
/** In so many lives, each of the expected events must come once. */
const LIVES_PER_EVENT = 30;
const LIVES = Number(Deno.env.get("SCOUTFS_LIVES") ?? SAMPLE);
const FIRST = Number(Deno.env.get("SCOUTFS_FIRST_LIFE") ?? 1);

/** Without these the lives would prove little. */
const EXPECTED = [
  ...AT_REST,
  ...AT_ANY_TIME,
  ...["verdict ok", "verdict warning", "verdict critical", "verdict on unreadable files"],
  ...[
    "backlog compared",
    "saves by rename",
    "releases checked",
    "restore: restored",
    "packs removed",
    "crashes",
  ],
  "index compared",
  "imports repeated",
  "pack rots where it matters",
  "reclaimed beside shared pieces",
];

Deno.test(`${LIVES} lives with mishaps: nothing is lost, and no "ok" is false`, async () => {
  const tally = new Map<string, number>(), failed: string[] = [];
  // The rarest events may need further lives.
  const isTooFew = (lives: number) =>
    LIVES >= SAMPLE && lives < LIVES_PER_EVENT && EXPECTED.some((event) => !tally.has(event));
  for (let seed = FIRST; seed < FIRST + LIVES || isTooFew(seed - FIRST); seed++) {
    if (seed % 100 === 0) console.log(`life ${seed}`);
    const life = new MishapLife(seed, tally);
    await life.run().catch((e) => {
      if (LIVES === 1) console.log(life.world.site.log.join("\n"), e);
      failed.push(`seed ${seed}: ${e.message.slice(0, 200)}`);
    });
  }
  console.log(Object.fromEntries([...tally].sort()));
  assert.equal(failed.length, 0, failed.join("\n"));
  if (LIVES < SAMPLE) return;
  for (const event of EXPECTED) {
    assert.ok(tally.get(event)! >= LIVES / LIVES_PER_EVENT, `few: ${event}`);
  }
});
