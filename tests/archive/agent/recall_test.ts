/** Recall for many users: neighbours, fair shares, limits, and readers that are killed. */

import assert from "node:assert/strict";
import { stageFiles } from "../../../archive/agent/commands.ts";
import type { Rule } from "../../../archive/base/policy/policy.ts";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { EDQUOT, ENODATA } from "../../../format/errno.ts";
import { BLOCK } from "../model/disk.ts";
import { rule } from "../model/site.ts";
import { readAll, readAt } from "./readers.ts";
import { Rig } from "./rig.ts";

const LATENCY_MS = 50;

async function released(paths: string[], size = 100, more: Partial<Rule> = {}) {
  const rules = [rule("free", ["a"]), { ...rule("", ["a"]), ...more }];
  const rig = await Rig.make(["a"], { rules, chunkBytes: 2 * BLOCK });
  const files = paths.map((path) => rig.file(path, size));
  await rig.release({ wait: true });
  const online = () => files.filter((file) => !file.isOffline()).length;
  rig.step = (what) => /^a: read packs/.test(what) ? rig.sleep(LATENCY_MS) : undefined;
  return { rig, files, online };
}

/** Names whose order is not that in which the files are made. */
const names = (count: number, dir = "d") =>
  Array.from({ length: count }, (_, i) => `${dir}/${`${i * 37 % count}`.padStart(3, "0")}`);

for (const order of ["as listed", "by name", "through a tree"]) {
  Deno.test(`files that are read ${order} are fetched ahead, each once`, async () => {
    const paths = order === "through a tree"
      ? Array.from({ length: 10 }, (_, i) => names(20, `d/${i}`)).flat()
      : names(200);
    const { rig, files } = await released(paths);
    const inOrder = order === "by name"
      ? paths.toSorted().map((p) => files[paths.indexOf(p)])
      : files;
    await rig.whileServing(async ({ done }) => {
      const began = rig.now;
      for (const file of inOrder) assert.equal(await readAll(rig, file), 0);
      const trips = (rig.now - began) / LATENCY_MS;
      assert.ok(trips < 50, `it waited for ${trips} round trips of virtual time`);
      assert.equal(done.staged.bytes, 200 * 100);
    });
  });
}

Deno.test("one file, files at random and large files get few neighbours or none", async () => {
  const { rig, files, online } = await released(names(400));
  const large = ["l/1", "l/2", "l/3"].map((path) => rig.file(path, (4 << 20) + 1));
  rig.set({ chunkBytes: 1 << 20, packBytes: 16 << 20 });
  await rig.release({ wait: true });
  await rig.whileServing(async () => {
    await readAll(rig, files[0]);
    await readAll(rig, files[1], { uid: 7 });
    await rig.sleep(5000);
    assert.equal(online(), 2);
    for (let i = 1; i <= 10; i++) await readAll(rig, files[i * 157 % 400]);
    for (const file of large.slice(0, 2)) await readAt(rig, file, 0);
    await rig.sleep(5000);
    assert.deepEqual([online(), rig.disk.usedBytes], [12, 12 * BLOCK + (2 << 20)]);
  });
});

Deno.test("neighbours that their modes keep from the user are not fetched", async () => {
  const { rig, files } = await released(["d/1", "d/2", "d/3", "d/4", "d/5", "d/6", "d/7"]);
  const owners = [[5, 0o640], [5, 0o640], [5, 0o600], [6, 0o640], [6, 0o604], [1000, 0o600]];
  [...owners, [6, 0o600]].forEach(([uid, mode], i) => {
    const node = rig.disk.edit(files[i].ino);
    [node.uid, node.mode] = [uid, node.mode & ~0o777 | mode];
  });
  await rig.whileServing(async () => {
    for (const file of files.slice(0, 2)) await readAll(rig, file, { uid: 1000 });
    await rig.sleep(5000);
  });
  assert.deepEqual(files.flatMap((file, i) => file.isOffline() ? [i + 1] : []), [3, 7]);
});

Deno.test("neighbours order no thaw, and fail nobody", async () => {
  const { rig, files } = await released(["d/1", "d/2"]), { a } = rig.places, warm = a.packs();
  const cold = rig.file("d/3");
  await rig.release({ wait: true });
  a.aged.add(a.packs().find((key) => !warm.includes(key))!);
  const behind = rig.file("d/4");
  await rig.release({ wait: true });
  await rig.whileServing(async ({ alerts }) => {
    for (const file of files) await readAll(rig, file);
    await rig.sleep(5000);
    assert.deepEqual([cold.isOffline(), behind.isOffline()], [true, false]);
    assert.deepEqual([a.thawed.size, alerts.size, rig.disk.failed], [0, 0, []]);
  });
});

