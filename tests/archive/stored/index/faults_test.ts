/** An index that is missing, stale, damaged, foreign or out of room gives no wrong answer. */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { bytesOfText } from "../../../../format/text.ts";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import type { ArchiveEnv } from "../../../../archive/base/env.ts";
import { inodeRecord } from "../../../../archive/stored/catalog/record.ts";
import { decodeRecord, encodeRecord } from "../../../../archive/stored/index/record_codec.ts";
import { followPoints } from "../../../../archive/stored/points/indexing.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { versionsOf } from "../../../../archive/transfer/history/versions.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { openKeptDatabase } from "../../../../archive/stored/targets/kept_database.ts";
import { infoOf } from "../../model/volume.ts";
import { KEEP, Yard } from "../../upkeep/reclaim/yard.ts";
import { Scene } from "../../transfer/restore/scene.ts";
import { IndexCheck } from "../../sim/index_check.ts";

const PATHS = ["dir/needle", "dir/7", "gone"];

async function sample(s = new Scene()) {
  await initArchive(s.env());
  for (const path of [...PATHS, ...Array.from({ length: 200 }, (_, i) => `dir/${i}`)]) {
    s.put(path, path);
  }
  await s.run();
  s.put("dir/needle", "second");
  s.remove("gone");
  await s.run();
  const answers = (env: ArchiveEnv = s.env()) =>
    Array.fromAsync(PATHS, (path) => versionsOf(env, path));
  return { s, answers, wanted: await answers() };
}

/** With its index in real files. */
function inFolder(s: Scene, folder: string): ArchiveEnv {
  const env = s.env();
  return { ...env, spool: { ...env.spool, keptDatabase: () => openKeptDatabase(folder) } };
}

const warnings = (s: Scene) => s.log.splice(0).filter((line) => line.startsWith("warning"));

Deno.test("records come back from their stored form", async () => {
  const s = await Scene.begin();
  s.plantSample();
  s.put("\ufeffmarked", "");
  s.edit("pieces").atime = { sec: 2 ** 63, nsec: 1 };
  s.edit("home/empty").xattrs.set("user.large", "é".repeat(60_000));
  await s.run();
  const ordered = (r: ReturnType<typeof inodeRecord>) =>
    JSON.parse(JSON.stringify({ ...r, xattrs: r.xattrs.toSorted() }));
  for (const record of s.disk.nodes.values().map((node) => inodeRecord(infoOf(node)))) {
    assert.deepEqual(ordered(decodeRecord(record.ino, encodeRecord(record))), ordered(record));
  }
  s.put("plain", "text");
  await s.run();
  assert.ok(encodeRecord(inodeRecord(infoOf(s.edit("plain")))).length < 80);
});

