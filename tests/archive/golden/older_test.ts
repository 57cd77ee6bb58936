/**
 * 0.2 and 0.3 on an archive with objects, fields and attributes that they do not know, and today's
 * program on what they leave. It needs `SCOUTFS_LONG=1`, and takes them from the repository's history.
 */

import assert from "node:assert/strict";
import { listPins, pin } from "../../../archive/service/requests/pins.ts";
import { TargetError } from "../../../archive/base/errors.ts";
import { auditCatalog } from "../../../archive/stored/points/audit.ts";
import { storeConfiguration } from "../../../archive/stored/state/configurations.ts";
import { setLimits } from "../../../archive/stored/state/quotas.ts";
import { adopt } from "../../../archive/transfer/restore/adopt.ts";
import { verify } from "../../../archive/upkeep/verify/verify.ts";
import { bytesOfText } from "../../../format/text.ts";
import { checkoutOf } from "../../helpers/checkout.ts";
import { BLOCK } from "../model/disk.ts";
import { GRACE, KEEP, textOf, Yard } from "../upkeep/reclaim/yard.ts";

/** Each version has its own model. They get the same volume and objects. */
function handOver(from: Yard, to: Yard): void {
  const { nodes, seq, fsid } = from.disk.snapshot(), disk = to.newDisk();
  // The model keeps its next inode number to itself.
  for (let ino = 0; ino < Math.max(...nodes.keys());) ino = disk.put(`${ino}`, new Uint8Array(0));
  disk.commit();
  Object.assign(disk, { nodes, seq, fsid });
  Object.assign(to, { disk, random: from.random, now: from.now + 1000 });
  for (const name in to.places) {
    Object.assign(to.places[name], { objects: from.places[name].objects });
  }
}

async function withNovelties(): Promise<Yard> {
  const yard = await Yard.begin(["a", "b"]);
  yard.set({ chunkBytes: BLOCK });
  await yard.pack("gone", "grown", "tree/f", "saved");
  yard.lose();
  await yard.restore();
  await adopt(yard.env());
  await yard.stage();
  yard.set({ text: 'mount = "/mnt"\n' });
  const { disk } = yard;
  assert.notEqual(disk.lookup(disk.at(".archive/restored")), null);
  const ino = (path: string) => disk.tree().get(path)!.ino;
  await pin(await yard.open(), [ino("tree")], { until: null, dryRun: false }, () => {});
  await setLimits(await yard.open(), { kind: "user", id: "9" }, { files: 5 });
  await storeConfiguration(await yard.open());
  disk.write(ino("grown"), textOf("grown").length, bytesOfText("more"));
  yard.remove("gone");
  await yard.run();
  await yard.release();
  yard.set({ settleMs: 600_000 });
  yard.remove("saved");
  yard.put("saved", "anew");
  await yard.run();
  const refuse = (what: string) => {
    if (what.startsWith("b: read packs/")) throw new TargetError("b", "unavailable", "no key fits");
  };
  await verify(await yard.open({ step: refuse }), { dryRun: false }, () => {});
  const stored = JSON.stringify([...disk.nodes.values()].map(({ xattrs }) => [...xattrs]));
  for (
    const name of ["local.shared", "local.names", "configuration.", "failure"]
  ) {
    assert.ok(stored.includes(name), name);
  }
  assert.equal(yard.keys("catalog/configurations/").length, 1);
  return yard;
}

/** Where each older version has its test yard. */
const YARDS = {
  "5cb9a8d": "tests/archive/reclaim/yard.ts",
  "49acf4c4": "tests/archive/reclaim/yard.ts",
  "810bd80c": "tests/archive/upkeep/reclaim/yard.ts",
};

for (const [commit, path] of Deno.env.get("SCOUTFS_LONG") === "1" ? Object.entries(YARDS) : []) {
  Deno.test(`${commit} runs, reclaims and restores today's archive, and today's program its`, async () => {
    await using stack = new AsyncDisposableStack();
    const dir = stack.adopt(Deno.makeTempDirSync(), (d) => Deno.remove(d, { recursive: true }));
    const module = await import(`${await checkoutOf(commit, dir)}/${path}`);
    const today = await withNovelties(), older: Yard = await module.Yard.begin(["a", "b"]);
    const texts = { grown: `${textOf("grown")}more`, "tree/f": textOf("tree/f"), saved: "anew" };
    const packs = today.keys("packs/");
    handOver(today, older);
    await older.run();
    assert.deepEqual(await older.textsAt(), texts);
    await older.verify();
    await older.days(2 * (KEEP + GRACE));
    assert.equal(older.alerts, "");
    assert.ok(packs.some((key) => !older.keys("packs/").includes(key)), "nothing was reclaimed");
    assert.equal(older.keys("catalog/configurations/").length, 1);
    assert.deepEqual(await older.texts(), texts);

    handOver(older, today);
    today.indexes.clear();
    await today.run();
    await today.days(2);
    assert.ok(await auditCatalog(await today.open()));
    await today.run();
    assert.equal(today.alerts, "");
    today.lose();
    assert.deepEqual(await today.restore(), []);
    assert.deepEqual(await today.texts(), texts);
    const pins = await Array.fromAsync(listPins(await today.open(), null));
    assert.deepEqual(pins.map(({ path }) => path), ["tree"]);
  });
}
