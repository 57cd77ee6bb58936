/** Mounts that are reported as fenced, although their processes still run. */

import assert from "node:assert/strict";
import { LG_SIZE, QUORUM_EVENT_FENCE, SM_SIZE } from "../../../format/constants.ts";
import { EIO } from "../../../format/errno.ts";
import { CMD_GET_LOG_TREES } from "../../../format/wire.ts";
import { UnreadableError } from "../../../fs/io/errors.ts";
import { SmallBlocks } from "../../../net/quorum/blocks.ts";
import { type FenceMode, FSID, SimCluster, type SimNode } from "../../helpers/sim_cluster.ts";
import { statusOn } from "../../helpers/sim_status.ts";

const ROLES = ["leader", "follower", "client"] as const;

/** Three members and a client, of which the one in `role` has just lost its network. */
async function isolate(seed: number, role: typeof ROLES[number], fence: FenceMode) {
  const c = new SimCluster(seed, { slots: 3, fence });
  const nodes = [0, 1, 2, null].map((slot) => c.node(slot, { evictMs: 0 }));
  await c.world.run(15_000);
  const follower = nodes.find((node) => node !== c.leader)!;
  const victim = { leader: c.leader!, follower, client: nodes[3] }[role];
  const others = nodes.filter((node) => node !== victim);
  for (const other of others) c.world.cut(victim.addr, other.addr);
  return { c, victim, others };
}

/** Writes as the filesystem does under a lock that it still believes to hold. */
function writeData({ device }: SimNode): void {
  device.write(device.allocBuffer(SM_SIZE), device.size - SM_SIZE);
}

for (const role of ROLES) {
  Deno.test(`a ${role} that was fenced at its path writes nothing when the path is back`, async () => {
    for (let seed = 1; seed <= 4; seed++) {
      const { c, victim } = await isolate(seed, role, "cut path");
      await c.world.until(120_000, () => c.reclaimed.has(victim.rid), "reclaimed");
      await c.world.run(5_000);
      assert.throws(() => writeData(victim), /no path/);
      victim.path.repair();
      assert.throws(() => writeData(victim), /cut off/);
      assert.ok(victim.noticedFencing);
    }
  });

  Deno.test(`an idle ${role} that was fenced at its path ends when the path is back`, async () => {
    for (const hasNetwork of [false, true]) {
      const { c, victim } = await isolate(1, role, "cut path");
      await c.world.until(120_000, () => c.reclaimed.has(victim.rid), "reclaimed");
      if (hasNetwork) c.world.healAll();
      await c.world.run(20_000);
      const { term } = c.leader!;
      victim.path.repair();
      await c.world.until(3_000, () => victim.noticedFencing, "its end");
      await c.world.run(30_000);
      assert.equal(c.leader!.term, term);
    }
  });
}

Deno.test("a reclaimed mount writes nothing through a path that works only at times", async () => {
  const { c, victim } = await isolate(1, "client", "cut path");
  await c.world.until(120_000, () => c.reclaimed.has(victim.rid), "reclaimed");
  await c.world.run(5_000);
  assert.throws(() => writeData(victim), /no path/);
  victim.path.repair();
  const tree = new SmallBlocks(c.meta, FSID).readSuper().mountedClients.ref.blkno * LG_SIZE;
  victim.path.checkRead = (device, off, bytes) => {
    if (off === tree) throw new UnreadableError(device, "no path", EIO, off, bytes);
  };
  assert.throws(() => writeData(victim), /no path/);
});

Deno.test("a fenced leader's server does not finish its commit, even before it is reclaimed", async () => {
  const { c, victim, others } = await isolate(1, "leader", "cut path");
  await c.world.until(60_000, () => c.fenced.has(victim.rid), "fenced");
  void victim.client.request(CMD_GET_LOG_TREES, new Uint8Array()).catch(() => {});
  c.reclaims = false;
  await c.world.until(60_000, () => others.includes(c.leader!), "a successor");
  await c.world.run(1_000);
  assert.ok(c.mountedRids().includes(victim.rid));
  victim.path.repair();
  assert.throws(() => writeData(victim), /cut off/);
});

Deno.test("a leader without failed writes ends when it reads of a later server", async () => {
  const { c, victim, others: [next] } = await isolate(1, "leader", "absent");
  // The successor is of a version that does not check a fenced member's disk heartbeats.
  new SmallBlocks(c.meta, FSID)
    .record(next.slot!, QUORUM_EVENT_FENCE, victim.term + 1, next.rid, next.reactor);
  c.fenced.add(victim.rid);
  victim.checkWrite = () => victim.gate.check();
  await c.world.until(2_500, () => victim.noticedFencing, "its end");
});

for (const role of ["leader", "follower"] as const) {
  Deno.test(`a ${role} that still writes is not reclaimed, whatever the fence command says`, async () => {
    for (let seed = 1; seed <= 4; seed++) {
      const { c, victim, others } = await isolate(seed, role, "wrong host");
      await c.world.run(120_000);
      assert.deepEqual([c.reclaimed.size, victim.alive], [0, true]);
      const status = statusOn(others[0]);
      await c.world.run(10_000);
      const { health, problems } = await status;
      assert.equal(health, "critical");
      assert.match(problems.join(), /could not be fenced \(.*may have reached another machine/);
      c.fence = "kill";
      await c.world.until(120_000, () => c.reclaimed.has(victim.rid), "reclaimed");
    }
  });
}

Deno.test("a slow array does not make the leader believe a wrong fence command", async () => {
  const { c, victim, others } = await isolate(1, "follower", "wrong host");
  const paths = [victim, ...others].map(({ path }) => path);
  for (let i = 0; i < 100; i++) {
    for (const path of paths) path.break("hangs");
    await c.world.run(2_500);
    for (const path of paths) path.repair();
    await c.world.run(1);
  }
  await c.world.run(10_000);
  assert.match(c.log.join("\n"), /fencing \w+ at/);
  assert.doesNotMatch(c.log.join("\n"), /fence request for \w+: fenced/);
});

Deno.test("a client that was reclaimed while it ran ends at its next attempt to connect", async () => {
  const { c, victim } = await isolate(1, "client", "wrong host");
  c.fenced.add(victim.rid);
  await c.world.until(120_000, () => c.reclaimed.has(victim.rid), "reclaimed");
  await c.world.until(2_500, () => victim.noticedFencing, "its end");
});

Deno.test("the fencing of a dead host does not wait for its disk heartbeats", async () => {
  const { c, victim } = await isolate(1, "leader", "kill");
  victim.crash();
  await c.world.until(60_000, () => c.fenced.has(victim.rid), "fenced");
  await c.world.until(500, () => c.reclaimed.has(victim.rid), "reclaimed");
});
