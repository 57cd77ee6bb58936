/** Of two members whose network is split, only one is fenced. */

import assert from "node:assert/strict";
import { CMD_GET_LOG_TREES } from "../../../format/wire.ts";
import { ridText } from "../../../format/mount_name.ts";
import type { FenceRequest } from "../../../net/fencing/requests.ts";
import { SimCluster, type SimNode, slotAddr } from "../../helpers/sim_cluster.ts";

/** Splits a cluster of two, and switches the fenced host on again. */
async function split(seed: number): Promise<{ c: SimCluster; winner: SimNode; back: SimNode }> {
  const c = new SimCluster(seed, { slots: 2 }), nodes = [c.node(0), c.node(1)];
  await c.world.until(60_000, () => nodes.every((n) => n.client.state === "active"), "mounted");
  c.world.cut(slotAddr(0), slotAddr(1));
  await c.world.until(120_000, () => c.fenced.size > 0, "one is fenced");
  await c.world.run(seed % 2 === 0 ? 0 : 30_000);
  const back = c.node(nodes.findIndex((node) => !node.alive));
  await c.world.run(300_000);
  const winner = nodes.find((node) => node.alive) ?? assert.fail("both members were fenced");
  assert.deepEqual([c.fenced.size, c.leader], [1, winner]);
  return { c, winner, back };
}

Deno.test("a fenced member that is switched on waits for the network, and then joins", async () => {
  for (let seed = 1; seed <= 4; seed++) {
    const { c, back } = await split(seed);
    c.world.healAll();
    await c.world.until(60_000, () => back.client.state === "active", "it has joined");
    assert.equal(c.fenced.size, 1);
  }
});

Deno.test("a member that waits for the network takes over when the leader dies", async () => {
  const { c, winner, back } = await split(5);
  winner.crash();
  await c.world.until(60_000, () => c.leader === back, "it leads");
  assert.ok(c.fenced.has(winner.rid));
});

Deno.test("two members that boot after a power cut into a split network fence nobody", async () => {
  for (let seed = 1; seed <= 4; seed++) {
    const c = new SimCluster(seed, { slots: 2 }), old = [c.node(0), c.node(1)];
    await c.world.until(60_000, () => old.every((n) => n.client.state === "active"), "mounted");
    for (const node of old) node.crash();
    c.world.cut(slotAddr(0), slotAddr(1));
    const knownDead = (rid: bigint) => old.some((node) => node.rid === rid);
    const nodes = [0, 1].map((slot) => c.node(slot, { knownDead }));
    const asked: FenceRequest[] = [];
    c.onFenceRequest = (request) => asked.push(request);
    await c.world.run(120_000);
    assert.deepEqual([asked, c.leader?.slot, nodes[1].alive], [[], 0, true]);
  }
});

Deno.test("two members that boot after a clean shutdown into a split network fence nobody", async () => {
  for (const first of [0, 1]) {
    for (const laterMs of [0, 50, 300, 1_900, 2_100, 2_400]) {
      const c = new SimCluster(1, { slots: 2 }), asked: FenceRequest[] = [];
      c.onFenceRequest = (request) => asked.push(request);
      c.world.cut(slotAddr(0), slotAddr(1));
      const early = c.node(first);
      await c.world.run(laterMs);
      const nodes = [early, c.node(1 - first)];
      await c.world.run(60_000);
      c.world.healAll();
      await c.world.until(10_000, () => nodes.every((n) => n.client.state === "active"), "joined");
      assert.deepEqual(asked, [], `slot ${first} was ${laterMs} ms ahead`);
    }
  }
});

Deno.test("two members that have heard each other and are then split stand for different terms", async () => {
  const c = new SimCluster(1, { slots: 2 }), nodes = [c.node(0), c.node(1)];
  await c.world.run(50);
  c.world.cut(slotAddr(0), slotAddr(1));
  await c.world.until(5_000, () => nodes.every((n) => n.term > 0), "both are elected");
  assert.notEqual(nodes[0].term, nodes[1].term);
  await c.world.run(120_000);
  assert.ok(c.fenced.size <= 1 && c.leader !== null);
});

Deno.test("while fencing fails, two members that are split take turns at it", async () => {
  for (let seed = 1; seed <= 4; seed++) {
    const c = new SimCluster(seed, { slots: 2 }), nodes = [c.node(0), c.node(1)];
    await c.world.until(60_000, () => nodes.every((n) => n.client.state === "active"), "mounted");
    const asked: FenceRequest[] = [];
    let overlaps = 0;
    c.onFenceRequest = (request) => {
      overlaps +=
        asked.filter(({ rid, state }) => rid !== request.rid && state === "pending").length;
      asked.push(request);
    };
    c.fence = seed % 2 === 0 ? "refuse" : "absent";
    c.world.cut(slotAddr(0), slotAddr(1));
    // The simulated TCP notices a cut only while data is under way.
    for (const { client } of nodes) {
      client.request(CMD_GET_LOG_TREES, new Uint8Array()).catch(
        () => {},
      );
    }
    await c.world.run(300_000 + 7_000 * seed);
    assert.equal(overlaps, 0, "both members were fencing at once, and could both be switched off");
    assert.equal(new Set(asked.slice(-2).map(({ rid }) => rid)).size, 2, "each member gets a turn");
    c.fence = "kill";
    const survivor = () => c.fenced.size === 1 && c.leader?.client.state === "active";
    await c.world.until(120_000, survivor, "one is fenced, and the other works");
    await c.world.run(60_000);
    assert.equal(c.fenced.size, 1);
  }
});