Deno.test("one user's file does not wait behind another user's many", async () => {
  const paths = Array.from({ length: 61 }, (_, i) => `${i}/f`);
  const { rig, files: [one, ...many], online } = await released(paths);
  rig.step = (what) => /^a: read packs/.test(what) ? rig.sleep(10_000) : undefined;
  await rig.whileServing(async () => {
    const others = Promise.all(many.map((file) => readAll(rig, file, { uid: 1 })));
    await rig.sleep(1000);
    await readAll(rig, one, { uid: 2 });
    assert.ok(online() <= 17, `${online() - 1} of the other user's files came first`);
    await others;
  });
});

Deno.test("users with many files get equal shares", async () => {
  const { rig, files } = await released(Array.from({ length: 200 }, (_, i) => `${i}/f`));
  const [first, second] = [files.slice(0, 150), files.slice(150)];
  await rig.whileServing(async () => {
    const early = Promise.all(first.map((file) => readAll(rig, file, { uid: 1 })));
    await rig.sleep(20);
    await Promise.all(second.map((file) => readAll(rig, file, { uid: 2 })));
    const served = first.filter((file) => !file.isOffline()).length;
    assert.ok(served >= 50 && served <= 85, `${served} beside the other's 50`);
    await early;
  });
});

Deno.test("stage_per_day limits each user, with what is fetched ahead, for a day", async () => {
  const paths = [...names(20), "free"];
  const { rig, files, online } = await released(paths, BLOCK, { stagePerDay: 5 * BLOCK });
  await rig.whileServing(async () => {
    // Tries that fetch nothing cost nothing.
    rig.places.a.fault = "away";
    const first = readAll(rig, files[0]);
    await rig.sleep(10_000);
    rig.places.a.fault = null;
    const errnos = [await first];
    for (const file of files.slice(1, 7)) errnos.push(await readAll(rig, file));
    assert.deepEqual([errnos, online()], [[0, 0, 0, 0, 0, EDQUOT, EDQUOT], 5]);
    assert.equal(await readAll(rig, files[20]), 0);
    assert.equal(await readAll(rig, files[10], { uid: 7 }), 0);
    rig.now += DAY_MS - 60_000;
    assert.equal(await readAll(rig, files[19]), EDQUOT);
    rig.now += 2 * 3_600_000;
    assert.equal(await readAll(rig, files[19]), 0);
  });
  assert.equal(rig.log.filter((line) => /user 1000: .*stage_per_day/.test(line)).length, 2);
});

Deno.test("stage_per_day lets a user read that much of a larger file", async () => {
  const { rig, files: [file] } = await released(["f"], 100 * BLOCK, { stagePerDay: 22 * BLOCK });
  await rig.whileServing(async ({ done }) => {
    assert.equal(await readAll(rig, file), EDQUOT);
    assert.equal(done.staged.bytes, 22 * BLOCK);
  });
});

/** A released file of ten pieces of four blocks, whose packs all need a thaw. */
async function frozen(how: "cold" | "aged", stagePerDay: number) {
  const rig = new Rig(), { a } = rig.places;
  a.isCold = how === "cold";
  rig.set({
    chunkBytes: BLOCK,
    packBytes: 4 * BLOCK,
    rules: [{ ...rule("", ["a"]), stagePerDay }],
  });
  await initArchive(rig.env());
  const file = rig.file("f", 40 * BLOCK);
  await rig.release({ wait: true });
  if (how === "aged") { for (const key of a.packs()) a.aged.add(key); }
  rig.leastSleepMs = 250;
  return { rig, file, a };
}

Deno.test("stage_per_day thaws no more of a file than it charges for", async () => {
  for (const [how, blocks] of [["cold", 4], ["aged", 1]] as const) {
    const { rig, file, a } = await frozen(how, blocks * BLOCK);
    await rig.whileServing(async ({ done }) => {
      const reading = readAt(rig, file, 8 * BLOCK);
      await rig.sleep(10_000);
      assert.equal(a.thawed.size, 1, how);
      // The thaw is paid for once, and pays for nothing else.
      assert.equal(await readAt(rig, file, 20 * BLOCK), EDQUOT);
      for (const key of a.packs()) a.thawed.set(key, true);
      assert.equal(await reading, 0);
      await rig.sleep(10_000);
      assert.equal(done.staged.bytes, blocks * BLOCK, how);
    });
  }
});

