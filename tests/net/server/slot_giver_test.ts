/** Who gets an open quorum slot: nobody while a member would not learn of it, or without the key. */

import assert from "node:assert/strict";
import {
  QUORUM_EVENT_BEGIN,
  QUORUM_EVENT_END,
  SM_SIZE,
  SUPER_BLKNO,
} from "../../../format/constants.ts";
import { sealBlock } from "../../../format/crc32c.ts";
import { SuperBlock } from "../../../format/super.ts";
import { sleep } from "../../../fs/io/env.ts";
import { type ClusterKey, deriveKey } from "../../../net/keys/keyring.ts";
import { SmallBlocks } from "../../../net/quorum/blocks.ts";
import { claimSlot } from "../../../net/quorum/claims.ts";
import { FSID, SimCluster, slotAddr } from "../../helpers/sim_cluster.ts";

/** Slots 0 and 1 are claimed, 2 is open; the member of slot 0 leads. */
async function cluster(key: ClusterKey): Promise<SimCluster> {
  const c = new SimCluster(1, { slots: 2, keys: [key] }), block = new Uint8Array(SM_SIZE);
  c.meta.read(block, SUPER_BLKNO * SM_SIZE);
  SuperBlock.at(block).qconf.setOpen(2);
  sealBlock(block);
  c.meta.write(block, SUPER_BLKNO * SM_SIZE);
  c.node(0);
  await c.world.run(4_000);
  return c;
}

/** The slot that a third host gets, or why it gets none. */
async function claim(c: SimCluster, key: ClusterKey, lostMs = () => 0): Promise<number | string> {
  const { world, meta } = c, reactor = world.process(slotAddr(2));
  let outcome: number | string | undefined;
  void claimSlot({
    device: meta,
    blocks: new SmallBlocks(meta, FSID),
    fsid: FSID,
    rid: world.random.u64(),
    addr: { addr: slotAddr(2), port: 42000 },
    now: () => reactor.now() + lostMs(),
    sleep: (ms) => sleep(reactor, ms),
    below: (n) => world.random.below(n),
    key,
    onRefused: (why) => outcome = why,
  }).then((slot) => outcome ??= slot);
  await world.until(20_000, () => outcome !== undefined, "an answer");
  return outcome!;
}

const openSlots = (c: SimCluster) => new SmallBlocks(c.meta, FSID).readSuper().qconf.openSlots();

Deno.test("no slot is given while a member of the reference is mounted", async () => {
  const c = await cluster(null), reference = new SmallBlocks(c.meta, FSID);
  // As a follower it records its begin, and answers nothing.
  const record = (event: number) => reference.record(1, event, 1, 77n, c.world.process(1));
  record(QUORUM_EVENT_BEGIN);
  assert.match(`${await claim(c, null)}`, /a mounted member would not learn of it/);
  record(QUORUM_EVENT_END);
  await c.world.run(5_000);
  assert.deepEqual(openSlots(c), [2], "nor later, to a host that has become a client");
  assert.equal(c.log.filter((line) => line.includes("member in slot 1 would not")).length, 1);
  c.node(1);
  assert.equal(await claim(c, null), 2);
  assert.deepEqual([c.leader!.term, c.fenced.size], [1, 0]);
});

Deno.test("no slot is given to a host without the cluster's key", async () => {
  const [key, other] = ["one", "other"].map((secret) => deriveKey(secret, FSID));
  const c = await cluster(key);
  c.node(1);
  for (const wrong of [null, other]) assert.match(`${await claim(c, wrong)}`, /cluster key/);
  assert.deepEqual(openSlots(c), [2]);
  assert.equal(await claim(c, key), 2);
});

Deno.test("a server looks for questions through its queue", async () => {
  const c = await cluster(null), { claimsQueue } = c.leader!, resume = claimsQueue.stall();
  c.node(1);
  c.world.process(1).setTimer(5_000, () => {
    assert.deepEqual(openSlots(c), [2]);
    resume();
  });
  assert.equal(await claim(c, null), 2);
  assert.ok(c.world.now > 7_000);
});

Deno.test("a new member hears heartbeats although the leader's looks at the slots hang", async () => {
  const c = await cluster(null), leader = c.leader!;
  assert.equal(await claim(c, null), 2);
  leader.quorumQueue.stall();
  void leader.quorum!.lookAtSlots();
  const member = c.node(2);
  await c.world.run(30_000);
  assert.match(member.quorum!.statusText(), /^last_recv from 0 term 1 /m);
  assert.deepEqual([c.leader, member.quorum!.term], [leader, 1]);
});

for (const [what, queue] of [["look", "claimsQueue"], ["roll call", "quorumQueue"]] as const) {
  Deno.test(`a host that gave up while the leader's ${what} hung gets no slot later`, async () => {
    const c = await cluster(null), resume = c.leader![queue].stall();
    assert.equal(await claim(c, null), -1);
    resume();
    await c.world.run(10_000);
    assert.deepEqual(openSlots(c), [2]);
    assert.equal(await claim(c, null), 2);
  });
}

Deno.test("a host whose own path was silent between its questions still gets its slot", async () => {
  const c = await cluster(null), silentAt = c.world.now + 300;
  assert.equal(await claim(c, null, () => c.world.now > silentAt ? 22_000 : 0), 2);
});

Deno.test("whenever a silent leader returns, a slot goes only to a host that takes it", async () => {
  const outcomes = new Set();
  for (let silentMs = 13_000; silentMs < 19_000; silentMs += 100) {
    const c = await cluster(null);
    c.world.process(1).setTimer(silentMs, c.leader!.claimsQueue.stall());
    const slot = await claim(c, null);
    await c.world.run(5_000);
    assert.deepEqual(openSlots(c), slot === 2 ? [] : [2], `after ${silentMs} ms`);
    outcomes.add(slot);
  }
  assert.deepEqual([...outcomes], [2, -1]);
});
