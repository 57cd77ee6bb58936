/** Cluster keys on a simulated network: what is forged, replayed or reflected changes nothing. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createHmac } from "node:crypto";
import { SM_SIZE, SUPER_BLKNO } from "../../../format/constants.ts";
import { CMD_GET_ROOTS } from "../../../format/wire.ts";
import type { Ipv4Addr, Stream } from "../../../fs/io/env.ts";
import { MAX_SENDERS } from "../../../net/keys/datagrams.ts";
import { type ClusterKey, deriveKey, Keyring } from "../../../net/keys/keyring.ts";
import { KeyedReactor } from "../../../net/keys/reactor.ts";
import { Records } from "../../../net/keys/records.ts";
import { FSID, SimCluster, type SimNode } from "../../helpers/sim_cluster.ts";
import { type Sent, SimStream, SimUdp, SimWorld } from "../../helpers/sim_reactor.ts";

const [KEY, OTHER] = ["one", "other"].map((secret) => deriveKey(secret, FSID));
const A = { addr: 1, port: 7 }, B = { addr: 2, port: 7 }, C = { addr: 3, port: 7 };
const TCP = { keepaliveMs: 24_000 };

const mounted = (c: SimCluster, ...nodes: SimNode[]) =>
  c.world.until(60_000, () => nodes.every((n) => n.client.state === "active"), "mounted");
const logged = (c: SimCluster, text: string) => c.log.filter((line) => line.includes(text)).length;

function superBytes(c: SimCluster): Uint8Array {
  const block = new Uint8Array(SM_SIZE);
  c.meta.read(block, SUPER_BLKNO * SM_SIZE);
  return block;
}

function keyed(world: SimWorld, { addr }: Ipv4Addr, key: ClusterKey = KEY): KeyedReactor {
  const env = { keyring: new Keyring([key]), random: world.random, log() {}, onRefused() {} };
  return new KeyedReactor(world.process(addr), env);
}

function record(world: SimWorld): Sent[] {
  const all: Sent[] = [];
  world.tap = (sent) => all.push({ ...sent, bytes: sent.bytes.slice() });
  return all;
}

const REFUSALS: [ours: ClusterKey, theirs: ClusterKey, why: string][] = [
  [KEY, null, "it has no cluster key"],
  [KEY, OTHER, "its cluster key is not one of ours"],
  [KEY, deriveKey("one", FSID + 1n), "its cluster key is not one of ours"],
  [null, KEY, "it has a cluster key, and this member has none"],
];

Deno.test("a mount with another key, or none, is refused in one line and changes nothing", async () => {
  for (const [ours, theirs, why] of REFUSALS) {
    const c = new SimCluster(1, { slots: 3, keys: [ours] });
    await mounted(c, c.node(0), c.node(1));
    await c.world.run(1_000);
    const before = superBytes(c), { term } = c.leader!;
    const strangers = [c.node(null, { keys: [theirs] }), c.node(2, { keys: [theirs] })];
    await c.world.run(30_000);
    for (const { rejected } of strangers) {
      assert.match(`${rejected?.message}`, /refuses this mount/);
    }
    assert.equal(logged(c, `refused a greeting from 10.0.1.1: ${why}`), 1);
    assert.equal(logged(c, `refused an election message from 10.0.0.3: ${why}`), 2);
    assert.deepEqual([superBytes(c), c.leader!.term, c.fenced.size], [before, term, 0]);
  }
});

Deno.test("with keys and lost datagrams, leaders are replaced and members come back", async () => {
  for (let seed = 1; seed <= 5; seed++) {
    const c = new SimCluster(seed, { slots: 3, keys: [KEY], udpLoss: 50 });
    const nodes = [0, 1, 2, null].map((slot) => c.node(slot));
    await mounted(c, ...nodes);
    for (let round = 0; round < 3; round++) {
      const old = c.leader!;
      old.crash();
      await c.world.until(60_000, () => c.reclaimed.has(old.rid), "it is reclaimed");
      nodes[old.slot!] = c.node(old.slot);
      await mounted(c, ...nodes);
    }
    assert.deepEqual([c.fenced.size, logged(c, "refused a")], [3, 0]);
  }
});

Deno.test("a cluster gets a key, changes it and gives it up, node by node", async () => {
  const c = new SimCluster(2, { slots: 3 });
  const nodes = [0, 1, 2, null].map((slot) => c.node(slot));
  await mounted(c, ...nodes);
  const { term } = c.leader!;
  for (const [old, next] of [[null, KEY], [KEY, OTHER], [OTHER, null]]) {
    for (const keys of [[old, next], [next, old], [next]]) {
      for (const node of nodes) {
        node.setKeys(keys);
        await c.world.run(11_000); // longer than a heartbeat timeout
        await mounted(c, ...nodes);
      }
    }
    const late = c.node(null, { keys: [old], addr: 0x0a000201 });
    await c.world.until(1_000, () => late.rejected !== null, "the old key is refused");
    late.crash();
  }
  assert.deepEqual([c.leader!.term, c.fenced.size, logged(c, "refused an election")], [term, 0, 0]);
});

Deno.test("a key that is taken away ends the connections that it has opened", async () => {
  const c = new SimCluster(3, { slots: 1, keys: [KEY, OTHER, null] });
  const server = c.node(0), clients = [OTHER, null].map((key) => c.node(null, { keys: [key] }));
  await mounted(c, server, ...clients);
  server.setKeys([KEY]);
  await c.world.run(1_000);
  for (const { client } of clients) {
    client.submit(CMD_GET_ROOTS, new Uint8Array(), () => assert.fail("it was served"));
  }
  await c.world.run(5_000);
  assert.equal(logged(c, "disconnected: the cluster keys have changed"), 2);
});

/** A client and a server that says back what it gets. */
async function conversation(world: SimWorld) {
  const heard = { server: "", client: "", ends: [] as string[] };
  const hear = (side: "server" | "client", stream: Stream) => {
    stream.onClose = (why) => heard.ends.push(why);
    stream.onData = (bytes) => {
      if (stream.distrust !== undefined) return;
      heard[side] += Buffer.from(bytes);
      if (side === "server") stream.send(bytes);
    };
  };
  keyed(world, A).listenTcp(A, TCP, (stream) => hear("server", stream));
  keyed(world, B).connectTcp(A, 1_000, TCP).then((stream) => {
    hear("client", stream);
    for (const word of ["ab", "cd"]) stream.send(Buffer.from(word));
  }, (e) => heard.ends.push(e.message));
  await world.run(2_000);
  return heard;
}

