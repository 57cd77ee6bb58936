/** The verdict of `archive status`: each reason comes with its cause and goes with it. */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import {
  type ArchiveVerdict,
  REASONS,
  verdictOf,
} from "../../../archive/service/status/verdict.ts";
import { runAgent } from "../../../archive/agent/run.ts";
import { Monitor } from "../../../archive/base/monitor.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { PackRecords } from "../../../archive/stored/state/pack_records.ts";
import { metricsText } from "../../../archive/host/daemons/metrics.ts";
import { rule } from "../model/site.ts";
import { Cluster } from "../transfer/nodes/cluster.ts";
import { Rig } from "./rig.ts";

const MINUTE = 60_000, HOUR = 60 * MINUTE;

const statusOf = async (rig: Rig) => archiveStatus(await rig.archive());
const wordsOf = ({ level, reasons }: ArchiveVerdict) =>
  [level, ...reasons.map((r) => r.id)].join(" ");
const verdict = async (rig: Rig) => wordsOf(verdictOf(await statusOf(rig)));

/** As `scoutfs release` does, which asks for no copy. */
const releaseRaw = (rig: Rig, ino: number) =>
  rig.env().volume.change([{ ino, release: rig.disk.get(ino).dataVersion }]);

Deno.test("each reason has a metric, and an alert that is as grave", async () => {
  const rules = Deno.readTextFileSync(new URL("../../../packaging/alerts.yml", import.meta.url))
    .split("- alert: ");
  const reasons = REASONS.map((reason) => ({ ...reason, text: "" }));
  const metrics = await metricsText(
    { mount: "/m", policy: new Rig().policy },
    { monitor: new Monitor(() => {}), isKeeper: true, verdict: { level: "critical", reasons } },
  );
  for (const { id, level } of REASONS) {
    assert.match(metrics, new RegExp(`^scoutfs_archive_problem{reason="${id}",.*} 1$`, "m"));
    const found = rules.filter((rule) => rule.includes(`, reason: ${id} }`));
    assert.equal(found.length, 1, `the alert of ${id}`);
    assert.match(found[0], new RegExp(`severity: (${level}|critical),`));
    assert.equal(/problem{reason="(\w+)"/.exec(found[0])?.[1] ?? id, id);
  }
  const named = [...rules.join().matchAll(/, reason: (\w+)/g)].map(([, id]) => id);
  assert.deepEqual(named.sort(), REASONS.map(({ id }) => id).sort());
});

Deno.test("offline files need an agent, and online files do not", async () => {
  const rig = await Rig.make();
  rig.file("f");
  await rig.once();
  assert.equal(await verdict(rig), "ok");
  await rig.release();
  assert.equal(await verdict(rig), "warning no_agent");
  await rig.once();
  assert.equal(await verdict(rig), "warning no_agent");
  await rig.whileRunning(async () => {
    await rig.sleep(2000);
    assert.equal(await verdict(rig), "ok");
  });
});

Deno.test("changes need a restore point, even if nothing is to be copied", async () => {
  const rig = await Rig.make(), { disk } = rig;
  const later = () => (rig.now += 2 * HOUR, verdict(rig));
  assert.equal(await later(), "ok");
  rig.file("d/f");
  await rig.copy();
  assert.equal(await later(), "warning no_agent");
  const changes = [
    () => disk.rename(disk.at("d/f"), disk.at("d/g")),
    // The model leaves a directory's ctime alone unless it is told.
    () => (disk.editUnretained(disk.at("d/g").parent), disk.remove(disk.at("d/g"))),
  ];
  for (const change of changes) {
    await rig.once();
    await rig.verify();
    assert.equal(await later(), "ok");
    await rig.once();
    rig.now += MINUTE;
    change();
    assert.equal(await verdict(rig), "ok", "the next `run --once` is not overdue yet");
    assert.equal(await later(), "warning no_agent");
  }
});

Deno.test("a host without an agent is not ok, though another host has one", async () => {
  const rig = await Rig.make();
  rig.file("f");
  await rig.release({ wait: true });
  await using cluster = new Cluster(rig);
  await cluster.start("one");
  await rig.sleep(5000);
  const on = async (host: string) => verdictOf(await archiveStatus(await rig.archive(), host));
  assert.equal(wordsOf(await on("one")), "ok");
  assert.equal(wordsOf(await on("two")), "warning no_agent");
  assert.match((await on("two")).reasons[0].text, /on this host/);
});

for (const loss of ["a raw release", "its stamp", "its pack's record", "its copy"]) {
  Deno.test(`an offline file without a copy is critical: ${loss}`, async () => {
    const rig = await Rig.make(["a"], { rules: [rule("x", []), rule("", ["a"])] });
    const f = rig.file(loss === "a raw release" ? "x" : "f"), { disk } = rig;
    await rig.release({ wait: true });
    await rig.once();
    if (loss === "a raw release") await releaseRaw(rig, f.ino);
    else if (loss === "its stamp") disk.edit(f.ino).xattrs.clear();
    else if (loss === "its copy") {
      rig.places.a.objects.delete(rig.places.a.packs()[0]);
      await rig.stage();
    } else {
      const records = new PackRecords(await rig.archive());
      await records.remove((await records.get(f.stamp()!.pieces[0].pack))!);
    }
    assert.match(await verdict(rig), /^critical offline_without_copy/);
    if (loss === "its pack's record") return;
    // The keeper's cursor passes the file.
    await rig.once();
    assert.deepEqual((await statusOf(rig)).offline.named, [loss === "a raw release" ? "x" : "f"]);
    disk.truncate(f.ino, 0);
    assert.doesNotMatch(await verdict(rig), /offline_without_copy/);
  });
}

Deno.test("a target that is left out with the only copy of an offline file is critical", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("", ["a"])] });
  rig.file("f");
  await rig.release({ wait: true });
  await rig.once();
  delete rig.places.a;
  rig.set({ rules: [rule("", ["b"])], catalog: { ...rig.policy.catalog, targets: ["b"] } });
  assert.match(await verdict(rig), /^critical offline_without_copy/);
  await rig.once();
  assert.match(await verdict(rig), /^critical offline_without_copy/);
});

