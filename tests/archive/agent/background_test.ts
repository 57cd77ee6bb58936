/** Batches of the agent's jobs give way to readers. */

import assert from "node:assert/strict";
import { inBackground } from "../../../archive/agent/background.ts";
import { Site } from "../model/site.ts";

const MANY = Array.from({ length: 100 }, () => 1);

function begin() {
  const site = new Site(["a"]), env = site.env(), { volume, clock, progress } = inBackground(env);
  site.leastSleepMs = 0;
  /** Virtual milliseconds, with a reader who came just now and is followed by `next` after 40. */
  async function heldMs(work: () => Promise<unknown>, next?: () => number | null) {
    const began = progress.newestWaiterAt = site.monotonic;
    const reader = next && site.sleep(40).then(() => progress.newestWaiterAt = next());
    const ms = await work().then(() => site.monotonic - began);
    await reader;
    return ms;
  }
  return { site, volume, clock, heldMs };
}

Deno.test("a batch waits until a reader is served, and not for the next one", async () => {
  const { site, volume, clock, heldMs } = begin();
  for (const work of [() => volume.describe(MANY), () => clock.sleep(0)]) {
    assert.equal(await heldMs(work, () => null), 40);
    assert.equal(await heldMs(work, () => site.monotonic), 40);
  }
});

Deno.test("a reader who waits for a target holds nothing up for long, and small calls never", async () => {
  const { site, volume, heldMs } = begin();
  assert.equal(await heldMs(() => volume.describe([1])), 0);
  assert.equal(await heldMs(() => volume.describe(MANY)), 252);
  const before = site.now;
  await volume.describe(MANY);
  assert.equal(site.now, before);
});
