/** What changed rules and added targets make the agent copy, unasked and by `rescan`. */

import assert from "node:assert/strict";
import { rescan } from "../../../../archive/agent/commands.ts";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { verdictOf } from "../../../../archive/service/status/verdict.ts";
import type { Rule } from "../../../../archive/base/policy/policy.ts";
import { Rig } from "../../agent/rig.ts";
import { rule } from "../../model/site.ts";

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
