/** Whom a server names and whom it evicts. tests/sim/outages.ts has the same with real filesystems. */

import assert from "node:assert/strict";
import { FormatError } from "../../../format/bytes.ts";
import { ECONNREFUSED } from "../../../format/errno.ts";
import {
  CONFLICT,
  encodeRecords,
  EXCLUSIVE,
  record,
  WAIT,
} from "../../../format/file_lock_wire.ts";
import { NET_MAX_DATA_LEN } from "../../../format/wire.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { readFenceFailures } from "../../../net/fencing/failures.ts";
import {
  decodeSummary,
  encodeSummary,
  type HealthSummary,
  MAX_CONCERNS,
  MAX_OTHERS,
} from "../../../net/health/summary.ts";
import { FSID, SimCluster, type SimNode } from "../../helpers/sim_cluster.ts";
import { statusOn } from "../../helpers/sim_status.ts";

/** Three members, and two clients that want the same locks unless they are idle. */
async function cluster({ evictMs = 70_000, isOld = false, isIdle = false } = {}) {
  const c = new SimCluster(1, { slots: 3 }),
    members = [0, 1, 2].map((slot) => c.node(slot, { evictMs }));
  const own = c.node(null, { addr: 0x0a000101, evictMs, pauseMs: 1_000 });
  const other = c.node(null, { addr: 0x0a000102, ...isOld ? {} : { evictMs } });
  if (!isIdle) { for (const { mount } of [own, other]) void mount.work(); }
  await c.world.run(6_000);
  return { c, own, other, followers: members.filter((member) => member !== c.leader) };
}

async function verdictAfter(ms: number, node: SimNode): Promise<string> {
  const { world } = node.cluster;
  let verdict = "";
  await world.run(ms);
  void statusOn(node).then(({ health, problems }) => verdict = [health, ...problems].join("; "));
  await world.until(5_000, () => verdict !== "", "the status");
  return verdict;
}

const HOLDS =
  /the node at 10.0.1.2 has not given back a lock for \d+ s, which keeps 10.0.1.1 waiting/;

Deno.test("a stopped holder is named with its waiters, and evicted when its time is up", async () => {
  const { c, own, other } = await cluster();
  other.stop(1e6);
  const verdict = await verdictAfter(40_000, own);
  assert.match(verdict, HOLDS);
  assert.match(verdict, /^warning; .*10.0.1.2 has shown no life for 4\d s$/);
  assert.match(await verdictAfter(29_000, other), /^critical/);
  assert.equal(c.log.join().includes("fencing"), false);
  assert.equal(await verdictAfter(10_000, own), "ok");
  assert.deepEqual([...c.fenced], [other.rid]);
});

const SPARED = {
  "waits for a device": [{}, /^critical; .*lock.* runs, but its filesystem has not answered/],
  "is stopped, with evict_timeout_ms=0": [{ evictMs: 0 }, HOLDS],
  "is stopped, and of an older version": [{ isOld: true }, HOLDS],
  "is stopped, while nobody waits": [{ isIdle: true }, /^warning; the node .* no life for \d+ s$/],
} as const;

for (const [what, [options, expected]] of Object.entries(SPARED)) {
  Deno.test(`a node is named, and not evicted, that ${what}`, async () => {
    const { c, own, other } = await cluster(options);
    if (what === "waits for a device") other.reactor.pause(100_000);
    else other.stop(100_000);
    assert.match(await verdictAfter(95_000, own), expected);
    assert.equal(await verdictAfter(10_000, own), "ok");
    assert.equal(c.fenced.size, 0);
  });
}

Deno.test("a server's own pause counts against nobody", async () => {
  const { c, own, other } = await cluster();
  other.stop(130_000);
  await c.world.run(30_000);
  c.leader!.serverReactor.pause(90_000);
  assert.equal(await verdictAfter(110_000, own), "ok");
  assert.equal(c.fenced.size, 0);
});

Deno.test("a port that a firewall refuses is a warning until it is open", async () => {
  const { own, followers: [a, b] } = await cluster({ isIdle: true }), { connectTcp } = a.reactor;
  a.reactor.connectTcp = () => Promise.reject(new FsError(ECONNREFUSED, "rejected"));
  const expected = `^warning; 10.0.0.${a.slot! + 1} cannot connect to the member at 10.0.0.${
    b.slot! + 1
  },`;
  assert.match(await verdictAfter(11_000, own), new RegExp(expected));
  a.reactor.connectTcp = connectTcp;
  assert.equal(await verdictAfter(6_000, own), "ok");
});

Deno.test("a new node is not ok before its first probes have a result", async () => {
  const { c, own } = await cluster({ isIdle: true });
  assert.equal(await verdictAfter(5_000, own), "ok");
  const { reactor } = c.node(null, { addr: 0x0a000103, evictMs: 0 });
  const connect = reactor.connectTcp.bind(reactor);
  reactor.connectTcp = (to, ...rest) =>
    to.addr === c.leader!.addr
      ? connect(to, ...rest)
      : Promise.reject(new FsError(ECONNREFUSED, "rejected"));
  assert.match(await verdictAfter(500, own), /^warning; not every node has shown yet/);
  for (let i = 0; i < 16; i++) assert.match(await verdictAfter(500, own), /^warning/);
  assert.match(await verdictAfter(0, own), /10.0.1.3 cannot connect/);
});

