/** Who gets leases of names. That they are safe: tests/sim/names_test.ts. */

import assert from "node:assert/strict";
import { Inode } from "../../../format/items.ts";
import { S_IFDIR, S_IFREG } from "../../../format/linux.ts";
import { inodeLockRange } from "../../../format/lock_ranges.ts";
import { ClusterLock, RANK_INODE } from "../../../fs/engine/cluster_lock.ts";
import { NameLeases } from "../../../fs/fuse/name_leases.ts";
import { ManualTimers } from "../../helpers/local_cluster.ts";

const THREAD = 7, OPEN_INO = 5;
const [A, B] = [0, 1024].map((ino) => new ClusterLock(RANK_INODE, inodeLockRange(ino), ino));

/** On a host whose threads are never seen to go on. */
function world() {
  const clock = new ManualTimers();
  const host = { ticks: () => clock.now(), watch: () => ({ hasTaken: () => false }) };
  const refs = { openCount: (ino: number) => Number(ino === OPEN_INO) };
  return { clock, leases: new NameLeases(clock, refs, host) };
}

Deno.test("a lease runs from the moment at which its thread asks again", async () => {
  const { clock, leases } = world();
  leases.grant(THREAD, A);
  assert.equal(leases.recall(B.firstIno), null);
  let expired = false;
  void leases.recall(A.firstIno)!.then(() => expired = true);
  await clock.advance(1000);
  leases.returned(THREAD);
  await clock.advance(40);
  assert.ok(!expired);
  await clock.advance(10);
  assert.ok(expired);
});

for (const isLeasedAgain of [false, true]) {
  const outcome = isLeasedAgain ? "is watched for its next lease" : "need not be watched";
  Deno.test(`a thread that asks again at once ${outcome}`, async () => {
    const { clock, leases } = world();
    leases.grant(THREAD, A);
    leases.returned(THREAD);
    if (isLeasedAgain) leases.grant(THREAD, A);
    let expired = false;
    void leases.recall(A.firstIno)!.then(() => expired = true);
    await clock.advance(50);
    assert.ok(!expired);
    await clock.advance(1000);
    assert.equal(expired, !isLeasedAgain);
  });
}

Deno.test("no leases under a shared lock, and none at all after another mount waited", async () => {
  const { clock, leases } = world();
  const available = () => [A, B].map((lock) => leases.available(THREAD, lock));
  leases.recall(A.firstIno);
  assert.deepEqual(available(), [false, true]);
  await clock.advance(60_000);
  assert.deepEqual(available(), [true, true]);
  leases.grant(THREAD, A);
  leases.recall(A.firstIno);
  assert.deepEqual(available(), [false, false]);
  await clock.advance(5000);
  assert.deepEqual(available(), [false, true]);
});

Deno.test("no leases for unknown threads, nor of open or offline files", () => {
  const { leases } = world(), inode = Inode.alloc();
  assert.ok(!leases.available(0, A));
  inode.mode = S_IFDIR;
  assert.ok(leases.suits(OPEN_INO, inode));
  inode.mode = S_IFREG;
  assert.ok(leases.suits(6, inode) && !leases.suits(OPEN_INO, inode));
  inode.offlineBlocks = 1;
  assert.ok(!leases.suits(6, inode));
});
