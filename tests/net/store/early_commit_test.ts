/**
 * Commits of the server's own mount that come before their pledged writes have ended
 * (net/store/work_queue.ts): nothing of them is stable too early, and nobody else waits for long.
 */

import assert from "node:assert/strict";
import { SRCH_LOG_BLOCK_LIMIT } from "../../../format/constants.ts";
import { EIO, ENOLINK } from "../../../format/errno.ts";
import { DeviceError } from "../../../fs/io/errors.ts";
import { FlushPact, PledgeWatch } from "../../../fs/io/flush_pact.ts";
import { Gate } from "../../../fs/io/gate.ts";
import { metaPolicy } from "../../../net/store/reserve.ts";
import type { StoreOptions } from "../../../net/store/store.ts";
import { ManualTimers, settle } from "../../helpers/local_cluster.ts";
import { ModelClient, newVolume, openStore } from "../../helpers/model_client.ts";
import { checkOwnership } from "../../helpers/ownership.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";

async function leader(options: Partial<StoreOptions> = {}) {
  const dev = newVolume(512 << 20, 256 << 20), timers = new ManualTimers();
  const pact: FlushPact = new FlushPact(new Gate(), () => pledges.wake());
  const pledges = new PledgeWatch(pact, 1n, timers);
  const store = openStore(dev, 1, { pledges, ...options });
  const [own, other] = [1, 2].map((n) =>
    new ModelClient(BigInt(n), dev, store, new SeededRandom(n))
  );
  await own.mount();
  await other.mount();
  /** The stable volume is sound; returns the transaction that the own mount has open in it. */
  const stableSeq = () => {
    const { problems, logTrees } = checkOwnership(dev);
    assert.deepEqual(problems, []);
    return logTrees.findLast((lt) => lt.rid === own.rid && lt.isOpen)?.getTransSeq;
  };
  /** Whether `work` ends within a tenth of a second. */
  const ends = async (work: Promise<unknown>) => {
    let hasEnded = false;
    work.then(() => hasEnded = true, () => hasEnded = true);
    await settle();
    await timers.advance(100);
    return hasEnded;
  };
  return { dev, pact, store, own, other, stableSeq, ends };
}

Deno.test("early commit: all but the super is written while the pledge is open", async () => {
  const { dev, pact, own, stableSeq } = await leader(), seq = stableSeq();
  await own.work();
  pact.data.promise();
  const committed = own.commit(true), before = dev.writes;
  await settle();
  const early = dev.writes;
  assert.ok(early > before);
  assert.equal(stableSeq(), seq);
  pact.data.end(true);
  await committed;
  assert.equal(dev.writes, early + 1);
  assert.equal(stableSeq(), own.lt.getTransSeq);
});

for (const late of ["blocks", "data"] as const) {
  Deno.test(`early commit: late ${late} hold up nobody, and the books balance`, async () => {
    const random = new SeededRandom(7);
    const { pact, own, other, stableSeq, ends } = await leader({
      mergeNow: () => random.oneIn(20),
      // Work that takes several commits.
      metaPolicy: (total, clients) => ({ ...metaPolicy(total, clients), moveBudget: 1 }),
    });
    for (let round = 0; round < 60; round++) {
      await own.work();
      await other.work();
      const seq = stableSeq();
      pact[late].promise();
      const committed = own.commit();
      // The other comes in the same turn, or during the early commit.
      if (random.oneIn(2)) await settle();
      assert.ok(await ends(other.commit()) && !await ends(committed));
      assert.equal(stableSeq(), seq);
      pact[late].end(true);
      await committed;
      assert.equal(stableSeq(), own.lt.getTransSeq);
    }
  });
}

Deno.test("early commit: a full search log is handed over although it was taken back", async () => {
  const { pact, own, stableSeq, ends } = await leader();
  for (let n = 0; own.lt.srchFile.blocks < SRCH_LOG_BLOCK_LIMIT; n++) own.srch(n);
  pact.data.promise();
  const committed = own.commit(true);
  assert.ok(!await ends(committed));
  pact.data.end(true);
  await committed;
  assert.equal(own.lt.srchFile.blocks, 0);
  assert.equal(stableSeq(), own.lt.getTransSeq);
});