Deno.test("no changed byte of a connection is delivered, whichever it is", async () => {
  const world = new SimWorld(1), all = record(world);
  assert.deepEqual(await conversation(world), { server: "abcd", client: "abcd", ends: [] });
  for (const [nr, { bytes }] of all.entries()) {
    for (let at = 0; at < bytes.length; at++) {
      const again = new SimWorld(1);
      let count = 0;
      again.tap = (sent) => count++ === nr && (sent.bytes[at] ^= 1);
      const { server, client } = await conversation(again);
      assert.match(`${server} ${client}`, /^(ab(cd)?)? (ab)?$/, `byte ${at} of send ${nr}`);
    }
  }
});

Deno.test("a record that is repeated or sent back ends its connection", async () => {
  for (const isReflected of [false, true]) {
    const world = new SimWorld(2), all = record(world), heard = await conversation(world);
    const [hello, welcome, first] = all;
    if (isReflected) {
      // In the place of the server's first, which has the same number and contents.
      const again = new SimWorld(2);
      let count = 0;
      again.tap = ({ bytes }) => count++ === 4 && bytes.set(first.bytes);
      assert.equal((await conversation(again)).client, "");
      assert.equal(all[4].by, welcome.by);
    } else {
      assert.ok(hello.by instanceof SimStream);
      hello.by.send(first.bytes);
      await world.run(100);
      assert.deepEqual(
        [heard.server, heard.ends[0]],
        ["abcd", "a message failed its authentication"],
      );
    }
  }
});

Deno.test("a recorded connection is good neither to a server nor to a client", async () => {
  const world = new SimWorld(3), all = record(world), heard = await conversation(world);
  const [asClient, asServer] = [0, 1].map((i) => all.filter(({ by }) => by === all[i].by));
  const replay = (stream: Stream, sent: Sent[]) => sent.forEach(({ bytes }) => stream.send(bytes));
  void world.process(B.addr).connectTcp(A, 1_000, TCP).then((stream) => replay(stream, asClient));
  await world.run(100);
  assert.deepEqual([heard.server, heard.ends], ["abcd", ["a message failed its authentication"]]);
  const impostors: ((stream: Stream) => void)[] = [
    (stream) => stream.onData = () => (stream.onData = () => {}, replay(stream, [asServer[0]])),
    (stream) => stream.onData = (bytes) => stream.send(bytes),
  ];
  for (const impostor of impostors) {
    const listener = world.process(C.addr).listenTcp(C, TCP, impostor);
    const refused = assert.rejects(keyed(world, B).connectTcp(C, 1_000, TCP), /did not prove/);
    await world.run(2_000);
    await refused;
    listener.close();
  }
});

