/** What changed rules and added targets make the agent copy, unasked and by `rescan`. */

import assert from "node:assert/strict";
import { rescan } from "../../../../archive/agent/commands.ts";
import { point } from "../../../../archive/agent/upkeep_jobs.ts";
import { pin } from "../../../../archive/service/requests/pins.ts";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { verdictOf } from "../../../../archive/service/status/verdict.ts";
import { parseConfig } from "../../../../archive/base/policy/config.ts";
import type { Rule } from "../../../../archive/base/policy/policy.ts";
import { firstMarked, readMarks } from "../../../../archive/stored/state/rules.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { copyPass } from "../../../../archive/transfer/copy/copy_pass.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { Rig } from "../../agent/rig.ts";
import { rule } from "../../model/site.ts";
import { requireNothingToDo } from "../../sim/amnesia.ts";

/** Two released files in one pack on `a`, and then other rules. */
async function changedTo(rules: Rule[], prepare = (_rig: Rig) => {}) {
  const rig = await Rig.make(["a", "b"], { rules: [rule("", ["a"])] });
  prepare(rig);
  const files = ["open/x", "secret/y"].map((path) => rig.file(path));
  await rig.once();
  await rig.release();
  await rig.once();
  rig.set({ rules });
  return { rig, files, before: rig.places.a.packs(), ...rig.places };
}

const reasonsOf = async (rig: Rig) =>
  verdictOf(await archiveStatus(await rig.archive())).reasons.map(({ id }) => id)
    .filter((id) => id !== "no_agent");

const BOTH = [rule("", ["a", "b"])];

Deno.test("an added target gets the packs as they are, unasked", async () => {
  const { rig, files, before } = await changedTo(BOTH), { a, b } = rig.places;
  assert.deepEqual(await reasonsOf(rig), ["unchecked"]);
  await rig.whileRunning(() => rig.sleep(30_000));
  assert.deepEqual([a.packs(), b.packs(), await reasonsOf(rig)], [before, before, []]);
  a.fault = "away";
  await rig.stage();
  for (const file of files) file.reads();
});

Deno.test("a file that a glob missed under another mount point is copied when that returns", async () => {
  const rulesAt = (mount: string) => {
    const text = `mount = "${mount}"\ntarget.a.directory = "/a"\n[[rule]]\npath = "/vol/projects"`;
    return parseConfig("f", new TextEncoder().encode(text), () => null).policy.rules;
  };
  const rig = await Rig.make(["a"], { rules: rulesAt("/vol") });
  await rig.once();
  rig.set({ rules: rulesAt("/elsewhere") });
  const file = rig.file("projects/x");
  await rig.once();
  assert.equal(file.stamp(), null);
  rig.set({ rules: rulesAt("/vol") });
  await rig.once();
  assert.notEqual(file.stamp(), null);
});

Deno.test("`copy` gives the packs to an added target too", async () => {
  const { rig, before } = await changedTo(BOTH), { a, b } = rig.places;
  assert.doesNotMatch(await rig.copy(), /later|failed/);
  assert.deepEqual([a.packs(), b.packs()], [before, before]);
});

for (const isDeleted of [false, true]) {
  Deno.test(`a pack stays away from a target that one of its ${isDeleted ? "deleted " : ""}files may not go to`, async () => {
    const { rig, files: [x], before } = await changedTo([rule("secret/", ["a"]), ...BOTH]);
    if (isDeleted) rig.disk.remove(rig.disk.at("secret/y"));
    assert.equal(await rig.once(), "");
    const { b } = rig.places, [pack, other] = b.packs();
    assert.deepEqual([other, before.includes(pack)], [undefined, false]);
    assert.ok(pack.includes(x.stamp()!.pieces[0].pack));
    assert.doesNotMatch(new TextDecoder().decode(b.objects.get(pack)), /secret/);
  });
}

Deno.test("what a bucket would bill beyond the limit waits for rescan", async () => {
  for (const bytes of [1000, 1 << 20]) {
    const { rig, before } = await changedTo(BOTH), { b } = rig.places;
    rig.set({ unaskedDownload: { billed: new Set(["a"]), bytes } });
    await rig.once();
    if (bytes === 1000) {
      assert.deepEqual([b.packs(), await reasonsOf(rig)], [[], ["copies_held"]]);
      const { held } = (await archiveStatus(await rig.archive())).rules;
      assert.deepEqual(held, { files: 2, bytes: 10_000 });
      await rescan(await rig.archive(), { dryRun: false }, () => {});
      await rig.once();
    }
    assert.deepEqual([b.packs(), await reasonsOf(rig)], [before, []]);
  }
});

Deno.test("nothing is thawed unasked, but online files are copied from the volume", async () => {
  const { rig } = await changedTo([rule("", ["a"])], ({ places }) => places.a.isCold = true);
  const online = rig.file("z"), { a, b } = rig.places;
  await rig.once();
  await rig.once();
  rig.set({ rules: BOTH });
  assert.equal(await rig.once(), "");
  assert.deepEqual([a.thawed.size, b.packs().length], [0, 1]);
  assert.ok(b.packs()[0].includes(online.stamp()!.pieces[0].pack));
  assert.equal((await archiveStatus(await rig.archive())).rules.held.files, 2);
});

Deno.test("one run also gives an added target the packs that only `copy` has made", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("", ["a"])] }), { a, b } = rig.places;
  rig.file("x");
  await rig.copy();
  rig.set({ rules: BOTH });
  assert.equal(await rig.once(), "");
  assert.deepEqual([a.packs().length, b.packs()], [1, a.packs()]);
});

