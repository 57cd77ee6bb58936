/** Whom disk heartbeats replace and whom they spare. `tests/sim/outages.ts` has random outages. */

import assert from "node:assert/strict";
import { writeBy } from "../../../cli/fenced/signs_of_life.ts";
import { SM_SIZE } from "../../../format/constants.ts";
import { EIO } from "../../../format/errno.ts";
import { quorumBlkno } from "../../../format/quorum.ts";
import { DeviceError, UnreadableError } from "../../../fs/io/errors.ts";
import { takeCensus } from "../../../net/census.ts";
import { FSID, type NodeOptions, SimCluster, type SimNode } from "../../helpers/sim_cluster.ts";
import { PATH_FAULTS } from "../../helpers/sim_path.ts";

async function running(slots: number, options: Partial<NodeOptions> = {}) {
  const c = new SimCluster(1, { slots });
  const nodes = Array.from({ length: slots }, (_, slot) => c.node(slot, options));
  await c.world.run(5_000);
  const leader = c.leader!;
  return { c, leader, term: leader.term, rest: nodes.filter((n) => n !== leader) };
}

const termsOf = (nodes: SimNode[]) => [...new Set(nodes.map((n) => n.quorum!.term))];

for (const slots of [2, 3, 5]) {
  Deno.test(`an idle leader of ${slots} without its device is replaced within a minute, and fenced`, async () => {
    for (const fault of PATH_FAULTS) {
      const { c, leader, term, rest } = await running(slots);
      leader.path.break(fault);
      await c.world.run(38_000);
      assert.deepEqual(termsOf(rest), [term], fault);
      await c.world.until(22_000, () => rest.includes(c.leader!), "a successor");
      assert.deepEqual([...c.fenced], [leader.rid]);
    }
  });
}

Deno.test("a second member without its device does not prevent the election", async () => {
  const { c, leader, rest: [second, ...healthy] } = await running(5);
  for (const node of [leader, second]) node.path.break("hangs");
  await c.world.until(60_000, () => healthy.includes(c.leader!), "a successor");
});

Deno.test("a member that mounts after the leader has lost its device joins the election", async () => {
  const { c, leader, term, rest: [stays, leaves] } = await running(3);
  void leaves.unmount();
  await c.world.run(5_000);
  leader.path.break("hangs");
  await c.world.run(300_000);
  assert.deepEqual(termsOf([stays]), [term], "a minority has raised the term");
  const back = c.node(leaves.slot, { noClient: true });
  await c.world.until(60_000, () => [stays, back].includes(c.leader!), "a successor");
});

Deno.test("repeated path failovers do not add up", async () => {
  const { c, leader, term, rest } = await running(3);
  for (let i = 0; i < 5; i++) {
    leader.path.break("hangs");
    await c.world.run(35_000);
    leader.path.repair();
    await c.world.run(3_000);
  }
  assert.deepEqual([termsOf(rest), c.fenced.size], [[term], 0]);
});

Deno.test("an outage of the array excuses the leader's earlier lapse", async () => {
  const { c, leader, term, rest } = await running(3);
  leader.path.break("hangs");
  await c.world.run(30_000);
  for (const node of rest) node.path.break("hangs");
  await c.world.run(600_000);
  for (const node of rest) node.path.repair();
  await c.world.run(30_000);
  leader.path.repair();
  await c.world.run(60_000);
  assert.deepEqual([termsOf(rest), c.fenced.size], [[term], 0]);
});

Deno.test("a leader without disk heartbeats stays, and so does any leader with a timeout of 0", async () => {
  const c = new SimCluster(1, { slots: 2 }), old = c.node(0, { deviceTimeoutMs: null });
  await c.world.until(5_000, () => c.leader === old, "elected");
  c.node(1);
  await c.world.run(120_000);
  assert.equal(c.leader, old);

  const never = await running(3, { deviceTimeoutMs: 0 });
  never.leader.path.break("hangs");
  await never.c.world.run(120_000);
  assert.deepEqual(termsOf(never.rest), [never.term]);
});