Deno.test("stage_per_day charges a file once, though its packs thaw one after another", async () => {
  const { rig, file, a } = await frozen("cold", 40 * BLOCK);
  await rig.whileServing(async () => {
    const reading = readAll(rig, file);
    for (const { pack } of file.stamp()!.pieces) {
      await rig.sleep(2000);
      assert.equal(a.thawed.size, 10);
      a.thawed.set(a.packs().find((key) => key.includes(pack))!, true);
    }
    assert.equal(await reading, 0);
    await rig.sleep(2000);
    assert.equal(await rig.release(), "f done");
    assert.equal(await readAll(rig, file), EDQUOT);
  });
});

Deno.test('with stage = "explicit" programs fail at once, and `stage` works', async () => {
  const { rig, files, online } = await released(names(4), 10 * BLOCK, { stage: "explicit" });
  await rig.whileServing(async ({ alerts }) => {
    const { step } = rig;
    rig.step = (what) => assert.doesNotMatch(what, /^a:/);
    for (const file of files) assert.equal(await readAll(rig, file), ENODATA);
    rig.step = step;
    assert.deepEqual([online(), alerts.size], [0, 0]);
  });
  await rig.stage();
  assert.equal(online(), 4);
});

const DEEP = "d/".repeat(70);

Deno.test("rules hold for a file, a link and a neighbour below any number of directories", async () => {
  for (const more of [{ stage: "explicit" }, { stagePerDay: 1 }] as const) {
    const paths = [`${DEEP}f`, "linked", "free/1", "free/2", "neighbour", `free/${DEEP}f`];
    const { rig, files, online } = await released(paths, 100, more), { disk } = rig;
    const [deep, linked, first, second, neighbour, free] = files;
    disk.link(linked.ino, disk.at(`free/${DEEP}link`));
    for (const path of ["free/3", `free/${DEEP}3`]) disk.link(neighbour.ino, disk.at(path));
    await rig.whileServing(async () => {
      const errnos = [], refusal = "stage" in more ? ENODATA : EDQUOT;
      for (const file of [deep, linked, first, second, free]) errnos.push(await readAll(rig, file));
      await rig.sleep(5000);
      assert.deepEqual([errnos, online()], [[refusal, refusal, 0, 0, 0], 3]);
    });
  }
});

Deno.test("a file whose directory is being moved waits until its rule is known", async () => {
  const { rig, files: [file] } = await released(["a/b/f"], 100, { stage: "explicit" });
  const { disk } = rig, dir = disk.get(disk.lookup(disk.at("a/b"))!), { links } = dir;
  dir.links = [];
  await rig.whileServing(async ({ alerts }) => {
    const reading = readAll(rig, file);
    await rig.sleep(5000);
    assert.match(alerts.get("staging")!, /its rule is unknown/);
    dir.links = links;
    assert.equal(await reading, ENODATA);
  });
});

Deno.test("the recall of a killed program ends; that of a served reader goes on", async () => {
  const rules = [{ ...rule("", ["a"]), stage: "whole" as const }];
  const rig = await Rig.make(["a"], { rules, chunkBytes: BLOCK, packBytes: 2 * BLOCK });
  const { disk } = rig, files = ["r/f", "w/f", "s/f"].map((path) => rig.file(path, 20 * BLOCK));
  const [read, written, served] = files;
  await rig.release({ wait: true });
  rig.step = (what) => /^a: read packs/.test(what) ? rig.sleep(5000) : undefined;
  await rig.whileServing(async ({ done, alerts }) => {
    disk.reading.add({ ino: read.ino, offset: 0, uid: 1 });
    disk.waiting.add(written.ino);
    await rig.sleep(1000);
    disk.reading.clear();
    disk.waiting.clear();
    await readAt(rig, served, 0);
    await rig.sleep(300_000);
    served.reads();
    assert.deepEqual([done.staged.bytes, alerts.size], [20 * BLOCK, 0]);
    assert.equal(await readAt(rig, read, 0), 0);
  });
});

Deno.test("`stage` walks its tree once, also for a progress line", async () => {
  for (const showsProgress of [false, true]) {
    const { rig, online } = await released(["d/a", "d/b"]), archive = await rig.archive();
    const { volume, monitor } = archive, listed: number[] = [];
    const list = (ino: number) => (listed.push(ino), volume.list(ino));
    monitor.showsProgress = showsProgress;
    const options = { wait: false, dryRun: false };
    await stageFiles({ ...archive, volume: { ...volume, list } }, [1], options, () => {});
    assert.equal(online(), 2);
    assert.equal(listed.filter((ino) => ino === 1).length, 1);
    assert.equal(monitor.expected?.files, 2);
  }
});