Deno.test("rescan orders the thaws that missing copies need", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("", ["a"])] }), { a, b } = rig.places;
  a.isCold = true;
  rig.file("f");
  await rig.release({ wait: true });
  rig.set({ rules: [rule("", ["a", "b"])] });
  assert.match(await rig.copy(), /^f later: .* is cold.*: run `scoutfs archive rescan`$/);
  assert.equal(a.thawed.size, 0);
  await rescan(await rig.archive(), { dryRun: false }, () => {});
  assert.equal(a.thawed.size, 1);
  a.thawed.set(a.packs()[0], true);
  assert.deepEqual([await rig.once(), b.packs().length], ["", 1]);
});

Deno.test("an online file whose pack has become cold is copied from the volume", async () => {
  const { rig } = await changedTo(BOTH), { a, b } = rig.places;
  await rig.stage();
  a.aged.add(a.packs()[0]);
  assert.equal(await rig.once(), "");
  assert.deepEqual([a.thawed.size, b.packs().length, await reasonsOf(rig)], [0, 1, []]);
});

/** A keeper has applied `BOTH`. Then `work` runs under other rules, and the first ones come back. */
async function thereAndBack(other: Rule[], work: (rig: Rig) => Promise<unknown>, rules = BOTH) {
  const rig = await Rig.make(["a", "b"], { rules }), old = rig.file("solo/d/old");
  await rig.once();
  await rig.once();
  const { policy } = rig;
  rig.set({ rules: other });
  await work(rig);
  rig.set(policy);
  assert.equal((await archiveStatus(await rig.archive())).rules.areApplied, false);
  return { rig, old };
}

async function copyAndRecord(rig: Rig): Promise<void> {
  const agent = agentOf(await rig.archive());
  rig.disk.commit();
  await copyPass(agent, { settleMs: 0, retriesAll: false });
  await point(agent);
}

async function requireCaughtUp(rig: Rig): Promise<void> {
  assert.deepEqual([await rig.once(), await reasonsOf(rig)], ["", []]);
  await requireNothingToDo(rig);
}

const OTHER_RULES = {
  "fewer copies": rule("", ["a"]),
  "no copies": rule("", []),
  "no release": rule("", ["a", "b"], false),
  "a kept beginning": { ...BOTH[0], keepOnline: 1 << 20 },
};

for (const [name, other] of Object.entries(OTHER_RULES)) {
  Deno.test(`a rule with ${name} that no scan has seen leaves no file behind`, async () => {
    const { rig } = await thereAndBack([other], (rig) => (rig.file("new"), copyAndRecord(rig)));
    await requireCaughtUp(rig);
  });
}

Deno.test("only the files since such a rule are judged again, and the marks do not pile up", async () => {
  const { rig, old } = await thereAndBack([rule("", ["a"])], async (rig) => {
    for (const name of ["x", "y", "z"]) await (rig.file(name), copyAndRecord(rig));
  });
  const marks = await readMarks(await rig.archive());
  assert.equal(marks.length, 1);
  assert.ok(firstMarked(marks) > rig.disk.get(old.ino).dataSeq);
});

Deno.test("a directory that was moved while the rules had no paths is judged again", async () => {
  const move = (
    rig: Rig,
  ) => (rig.disk.rename(rig.disk.at("solo/d"), rig.disk.at("d")), copyAndRecord(rig));
  const { rig } = await thereAndBack([rule("", ["a"])], move, [rule("solo/", ["a"]), ...BOTH]);
  await requireCaughtUp(rig);
});

Deno.test("a target that was drained, and is back before a keeper has looked, gets its packs again", async () => {
  const { rig } = await thereAndBack([rule("", ["a"])], async (rig) => {
    rig.set({ catalog: { ...rig.policy.catalog, targets: ["a"] } });
    await drain(await rig.archive(), { target: "b" });
  });
  assert.equal(rig.places.b.packs().length, 0);
  await initArchive(rig.env(), ["b"]);
  await requireCaughtUp(rig);
});

Deno.test("what a keeper of version 0.3 has missed is found once after the upgrade", async () => {
  const { rig } = await thereAndBack(
    [rule("", ["a"])],
    (rig) => (rig.file("new"), copyAndRecord(rig)),
  );
  const archive = await rig.archive(), { home } = archive;
  const { key, next, downloaded, held } = (await home.get("copy.rules"))!;
  for (const name of await readMarks(archive)) rig.disk.edit(home.stateIno).xattrs.delete(name);
  await home.set("copy.rules", { key, next, downloaded, held });
  await requireCaughtUp(rig);
});

Deno.test("a pin reaches the files of a directory that no walk of meta_seq meets, and status tells until then", async () => {
  const { rig, files: [x, y] } = await changedTo([rule("", ["a"])]), archive = await rig.archive();
  const pinOn = (ino: number) => pin(archive, [ino], { until: null, dryRun: false }, () => {});
  const dir = rig.disk.at("open/x").parent;
  await pinOn(y.ino);
  await rig.once();
  await pinOn(dir);
  assert.deepEqual(await reasonsOf(rig), ["unchecked"]);
  rig.step = () => void rig.disk.edit(dir);
  await rig.once();
  assert.deepEqual([x.isOffline(), await reasonsOf(rig)], [false, []]);
});
