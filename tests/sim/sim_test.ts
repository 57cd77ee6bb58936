/**
 * Short lives of whole clusters over the model of the kernel (scenario.ts). Long ones, and what to do
 * with a seed that fails: `deno task simulate`. SCOUTFS_LONG=1 tries many more seeds.
 */

import assert from "node:assert/strict";
import { makePlan, simulate } from "./scenario.ts";
import { sampleOr } from "../helpers/long.ts";

async function all(from: number, to: number, ms: number, faultEveryMs: number, pauseMs: number) {
  const seen = new Set<string>();
  const expected = ["aliases", "killed", "released", "staged", "trimmed"]
    .concat("appended", "shortened", "announced")
    .concat(
      "locked",
      "refused",
      "tested",
      "interrupted",
      faultEveryMs < ms ? ["inherited", "recovered"] : [],
    );
  // Some events come once in dozens of lives, and every change of timing moves them to other seeds.
  // Further lives, of at least two seconds, are added until all were seen.
  const isRareOneMissing = (seed: number) =>
    seed <= to + 145 && expected.some((what) => !seen.has(what));
  for (let seed = from; seed <= to || isRareOneMissing(seed); seed++) {
    const length = seed <= to ? ms : Math.max(ms, 2000);
    const plan = makePlan(seed, { minNodes: 3, maxNodes: 4, ms: length, pauseMs, faultEveryMs });
    const { problems, timeline, archived, locks, sizes } = await simulate(plan);
    assert.deepEqual(problems, [], `seed ${seed}:\n${timeline.slice(-60).join("\n")}`);
    if (timeline.some((line) => /fstrim: \d/.test(line))) seen.add("trimmed");
    for (const [what, count] of Object.entries({ ...archived, ...locks, ...sizes })) {
      if (count > 0) seen.add(what);
    }
  }
  assert.deepEqual([...seen].sort(), expected.sort());
}

Deno.test("three or four nodes in each other's files: one order explains what all saw", async () => {
  await all(1, sampleOr(20, 150), 200, Infinity, 20);
});

Deno.test("the same with crashes, partitions, pauses and bad disks", async () => {
  await all(1001, 1000 + sampleOr(8, 60), 12_000, 4_000, 600);
});