Deno.test("status takes as many steps among many files as among few", async () => {
  const steps = [];
  for (const files of [3, 300]) {
    const rig = await Rig.make();
    for (let i = 0; i < files; i++) rig.file(`f${i}`, 10);
    await rig.release({ wait: true });
    await rig.once();
    let count = 0;
    rig.step = () => void count++;
    await statusOf(rig);
    steps.push(count);
  }
  assert.equal(steps[1], steps[0]);
});

Deno.test("a log that never rests is as old as its first change without a copy", async () => {
  const rig = await Rig.make(["a"], { settleMs: 10 * MINUTE }), { ino } = rig.file("log");
  const append = () => rig.disk.write(ino, rig.disk.get(ino).size, rig.bytes(1));
  await rig.copy();
  rig.now += 100 * HOUR;
  await rig.once();
  const first = ++rig.now;
  append();
  assert.equal(await verdict(rig), "ok");
  // Each run is a new process. Between runs `status` must know the age by itself.
  for (let i = 1; i <= 18; i++) {
    rig.now += 5 * MINUTE;
    append();
    if (i % 3 === 0) await rig.once();
    const { oldest } = (await statusOf(rig)).backlog;
    assert.ok(oldest! <= first && oldest! > first - MINUTE, `${oldest} for ${first}`);
  }
  assert.equal(await verdict(rig), "warning behind");
  await rig.whileRunning(async ({ since }) => {
    await rig.sleep(5000);
    assert.ok(since.oldestUncopied! <= first);
  });
  rig.now += 11 * MINUTE;
  await rig.once();
  append();
  assert.equal(await verdict(rig), "ok");
});