Deno.test("a record's tag is the runtime's HMAC of its number, length and bytes", () => {
  const key = Buffer.from(KEY, "hex"), records = new Records(key), sent: Uint8Array[] = [];
  const sizes = [...Array.from({ length: 300 }, (_, i) => i + 1), 0xffff, 1];
  for (const size of sizes) records.seal(Buffer.alloc(size, size), (r) => sent.push(r.slice()));
  sizes.forEach((size, nr) => {
    const head = Buffer.alloc(10);
    head.writeUInt32LE(nr);
    head.writeUInt16LE(size, 8);
    const signed = Buffer.concat([head, Buffer.alloc(size, size)]);
    const tag = createHmac("sha256", key).update(signed).digest().subarray(0, 16);
    assert.ok(Buffer.concat([signed.subarray(8), tag]).equals(sent[nr]), `${size} bytes`);
  });
});

Deno.test("what is larger than a record arrives whole", async () => {
  const world = new SimWorld(4), sent = Uint8Array.from({ length: 200_000 }, (_, i) => i % 251);
  const got: Uint8Array[] = [];
  keyed(world, A).listenTcp(A, TCP, (stream) => stream.onData = (bytes) => got.push(bytes.slice()));
  void keyed(world, B).connectTcp(A, 1_000, TCP).then((stream) => stream.send(sent));
  await world.run(1_000);
  assert.ok(Buffer.concat(got).equals(sent));
});

Deno.test("a datagram counts once, unchanged, and only where it was sent to", async () => {
  const world = new SimWorld(5), all = record(world), heard: string[] = [];
  const bind = (at: Ipv4Addr) =>
    keyed(world, at).bindUdp(at, (bytes) => heard.push(`${at.addr}:${Buffer.from(bytes)}`));
  const inject = (bytes: Uint8Array, from: Ipv4Addr, to: Ipv4Addr) =>
    new SimUdp(world.process(from.addr), from, () => {}).send(bytes, to);
  const a = bind(A), b = bind(B);
  bind(C);
  for (const word of ["first", "second"]) {
    a.send(Buffer.from(word), B);
    await world.run(2_000);
  }
  assert.deepEqual(heard.splice(0), ["2:first", "2:second"]);
  const recorded = all.splice(0);
  const replayAll = async () => {
    for (const { bytes } of recorded) {
      for (const from of [A, B, C]) for (const to of [A, B, C]) inject(bytes, from, to);
    }
    await world.run(100);
    assert.deepEqual(heard, []);
  };
  await replayAll();

  world.cut(A.addr, B.addr);
  a.send(Buffer.from("held"), B);
  const held = all.at(-1)!.bytes;
  await world.run(2_000);
  world.healAll();
  for (let at = 0; at < held.length; at++) {
    inject(held.with(at, held[at] ^ 1), A, B);
    inject(held.subarray(0, at), A, B);
  }
  await replayAll();
  inject(held, A, B);
  await world.run(100);
  assert.deepEqual(heard.splice(0), ["2:held"]);

  // Neither a new start, nor so many senders that the first is forgotten, makes them good again.
  for (let i = 0; i < MAX_SENDERS; i++) {
    const at = { addr: 9, port: 1 + i };
    keyed(world, at).bindUdp(at, () => {}).send(Buffer.from("x"), B);
  }
  await world.run(2_000);
  assert.ok(heard.splice(0).length >= MAX_SENDERS - 2);
  await replayAll();
  b.close();
  bind(B);
  await replayAll();
  a.send(Buffer.from("third"), B);
  await world.run(100);
  assert.deepEqual(heard, ["2:third"]);
});

Deno.test("of two members, one that comes with another key does not elect itself", async () => {
  for (const [ours, theirs] of [[KEY, OTHER], [KEY, null], [null, KEY]]) {
    const c = new SimCluster(4, { slots: 2, keys: [ours] }), leader = c.node(0);
    await mounted(c, leader);
    const { term } = c.leader!, stranger = c.node(1, { keys: [theirs] });
    await c.world.run(60_000);
    assert.deepEqual([stranger.quorum!.role, stranger.quorum!.term], ["follower", term]);
    assert.deepEqual([c.leader === leader, c.fenced.size], [true, 0]);
  }
});
