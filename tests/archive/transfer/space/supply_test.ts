/** What it costs to find space, and that a file which cannot be released holds up no other. */

import assert from "node:assert/strict";
import { agentOf } from "../../../../archive/agent.ts";
import { TargetError } from "../../../../archive/base/errors.ts";
import { survey } from "../../../../archive/stored/copies/survey.ts";
import { FOREVER } from "../../../../archive/stored/state/queues.ts";
import { ReleaseCheck } from "../../../../archive/transfer/space/obstacle.ts";
import { outlookFor } from "../../../../archive/transfer/space/outlook.ts";
import { releaseOldest } from "../../../../archive/transfer/space/release_queue.ts";
import {
  MOST_IN_VAIN,
  onlyFree,
  releasableBytes,
  SupplyCount,
} from "../../../../archive/transfer/space/supply.ts";
import { EIO } from "../../../../format/errno.ts";
import { errnoError } from "../../../../fs/io/errors.ts";
import { Rig } from "../../agent/rig.ts";
import { BLOCK } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";

/** The queue begins with `count` files of the target `b`, and ends with ten of `a`. */
async function queued(count: number) {
  const rules = [rule("b/", ["b"]), rule("scratch", []), rule("", ["a"])];
  const rig = await Rig.make(["a", "b"], { rules });
  const make = (dir: string, length: number) =>
    Array.from({ length }, (_, i) => (rig.now += 1000, rig.file(`${dir}/${i}`, BLOCK)));
  const [ofB, ofA] = [make("b", count), make("a", 10)];
  await rig.copy();
  rig.batch = 16;
  const agent = agentOf(await rig.archive());
  /** Returns the number of inodes that `work` reads. */
  const costOf = async (work: () => Promise<unknown>) => {
    let reads = 0;
    rig.step = (what) => void (reads += Number(what === "describe"));
    await work();
    return reads;
  };
  return { rig, agent, ofA, ofB, costOf };
}

const offline = (files: { isOffline(): boolean }[]) => files.filter((f) => f.isOffline()).length;

Deno.test("files that wait for a failing target are read once, and go first when it is back", async () => {
  const costs = [];
  for (const count of [160, 640]) {
    const { rig, agent, ofA, ofB, costOf } = await queued(count);
    rig.places.b.fault = "away";
    assert.equal(await releaseOldest(agent, BLOCK, FOREVER), BLOCK);
    costs.push(
      await costOf(async () => {
        assert.equal(await releasableBytes(agent, BLOCK), BLOCK);
        assert.equal(await releaseOldest(agent, BLOCK, FOREVER), BLOCK);
      }),
    );
    rig.places.b.fault = null;
    await agent.destinations.reach("b");
    await releaseOldest(agent, BLOCK, FOREVER);
    assert.deepEqual([offline(ofA), offline(ofB), ofB[0].isOffline()], [2, 1, true]);
  }
  assert.equal(costs[1], costs[0]);
});

Deno.test("a file that enters the queue among those of a failing target is still released", async () => {
  const { rig, agent, ofA } = await queued(64), late = rig.file("late", BLOCK);
  rig.places.b.fault = "away";
  await releaseOldest(agent, Infinity, FOREVER);
  rig.disk.edit(late.ino).atime = { sec: 1, nsec: 0 };
  await rig.copy({}, [late.ino]);
  assert.equal(await releasableBytes(agent, Infinity), BLOCK);
  await releaseOldest(agent, Infinity, FOREVER);
  assert.equal(offline([...ofA, late]), 11);
});

Deno.test("the obstacle names the target, whether it is away or cannot show the copy", async () => {
  const { rig, agent, ofA, ofB } = await queued(1), { files } = await survey(agent, ofB);
  const obstacle = async () => {
    const found = await new ReleaseCheck(agent, files, "automatic").obstacleTo(files[0], "data");
    return found && "targets" in found ? [found.kind, found.targets] : found;
  };
  assert.equal(await obstacle(), null);
  rig.places.b.fault = "away";
  assert.deepEqual(await obstacle(), ["unreachable", ["b"]]);
  rig.places.b.fault = null;
  rig.step = (what) => {
    if (/^b: .* packs/.test(what)) throw new TargetError("b", "unavailable", "no answer");
  };
  assert.deepEqual(await obstacle(), ["lacks copy", ["b"]]);
  await releaseOldest(agent, Infinity, FOREVER);
  assert.deepEqual([offline(ofA), offline(ofB)], [10, 0]);
});

Deno.test("a file whose pack has an unreadable record stays online alone", async () => {
  const { rig, agent, ofA, ofB } = await queued(2), { pack } = ofB[0].stamp()!.pieces[0];
  const { lookup } = agent.volume;
  agent.volume.lookup = (link) =>
    link.name === pack ? Promise.reject(errnoError(EIO)) : lookup(link);
  await releaseOldest(agent, Infinity, FOREVER);
  assert.deepEqual([offline(ofA), offline(ofB)], [10, 0]);
  assert.match(rig.log.join("\n"), /cannot release b\/0: its copies cannot be checked/);
});

Deno.test("a count reads as many files as the need takes, however many there are", async () => {
  const costs = [];
  for (const count of [160, 640]) {
    const { rig, agent, costOf } = await queued(count);
    rig.disk.capacity = rig.disk.usedBytes;
    const need = { ino: null, bytes: 20 * BLOCK, stopsWriters: false };
    costs.push(
      await costOf(async () => assert.equal((await outlookFor(agent, need)).kind, "coming")),
    );
  }
  // The first files of the larger queue lie in more packs.
  assert.ok(costs[1] < costs[0] + 10, `${costs}`);
});

Deno.test("a count that ends with its job does not fail another file that waits for it", async () => {
  const { rig, agent } = await queued(0), stop = new AbortController();
  rig.disk.capacity = rig.disk.usedBytes;
  const need = { ino: null, bytes: BLOCK, stopsWriters: false };
  const ofJob = outlookFor({ ...agent, signal: stop.signal }, need),
    other = outlookFor(agent, need);
  stop.abort(new Error("deposed"));
  await assert.rejects(ofJob, /deposed/);
  assert.equal((await other).kind, "coming");
});

Deno.test("a count gives an endless walk up, goes on with the next, and is then never hopeless", async () => {
  const { rig, agent, ofA } = await queued(0), scratch = rig.file("scratch", BLOCK);
  let walked = 0;
  function* endless() {
    for (;; walked += 1000) yield Array(1000).fill(scratch);
  }
  const prospectFor = async (blocks: number) => {
    const count = new SupplyCount(agent, onlyFree({ total: 2 ** 30, free: 0 }, {}), FOREVER);
    return (await count.until({ bytes: blocks * BLOCK, stopsWriters: true }, [endless(), [ofA]]))
      .kind;
  };
  assert.deepEqual([await prospectFor(10), await prospectFor(11)], ["coming", "uncertain"]);
  assert.ok(walked <= 2 * MOST_IN_VAIN, `${walked} inodes`);
});
