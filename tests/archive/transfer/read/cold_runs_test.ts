/** Runs of small files from a cold class and from tape: their requests, thaws and loads. */

import assert from "node:assert/strict";
import { stageFiles } from "../../../../archive/agent/commands.ts";
import { TargetError } from "../../../../archive/base/errors.ts";
import { Rig } from "../../agent/rig.ts";
import { userOf } from "../../service/requests/asking.ts";
import { loadsOf } from "../../stored/targets/tape/scenes.ts";
import { MIB, TapeSite } from "../../stored/targets/tape/site.ts";

const countOf = (lines: string, result: string) => lines.split(` ${result}`).length - 1;

/** The last of the targets is cold. */
async function frozen(targets: string[]) {
  const rig = await Rig.make(targets, { packBytes: 4 << 20 }), asked: string[] = [];
  const files = Array.from({ length: 100 }, (_, i) => rig.file(`f${i}`, 3000));
  await rig.release({ wait: true });
  const cold = rig.places[targets.at(-1)!];
  cold.isCold = true;
  rig.step = (what) =>
    void asked.push(...what.match(/^\w: (read|thaw)(?= packs)/)?.slice(0, 1) ?? []);
  return { rig, files, cold, asked };
}

Deno.test("cold: a run takes one request and one thaw, and one request for each later try", async () => {
  const { rig, files, cold, asked } = await frozen(["a"]);
  assert.equal(countOf(await rig.stage(), "later"), 100);
  assert.deepEqual(asked.splice(0), ["a: read", "a: thaw"]);
  assert.equal(countOf(await rig.stage(), "later"), 100);
  assert.deepEqual(asked.splice(0), ["a: read"]);
  cold.thawed.set(cold.packs()[0], true);
  assert.equal(countOf(await rig.stage(), "done"), 100);
  assert.deepEqual(asked, ["a: read"]);
  for (const file of files) file.reads();
});

Deno.test("cold: a rotten file of a thawed run fails alone, and stays offline", async () => {
  const { rig, files, cold } = await frozen(["a"]), [bad] = files.splice(50, 1);
  cold.thawed.set(cold.packs()[0], true);
  cold.spoil(cold.packs()[0], bad.stamp()!.pieces[0].at);
  assert.match(await rig.stage(), /f50 failed/);
  assert.ok(bad.isOffline());
  for (const file of files) file.reads();
});

Deno.test("cold: one read error of the other copy makes no run wait for a thaw", async () => {
  const { rig, files, cold } = await frozen(["a", "b"]);
  rig.before(/a: read packs/, () => Promise.reject(new TargetError("a", "unavailable", "EIO")));
  assert.equal(countOf(await rig.stage(), "done"), 100);
  assert.equal(cold.thawed.size, 0);
  for (const file of files) file.reads();
});

/** Two cartridges, each with one pack of `count` released files. */
async function onTape(count: number) {
  const site = await TapeSite.begin({ cartridges: 2, capacity: Infinity });
  const files: ReturnType<TapeSite["files"]> = [], reads: string[] = [];
  site.set({ packBytes: 64 * MIB });
  for (const cartridge of site.library.all) {
    files.push(...site.files(count, 4096, cartridge.barcode));
    assert.equal(await site.once(), "");
    cartridge.capacity = 0;
  }
  await site.release();
  await site.endAll();
  site.wrap = (target) => {
    const read = target.read.bind(target);
    return Object.assign(target, {
      read(...args: Parameters<typeof read>) {
        if (args[0].startsWith("packs/")) reads.push(args[0]);
        return read(...args);
      },
    });
  };
  const motion = () => [loadsOf(site), site.library.sum("backwards")];
  return { site, files, reads, motion, [Symbol.asyncDispose]: () => site.endAll() };
}

Deno.test("tape: a run takes one request, and a slow volume costs no further load", async () => {
  await using scene = await onTape(1200);
  const { site, files, reads, motion } = scene;
  site.pollMs = 50;
  site.step = (what) => /^describe/.test(what) ? site.sleep(10) : undefined;
  assert.equal(countOf(await site.stage(), "done"), 2400);
  for (const file of files) file.reads();
  // Each cartridge has three batches, and a full batch is too long for one run.
  assert.deepEqual([reads.length, ...motion()], [10, [1, 1], 0]);
});

Deno.test("tape: `stage` describes each file three times, and changes it twice", async () => {
  await using scene = await onTape(50);
  const { site, files } = scene, archive = await site.archive(), { volume } = archive;
  const inos = new Set(files.map(({ ino }) => ino)),
    described: number[] = [],
    changed: number[] = [];
  const counting: typeof volume = {
    ...volume,
    describe: (all) => (described.push(...all), volume.describe(all)),
    change: (all) => (changed.push(...all.map(({ ino }) => ino)), volume.change(all)),
  };
  await stageFiles({ ...archive, volume: counting }, [1], { wait: false, dryRun: false }, () => {});
  for (const file of files) file.reads();
  // The descriptions show that all files fit, where each lies on tape, and its state in its turn.
  const counts = [described, changed].map((all) => all.filter((ino) => inos.has(ino)).length);
  assert.deepEqual(counts, [300, 200]);
});

Deno.test("tape: a file that drops out of its run costs no further load", async () => {
  await using scene = await onTape(600);
  const { site, files, reads, motion } = scene, { disk } = site, [changed] = files.splice(3, 1);
  const contents = site.bytes(4096);
  site.before(/^stage$/, () => {
    disk.truncate(changed.ino, 0);
    disk.write(changed.ino, 0, contents);
  });
  assert.doesNotMatch(await site.stage(), /later|failed/);
  changed.reads(contents);
  for (const file of files) file.reads();
  assert.deepEqual([reads.length, motion()[0]], [7, [1, 1]]);
});

Deno.test("tape: a file that lies within a run is read without going back", async () => {
  await using scene = await onTape(200);
  const { site, files, motion } = scene;
  await site.withAgent(async () => {
    const [hers, his] = [await userOf(site), await userOf(site, 7)];
    const paths = files.map((_, i) => `A0${1 + Math.floor(i / 200)}/${1e6 + i % 200}`);
    await hers.ask(paths.filter((_, i) => i % 50 !== 9));
    await his.ask(paths.filter((_, i) => i % 50 === 9));
    await site.until(() => !files.some((file) => file.isOffline()));
  });
  for (const file of files) file.reads();
  assert.deepEqual(motion(), [[1, 1], 0]);
});