Deno.test("a held gate does not block the quorum's thread", async () => {
  const { c, leader, term, rest } = await running(3), { gate } = leader;
  await c.world.until(5_000, () => gate.tryHold(), "the hold");
  leader.quorumQueue.write = () => assert.fail("this write would block");
  await c.world.run(20_000);
  assert.deepEqual(termsOf(rest), [term]);
});

Deno.test("the only member of a volume lets its disk be idle", async () => {
  const { c, leader } = await running(1);
  leader.quorumQueue.read = leader.quorumQueue.write = () => assert.fail("the device is used");
  await c.world.run(60_000);
});

Deno.test("the device shows that a member without a network runs, and that a dead one does not", async () => {
  const { c, leader, rest: [isolated, dead] } = await running(3);
  const census = () => takeCensus(c.meta, FSID, c.world.random);
  const suspect = ({ rid, addr }: SimNode) => ({ rids: [rid], addrs: [addr] });
  c.world.cut(isolated.addr, leader.addr);
  dead.crash();
  const before = census();
  await c.world.run(3_000);
  assert.match(writeBy(suspect(isolated), before, census())!, /its quorum block/);
  assert.equal(writeBy(suspect(dead), before, census()), null);

  // Older versions and clients write no disk heartbeats, but their commits show.
  const committed = { ...before, superSeq: before.superSeq + 1n };
  assert.match(writeBy(suspect(leader), before, committed)!, /the super block/);
  assert.equal(writeBy(suspect(dead), before, committed), null);
  const withCommit = { ...before, commitSeqs: new Map([[dead.rid, 99]]) };
  assert.match(writeBy(suspect(dead), before, withCommit)!, /committed/);
  assert.equal(writeBy(suspect(isolated), before, withCommit), null);
});

Deno.test("a client is not fenced for the time in which the array was away", async () => {
  for (const fault of ["hangs", "fails"] as const) {
    const { c, leader, rest } = await running(2), client = c.node(null);
    await c.world.run(5_000);
    const all = [leader, ...rest, client];
    for (const node of all) node.path.break(fault);
    c.world.breakConnections();
    await c.world.run(120_000);
    for (const node of [leader, ...rest]) node.path.repair();
    await c.world.run(3_000);
    client.path.repair();
    await c.world.run(60_000);
    assert.deepEqual([c.fenced.size, client.client.state], [0, "active"], fault);
  }
});

Deno.test("a member rewrites a bad sector in its quorum block, and writes go on meanwhile", async () => {
  for (const role of ["leader", "follower"] as const) {
    const { c, leader, term, rest } = await running(2), nodes = [leader, ...rest];
    const sector = quorumBlkno((role === "leader" ? leader : rest[0]).slot!) * SM_SIZE;
    const write = c.meta.write.bind(c.meta);
    let isBad = true;
    c.meta.write = (buf, off) => (isBad &&= off !== sector, write(buf, off));
    for (const { path } of nodes) {
      path.checkRead = (device, off, bytes) => {
        if (isBad && off === sector) throw new UnreadableError(device, "bad", EIO, off, bytes);
      };
    }
    assert.throws(() => takeCensus(leader.device, FSID, c.world.random), /bad sector.*fsck/);
    leader.checkWrite();
    await c.world.until(3_000, () => !isBad, "the block's rewriting");
    await c.world.run(60_000);
    assert.equal(takeCensus(leader.device, FSID, c.world.random).leader?.rid, leader.rid);
    assert.deepEqual([termsOf(nodes), c.fenced.size], [[term], 0]);
  }
});

Deno.test("a leader that can write only its quorum block resigns, and is not fenced", async () => {
  const { c, leader, term, rest: [other] } = await running(2);
  leader.device.writev = () => {
    throw new DeviceError("meta", "one of its disks is lost");
  };
  const { write } = leader.device;
  leader.device.write = (buf, off) =>
    buf.length > SM_SIZE ? leader.device.writev([buf], off) : write.call(leader.device, buf, off);
  const client = c.node(null);
  await c.world.run(36_000);
  assert.deepEqual(termsOf([other]), [term]);
  await c.world.until(24_000, () => c.leader === other, "a successor");
  await c.world.until(10_000, () => client.client.state === "active", "a commit");
  assert.equal(c.fenced.size, 0);
});
