/** Pins on a model volume: what they keep online, what they stage, and what that costs. */

import assert from "node:assert/strict";
import { agentOf } from "../../../archive/agent.ts";
import { ElsewhereTarget } from "../../../archive/base/elsewhere.ts";
import { EAGAIN, EIO } from "../../../format/errno.ts";
import { S_IFDIR } from "../../../format/linux.ts";
import { errnoError } from "../../../fs/io/errors.ts";
import { listPins, pin, unpin } from "../../../archive/service/requests/pins.ts";
import { followPins } from "../../../archive/transfer/stage/pinned.ts";
import { releaseBatch } from "../../../archive/transfer/space/release.ts";
import { releasePass } from "../../../archive/transfer/space/release_pass.ts";
import { survey } from "../../../archive/stored/copies/survey.ts";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import { HELD, TO_STAGE } from "../../../archive/stored/state/queues.ts";
import { rule } from "../model/site.ts";
import { Cluster } from "../transfer/nodes/cluster.ts";
import { Rig } from "./rig.ts";

const RELEASE_ALL = { above: 0, downTo: 0 };
const inoOf = ({ disk }: Rig, path: string) => path === "" ? 1 : disk.lookup(disk.at(path))!;
const move = ({ disk }: Rig, from: string, to: string) => disk.rename(disk.at(from), disk.at(to));

const setPin = async (rig: Rig, path: string, until: number | null = null) =>
  await pin(await rig.archive(), [inoOf(rig, path)], { until, dryRun: false }, () => {});

const removePin = async (rig: Rig, path: string, recursive = false) =>
  await unpin(await rig.archive(), [inoOf(rig, path)], { recursive, dryRun: false }, () => {});

async function listed(rig: Rig, ...paths: string[]) {
  const roots = paths.length === 0 ? null : paths.map((path) => inoOf(rig, path));
  return (await Array.fromAsync(listPins(await rig.archive(), roots))).map((p) => p.path).sort();
}

const offline = (...files: { isOffline(): boolean }[]) => files.map((f) => +f.isOffline()).join("");

Deno.test("a pin follows renames, and covers later files and other names", async () => {
  const rig = await Rig.make(), a = rig.file("p/a"), b = rig.file("b"), c = rig.file("c");
  const d = rig.file("d");
  await setPin(rig, "p");
  await setPin(rig, "b");
  move(rig, "p", "q");
  move(rig, "b", "b2");
  rig.disk.link(c.ino, rig.disk.at("q/c"));
  const later = rig.file("q/deep/later");
  assert.match(await rig.release({ wait: true }), /^b2 excluded: it is pinned .see --force.$/m);
  assert.equal(offline(a, b, c, later, d), "00001");
  assert.deepEqual(await listed(rig), ["b2", "q"]);
  assert.deepEqual(await listed(rig, "q/deep"), ["q"]);
  await removePin(rig, "", true);
  await setPin(rig, "");
  assert.deepEqual(await listed(rig), [""]);
  assert.doesNotMatch(await rig.release(), /done/);
});

Deno.test("the watermarks release a file when its pin ends, goes, or is left behind", async () => {
  const rig = await Rig.make(["a"], { release: RELEASE_ALL });
  const files = ["timed/f", "gone/f", "kept/f", "kept/sub/f", "kept/g"].map((p) => rig.file(p));
  await setPin(rig, "timed", rig.now + DAY_MS);
  await setPin(rig, "gone");
  await setPin(rig, "kept");
  const after = async (change: () => unknown) => {
    await change();
    await rig.once();
    return offline(...files);
  };
  assert.equal(await after(() => {}), "00000");
  assert.equal(await after(() => rig.now += DAY_MS), "10000");
  assert.equal(await after(() => removePin(rig, "gone")), "11000");
  assert.equal(await after(() => move(rig, "kept/f", "f")), "11100");
  assert.equal(await after(() => move(rig, "kept/sub", "sub")), "11110");
  assert.equal(await after(() => removePin(rig, "kept")), "11111");
  assert.deepEqual([...rig.disk.nodes.values()].filter((node) => HELD.has(node)), []);
});

Deno.test("offline files are staged when they come under a pin, by whatever way", async () => {
  const rig = await Rig.make();
  const files = ["p/sub/f", "loose", "dir/deep/f", "other"].map((path) => rig.file(path));
  await rig.release({ wait: true });
  const after = async (change: () => unknown) => {
    await change();
    assert.equal(await rig.once(), "");
    return offline(...files);
  };
  assert.equal(await after(() => setPin(rig, "p")), "0111");
  assert.equal(await after(() => move(rig, "loose", "p/loose")), "0011");
  assert.equal(await after(() => move(rig, "dir", "p/sub/dir")), "0001");
  // As an older version releases, which knows no pins.
  const { ino } = files[0], release = rig.disk.get(ino).dataVersion;
  assert.equal(await after(() => rig.env().volume.change([{ ino, release }])), "0001");
  assert.equal(await after(() => rig.release({ force: true })), "1111");
  assert.equal(await after(() => {}), "1111");
  assert.equal(await after(() => setPin(rig, "p")), "0001");
  for (const file of files.slice(0, 3)) file.reads();
});

Deno.test("unpinning withdraws the staging, and a file that fails is tried once", async () => {
  const rig = await Rig.make(), f = rig.file("p/f", 500_000);
  await rig.release({ wait: true });
  for (const change of [setPin, removePin]) {
    await change(rig, "p");
    await followPins(await rig.archive());
    assert.equal(TO_STAGE.has(rig.disk.get(f.ino)), change === setPin);
  }
  rig.disk.capacity = 100_000;
  await setPin(rig, "p");
  for (let i = 0; i < 3; i++) await rig.once();
  assert.equal(rig.log.filter((line) => line.includes("cannot stage p/f")).length, 1);
});

