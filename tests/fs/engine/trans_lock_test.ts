/** A walk on any mount lists what was synced, and what that costs the others. */

import assert from "node:assert/strict";
import { EINTR } from "../../../format/errno.ts";
import { IOC_WALK_INODES, IocWalkInodes, IocWalkInodesEntry } from "../../../format/ioctl.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { CMD_LOCK } from "../../../format/wire.ts";
import { Cancel } from "../../../fs/engine/op.ts";
import type { IoctlRequest } from "../../../fs/ioctl/request.ts";
import { stableSeq } from "../../../fs/ops/walk.ts";
import { anotherBench, type Bench, fails, FakeMemory, make } from "../../helpers/ioctl_bench.ts";
import { LocalCluster, settle } from "../../helpers/local_cluster.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";

interface Entry {
  readonly seq: number;
  readonly ino: number;
}
const START: Entry = { seq: 0, ino: 0 };
const behind = ({ seq, ino }: Entry): Entry => ({ seq, ino: ino + 1 });

async function call(b: Bench, from: Entry, max = 500, how: Partial<IoctlRequest> = {}) {
  const arg = IocWalkInodes.alloc();
  arg.first.major = BigInt(from.seq);
  arg.first.ino = BigInt(from.ino);
  arg.last.major = arg.last.ino = 2n ** 64n - 1n;
  arg.entriesPtr = FakeMemory.BASE;
  arg.nrEntries = max;
  const { result } = await b.call(IOC_WALK_INODES, arg.bytes, { syncArrives: true, ...how });
  return Array.from({ length: result }, (_, i): Entry => {
    const e = IocWalkInodesEntry.at(b.memory.bytes, i * IocWalkInodesEntry.SIZE);
    return { seq: Number(e.major), ino: Number(e.ino) };
  });
}

async function walk(b: Bench, from = START): Promise<Entry[]> {
  const found = await call(b, from);
  return found.length === 0 ? [] : [...found, ...await walk(b, behind(found.at(-1)!))];
}

const lists = async (b: Bench, ino: number) => (await walk(b)).some((e) => e.ino === ino);

let names = 0;
const create = (b: Bench) => make(b.m, 1, `${names++}`, S_IFREG | 0o644);
async function synced(b: Bench): Promise<number> {
  const ino = await create(b);
  await b.m.sync();
  return ino;
}
const commitsOf = (all: readonly Bench[]) => all.map((b) => b.m.fs.trans.commits);

/** The first of the three has the server in its process. */
function clusterTest(name: string, body: (all: Bench[], cluster: LocalCluster) => Promise<void>) {
  Deno.test(name, async () => {
    const cluster = await LocalCluster.make({ queued: true }), all: Bench[] = [];
    for (const ownServer of [true, false, false]) {
      cluster.ownServer = ownServer;
      all.push(await anotherBench(cluster));
    }
    try {
      await body(all, cluster.runClock());
    } finally {
      cluster.stop();
    }
  });
}

clusterTest("a walk on any mount lists what any mount has synced", async (all) => {
  for (const writer of all) {
    for (const walker of all) assert.ok(await lists(walker, await synced(writer)));
  }
});

clusterTest("a walk lists the changes of a mount that sync does not reach", async ([a, b]) => {
  assert.ok(await lists(b, await create(a)));
});

clusterTest("walks and syncs at once: nothing is missed, nothing appears behind", async (all) => {
  const durable: number[] = [];
  let writers = all.length;
  const write = async (b: Bench, seed: number) => {
    const random = new SeededRandom(seed);
    for (let i = 0; i < 60; i++) {
      if (random.u32() % 3 === 0) await create(b);
      else durable.push(await synced(b));
      if (random.u32() % 4 === 0) await new Promise((resolve) => setTimeout(resolve));
    }
    writers--;
  };
  const follow = async (b: Bench) => {
    const seen = new Set<number>();
    for (let from = START, isLast = false; !isLast;) {
      isLast = writers === 0;
      const due = [...durable], found = await walk(b, from);
      for (const { ino } of found) seen.add(ino);
      assert.deepEqual(due.filter((ino) => !seen.has(ino)), []);
      if (found.length > 0) from = behind(found.at(-1)!);
      else await new Promise((resolve) => setTimeout(resolve));
    }
  };
  await Promise.all([...all.map(write), ...all.map(follow)]);
});

clusterTest("polls of an idle cluster, from two mounts, make nobody commit", async (all) => {
  await synced(all[0]);
  for (const b of all) await walk(b);
  const before = commitsOf(all);
  for (let i = 0; i < 20; i++) await walk(all[i % 2]);
  assert.deepEqual(commitsOf(all), before);
});

clusterTest("polls beside one writer leave the idle mounts alone", async ([a, b, c]) => {
  await lists(b, await synced(a));
  await lists(c, await synced(a));
  const before = commitsOf([b, c]);
  for (let i = 0; i < 20; i++) assert.ok(await lists(b, await synced(a)));
  assert.deepEqual(commitsOf([b, c]), before);
});

clusterTest("only the first call of a walk ends transactions; a late one polls", async (all) => {
  const [a, b, c] = all;
  for (let i = 0; i < 3; i++) await synced(a);
  const [first] = await call(b, START, 1);
  await c.m.fs.trans.commit();
  const late = await synced(a), before = commitsOf([c]);
  const rest = await call(b, behind(first));
  assert.deepEqual([rest.some((e) => e.ino === late), commitsOf([c])], [false, before]);
  await a.m.cluster.timers.advance(1000);
  assert.ok((await call(b, behind(rest.at(-1)!))).some((e) => e.ino === late));
});

clusterTest("a mount that rests tells no sequence number that is not durable", async (all) => {
  const [a, b] = all;
  for (let i = 0; i < 6; i++) await walk(all[i % 2]);
  assert.ok(all.every(({ m }) => m.fs.trans.isResting));
  assert.ok(await stableSeq(b.m.fs) <= a.m.cluster.superBlock().seq);
});

clusterTest("a mount that rests opens a transaction when one is due or asked for", async (all) => {
  const [a, b, c] = all, { cluster } = a.m;
  await walk(a);
  b.m.link.sync();
  await settle();
  assert.deepEqual([b, c].map(({ m }) => m.fs.trans.isResting), [false, true]);
  await cluster.timers.advance(10_000);
  assert.equal(c.m.fs.trans.isResting, false);
});

clusterTest("a dead mount stops walks until it is fenced, and no writer", async (all, cluster) => {
  const [a, b, dead] = all, cancel = new Cancel();
  dead.m.link.setHandler(CMD_LOCK, () => {});
  dead.m.fs.abort();
  await a.m.cluster.timers.advance(1);
  const killed = fails(call(b, START, 1, { cancel }), EINTR), waiting = walk(b);
  await settle();
  for (let i = 0; i < 3; i++) await a.m.fs.trans.commit();
  cancel.cancel();
  await killed;
  await cluster.disconnect(dead.m.link);
  assert.equal((await waiting).length, 1);
});

clusterTest("a mount without the lock delays entries, and stops no walk", async (all, cluster) => {
  const [a, b, old] = all;
  old.m.fs.locks.onLoseTransactions = (release) => release();
  await a.m.fs.trans.commit();
  const ino = await synced(a);
  assert.equal(await lists(b, ino), false);
  await cluster.timers.advance(10_000);
  await old.m.fs.trans.commit();
  assert.ok(await lists(b, ino));
});

clusterTest("a member that stays for the quorum holds nothing back", async ([a, b, leaving]) => {
  await leaving.m.fs.stop();
  await a.m.fs.trans.commit();
  assert.ok(await lists(b, await synced(a)));
});
