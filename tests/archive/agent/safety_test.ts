/** One table of unsafe states, against all that reports on a file or relies on its copies. */

import assert from "node:assert/strict";
import { archiveStatus, fileStatuses } from "../../../archive/service/status/status.ts";
import { verdictOf } from "../../../archive/service/status/verdict.ts";
import { TargetError } from "../../../archive/base/errors.ts";
import { verify } from "../../../archive/upkeep/verify/verify.ts";
import { rule } from "../model/site.ts";
import { Rig } from "./rig.ts";

/** As a target does that lacks the key of its packs. */
const refusingPacks = (rig: Rig, ...names: string[]) =>
  rig.step = (what) => {
    const name = names.find((name) => what.startsWith(`${name}: read packs/`));
    if (name) throw new TargetError(name, "unavailable", "no key fits");
  };

const spoiling = ({ places }: Rig, ...names: string[]) => {
  for (const place of names.map((name) => places[name])) place.spoil(place.packs()[0], 3000);
  for (const place of Object.values(places)) place.fault = "full";
};

/** How each state comes about for a file on `a` and `b`, and its safety while online and offline. */
const STATES: Record<string, [cause: (rig: Rig) => unknown, online: string, offline: string]> = {
  "nothing is wrong": [() => {}, "safe", "safe"],
  "one copy is bad": [(rig) => spoiling(rig, "b"), "short", "short"],
  "all copies are bad": [(rig) => spoiling(rig, "a", "b"), "short", "lost"],
  "one copy cannot be read": [(rig) => refusingPacks(rig, "b"), "unknown", "unknown"],
  "no copy can be read": [(rig) => refusingPacks(rig, "a", "b"), "unknown", "lost"],
  "its targets have left the configuration": [
    (rig) => {
      for (const name of ["a", "b"]) delete rig.places[name];
      rig.places.c.fault = "full";
      rig.set({ rules: [rule("", ["c"])], catalog: { ...rig.policy.catalog, targets: ["c"] } });
    },
    "short",
    "lost",
  ],
};

async function verifies(rig: Rig, dryRun: boolean): Promise<boolean> {
  let isWell = true;
  await verify(
    await rig.archive(),
    { dryRun, roots: [1], tellFile: () => isWell = false },
    ({ result }) => isWell &&= result === "good",
  );
  return isWell;
}

async function copied() {
  const rig = await Rig.make(["a", "b", "c"], { rules: [rule("", ["a", "b"])] }),
    file = rig.file("f");
  await rig.once();
  return { rig, file };
}

const reasonsOf = async (rig: Rig) =>
  verdictOf(await archiveStatus(await rig.archive())).reasons.filter(({ id }) => id !== "no_agent");

for (const [state, [cause, ...levels]] of Object.entries(STATES)) {
  Deno.test(`all agree where ${state}`, async () => {
    for (const [isOffline, level] of levels.entries()) {
      const { rig, file } = await copied(), isSafe = level === "safe";
      if (isOffline) await rig.release();
      cause(rig);
      assert.deepEqual([await verifies(rig, true), await verifies(rig, false)], [isSafe, isSafe]);
      const [{ safety }] = await Array.fromAsync(fileStatuses(await rig.archive(), [file.ino]));
      assert.equal(safety, level);
      const [gravest] = await reasonsOf(rig);
      assert.equal(gravest?.level, isSafe ? undefined : level === "lost" ? "critical" : "warning");
      assert.equal(await rig.copy() === "f already", isSafe);
      await rig.release();
      assert.equal(file.isOffline(), isSafe || isOffline === 1);
    }
  });
}

Deno.test("the agent reads unreadable copies again, ever more rarely, until they can be read", async () => {
  const { rig } = await copied(), refuse = refusingPacks(rig, "b");
  await rig.verify();
  let tries = 0;
  rig.step = (what) => (tries += Number(what.startsWith("b: read packs/")), refuse(what));
  for (let i = 0; i < 32; i++, rig.now += 10_000) await rig.once();
  assert.ok(tries > 3 && tries < 8, `${tries} tries`);
  rig.step = () => {};
  rig.now += 3_600_000;
  await rig.once();
  assert.deepEqual(await reasonsOf(rig), []);
});
