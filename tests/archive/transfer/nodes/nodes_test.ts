/** Several agents on one model volume: who keeps, who copies, and who reads the tapes. */

import assert from "node:assert/strict";
import { agentOf } from "../../../../archive/agent.ts";
import { copyPass } from "../../../../archive/transfer/copy/copy_pass.ts";
import type { ArchiveEnv } from "../../../../archive/base/env.ts";
import { runningAgents } from "../../../../archive/stored/state/roster.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { TO_COPY, TO_STAGE } from "../../../../archive/stored/state/queues.ts";
import { DeposedError, takeTerm, takeTermAfter } from "../../../../archive/stored/state/term.ts";
import { ElsewhereTarget } from "../../../../archive/base/elsewhere.ts";
import type { Media } from "../../../../archive/base/target.ts";
import { TargetError } from "../../../../archive/base/errors.ts";
import type { Rule } from "../../../../archive/base/policy/policy.ts";
import { EDQUOT } from "../../../../format/errno.ts";
import { readAll, readAt } from "../../agent/readers.ts";
import { Rig } from "../../agent/rig.ts";
import { rule } from "../../model/site.ts";
import { loadsOf } from "../../stored/targets/tape/scenes.ts";
import { TapeSite } from "../../stored/targets/tape/site.ts";
import { Cluster, YEAR_MS } from "./cluster.ts";
import { sampleOr } from "../../../helpers/long.ts";

const RATE = 8192, SIZE = 4096;
const SHARING = { packBytes: 2 * SIZE, copyRate: RATE, takeoverMs: 5000 };

const backlog = (rig: Rig, count: number, dir = "d") =>
  Array.from({ length: count }, (_, i) => rig.file(`${dir}/${i}`, SIZE));
const allStamped = (files: ReturnType<typeof backlog>) => () => files.every((f) => f.stamp());
const roles = async (rig: Rig) =>
  (await runningAgents(await rig.archive())).map(({ host, role }) => `${host} ${role}`);
const namesIn = ({ disk }: Rig, folder: string) => [
  ...disk.nodes.get(disk.lookup(disk.at(`.archive/${folder}`)) ?? 0)?.entries.keys() ?? [],
];

Deno.test("a term ends with the next, and a number that is long past gives none", async () => {
  const archive = await (await Rig.make()).archive(), first = await takeTerm(archive);
  await first.require();
  const rivals = await Promise.all([takeTermAfter(archive, 1), takeTermAfter(archive, 1)]);
  assert.equal(rivals.filter((term) => term !== null).length, 1);
  await assert.rejects(first.require(), DeposedError);
  const third = await takeTerm(archive);
  assert.equal(await takeTermAfter(archive, 0), null);
  await assert.rejects(first.require(), DeposedError);
  await third.require();
});

Deno.test("three movers copy at 2.5 times the rate of one, and each file once", async () => {
  const rig = await Rig.make(["a"], SHARING), files = backlog(rig, 180), began = rig.now;
  await using cluster = new Cluster(rig);
  // The first has begun alone when the others come.
  const nodes = [await cluster.start("x"), await cluster.start("y"), await cluster.start("z")];
  await cluster.until(allStamped(files), 100_000);
  const factor = files.length * SIZE / RATE / ((rig.now - began) / 1000);
  assert.ok(factor >= 2.5 && factor <= 3, `${factor}`);
  await cluster.until(() => namesIn(rig, "jobs").length === 0);
  assert.equal(nodes.reduce((sum, node) => sum + node.copied, 0), files.length);
});

Deno.test("an agent takes over when the keeper ends, and not when a clock jumps", async () => {
  const rig = await Rig.make();
  await using cluster = new Cluster(rig);
  const x = await cluster.start("x"), y = await cluster.start("y");
  await cluster.start("s", { stageOnly: true });
  assert.deepEqual(await roles(rig), ["x keeper", "y mover", "s stager"]);
  for (const offset of [YEAR_MS, -YEAR_MS]) {
    [x.clockOffsetMs, y.clockOffsetMs] = [offset, -offset];
    await rig.sleep(70_000);
    assert.deepEqual(cluster.keepers, ["x"]);
  }
  await x.kill();
  await cluster.until(() => y.isKeeper, 1000);
  await cluster.until(rig.file("f").stamp);
  await y.kill();
  await rig.sleep(2000);
  assert.deepEqual([cluster.keepers, await roles(rig)], [[], ["s stager"]]);
});

Deno.test("where locks do not reach, silence alone replaces a keeper", async () => {
  const rig = await Rig.make(["a"], { takeoverMs: 5000 }), localLocks = true;
  await using cluster = new Cluster(rig);
  const x = await cluster.start("x", { localLocks }), y = await cluster.start("y", { localLocks });
  await rig.sleep(20_000);
  assert.deepEqual([cluster.keepers, await roles(rig)], [["x"], ["x keeper", "y mover"]]);
  await x.kill();
  assert.ok(await cluster.until(() => y.isKeeper, 6000) > 3000);
  await y.kill();
  await rig.sleep(6000);
  assert.deepEqual(await roles(rig), []);
});