Deno.test("early commit: it is not made stable to get room for the next step", async () => {
  // From the first block that the server changes until its first write, there is no room for a step.
  let writesAtChange = -1, writes = () => 0;
  const seqs = new SeededRandom(1), random = new SeededRandom(2);
  random.u32 = () => (writesAtChange = writes(), seqs.u32());
  const { dev, pact, own, stableSeq, ends } = await leader({
    random,
    metaPolicy: (total, clients) => ({
      ...metaPolicy(total, clients),
      get holdBudget() {
        return writesAtChange > 0 && writesAtChange === writes() ? Infinity : 32;
      },
    }),
  });
  const seq = stableSeq();
  await own.work();
  writes = () => dev.writes;
  pact.data.promise();
  const committed = own.commit(true);
  assert.ok(!await ends(committed));
  assert.equal(stableSeq(), seq);
  pact.data.end(true);
  await committed;
  assert.equal(stableSeq(), own.lt.getTransSeq);
});

for (const op of ["write", "flush"] as const) {
  Deno.test(`early commit: after a failed ${op}, the next commit has nothing of it`, async () => {
    const { dev, pact, own, other, stableSeq } = await leader(), seq = stableSeq();
    await own.work();
    pact.data.promise();
    const committed = own.commit(true);
    dev.inject({ op, kind: "fail", nth: 0 });
    await assert.rejects(committed, DeviceError);
    await other.commit();
    assert.equal(stableSeq(), seq);
  });
}

Deno.test("early commit: none begins on what a failed commit has left", async () => {
  const { dev, pact, own, other, stableSeq, ends } = await leader();
  await other.work();
  await own.work();
  const failed = other.commit(true);
  // The super reaches the device, and refers to blocks that the server's stable state has as free.
  dev.inject({ op: "flush", kind: "fail", nth: 1 });
  await assert.rejects(failed, DeviceError);
  const seq = stableSeq();
  pact.data.promise();
  const committed = own.commit(true), before = dev.writes;
  assert.ok(!await ends(committed));
  assert.equal(dev.writes, before);
  await other.get();
  assert.equal(stableSeq(), seq);
  pact.data.end(true);
  await committed;
  assert.equal(stableSeq(), own.lt.getTransSeq);
});

for (const when of ["at once", "late"]) {
  Deno.test(`early commit: a mount that gives up ${when} is refused, and only it`, async () => {
    const { pact, own, other, stableSeq, ends } = await leader(), seq = stableSeq();
    await own.work();
    pact.data.promise();
    const refused = assert.rejects(own.commit(true), DeviceError);
    await (when === "late" ? ends(refused) : settle());
    pact.data.end(false);
    await refused;
    await other.commit();
    assert.equal(stableSeq(), seq);
  });
}

Deno.test("early commit: a busy mount does not look at rest because one was taken back", async () => {
  const { pact, own, ends } = await leader();
  for (let i = 0; i < 300; i++) await own.create(8);
  await own.commit(true);
  const { nr } = own.lt;
  await own.create(8);
  pact.data.promise();
  const committed = own.commit(true);
  assert.ok(!await ends(committed));
  pact.data.end(true);
  await committed;
  assert.equal(own.lt.nr, nr, "its log tree was finalized for a merge");
});

for (const when of ["before", "after"]) {
  Deno.test(`early commit: a mount that is reclaimed ${when} it is taken back gets no log tree`, async () => {
    const { pact, store, own, stableSeq, ends } = await leader();
    pact.data.promise();
    const refused = assert.rejects(own.commit(true), { errno: EIO });
    await (when === "after" ? ends(refused) : settle());
    assert.ok(await ends(store.reclaim(own.rid)));
    pact.data.end(true);
    await refused;
    await settle();
    assert.equal(stableSeq(), undefined);
  });
}

Deno.test("early commit: the server can stop while a pledge stays open", async () => {
  const { pact, store, own, stableSeq, ends } = await leader(), seq = stableSeq();
  pact.blocks.promise();
  const refused = assert.rejects(own.commit(true), { errno: ENOLINK });
  await settle();
  assert.ok(await ends(store.stop()));
  await refused;
  assert.equal(stableSeq(), seq);
});
