/** A sample of outages.ts. The long form is `deno task simulate --outages --seeds 1000`. */

import assert from "node:assert/strict";
import { EVENTS, type OutageEvent, simulateOutages } from "./outages.ts";
import { sampleOr } from "../helpers/long.ts";

/** The outcomes that the sample must reach, under an event that can lead to them. */
const OUTCOMES: Partial<Record<OutageEvent, string[]>> = {
  "one by one": ["unanswered", "abandoned", "refused"],
  "power cut": ["fenced"],
  "stop": ["evicted", "culprit named"],
  "failing fence": ["failure shown"],
  "lost path": ["leader gave way", "evicted without path"],
  "array outage": ["array hangs"],
  "short outage": ["replaced, and spared"],
};
const MAX_SEEDS = 100;

Deno.test("shutdowns, power cuts, killed and stopped mounts, clones, lost paths and failing fences lose nothing", async () => {
  const seen = new Set<string>();
  const live = async (seed: number, only?: OutageEvent) => {
    const outcome = await simulateOutages(seed, only);
    const where = `seed ${seed} of ${only ?? "all events"}`;
    assert.deepEqual(outcome.problems, [], `${where}:\n${outcome.timeline.slice(-60).join("\n")}`);
    for (const what of outcome.seen) seen.add(what);
  };
  for (let seed = 1; seed <= sampleOr(4, 12); seed++) await live(seed);
  for (const event of EVENTS) {
    const missing = () => [event, ...OUTCOMES[event] ?? []].filter((what) => !seen.has(what));
    for (let seed = 1; missing().length > 0 && seed <= MAX_SEEDS; seed++) {
      await live(seed, event);
    }
    assert.deepEqual(missing(), []);
  }
});