Deno.test("the alerts and the longest wait of an agent are seen from another node", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await rig.release({ wait: true });
  await using cluster = new Cluster(rig);
  await cluster.start("one");
  const two = await cluster.start("two", { stageOnly: true });
  rig.places.a.isCold = true;
  two.mount.waiting.add(f.ino);
  await rig.sleep(5000);
  assert.equal(await verdict(rig), "ok");
  rig.now += 11 * MINUTE;
  await rig.sleep(1000);
  assert.equal(await verdict(rig), "warning reader_waits");
  two.mount.waiting.clear();
  two.env.monitor.raise("spool", "the spool is full");
  await rig.sleep(1000);
  assert.equal(await verdict(rig), "warning agent_alert");
  assert.deepEqual((await statusOf(rig)).agents[1].alerts, ["the spool is full"]);
  two.env.monitor.clear("spool");
  await rig.sleep(1000);
  assert.equal(await verdict(rig), "ok");
});

Deno.test("a reader whose agent hangs is critical", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await rig.release({ wait: true });
  await using cluster = new Cluster(rig);
  (await cluster.start("one")).freeze();
  rig.disk.waiting.add(f.ino);
  assert.equal(await verdict(rig), "critical readers_ignored");
});

Deno.test("an agent that cannot write is no reason for ok", async () => {
  for (
    const [cause, expected] of [
      ["isMetaFull", /^critical metadata_full agent_unknown$/],
      ["isOverQuota", /^critical no_keeper agent_unknown/],
    ] as const
  ) {
    const rig = await Rig.make();
    rig.disk[cause] = true;
    await rig.whileRunning(async () => {
      await rig.sleep(2000);
      assert.match(await verdict(rig), expected);
      rig.disk[cause] = false;
      await rig.sleep(2000);
      assert.equal(await verdict(rig), "ok");
    });
  }
});

Deno.test("an agent gives the verdict for its metrics", async () => {
  const rig = await Rig.make(), env = rig.env(), told: string[] = [];
  rig.leastSleepMs = 250;
  rig.disk.isMetaFull = true;
  const onVerdict = (verdict: ArchiveVerdict | null) => void told.push(wordsOf(verdict!));
  const ended = runAgent(await openArchive(env), { onVerdict }).catch(() => {});
  await rig.sleep(5000);
  rig.disk.isMetaFull = false;
  await rig.sleep(65_000);
  env.kill();
  await ended;
  assert.deepEqual(told, ["critical metadata_full agent_unknown", "ok"]);
  assert.equal(env.monitor.verifyRoundMs, 0);
});

Deno.test("devices, targets, the catalog and the clock are reasons at their limits", async () => {
  const rig = await Rig.make();
  await rig.once();
  const well = await statusOf(rig);
  const keeper = { host: "h", pid: 1, role: "keeper", lastSeen: null, waitingSince: null } as const;
  const agents = [{ ...keeper, alerts: [] }];
  const cases: [Partial<typeof well>, string][] = [
    [{ space: { total: 100, free: 8 } }, "ok"],
    [{ space: { total: 100, free: 7 } }, "warning data_full"],
    [{ space: { total: 100, free: 11 }, settings: { ...well.settings, releaseAbove: 0.4 } }, "ok"],
    [{ metaSpace: { total: 100, free: 10 } }, "ok"],
    [{ metaSpace: { total: 100, free: 9 } }, "warning metadata_low"],
    [{ targets: [{ name: "a", problem: "away" }] }, "warning target_failing"],
    [{ newestPoint: well.time - HOUR }, "ok"],
    [{ newestPoint: well.time - HOUR, agents }, "critical catalog_old"],
    [{ agents: [{ ...keeper, alerts: null }] }, "warning agent_unknown"],
    [{ catalogProblems: ["lost"] }, "warning catalog_damaged"],
    [{ clockProblem: "jumped" }, "warning clock"],
    [{ failures: [{ path: "f", since: 0, reason: "" }] }, "warning copy_failing"],
    [{ endangered: { ...well.endangered, files: 1 } }, "warning too_few_copies"],
    [{ offline: { ...well.offline, isPartial: true } }, "warning unchecked"],
  ];
  for (const [change, expected] of cases) {
    assert.equal(wordsOf(verdictOf({ ...well, ...change })), expected, JSON.stringify(change));
  }
});
