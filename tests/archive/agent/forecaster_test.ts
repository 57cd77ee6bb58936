/** The keeper's search for files to free, beside a mount that goes on writing. */

import assert from "node:assert/strict";
import { agentOf } from "../../../archive/agent.ts";
import { WRITERS_PREFIX } from "../../../format/archive_space.ts";
import { Forecaster } from "../../../archive/agent/forecaster.ts";
import type { Member } from "../../../archive/transfer/nodes/member.ts";
import { Pressure } from "../../../archive/transfer/space/pressure.ts";
import { releasePass } from "../../../archive/transfer/space/release_pass.ts";
import { readSpaceState } from "../../../archive/stored/state/space.ts";
import { Rig } from "./rig.ts";

for (const isFinished of [true, false]) {
  Deno.test(`a file that is ${isFinished ? "finished" : "still written"} during the search`, async () => {
    const rig = await Rig.make(), { disk } = rig, agent = agentOf(await rig.archive());
    const { ino } = rig.file("f", 1 << 20);
    disk.capacity = (1 << 20) + 8192;
    const report = (files: number[]) => {
      const text = JSON.stringify({ host: "h", at: rig.now, waiting: 1, waitedMs: 1, files });
      disk.edit(agent.home.stateIno).xattrs.set(`${WRITERS_PREFIX}1`, text);
    };
    const forecaster = new Forecaster({ peers: new Map() } as unknown as Member, new Pressure());
    report([ino]);
    await forecaster.beat(agent);
    const search = forecaster.search(agent);
    await rig.sleep(600);
    disk.write(ino, 0, rig.bytes(1));
    disk.commit();
    report(isFinished ? [] : [ino]);
    await search;
    await forecaster.beat(agent);
    assert.equal((await readSpaceState(agent)).forecast!.refusals, isFinished ? 0 : 1);
  });
}

Deno.test("slowed writers make copying urgent unless a release has just kept up", async () => {
  const rig = await Rig.make(["a"], { release: { above: 0.9, downTo: 0.8 } }), { disk } = rig;
  const agent = agentOf(await rig.archive()), pressure = new Pressure();
  disk.capacity = 20 * 4096;
  pressure.hasWriters = true;
  const fillAndRelease = async () => {
    while (disk.usedBytes < disk.capacity) rig.file(`${rig.now}`, 4096);
    pressure.noteRelease(agent, await releasePass(agent, pressure));
    return pressure.isUrgent;
  };
  for (let i = 0; i < 11; i++) rig.file(`copied${i}`, 4096);
  await rig.copy();
  assert.deepEqual([await fillAndRelease(), pressure.isHigh], [false, true]);
  rig.now += 6000;
  await pressure.look(agent);
  assert.ok(pressure.isUrgent);
  // The last three copied files do not reach the lower watermark.
  assert.deepEqual([await fillAndRelease(), await fillAndRelease()], [false, true]);
  assert.ok(!pressure.isShort);
});