Deno.test("force overrides pins and rules, and never the need for a copy", async () => {
  const rules = [rule("no", ["a"], false), { ...rule("", ["a"]), keepOnline: 4096 }];
  const rig = await Rig.make(["a"], { rules }),
    no = rig.file("no"),
    head = rig.file("head", 20_000);
  await setPin(rig, "head");
  assert.doesNotMatch(await rig.release({ force: true }), /done/);
  assert.equal(
    await rig.release({ wait: true }),
    "head excluded: it is pinned (see --force)\nno excluded: its rule has release = false (see --force)",
  );
  assert.equal(await rig.release({ force: true }), "head done\nno done");
  assert.deepEqual([no.isOffline(), rig.disk.usedBytes, head.isOffline()], [true, 0, true]);
});

Deno.test("a pin that cannot be read stops a release", async () => {
  const rig = await Rig.make(), f = rig.file("d/f");
  await rig.copy();
  await setPin(rig, "");
  const archive = await rig.archive(), { volume } = archive, told: unknown[] = [];
  const { files } = await survey(archive, [f]);
  const describe: typeof volume.describe = async (inos) =>
    (await volume.describe(inos)).map((info, i) => inos[i] === 1 ? errnoError(EIO) : info);
  const agent = agentOf({ ...archive, volume: { ...volume, describe } });
  await releaseBatch(agent, files, ({ result, reason }) => told.push(`${result}: ${reason}`));
  assert.match(told.join(), /^failed: its pins cannot be read: the directory with inode 1: /);
  await releasePass({ ...agent, policy: { ...rig.policy, release: RELEASE_ALL } });
  assert.equal(f.isOffline(), false);
});

Deno.test("nothing is released while the agent cannot find a file that it needs", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await rig.copy();
  const archive = await rig.archive(), told: string[] = [];
  const { files } = await survey(archive, [f]), policy = { ...rig.policy, release: RELEASE_ALL };
  for (const errno of [EAGAIN, EIO]) {
    const agent = agentOf({ ...archive, inodesAmong: () => Promise.reject(errnoError(errno)) });
    await releaseBatch(agent, files, ({ result }) => told.push(result), { force: true });
    await assert.rejects(releasePass({ ...agent, policy }), { errno });
  }
  assert.deepEqual([told, f.isOffline()], [["later", "failed"], false]);
  await releasePass({ ...agentOf(archive), policy });
  assert.equal(f.isOffline(), true);
});

Deno.test("without a target's drives, a command fails to release, and the agent logs no failure", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await rig.copy();
  const archive = await rig.archive(), told: string[] = [], { files } = await survey(archive, [f]);
  const targets = new Map([["a", new ElsewhereTarget("a", "far")]]);
  const agent = agentOf({ ...archive, targets, policy: { ...rig.policy, release: RELEASE_ALL } });
  await releaseBatch(agent, files, ({ result }) => told.push(result));
  await releasePass(agent);
  assert.deepEqual([told, f.isOffline()], [["failed"], false]);
  assert.doesNotMatch(rig.log.join("\n"), /cannot release/);
});

Deno.test("a pinned tree costs nothing while it rests, and a change in it little", async () => {
  const stepsAmong = async (count: number) => {
    const rig = await Rig.make(["a"], { release: RELEASE_ALL });
    for (let i = 0; i < count; i++) rig.file(`p/${i % 10}/${i}`, 100);
    await setPin(rig, "p");
    await rig.once();
    await rig.once();
    rig.file("p/0/new");
    rig.disk.create(rig.disk.at("p/newdir"), { mode: S_IFDIR | 0o755 });
    rig.disk.commit();
    let steps = 0;
    rig.step = () => void steps++;
    await followPins(await rig.archive());
    await releasePass(agentOf(await rig.archive()));
    return steps;
  };
  assert.equal(await stepsAmong(200), await stepsAmong(20));
});

Deno.test("a pin holds for the agents of all nodes, also when one needs room", async () => {
  const rig = await Rig.make(), wanted = rig.file("wanted", 400_000);
  await rig.release({ wait: true });
  const pinned = rig.file("p/f", 400_000), other = rig.file("other", 400_000);
  await rig.copy();
  await setPin(rig, "p");
  rig.disk.capacity = 1_000_000;
  await using cluster = new Cluster(rig);
  await cluster.start("keeper");
  (await cluster.start("reader", { stageOnly: true })).mount.waiting.add(wanted.ino);
  await cluster.until(() => !wanted.isOffline());
  assert.equal(offline(pinned, other), "01");
  rig.disk.capacity *= 2;
  await setPin(rig, "other");
  await cluster.until(() => !other.isOffline());
});

Deno.test("a pinned file whose room must wait for a target is staged when that is back", async () => {
  const rig = await Rig.make(["a", "b"]), pinned = rig.file("p/f", 400_000);
  await rig.release({ wait: true });
  const other = rig.file("other", 700_000);
  await rig.copy();
  rig.disk.capacity = 1_000_000;
  rig.places.b.fault = "away";
  await setPin(rig, "p");
  await rig.once();
  assert.equal(offline(pinned, other), "10");
  rig.places.b.fault = null;
  rig.now += 60_000;
  await rig.once();
  assert.equal(offline(pinned, other), "01");
});
