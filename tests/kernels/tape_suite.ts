/** Runs in the guest of tape.ts: the targets' common suite and a batch, on a configured tape target. */

import assert from "node:assert/strict";
import { inFlight } from "../../archive/base/in_flight.ts";
import { Monitor } from "../../archive/base/monitor.ts";
import { openTarget } from "../../archive/stored/targets/open.ts";
import { DirectorySpool } from "../../archive/stored/targets/spool.ts";
import { readConfig } from "../../archive/host/env.ts";
import { systemClock } from "../../archive/host/clock.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { targetSuite } from "../archive/stored/targets/suite.ts";

const { targets: [[name, settings]], spool } = readConfig(Deno.args[0]);
const clock = systemClock(new AbortController().signal);
using target = openTarget(name, settings, {
  ...{ clock, random: new SystemRandom(), monitor: new Monitor(console.log) },
  spool: new DirectorySpool(spool, "suite", clock),
  runtimeDir: "/run/scoutfs",
});
await targetSuite({
  async step(name, run) {
    await run();
    console.log(`ok: ${name}`);
  },
}, target);

// The emulated drives are faster than the guest, so slow packs make the backlog.
const batch = target.beginBatch!(), keys = Array.from({ length: 12 }, (_, i) => `packs/batch${i}`);
const SIZE = 300_000, PACK_MS = 4000;
let checked = 0;
await inFlight(batch.atOnce, keys.entries(), ([nr, key]) => {
  const read = (into: Uint8Array) => clock.sleep(PACK_MS).then(() => void into.fill(nr));
  return batch.add(key, { size: SIZE, read }, async (chunks) => {
    for await (const chunk of chunks) checked += chunk.filter((byte) => byte === nr).length;
  });
});
assert.deepEqual([await batch.finish(), checked], [new Map(), keys.length * SIZE]);
const barcodes = await Promise.all(keys.map((key) => target.media!.mediumOf(key)));
assert.deepEqual(new Set(barcodes), new Set(["S02", "S03"]));
console.log("ok: a backlog is written by both drives");
