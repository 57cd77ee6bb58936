/** Members of the quorum whose path to the metadata device falls silent, or fails. */

import assert from "node:assert/strict";
import { QUORUM_MSG_HEARTBEAT, QuorumMessage } from "../../format/quorum.ts";
import { DeviceError } from "../../fs/io/errors.ts";
import { Canvass } from "../../net/quorum/canvass.ts";
import { FSID, SimCluster, type SimNode } from "../helpers/sim_cluster.ts";

async function running(
  slots: number,
): Promise<{ c: SimCluster; leader: SimNode; rest: SimNode[] }> {
  const c = new SimCluster(1, { slots });
  const nodes = Array.from({ length: slots }, (_, slot) => c.node(slot));
  await c.world.run(5_000);
  const leader = c.leader!;
  return { c, leader, rest: nodes.filter((n) => n !== leader) };
}

Deno.test("a member does not stand between a failed look at the slots and a good one", async () => {
  const c = new SimCluster(1, { slots: 1 }), a = c.node(0), { read } = a.quorumQueue;
  a.quorumQueue.read = () => Promise.reject(new DeviceError("meta", "no path"));
  await assert.rejects(a.quorum!.lookAtSlots(), /no path/);
  await c.world.run(30_000);
  assert.equal(a.quorum!.term, 0);
  a.quorumQueue.read = read;
  void a.quorum!.lookAtSlots();
  await c.world.until(2_000, () => c.leader === a, "elected");
});

Deno.test("a member does not stand on what was read before its path fell silent", async () => {
  const c = new SimCluster(1, { slots: 1 }), a = c.node(0), queue = a.quorumQueue;
  const resume = queue.stall();
  void a.quorum!.lookAtSlots();
  await c.world.run(30_000);
  const resumeNext = queue.stall();
  resume();
  await c.world.run(500);
  assert.equal(a.quorum!.term, 0);
  resumeNext();
  await c.world.until(2_000, () => c.leader === a, "elected");
});

Deno.test("a message of an old term does not make a member stand unasked", async () => {
  const { c, leader, rest: [member, other] } = await running(3), { term } = leader;
  member.quorumQueue.stall();
  void member.quorum!.lookAtSlots();
  c.world.cut(leader.addr, member.addr);
  const old = QuorumMessage.alloc();
  Object.assign(old, { fsid: FSID, term: term - 1, type: QUORUM_MSG_HEARTBEAT, from: other.slot });
  old.seal();
  // It arrives when the member's time is up, and its timer is late.
  await c.world.run(11_000);
  member.quorumReactor.setTimer = () => 0;
  await c.world.run(100);
  c.world.process(other.addr).bindUdp({ addr: other.addr, port: 9 }, () => {})
    .send(old.bytes, c.slots[member.slot!]!);
  await c.world.run(100);
  assert.equal(member.quorum!.term, term);
});

Deno.test("a member whose path falls silent while it canvasses lets others stand", async () => {
  const { c, leader, rest: [low, high] } = await running(3);
  assert.ok(low.slot! < high.slot!);
  c.world.cut(low.addr, high.addr);
  leader.crash();
  const { advise } = Canvass.prototype;
  let isSilent = false;
  Canvass.prototype.advise = function (now, others, needed) {
    if (!isSilent && !others.includes(low.slot!)) {
      isSilent = true;
      low.quorumQueue.stall();
      void low.quorum!.lookAtSlots();
    }
    return advise.call(this, now, others, needed);
  };
  try {
    await c.world.until(20_000, () => isSilent, "the lower slot asks");
  } finally {
    Canvass.prototype.advise = advise;
  }
  await c.world.run(200);
  c.world.healAll();
  await c.world.until(20_000, () => high.quorum!.role === "leader", "the other is elected");
});

Deno.test("a leader whose server is slow to stop never has to read whether it still leads", async () => {
  const { c, leader, rest } = await running(3), { term } = leader;
  let looks = 0;
  leader.gate.lookout = { clock: leader.reactor, replaced: () => ++looks < 0 };
  leader.server.stop = () => {};
  void leader.quorum!.stop();
  await c.world.run(30_000);
  assert.deepEqual([looks, ...rest.map((n) => n.quorum!.term)], [0, term, term]);
});
