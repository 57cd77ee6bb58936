/** Verification that runs by itself, and what `status` makes of it. */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { verify } from "../../../../archive/upkeep/verify/verify.ts";
import { TargetError } from "../../../../archive/base/errors.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { verifyDue } from "../../../../archive/upkeep/verify/scrub.ts";
import type { Archive } from "../../../../archive/stored/state/home.ts";
import { before, Yard } from "./yard.ts";

/** Returns the reads of packs, and the alerts. */
async function scrub(y: Yard, adapt = (archive: Archive) => archive) {
  const reads: string[] = [];
  const archive = adapt(
    await y.open({ step: (what) => void (/read packs/.test(what) && reads.push(what)) }),
  );
  await verifyDue(agentOf(archive));
  return { reads, alerts: [...archive.monitor.alerts.values()].join() };
}

Deno.test("copies are read when they are due, at the rate; a bad one is found, told and mended", async () => {
  const y = await Yard.begin(["a", "b"]), key = y.keyOf(await y.pack("x"));
  y.set({ verify: { everyMs: 9 * DAY_MS, bytesPerSecond: 1000 } });
  await y.pack("y");
  y.places.a.spoil(key);
  assert.deepEqual((await scrub(y)).reads, []);
  const began = y.now += 9 * DAY_MS;
  assert.equal((await scrub(y)).reads.length, 4);
  assert.equal(y.now - began, 4 * y.places.a.objects.get(key)!.length);
  const { media, endangered } = await archiveStatus(await y.open());
  assert.deepEqual(media.map((m) => [m.target, m.packs, m.badPacks, m.allReadSince >= began]), [
    ["a", 2, 1, true],
    ["b", 2, 0, true],
  ]);
  assert.deepEqual(endangered, {
    files: 1,
    isPartial: false,
    named: [{ path: "x", good: 1, wanted: 2 }],
  });
  await y.run();
  assert.equal((await archiveStatus(await y.open())).endangered.files, 0);
  y.set({ verify: { everyMs: 1, bytesPerSecond: 0 } });
  assert.deepEqual((await scrub(y)).reads, []);
});

Deno.test("a copy that was marked bad is read again; a target that is away makes none bad", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  for (
    const [fault, alert] of [
      ["away", /cannot verify a: .*away/],
      ["misreads", /label|no good copy/],
    ] as const
  ) {
    y.now += 90 * DAY_MS;
    y.places.a.fault = fault;
    assert.match((await scrub(y)).alerts, alert);
    y.places.a.fault = null;
    assert.equal((await archiveStatus(await y.open())).media[0].badPacks, fault === "away" ? 0 : 1);
    if (fault === "away") await (await y.open()).home.set("verify.catalog", y.now + 90 * DAY_MS);
  }
  assert.deepEqual((await scrub(y)).reads, []);
  y.now += 7 * DAY_MS;
  assert.equal((await scrub(y)).alerts, "");
  assert.equal((await archiveStatus(await y.open())).endangered.files, 0);
});

Deno.test("all packs of a cartridge are read together, as they were written", async () => {
  const y = await Yard.begin(), keys: string[] = [];
  for (const name of ["u", "v", "w", "x", "y", "z"]) {
    keys.push(y.keyOf(await y.pack(name)));
    y.now += 10 * DAY_MS;
  }
  const media = {
    mediumOf: (key: string) => Promise.resolve(`T${keys.indexOf(key) % 2}`),
    drain: () => assert.fail(),
  };
  const onTape = (archive: Archive) => ({
    ...archive,
    targets: new Map([["a", { ...archive.targets.get("a")!, media }]]),
  });
  y.now += 35 * DAY_MS;
  assert.deepEqual((await scrub(y, onTape)).reads, [0, 2, 4].map((i) => `a: read ${keys[i]}`));
  const status = await archiveStatus(onTape(await y.open()));
  assert.deepEqual(status.media.map((m) => [m.barcode, y.now - m.allReadSince < DAY_MS]), [
    ["T0", true],
    ["T1", false],
  ]);
});

Deno.test("one pack that cannot be read holds up no other, and no backlog the catalog", async () => {
  const y = await Yard.begin(), steps: string[] = [], keys: string[] = [];
  for (const name of ["x", "y", "z"]) keys.push(y.keyOf(await y.pack(name)));
  await scrub(y);
  y.set({ verify: { everyMs: DAY_MS, bytesPerSecond: 5 } });
  y.now += DAY_MS;
  const archive = await y.open({
    step: (what) => {
      if (/read (packs|catalog.segments)/.test(what)) {
        steps.push(what.includes("packs") ? "pack" : "catalog");
      }
      if (what.endsWith(keys[0])) throw new TargetError("a", "unavailable", "Input/output error");
    },
  });
  await verifyDue(
    agentOf({
      ...archive,
      clock: { ...archive.clock, sleep: (ms) => Promise.resolve(void (y.now += ms)) },
    }),
  );
  assert.deepEqual(steps.filter((step, i) => step !== steps[i - 1]), ["pack", "catalog", "pack"]);
  assert.equal(archive.monitor.done.verified.files, 2);
  assert.match(
    [...archive.monitor.alerts.values()].join(),
    /cannot verify a: .*Input\/output error/,
  );
});

Deno.test("verify takes no pack for lost that is reclaimed while it runs", async () => {
  const [y, pack] = await Yard.beforeRemoval(["a", "b"]), results: string[] = [];
  const step = before(new RegExp(`^b: read packs/../${pack}`), () => y.reclaim());
  await verify(await y.open({ step }), { dryRun: false }, ({ result }) => results.push(result));
  assert.deepEqual([results, y.has(pack, "b")], [Array(4).fill("good"), false]);
});

Deno.test("the keeper's alert ends when `verify` has read what it could not", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  y.now += 90 * DAY_MS;
  y.places.a.fault = "away";
  const agent = agentOf(await y.open()), { monitor } = agent;
  await verifyDue(agent);
  assert.ok(monitor.alerts.has("verifying a"));
  y.places.a.fault = null;
  await verify(await y.open(), { dryRun: false }, () => {});
  await verifyDue(agentOf({ ...await y.open(), monitor }));
  assert.ok(!monitor.alerts.has("verifying a"));
});
