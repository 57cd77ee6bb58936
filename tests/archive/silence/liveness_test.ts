/** What tells a slow server from a silent one (base/liveness.ts), in virtual time. */

import assert from "node:assert/strict";
import { Liveness, SILENCE_MS, SilenceError } from "../../../archive/base/liveness.ts";
import { ModelServer } from "../model/server.ts";
import { Site } from "../model/site.ts";

const MINUTE_MS = 60_000, HOUR_MS = 60 * MINUTE_MS;
const never = () => new Promise<never>(() => {});

function bench(isInKernel: boolean) {
  const site = new Site(), server = new ModelServer(), began = site.now;
  const counts = { probes: 0 };
  const probe = (signal: AbortSignal) => {
    counts.probes++;
    return server.answer("probes", ...isInKernel ? [] : [signal]);
  };
  const liveness = new Liveness({ probe, isInKernel, startTimer: site.startTimer });
  /** Resolves with the call's outcome and the time at which it came. */
  const call = (work: () => Promise<unknown>, options = {}) =>
    liveness.call(work, { deadlineMs: MINUTE_MS, ...options })
      .then(() => "answered", (e) => e instanceof SilenceError ? "given up" : Promise.reject(e))
      .then((outcome) => `${outcome} at ${(site.now - began) / 1000}`);
  const dispose = () => liveness[Symbol.dispose]();
  return { site, server, counts, liveness, call, [Symbol.dispose]: dispose };
}

for (const isInKernel of [false, true]) {
  const kind = isInKernel ? "a filesystem" : "a bucket";

  Deno.test(`${kind} that answers probes may take long for a call`, async () => {
    using b = bench(isInKernel);
    assert.equal(
      await b.call(() => b.site.sleep(HOUR_MS), { deadlineMs: 2 * HOUR_MS }),
      "answered at 3600",
    );
    assert.ok(b.counts.probes <= 720);
    assert.equal(await b.call(never), "given up at 3660");
  });

  Deno.test(`a transfer that keeps the probes of ${kind} waiting goes on, and so does the next`, async () => {
    using b = bench(isInKernel);
    b.server.isSilent = true;
    const part = () => b.call(() => b.site.sleep(80_000), { deadlineMs: HOUR_MS, graceMs: 80_000 });
    assert.deepEqual([await part(), await part()], ["answered at 80", "answered at 160"]);
    assert.match(await b.call(never, { deadlineMs: HOUR_MS, graceMs: 80_000 }), /^given up/);
  });

  Deno.test(`${kind} that is silent gets only probes, and is used again when it answers`, async () => {
    using b = bench(isInKernel);
    b.server.isSilent = true;
    const first = b.call(never), second = b.site.sleep(19_000).then(() => b.call(never));
    assert.deepEqual([await first, await second], ["given up at 20", "given up at 20"]);
    for (let minutes = 1; minutes <= 30; minutes++) {
      await b.site.sleep(MINUTE_MS);
      assert.equal(await b.call(() => assert.fail("asked")), `given up at ${20 + 60 * minutes}`);
    }
    assert.ok(b.counts.probes <= (isInKernel ? 1 : 120), `${b.counts.probes}`);
    b.server.isSilent = false;
    await b.site.sleep(2000);
    // The calls above have never returned, and still hold their threads.
    assert.match(await b.call(() => Promise.resolve()), isInKernel ? /^given up/ : /^answered/);
  });
}

Deno.test("answers from a cache do not hide a silent file server, but a bucket's answers count", async () => {
  for (
    const [isInKernel, outcome] of [[true, "given up at 20"], [false, "given up at 60"]] as const
  ) {
    using b = bench(isInKernel);
    b.server.isSilent = true;
    const waiting = b.call(never);
    for (let i = 0; i < 60; i++) {
      await b.site.sleep(1000).then(() => b.call(() => Promise.resolve()));
    }
    assert.equal(await waiting, outcome);
  }
});

Deno.test("a silent bucket that nobody needs is probed no more, and not presumed silent", async () => {
  using b = bench(false);
  b.server.isSilent = true;
  await b.call(never);
  await b.site.sleep(HOUR_MS);
  const { probes } = b.counts;
  await b.site.sleep(HOUR_MS);
  assert.deepEqual([b.counts.probes, b.liveness.refusal()], [probes, null]);
});

Deno.test("a file that hangs stops only itself, and two stop their directory until one returns", async () => {
  using b = bench(true);
  const answer = Promise.withResolvers<number>(), discarded: number[] = [];
  const refused = () => ["/d/a", "/d/c", "/e/a"].filter((path) => b.liveness.refusal(path));
  await b.call(never, { path: "/d/a" });
  assert.deepEqual(refused(), ["/d/a"]);
  await b.call(() => answer.promise, { path: "/d/b", discard: (fd: number) => discarded.push(fd) });
  assert.deepEqual(refused(), ["/d/a", "/d/c"]);
  answer.resolve(7);
  await b.site.sleep(SILENCE_MS);
  assert.deepEqual([refused(), discarded], [["/d/a"], [7]]);
  await Promise.all(Array.from({ length: 40 }, (_, i) => b.call(never, { path: `/${i}/a` })));
  assert.equal(refused().length, 3);
});