Deno.test("a damaged file of the index is told of in one line, and built anew", async () => {
  const { s, answers, wanted } = await sample(), folder = Deno.makeTempDirSync();
  const needleIn = (bytes: Uint8Array, from: number) =>
    bytes.findIndex((_, at) =>
      at >= from && bytesOfText("needle").every((b, i) => bytes[at + i] === b)
    );
  const misspelt = (bytes: Uint8Array) => {
    for (let at = 0; (at = needleIn(bytes, at)) >= 0;) bytes[at + 5] ^= 1;
    return bytes;
  };
  const damages: ((bytes: Uint8Array) => Uint8Array)[] = [
    (bytes) => bytes.subarray(0, bytes.length >> 1),
    (bytes) => s.bytes(bytes.length),
    (bytes) => bytes.fill(0, 4096),
    misspelt,
  ];
  try {
    await answers(inFolder(s, folder));
    assert.match(s.log.at(-1)!, /^building this host's index/);
    assert.equal(Deno.statSync(`${folder}/current`).mode! & 0o077, 0);
    for (const damage of damages) {
      Deno.writeFileSync(`${folder}/current`, damage(Deno.readFileSync(`${folder}/current`)));
      warnings(s);
      assert.deepEqual(await answers(inFolder(s, folder)), wanted);
      assert.match(warnings(s).join("\n"), /^warning: the index in \S+: .*: it is built anew$/);
      assert.equal([...Deno.readDirSync(folder)].length, 2);
    }
    const sound = Deno.readFileSync(`${folder}/current`);
    for (let round = 0; round < 40; round++) {
      const at = s.random.below(sound.length);
      Deno.writeFileSync(`${folder}/current`, sound.with(at, sound[at] ^ 1 << round % 8));
      assert.deepEqual(await answers(inFolder(s, folder)), wanted, `byte ${at}`);
    }
    Deno.removeSync(Deno.realPathSync(`${folder}/current`));
    assert.deepEqual(await answers(inFolder(s, folder)), wanted);
  } finally {
    Deno.removeSync(folder, { recursive: true });
  }
});

Deno.test("a damaged or lost row keeps no file out of a restored directory", async () => {
  for (const damage of ["UPDATE names SET since = 65", "DELETE FROM names"]) {
    const { s } = await sample(), texts = await s.texts();
    s.remove("dir/150");
    s.indexes.last.exec(`${damage} WHERE name = '150'`);
    assert.deepEqual(await s.restore({ paths: ["dir"] }), []);
    assert.deepEqual(await s.texts(), texts, damage);
    assert.match(warnings(s).join("\n"), /^warning: the index in memory: .*: it is built anew$/);
  }
});

Deno.test("another archive's index is built anew", async () => {
  const { s, answers, wanted } = await sample(), other = await sample(new Scene(["a"], 2));
  s.indexes.idle.set([...s.indexes.idle.keys()][0], [other.s.indexes.last]);
  assert.deepEqual(await answers(), wanted);
  assert.deepEqual(warnings(s), [
    "warning: the index in memory: it is of another archive: it is built anew",
  ]);
});

Deno.test("an index that is ahead of a target which went back is built anew", async () => {
  const { s, answers, wanted } = await sample(), backup = new Map(s.places.a.objects);
  s.put("dir/needle", "third");
  await s.run();
  s.places.a.objects.clear();
  for (const [key, bytes] of backup) s.places.a.objects.set(key, bytes);
  assert.deepEqual(await answers(), wanted);
  assert.match(
    warnings(s).join("\n"),
    /^warning: .* no target has its restore point \w+ any more: it is built anew$/,
  );
});

Deno.test("a target that is away takes nothing out of the index", async () => {
  const { s, answers, wanted } = await sample(new Scene(["a", "b"]));
  for (const fault of ["away", "unmounted", null] as const) {
    s.places.a.fault = fault;
    assert.deepEqual([await answers(), warnings(s)], [wanted, []]);
  }
});

Deno.test("without room for the index, answers and points come all the same", async () => {
  const { s, answers, wanted } = await sample();
  s.indexes.open = () => {
    const sqlite = new DatabaseSync(":memory:"), close = () => sqlite.close();
    sqlite.exec("PRAGMA max_page_count = 20");
    return { name: "memory", place: "here", sqlite, discard: close, [Symbol.dispose]: close };
  };
  assert.deepEqual(await answers(), wanted);
  assert.match(
    warnings(s)[0],
    /^warning: the index in memory: .* is full: the whole catalog is read instead$/,
  );
  s.remove("dir/7");
  await s.run();
  assert.match(warnings(s).join("\n"), /^warning: the catalog is not indexed: .* is full$/);
  assert.notEqual((await versionsOf(s.env(), "dir/7"))[0].until, null);
});

Deno.test("a build that is killed at any step goes on, and reads no point twice", async () => {
  const y = await Yard.begin(["a", "b"]), check = new IndexCheck(y);
  for (let day = 0; day < KEEP + 3; day++) {
    y.put(`${day % 3}`, `day ${day}`);
    if (day % 4 === 3) y.remove(`${day % 3}`);
    await y.run();
    await y.days(1);
  }
  for (let nr = 0, isKilled = true; isKilled; nr += 3) {
    y.indexes.clear();
    const reads: string[] = [],
      step = (what: string) => void (/read .*segments/.test(what) && reads.push(what));
    let left = nr;
    const env = y.env({ step: (what) => void (left-- === 0 ? env.kill() : step(what)) });
    await versionsOf(env, "0").catch((e) => assert.equal(e, env.signal.reason));
    isKilled = env.signal.aborted;
    await followPoints(await y.open({ step }));
    // Only those that were read ahead.
    assert.ok(reads.length - new Set(reads).size <= 5, `step ${nr}`);
    assert.ok(await check.check() > 0);
  }
  assert.deepEqual(warnings(y), []);
});

Deno.test("two processes build one index at once", async () => {
  const { s, answers, wanted } = await sample(), folder = Deno.makeTempDirSync();
  try {
    const both = await Promise.all([answers(inFolder(s, folder)), answers(inFolder(s, folder))]);
    assert.deepEqual([both, warnings(s)], [[wanted, wanted], []]);
  } finally {
    Deno.removeSync(folder, { recursive: true });
  }
});

Deno.test("the index proposes whatever a whole pass would do, and removes nothing itself", async () => {
  const y = await Yard.begin();
  y.set({ audit: { everyMs: 2 ** 40, share: 1, cheapInodes: 0 } });
  await y.pack("a", "b", "c", "d");
  await y.pack("alone");
  const outcomes = new Set<string>();
  for (let day = 0; day < 4 * KEEP; day++) {
    if (day % KEEP === 1) y.remove(...[["alone"], ["a", "b", "c"], [], []][Math.floor(day / KEEP)]);
    // Many points, so that merging alone is no reason for a pass.
    for (let i = 0; i < 2; i++) (y.edit("d").uid++, await y.run());
    y.now += 86_400_000;
    const plans: string[] = [], steps: string[] = [];
    for (const audits of [false, true]) {
      const archive = await y.open({ step: (what) => void (audits || steps.push(what)) });
      await reclaim(
        archive,
        { dryRun: true, audits },
        (plan) => plans.push(JSON.stringify({ ...plan, merge: [] })),
      );
    }
    assert.equal(plans[0], plans[1], `day ${day}`);
    outcomes.add(`${steps.includes("a: list packs/") ? "whole" : "quick"}`);
    for (const { length } of [(await y.reclaim()).remove]) if (length > 0) outcomes.add("removed");
  }
  assert.deepEqual([...outcomes].sort(), ["quick", "removed", "whole"]);
  y.indexes.last.exec("DELETE FROM records; DELETE FROM names; DELETE FROM packs");
  await y.days(3 * KEEP);
  assert.deepEqual(Object.keys(await y.textsAt()), ["d"]);
});

Deno.test("a point that indexing finds damaged is followed by a base", async () => {
  const { s } = await sample();
  s.drop(s.keys("catalog/segments/")[0]);
  s.indexes.clear();
  for (const _ of [1, 2]) await s.run();
  const [lost] = (await archiveStatus(await s.open())).catalogProblems, texts = await s.texts();
  assert.match(lost, /is missing.*--give-up-points/);
  s.lose();
  assert.deepEqual([await s.restore(), await s.texts()], [[], texts]);
});