Deno.test("a host that can prove nothing of its old mounts is restarted only once", async () => {
  for (const bootMs of [1_000, 8_000, 30_000]) {
    const c = new SimCluster(bootMs, { slots: 2 }), nodes = [c.node(0), c.node(1)];
    await c.world.until(60_000, () => nodes.every((n) => n.client.state === "active"), "mounted");
    let mount = nodes.find((node) => node !== c.leader)!, restarts = 0;
    const restart = () => {
      const boot = restarts;
      mount.crash();
      c.leader!.reactor.setTimer(bootMs, () => boot === restarts && (mount = c.node(mount.slot)));
    };
    c.switchOff = () => {
      restarts++;
      restart();
    };
    restart();
    await c.world.run(300_000);
    assert.deepEqual([restarts, mount.client.state], [1, "active"]);
  }
});

Deno.test("no server starts behind a later term, which a split has let one member reach", async () => {
  let refusals = 0;
  for (let seed = 1; seed <= 6; seed++) {
    // Without disk heartbeats, the members learn nothing of each other's terms.
    const c = new SimCluster(seed, { slots: 2 });
    const nodes = [0, 1].map((slot) => c.node(slot, { deviceTimeoutMs: null }));
    await c.world.until(60_000, () => nodes.every((n) => n.client.state === "active"), "mounted");
    c.fence = "refuse";
    c.world.cut(slotAddr(0), slotAddr(1));
    for (let ms = 0; ms < 200_000; ms += 500) {
      await c.world.run(500);
      assert.ok(nodes.some(({ server }) => server.state !== "up"), "two servers are up");
    }
    refusals += c.log.filter((line) => line.includes("has led a later term")).length;
  }
  assert.ok(refusals > 0);
});

Deno.test("a leader whose host has lost its address does not fence its own mount", async () => {
  for (const slots of [1, 2]) {
    const c = new SimCluster(1, { slots }), node = c.node(0), asked: FenceRequest[] = [];
    await c.world.until(60_000, () => node.client.state === "active", "mounted");
    c.onFenceRequest = (request) => asked.push(request);
    c.world.cut(slotAddr(0), slotAddr(0));
    const answer = node.client.request(CMD_GET_LOG_TREES, new Uint8Array());
    await c.world.run(200_000);
    assert.ok(c.log.some((line) => line.includes("disconnected")), "the mount has lost its server");
    c.world.healAll();
    let isAnswered = false;
    void answer.then(() => isAnswered = true);
    await c.world.until(60_000, () => isAnswered, "it works again");
    assert.deepEqual(asked, []);
  }
});

Deno.test("a member without its address fences nobody, and nobody waits for it to lead", async () => {
  const c = new SimCluster(1, { slots: 2 }), leader = c.node(1);
  await c.world.until(60_000, () => leader.client.state === "active", "mounted");
  let hasAddress = true;
  const follower = c.node(0, { hasAddress: () => hasAddress });
  await c.world.until(60_000, () => follower.client.state === "active", "mounted");
  c.world.cut(slotAddr(0), slotAddr(1));
  hasAddress = false;
  await c.world.run(15_000);
  assert.deepEqual([c.fenced.size, c.leader], [0, leader]);
  leader.crash();
  const back = c.node(1, { knownDead: (rid) => rid === leader.rid });
  await c.world.until(120_000, () => c.leader === back && c.fenced.has(follower.rid), "it leads");
});

Deno.test("two members never fence at once when the array has hung during their split", async () => {
  for (let hangMs = 44_000; hangMs <= 80_000; hangMs += 4_000) {
    const c = new SimCluster(hangMs, { slots: 2 }), nodes = [c.node(0), c.node(1)];
    await c.world.until(60_000, () => nodes.every((n) => n.client.state === "active"), "mounted");
    c.fence = "absent";
    const asked: FenceRequest[] = [];
    const isOpen = (request: FenceRequest) =>
      nodes.some(({ server }) =>
        server.report().troubled.some((t) =>
          t.rid === ridText(request.rid) && t.trouble === "fencing"
        )
      );
    let overlaps = 0;
    c.onFenceRequest = (request) => {
      overlaps += asked.filter((other) => other.rid !== request.rid && isOpen(other)).length;
      asked.push(request);
    };
    c.world.cut(slotAddr(0), slotAddr(1));
    for (const node of nodes) {
      node.path.break("hangs");
      node.client.request(CMD_GET_LOG_TREES, new Uint8Array()).catch(() => {});
    }
    await c.world.run(hangMs);
    for (const node of nodes) node.path.repair();
    await c.world.run(120_000);
    assert.deepEqual([overlaps, asked.length > 0], [0, true], `after ${hangMs} ms`);
  }
});

Deno.test("of two hosts that each lead a volume, the lower address fences seconds earlier", async () => {
  const fencedAfter = async (leading: number): Promise<number> => {
    const c = new SimCluster(1, { slots: 2 }), leader = c.node(leading);
    await c.world.until(60_000, () => leader.client.state === "active", "mounted");
    const follower = c.node(1 - leading);
    await c.world.until(60_000, () => follower.client.state === "active", "mounted");
    await c.world.run(5_000);
    const cutAt = c.world.now;
    let askedAt = 0;
    c.onFenceRequest = () => askedAt = c.world.now;
    c.world.cut(slotAddr(0), slotAddr(1));
    await c.world.until(60_000, () => askedAt > 0, "the follower fences");
    return askedAt - cutAt;
  };
  assert.ok(await fencedAfter(0) > await fencedAfter(1) + 4_000);
});
