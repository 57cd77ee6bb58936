/** Members of the quorum whose path to the metadata device falls silent, or fails. */

import assert from "node:assert/strict";
import {
  QUORUM_EVENT_ELECT,
  QUORUM_EVENT_FENCE,
  QUORUM_EVENT_STOP,
} from "../../format/constants.ts";
import { QUORUM_MSG_HEARTBEAT, QuorumMessage } from "../../format/quorum.ts";
import { DeviceError } from "../../fs/io/errors.ts";
import { mayRun, SmallBlocks } from "../../net/quorum/blocks.ts";
import { Canvass } from "../../net/quorum/canvass.ts";
import { takeSlots } from "../../net/quorum/claims.ts";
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
  let isSilent = false, resume = () => {};
  Canvass.prototype.advise = function (now, others, needed) {
    if (!isSilent && !others.includes(low.slot!)) {
      isSilent = true;
      resume = low.quorumQueue.stall();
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
  await c.world.until(20_000, () => high.quorum!.role === "candidate", "the other stands");
  // A vote needs a record.
  resume();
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

/** Stalls the writes of a member's quorum service; any call that stops its thread fails the test. */
function silence(node: SimNode): () => void {
  const { quorumQueue: queue } = node, { record } = SmallBlocks.prototype;
  const resume = queue.stall(["write"]);
  SmallBlocks.prototype.record = function (...args) {
    assert.notEqual(this.device, node.device, "the quorum's thread waits for the device");
    record.apply(this, args);
  };
  return () => {
    SmallBlocks.prototype.record = record;
    resume();
  };
}

const recorded = (c: SimCluster, node: SimNode, event: number) =>
  new SmallBlocks(c.meta, FSID).readSlot(node.slot!).events[event].term;

/** Three members, the first two of which are electing one. */
async function electing(isDue: (node: SimNode) => boolean) {
  const c = new SimCluster(1, { slots: 3 }), nodes = [c.node(0), c.node(1)];
  await c.world.until(20_000, () => nodes.some(isDue), "the election");
  const first = nodes.find(isDue)!;
  return { c, first, other: nodes.find((n) => n !== first)! };
}

Deno.test("a leader sends heartbeats while its record of FENCE gets no answer", async () => {
  const { c, first, other } = await electing((n) => n.server.state === "up");
  const resume = silence(first), { term } = first;
  await c.world.run(60_000);
  assert.ok(recorded(c, first, QUORUM_EVENT_FENCE) < term);
  assert.deepEqual([first.alive, first.quorum!.role, other.quorum!.term], [true, "leader", term]);
  resume();
  await c.world.run(100);
  assert.equal(recorded(c, first, QUORUM_EVENT_FENCE), term);
});

Deno.test("a leader sends heartbeats while it records the end of a fenced member", async () => {
  const { c, leader, rest: [dead, other] } = await running(3), { term } = leader;
  dead.crash();
  // The leader believes a fence agent only after it has seen the disk heartbeats stop.
  await c.world.run(10_000);
  const resume = silence(leader),
    runs = () => mayRun(new SmallBlocks(c.meta, FSID).readSlot(dead.slot!));
  await c.world.until(120_000, () => c.reclaimed.has(dead.rid), "reclaimed");
  await c.world.run(60_000);
  assert.deepEqual([runs(), leader.alive, other.quorum!.term], [true, true, term]);
  resume();
  await c.world.run(100);
  assert.ok(!runs());
});

Deno.test("a leaving leader is not replaced and fenced while STOP waits for a path failover", async () => {
  const { c, leader, rest } = await running(3), { term } = leader, resume = silence(leader);
  void leader.quorum!.stop();
  await c.world.run(35_000);
  assert.deepEqual(rest.map((n) => n.quorum!.term), [term, term]);
  resume();
  await c.world.until(3_000, () => rest.some((n) => n.server.state === "up"), "a successor");
  assert.ok(leader.quorum!.accounted && !c.fenced.has(leader.rid));
});

Deno.test("no vote is sent before its term is recorded", async () => {
  const { c, leader, rest: [silent, other] } = await running(3), resume = silence(silent);
  leader.crash();
  await c.world.run(60_000);
  assert.ok(silent.quorum!.term > leader.term);
  assert.ok(recorded(c, other, QUORUM_EVENT_ELECT) < leader.term);
  resume();
  await c.world.until(20_000, () => [silent, other].includes(c.leader!), "a successor");
});

Deno.test("a member that is replaced while it records ELECT starts no server", async () => {
  const { c, first, other } = await electing((n) => n.quorum!.role === "leader");
  const resume = silence(first), { term } = first.quorum!, third = c.node(2);
  await c.world.until(60_000, () => [other, third].includes(c.leader!), "another leader");
  resume();
  await c.world.run(1_000);
  assert.equal(first.term, 0, "its server was started");
  assert.equal(recorded(c, first, QUORUM_EVENT_STOP), term);
});

Deno.test("a member keeps its own address when its slot is recorded for another host", () => {
  const at = (addr: number) => ({ addr, port: 7 }), slots = [at(1), null];
  takeSlots(slots, [at(2), at(3)], 0);
  assert.deepEqual(slots.slice(0, 2), [at(1), at(3)]);
});
