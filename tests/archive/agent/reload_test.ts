/** An agent whose configuration changes while it works, on a model site. */

import assert from "node:assert/strict";
import type { ArchiveEnv, Configured } from "../../../archive/base/env.ts";
import { Monitor } from "../../../archive/base/monitor.ts";
import { agentOf } from "../../../archive/agent.ts";
import { releaseOldest } from "../../../archive/transfer/space/release_queue.ts";
import { releasePass } from "../../../archive/transfer/space/release_pass.ts";
import type { Policy } from "../../../archive/base/policy/policy.ts";
import { FOREVER } from "../../../archive/stored/state/queues.ts";
import { rule } from "../model/site.ts";
import { Cluster } from "../transfer/nodes/cluster.ts";
import { Rig } from "./rig.ts";

const onlyOn = (name: string): Partial<Policy> => (
  { rules: [rule("", [name])], catalog: { targets: [name], everyMs: 60_000, keepMs: 2 ** 40 } }
);

/** A node that begins with the target `a`, and `change` for its configuration. */
async function reloadable(cluster: Cluster, host: string) {
  let all: Configured, inForce: Configured;
  const change = (policy: Partial<Policy>, wanted = ["a"]) => {
    const targets = new Map(all.targets.entries().filter(([name]) => wanted.includes(name)));
    return inForce = { spool: all.spool, targets, policy: { ...all.policy, ...policy } };
  };
  const adapt = (env: ArchiveEnv) => {
    all = env;
    return { ...env, ...change({}), inForce: () => inForce };
  };
  return { node: await cluster.start(host, { adapt }), change };
}

Deno.test("copying goes on to a new target, and what was under way is kept", async () => {
  const rig = await Rig.make(["a", "b"], { ...onlyOn("a"), copyRate: 100_000 });
  const files = Array.from({ length: 40 }, (_, i) => rig.file(`${100 + i}`, 100_000));
  await using cluster = new Cluster(rig);
  const { node, change } = await reloadable(cluster, "one"), { copied } = node.env.monitor.done;
  await cluster.until(() => copied.bytes >= 300_000);
  // The rule leaves the first files where they are.
  const rules = [rule("10", ["a"]), rule("", ["b"])];
  change({ rules, copyRate: Infinity }, ["a", "b"]);
  assert.ok(await cluster.until(() => files.every((f) => f.stamp() !== null)) < 5000);
  assert.equal(copied.bytes, 40 * 100_000);
  assert.deepEqual(rig.log, ["this agent is the keeper (term 1)"]);
  rig.set({ rules });
  assert.doesNotMatch(await rig.release(), /later|failed/);
});

Deno.test("a target is taken out while a pack is stored on it", async () => {
  const rig = await Rig.make(["a", "b"], onlyOn("a"));
  await using cluster = new Cluster(rig);
  const { node, change } = await reloadable(cluster, "one");
  let hasFired = false;
  node.step = (what) => {
    if (hasFired || !what.startsWith("a: store packs")) return;
    hasFired = true;
    change(onlyOn("b"), ["b"]);
  };
  const first = rig.file("first");
  await cluster.until(() => hasFired && first.stamp() !== null);
  const second = rig.file("second");
  await cluster.until(() => second.stamp() !== null);
  assert.deepEqual([rig.places.a.packs().length, rig.places.b.packs().length > 0], [1, true]);
  assert.deepEqual(rig.log.filter((line) => line.startsWith("error")), []);
});

Deno.test("a recall that is under way is neither broken off nor repeated", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await rig.release({ wait: true });
  await using cluster = new Cluster(rig);
  const { node, change } = await reloadable(cluster, "one");
  let reads = 0;
  const slow = Promise.withResolvers<void>();
  node.step = (what) => /^a: read packs/.test(what) && ++reads > 0 ? slow.promise : undefined;
  node.mount.waiting.add(f.ino);
  await cluster.until(() => reads > 0);
  change({ settleMs: 1000 });
  await rig.sleep(5000);
  slow.resolve();
  await cluster.until(() => !f.isOffline());
  assert.deepEqual([node.mount.failed, node.env.monitor.done.staged.bytes], [[], f.data.length]);
  f.reads();
});

Deno.test("new watermarks and a new keeper hold at once", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await using cluster = new Cluster(rig);
  const one = await reloadable(cluster, "one"), two = await reloadable(cluster, "two");
  await cluster.until(() => f.stamp() !== null);
  assert.deepEqual(cluster.keepers, ["one"]);
  for (const { change } of [one, two]) change({ keepers: ["two"] });
  await cluster.until(() => cluster.keepers.join() === "two", 5000);
  two.change({ keepers: ["two"], release: { above: 0, downTo: 0 } });
  await cluster.until(f.isOffline, 5000);
});

Deno.test("releasing that is under way follows new rules and watermarks after one batch", async () => {
  const releasedAfter = async (change: Partial<Policy>, release: typeof releasePass) => {
    const rig = await Rig.make(["a", "b"], onlyOn("a"));
    const files = Array.from({ length: 12 }, (_, i) => rig.file(`${i}`));
    await rig.copy();
    rig.set({ release: { above: 0, downTo: 0 } });
    rig.batch = 4;
    const archive = await rig.archive(), { targets, spool, policy } = archive;
    const changed = { targets, spool, policy: { ...policy, ...change } };
    const inForce = () => files.some((f) => f.isOffline()) ? changed : archive;
    await release(agentOf({ ...archive, inForce }));
    return files.filter((f) => f.isOffline()).length;
  };
  const makeRoom: typeof releasePass = async (agent) =>
    await releaseOldest(agent, Infinity, FOREVER) > 0;
  assert.equal(await releasedAfter({ release: { above: 1, downTo: 1 } }, releasePass), 4);
  assert.equal(await releasedAfter({ rules: [rule("", ["a"], false)] }, makeRoom), 4);
  assert.equal(await releasedAfter({ rules: [rule("", ["a", "b"])] }, makeRoom), 4);
  assert.equal(await releasedAfter({}, makeRoom), 12);
});

Deno.test("no alert stands about a target that was taken out, though old work fails on it later", () => {
  const monitor = new Monitor(() => {}), subjects = () => [...monitor.alerts.keys()];
  const failOn = (name: string) => {
    monitor.raise(`listing ${name}`, `cannot list ${name}`);
    monitor.raise(`reclaiming ${name} now`, `nothing is removed: target ${name}: it is away`);
  };
  failOn("a");
  monitor.leaveOut("a");
  failOn("a");
  failOn("b");
  assert.deepEqual(subjects(), ["listing b", "reclaiming b now"]);
  monitor.takeIn("a");
  failOn("a");
  assert.equal(subjects().length, 4);
});