Deno.test("a commit that does not end is named, unlike one commit after another", async () => {
  const { c, own, other } = await cluster({ isIdle: true });
  let commit = 0;
  other.commitUnderWay = () => ++commit;
  assert.equal(await verdictAfter(30_000, own), "ok");
  other.commitUnderWay = () => commit;
  assert.match(await verdictAfter(20_000, own), /^warning; .*10.0.1.2 has not finished a commit/);
  assert.match(await verdictAfter(70_000, own), /^critical; .*has not finished a commit for 9\d s/);
  other.commitUnderWay = () => 0;
  assert.equal(await verdictAfter(5_000, own), "ok");
  assert.equal(c.fenced.size, 0);
});

Deno.test("a node that stops while another already waits for its file lock is evicted", async () => {
  const { c, own } = await cluster({ isIdle: true }), granted: number[] = [];
  const message = (op: number) =>
    encodeRecords([record(op, 7, { start: 0n, end: 1n, mode: EXCLUSIVE })]);
  const nodes = [3, 4].map((nr) => c.node(null, { addr: 0x0a000100 + nr, evictMs: 0 }));
  for (const { client } of nodes) {
    client.fileLocks.join({ newServer() {}, serve: (_, respond) => respond(message(CONFLICT)) });
  }
  for (const [i, { client }] of nodes.entries()) {
    await c.world.run(1_000);
    client.fileLocks.send(message(WAIT), () => granted.push(i));
  }
  assert.equal(await verdictAfter(80_000, own), "ok");
  nodes[0].stop(1e6);
  assert.match(await verdictAfter(20_000, own), /10.0.1.3 has not given .* keeps 10.0.1.4 waiting/);
  assert.deepEqual(granted, [0]);
  assert.equal(await verdictAfter(60_000, own), "ok");
  assert.deepEqual([granted, [...c.fenced]], [[0, 1], [nodes[0].rid]]);
});

Deno.test("a failed fencing is critical under each later server, until its mount is back", async () => {
  const { c, own, other } = await cluster({ evictMs: 30_000 });
  c.fence = "refuse";
  other.stop(120_000);
  await c.world.run(45_000);
  for (let i = 0; i < 20; i++) {
    assert.match(
      await verdictAfter(3_000, own),
      /^critical; .*\(the oracle refuses\).* --is-off 10.0.1.2`/,
    );
  }
  assert.ok(c.maxUpTerm > 2);
  assert.equal(await verdictAfter(25_000, own), "ok");
  assert.deepEqual([readFenceFailures(c.meta, FSID), c.reclaimed.size], [[], 0]);
});

Deno.test("a failed fencing gets no member fenced for the former leader of its slot", async () => {
  for (const isProved of [true, false]) {
    const { c } = await cluster({ isIdle: true }), first = c.leader!, asked = new Set<bigint>();
    first.crash();
    const heir = c.node(first.slot, { knownDead: (rid) => isProved && rid === first.rid });
    heir.quorumReactor.pause(20_000);
    await c.world.run(30_000);
    const second = c.leader!;
    c.fence = "refuse";
    c.onFenceRequest = ({ rid }) => asked.add(rid);
    second.crash();
    await c.world.until(300_000, () => heir.term > 0, "the heir leads");
    await c.world.run(60_000);
    assert.deepEqual([...asked], [second.rid]);
  }
});

Deno.test("the members take turns at a fencing that fails", async () => {
  const { c, followers: [a, b] } = await cluster({ isIdle: true }), askers: boolean[] = [];
  c.fence = "refuse";
  c.onFenceRequest = () => askers.push(a.term > b.term);
  c.leader!.crash();
  await c.world.until(300_000, () => askers.length === 6, "six requests");
  assert.ok(askers.every((asker, i) => asker !== askers[i - 1]), askers.join());
});

Deno.test("the largest summary fits into a frame, and no part of it passes for a whole one", () => {
  const others = Array(MAX_OTHERS).fill(0xfffffffe);
  const concern = {
    kind: "silent",
    rid: "00c0ffeeffc0ffee",
    addr: 1,
    seconds: 2,
    others,
    otherCount: 9,
  };
  const summary: HealthSummary = {
    unwatched: 1,
    unfenced: 2,
    untried: 3,
    standbys: Array(15).fill({ slot: 3, addr: 4, port: 5 }),
    concerns: Array(MAX_CONCERNS).fill(concern),
  };
  const bytes = encodeSummary(summary);
  assert.ok(bytes.length <= NET_MAX_DATA_LEN);
  assert.deepEqual(decodeSummary(bytes), summary);
  for (const end of bytes.keys()) {
    assert.throws(() => decodeSummary(bytes.subarray(0, end)), FormatError);
  }
});