Deno.test("an idle agent that is alone commits only for the catalog", async () => {
  const rig = await Rig.make(["a"], { samFlags: true });
  await using cluster = new Cluster(rig);
  await cluster.start("x");
  await rig.sleep(10_000);
  const { seq } = rig.disk;
  await rig.sleep(45_000);
  rig.disk.commit();
  assert.equal(rig.disk.seq, seq);
});

Deno.test(`a keeper that is frozen at a sample of the steps is replaced, and spoils nothing later`, async () => {
  for (let at = 0; at < 900; at += sampleOr(3, 1) * 67) {
    const rig = await Rig.make(["a"], { ...SHARING, catalog: everyMs(2000) });
    await using cluster = new Cluster(rig);
    const x = await cluster.start("x"), y = await cluster.start("y"), files = backlog(rig, 12);
    let left = at;
    x.step = (what) => void (what !== "waiters" && left-- === 0 && x.freeze());
    await cluster.until(() => y.isKeeper, 60_000);
    const changed = rig.file("d/0", SIZE);
    files.splice(0, 1, changed, rig.file("later"));
    await cluster.until(allStamped(files));
    await rig.release();
    x.thaw();
    await cluster.until(() => !x.isKeeper);
    await rig.sleep(3000);
    assert.deepEqual([cluster.keepers, await roles(rig)], [["y"], ["y keeper", "x mover"]]);
    for (const { ino } of files) x.mount.waiting.add(ino);
    await cluster.until(() => x.mount.waiting.size === 0);
    for (const file of files) file.reads();
    assert.deepEqual([...y.env.monitor.alerts], []);
    const disk = rig.newDisk();
    assert.equal((await restore(rig.env({ disk }), { all: true }, () => {})).problems, 0);
    assert.deepEqual([...disk.tree().keys()], [...rig.disk.tree().keys()]);
  }
});

function everyMs(ms: number) {
  return { ...new Rig().policy.catalog, everyMs: ms };
}

Deno.test("a pass that overlaps another does not let a renamed file slip", async () => {
  const rig = await Rig.make(["a"], { rules: [rule("scratch/", []), rule("", ["a"])] });
  const moved = rig.file("scratch/f");
  rig.file("g");
  rig.disk.commit();
  // The slow pass has judged both files. Another one comes by and is held up by the unsettled g.
  const slow = agentOf(await rig.archive());
  rig.before(/^a: store packs/, async () => {
    rig.disk.rename(rig.disk.at("scratch/f"), rig.disk.at("f"));
    rig.set({ settleMs: 60_000 });
    await rig.once();
  });
  await copyPass(slow, { settleMs: 0, retriesAll: false });
  rig.set({ settleMs: 0 });
  await rig.once();
  assert.notEqual(moved.stamp(), null);
});

Deno.test("what a mover leaves, by death, freezing or a failing target, others copy", async () => {
  for (const fate of ["dies", "freezes", "fails"]) {
    const rig = await Rig.make(["a"], SHARING);
    await using cluster = new Cluster(rig);
    await cluster.start("x");
    const y = await cluster.start("y"), files = backlog(rig, 24);
    let isHit = false;
    y.step = (what) => {
      if (!what.startsWith("a: store packs")) return;
      isHit = true;
      if (fate === "fails") throw new TargetError("a", "unavailable", "no route");
      if (fate === "dies") y.env.kill();
      else y.freeze();
    };
    await cluster.until(allStamped(files));
    await cluster.until(() => namesIn(rig, "jobs").length === 0);
    assert.deepEqual([isHit, y.copied], [true, 0]);
  }
});

Deno.test("a mover with other rules copies nothing to its own choice of targets", async () => {
  const rig = await Rig.make(["a", "b"], { ...SHARING, rules: [rule("", ["a"])] });
  await using cluster = new Cluster(rig);
  await cluster.start("x");
  rig.set({ rules: [rule("", ["b"])] });
  await cluster.start("y");
  await cluster.until(allStamped(backlog(rig, 12)));
  assert.deepEqual(rig.places.b.packs(), []);
});

Deno.test("movers get no jobs for a target that the keeper finds foreign", async () => {
  const rig = await Rig.make(["a"], SHARING);
  await using cluster = new Cluster(rig);
  (await cluster.start("x")).step = (what) => {
    if (what.startsWith("a: ")) throw new TargetError("a", "foreign", "this is a snapshot");
  };
  await cluster.start("y");
  backlog(rig, 12);
  await rig.sleep(10_000);
  assert.deepEqual(rig.places.a.packs(), []);
});

Deno.test("a retry that a clock put a year ahead is not waited for", async () => {
  const rig = await Rig.make(["a"], { rules: [rule("", [])] }), f = rig.file("f");
  await rig.once();
  rig.disk.edit(f.ino).xattrs.set(...TO_COPY.entry(rig.now + YEAR_MS));
  rig.set({ rules: [rule("", ["a"])], catalog: everyMs(YEAR_MS) });
  await rig.whileRunning(() => rig.sleep(3000));
  assert.equal(await rig.release(), "f done");
  rig.disk.edit(f.ino).xattrs.set(...TO_STAGE.entry(rig.now + YEAR_MS));
  await rig.whileRunning(() => rig.sleep(3000));
  f.reads();
});

