/** What `top` and `log` learn of the agents of a model site. */

import assert from "node:assert/strict";
import { recentFailures } from "../../../archive/service/status/failures.ts";
import { Top } from "../../../archive/service/status/top.ts";
import { FailureLog, KEPT_OF_A_KIND } from "../../../archive/transfer/nodes/failure_log.ts";
import { Cluster } from "../transfer/nodes/cluster.ts";
import { MIB, TapeSite } from "../stored/targets/tape/site.ts";
import { Rig } from "./rig.ts";

const look = async (rig: Rig, host = "localhost") =>
  await new Top(await rig.archive(), host).look();

async function fates(rig: Rig, since = 0): Promise<string[]> {
  const { failures } = await recentFailures(await rig.archive(), since);
  return failures.map(({ host, kind, outcome }) => `${host} ${kind} ${outcome}`);
}

Deno.test("top has the rate of copying, and the time that it then takes", async () => {
  const rig = await Rig.make(["a"], { copyRate: 10_000 });
  const files = Array.from({ length: 100 }, (_, i) => rig.file(`${i}`, 10_000));
  await using cluster = new Cluster(rig);
  await cluster.start("one");
  await cluster.start("two", { stageOnly: true });
  await rig.sleep(30_000);
  const { agents, queues: { copy } } = await look(rig);
  const doing = agents.map(({ host, activity }) => [host, activity?.steps.map(({ name }) => name)]);
  assert.deepEqual(doing, [["one", ["copying"]], ["two", []]]);
  assert.ok(Math.abs(copy.bytesPerSecond - 10_000) <= 1000, `${copy.bytesPerSecond}`);
  const took = await cluster.until(() => files.every((f) => f.stamp() !== null), 100_000);
  assert.ok(Math.abs(copy.msLeft! - took) <= 0.15 * took, `${copy.msLeft} for ${took} ms`);
});

Deno.test("top says who waits on which node and why, also without an agent", async () => {
  const rig = await Rig.make(), f = rig.file("d/\x1b\n\udcff");
  await rig.release({ wait: true });
  rig.places.a.fault = "away";
  await using cluster = new Cluster(rig);
  const one = await cluster.start("one"), two = await cluster.start("two");
  two.mount.reading!.add({ ino: f.ino, offset: 0, uid: 1234 });
  rig.disk.waiting.add(f.ino);
  await rig.sleep(10_000);
  one.freeze();
  const { agents, readers } = await look(rig, "three");
  assert.deepEqual(agents.map(({ activity }) => activity?.waitCount), [undefined, 1]);
  assert.deepEqual(readers.map((r) => [r.host, r.uid, r.path, r.state, r.target]), [
    ["two", 1234, "d/\x1b\n\udcff", "postponed", "a"],
    ["three", null, "d/\x1b\n\udcff", "unserved", null],
  ]);
  assert.ok(readers[0].ms! >= 9000);
  assert.match(readers[0].reason!, /^target a: /);
});

Deno.test("top shows the drives, and the cartridges that readers wait for", async () => {
  await using site = await TapeSite.begin({ capacity: 4 * MIB });
  const files = site.files(6, MIB), wanted = [files[0], files[5]];
  await site.release({ wait: true });
  await site.endAll();
  const seen = new Set<string>();
  await site.withAgent(async () => {
    await site.sleep(5000);
    for (const { ino } of wanted) site.disk.waiting.add(ino);
    for (let looks = 0; wanted.some((f) => f.isOffline()); looks++) {
      assert.ok(looks < 1000);
      const { agents: [{ activity }], readers } = await look(site);
      for (const d of activity?.drives ?? []) seen.add(`drive ${d.state} ${d.cartridge}`);
      for (const r of readers) seen.add(`${r.path} ${r.state} ${r.cartridge}`);
      await site.sleep(3000);
    }
    await site.sleep(5000);
    const [drive] = (await look(site)).agents[0].activity!.drives;
    assert.ok(drive.bytesPerSecond > 0);
  });
  const expected = [
    /^drive loading A01/,
    /^d.1000000 cartridge A01/,
    /^d.1000005 cartridge A0[23]/,
  ];
  for (const pattern of expected) {
    assert.ok(seen.values().some((s) => pattern.test(s)), [...seen].join());
  }
});

Deno.test("the log follows alerts, files and copies, across nodes and restarts", async () => {
  const rig = await Rig.make(), f = rig.file("f"), { a } = rig.places;
  await rig.release({ wait: true });
  {
    await using cluster = new Cluster(rig);
    await cluster.start("one");
    const two = await cluster.start("two", { stageOnly: true });
    a.fault = "away";
    await rig.sleep(15_000);
    assert.ok((await fates(rig, rig.now)).includes("one alert stands"));
    a.fault = null;
    await rig.sleep(60_000);
    assert.deepEqual(new Set(await fates(rig)), new Set(["one alert resolved"]));
    assert.deepEqual(await fates(rig, rig.now), []);
    const [key] = a.packs(), good = a.objects.get(key)!.slice();
    a.spoil(key, f.stamp()!.pieces[0].at);
    two.mount.waiting.add(f.ino);
    await cluster.until(() => two.mount.failed.length > 0);
    await rig.sleep(2000);
    const ofTwo = (await fates(rig)).filter((line) => line.startsWith("two"));
    assert.deepEqual(ofTwo, ["two bad copy stands", "two stage stands"]);
    a.objects.set(key, good);
  }
  await rig.verify();
  await rig.stage();
  const all = await fates(rig);
  assert.ok(all.includes("two bad copy resolved") && all.includes("two stage resolved"), `${all}`);
  assert.ok(!all.includes("one alert stands"));
  rig.disk.remove(rig.disk.at("f"));
  assert.ok((await fates(rig)).includes("two stage gone"));
});

Deno.test("the log is bounded, counts repeats, and waits for room on the volume", async () => {
  const rig = await Rig.make(), archive = await rig.archive(), { monitor } = archive;
  const log = new FailureLog(monitor, () => rig.now, { host: "h", pid: 1 });
  monitor.raise("target a", "it is away");
  for (let i = 0; i < 3; i++) monitor.log(`warning: ${"x".repeat(5000)}: again`);
  rig.disk.isMetaFull = true;
  await assert.rejects(log.write(archive));
  rig.disk.isMetaFull = false;
  for (let i = 0; i < 5000; i++) {
    monitor.logFailure("copy", { ino: 1e6 + i, path: `${i}`, reason: "no" });
    if (i % 1500 === 0) await log.write(archive);
  }
  await log.write(archive);
  const { failures, overflowing } = await recentFailures(archive, 0), [alert, repeated] = failures;
  assert.deepEqual([failures.length, overflowing], [KEPT_OF_A_KIND + 2, ["h"]]);
  assert.deepEqual([alert.message, repeated.count], ["it is away", 3]);
  assert.match(repeated.message, /^x{500}…x{493}: again$/);
  assert.equal(failures.at(-1)!.message, "cannot copy 4999: no");
  const stored = [...rig.disk.nodes.values()].flatMap((node) => [...node.xattrs.keys()])
    .filter((name) => name.includes(".local.failure."));
  assert.equal(stored.length, failures.length);
});
