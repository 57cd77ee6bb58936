// Claims (fs/engine/claims.ts) and data waiters (items-and-operations §17.4).

import assert from "node:assert/strict";
import { EINTR, EIO } from "../../../format/errno.ts";
import { Claims } from "../../../fs/engine/claims.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import { SystemClock } from "../../../fs/sys/clock.ts";
import { DataWaiters, WAIT_READ, WAIT_WRITE } from "../../../fs/engine/data_waiters.ts";

Deno.test("claims: shared together, exclusive alone, in the order of asking", async () => {
  const claims = new Claims();
  const order: string[] = [];
  assert.ok(claims.tryShared(1));
  assert.ok(claims.tryShared(1));
  assert.ok(!claims.tryExclusive(1));
  assert.ok(claims.tryExclusive(2), "other inodes are free");
  const writer = claims.exclusive(1).then(() => order.push("writer"));
  assert.ok(!claims.tryShared(1), "a waiting writer is not starved");
  const readers = [
    claims.shared(1).then(() => order.push("reader")),
    claims.shared(1).then(() => order.push("reader")),
  ];
  const second = claims.exclusive(1).then(() => order.push("second"));
  claims.releaseShared(1);
  claims.releaseShared(1);
  await writer;
  assert.deepEqual(order, ["writer"]);
  claims.releaseExclusive(1);
  await Promise.all(readers);
  assert.deepEqual(order, ["writer", "reader", "reader"]);
  claims.releaseShared(1);
  claims.releaseShared(1);
  await second;
  claims.releaseExclusive(1);
  claims.releaseExclusive(2);
  assert.ok(claims.idle);
});

Deno.test("claims: released after results, rejections and exceptions; no promise without need", async () => {
  const claims = new Claims();
  assert.equal(claims.withExclusive(1, () => 5), 5);
  assert.throws(() =>
    claims.withExclusive(1, () => {
      throw new Error("x");
    })
  );
  await assert.rejects(async () =>
    await claims.withShared(1, () => Promise.reject(new Error("y")))
  );
  assert.equal(
    await claims.withExclusivePair(9, 3, async () => {
      // What ends within the turn is not recorded: nobody else could see it.
      await null;
      assert.ok(!claims.tryShared(3) && !claims.tryShared(9));
      return 7;
    }),
    7,
  );
  assert.ok(claims.idle);
});

class ManualClock extends SystemClock {
  #now = 0;
  #timers: { at: number; fire: () => void }[] = [];
  override now = () => this.#now;
  setTimer = (ms: number, fire: () => void) => this.#timers.push({ at: this.#now + ms, fire });
  clearTimer = () => assert.fail("no timer is cleared");

  advance(ms: number): void {
    this.#now += ms;
    while (this.#timers[0]?.at <= this.#now) this.#timers.shift()!.fire();
  }
}

Deno.test("waiters whose lock keeps going look once a second, and soon after a quiet time", () => {
  const clock = new ManualClock(), waiters = new DataWaiters(clock), looks: number[] = [];
  waiters.add(2000, 0, WAIT_READ, 1, 0).wake = () => void looks.push(clock.now());
  for (let ms = 0; ms < 9000; ms++) {
    if (ms < 3000 || ms === 8000) waiters.lockLost(1024);
    waiters.lockLost(2048);
    clock.advance(1);
  }
  assert.deepEqual(looks, [10, 30, 70, 150, 310, 630, 1270, 2270, 3270, 8010]);
});

Deno.test("waiters: woken, interrupted, failed, listed", async () => {
  const clock = new ManualClock();
  const waiters = new DataWaiters(clock);
  const park = (...args: Parameters<DataWaiters["add"]>) =>
    Promise.try(() => waiters.add(...args).next());
  const outcome = (p: Promise<void>) => p.then(() => 0, (e) => errnoOf(e));
  const at = waiters.changes;
  const a = outcome(park(10, 5, WAIT_READ, 1, at));
  const b = outcome(park(10, 5, WAIT_WRITE, 2, at));
  const c = outcome(park(11, 0, WAIT_READ, 3n, at));
  const d = outcome(park(2000, 9, WAIT_READ, 4, at));
  assert.deepEqual(waiters.list(0, 0, 10), [
    { ino: 10, iblock: 5, op: 3 },
    { ino: 11, iblock: 0, op: 1 },
    { ino: 2000, iblock: 9, op: 1 },
  ]);
  assert.deepEqual(waiters.list(10, 5, 1), [{ ino: 11, iblock: 0, op: 1 }]);
  assert.deepEqual(waiters.list(10, 4, 1), [{ ino: 10, iblock: 5, op: 3 }]);
  assert.equal(waiters.fail(10, 0, 4, 7, EIO), 0);
  assert.equal(waiters.fail(10, 5, 5, WAIT_WRITE, EIO), 1);
  assert.ok(waiters.interrupt(3n));
  assert.ok(!waiters.interrupt(3n));
  waiters.wake(10);
  waiters.lockLost(1024);
  clock.advance(10);
  assert.deepEqual(await Promise.all([a, b, c, d]), [0, EIO, EINTR, 0]);
  assert.deepEqual(waiters.list(0, 0, 10).map((w) => w.ino), [10, 2000], "listed while they look");
  // What happened between looking and parking is not lost.
  await park(10, 0, WAIT_READ, 5, at);
  const e = outcome(park(10, 0, WAIT_READ, 6, waiters.changes));
  waiters.close(EINTR);
  assert.equal(await e, EINTR);
  assert.equal(await outcome(park(10, 0, WAIT_READ, 7, waiters.changes)), EINTR);
});