/** Target t is a tape on host x. */
async function withTape(more: Partial<Rule> = {}) {
  const rules = [{ ...rule("tape/", ["t"]), ...more }, rule("both/", ["a", "t"]), rule("", ["a"])];
  const rig = await Rig.make(["a", "t"], { ...SHARING, rules, keepers: ["x"] });
  rig.set({ catalog: { ...rig.policy.catalog, targets: ["a"] } });
  const media: Media = { mediumOf: () => Promise.resolve("T1"), drain: () => assert.fail() };
  const onHost = (env: ArchiveEnv) => {
    Object.assign(env.targets.get("t")!, { media });
    return env;
  };
  const offHost = (env: ArchiveEnv) => (
    { ...env, targets: new Map(env.targets).set("t", new ElsewhereTarget("t", "x")) }
  );
  const cluster = new Cluster(rig), y = await cluster.start("y", { adapt: offHost });
  return { rig, cluster, y, startX: () => cluster.start("x.example.org", { adapt: onHost }) };
}

Deno.test("only the named host keeps, and only it copies what goes to tape", async () => {
  const { rig, cluster, y, startX } = await withTape();
  await using _ = cluster;
  await cluster.until(() => y.env.monitor.alerts.get("keeper")?.endsWith("start one on x"));
  const x = await startX(), taped = [...backlog(rig, 8, "tape"), ...backlog(rig, 8, "both")];
  await cluster.until(allStamped(taped));
  assert.deepEqual([x.copied, y.copied], [16, 0]);
  await cluster.until(allStamped(backlog(rig, 16)));
  assert.ok(y.copied > 0);
  assert.deepEqual([...y.env.monitor.alerts], []);
});

Deno.test("the keeper reads tapes for other nodes' waiters, and tells them of failure", async () => {
  const { rig, cluster, y, startX } = await withTape(), { a, t } = rig.places;
  await using _ = cluster;
  const lost = rig.file("tape/lost");
  await rig.release({ wait: true });
  t.objects.delete(t.packs()[0]);
  const taped = rig.file("tape/f"), spoilt = rig.file("both/f"), near = rig.file("both/g");
  await rig.release({ wait: true });
  const { pack, at } = spoilt.stamp()!.pieces[0];
  a.spoil(a.packs().find((key) => key.includes(pack))!, at);
  for (const { ino } of [lost, taped, spoilt, near]) y.mount.waiting.add(ino);
  await rig.sleep(3000);
  near.reads();
  assert.deepEqual([y.mount.waiting.size, namesIn(rig, "requests").length], [3, 3]);
  await startX();
  await cluster.until(() => y.mount.waiting.size + namesIn(rig, "requests").length === 0, 2000);
  for (const file of [taped, spoilt]) file.reads();
  assert.deepEqual(y.mount.failed, [lost.ino]);
  // A failure is not remembered, and the requests of an agent that is gone are removed.
  t.fault = "away";
  y.mount.waiting.add(lost.ino);
  await rig.sleep(3000);
  assert.deepEqual([y.mount.failed.length, namesIn(rig, "requests").length], [1, 1]);
  await y.kill();
  await cluster.until(() => namesIn(rig, "requests").length === 0);
});

Deno.test("stage_per_day charges all that the keeper stages for another node, once", async () => {
  const { rig, cluster, y, startX } = await withTape({ stagePerDay: 10 * SIZE });
  await using _ = cluster;
  rig.set({ chunkBytes: SIZE });
  const [large, fitting, more] = [11, 10, 1].map((n) => rig.file(`tape/${n}/f`, n * SIZE));
  await rig.release({ wait: true });
  const x = await startX(), { reading } = y.mount;
  x.step = (what) => /^t: read packs/.test(what) ? rig.sleep(1000) : undefined;
  assert.equal(await readAt(rig, large, 0, { reading }), EDQUOT);
  assert.equal(await readAll(rig, fitting, { reading }), 0);
  assert.equal(await readAt(rig, more, 0, { reading }), EDQUOT);
  assert.equal(x.env.monitor.done.staged.bytes, 10 * SIZE);
});

Deno.test("a library loads a cartridge once for all readers of another node", async () => {
  await using site = await TapeSite.begin();
  site.set({ keepers: ["x"] });
  const files = site.files(20, 5000);
  await site.release({ wait: true });
  await site.endAll();
  await using cluster = new Cluster(site);
  const targets = new Map([["lto", new ElsewhereTarget("lto", "x")]]);
  const loads = () => loadsOf(site).reduce((a, b) => a + b, 0), before = loads();
  const y = await cluster.start("y", { adapt: (env) => ({ ...env, targets }) });
  await cluster.start("x");
  for (const { ino } of files.toReversed()) y.mount.waiting.add(ino);
  await cluster.until(() => y.mount.waiting.size === 0, 600_000);
  for (const file of files) file.reads();
  assert.equal(loads() - before, 1);
  assert.deepEqual([y.mount.failed, [...y.env.monitor.alerts]], [[], []]);
});
