/** Mounts merge what they and their predecessors have logged, while they go on working. */

import assert from "node:assert/strict";
import { create, unlink } from "../../../fs/ops/names.ts";
import { checkOwnership } from "../../helpers/ownership.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { isMerged } from "../../helpers/merged.ts";
import { assertSound, committedItems, LocalFs } from "../../helpers/local_fs.ts";

const utf8 = (s: string): Uint8Array => new TextEncoder().encode(s);

/** Everything as text. */
function content(cluster: LocalCluster): string[] {
  return committedItems(cluster).map(({ key, val }) => `${key} ${val}`);
}

Deno.test("merging: what a former mount has logged goes into fs_root, and its blocks come back", async () => {
  const cluster = await LocalCluster.make();
  let m = await LocalFs.mount(cluster);
  for (let n = 0; n < 3000; n++) {
    const ino = await m.run((op, fs) => create(op, fs, 1, utf8(`file-${n}`), 0o100644));
    m.fs.refs.forget(ino, 1);
  }
  await m.unmount();
  const before = content(cluster);
  assert.equal(checkOwnership(cluster.meta).logTrees.length, 1);

  m = await LocalFs.mount(cluster);
  for (let i = 0; i < 5; i++) await cluster.timers.advance(10_000);
  const merged = checkOwnership(cluster.meta);
  assert.deepEqual(merged.problems, []);
  assert.deepEqual(merged.logTrees.map((lt) => lt.rid), [m.fs.rid]);
  assert.equal(merged.superBlock.logMerge.height, 0);
  assert.deepEqual(content(cluster), before);
  for (let n = 0; n < 3000; n++) {
    await m.run((op, fs) => unlink(op, fs, 1, utf8(`file-${n}`)));
  }
  assertSound(cluster);
  await m.unmount();
  assert.deepEqual(m.log, []);
});

Deno.test("merging: begins while mounts are busy, with one more log tree for each", async () => {
  const cluster = await LocalCluster.make();
  const mounts = [];
  for (let i = 0; i < 3; i++) mounts.push(await LocalFs.mount(cluster));
  const dirs: number[] = [];
  for (const [i, m] of mounts.entries()) {
    dirs.push(await m.run((op, fs) => create(op, fs, 1, utf8(`d${i}`), 0o040755)));
  }
  const isMerging = () => cluster.superBlock().logMerge.height > 0;
  let ended = false, done = 0;
  const work = mounts.map(async (m, i) => {
    for (let n = 0; !ended && n < 500; n++, done++) {
      await m.run((op, fs) => create(op, fs, dirs[i]!, utf8(`f${n}`), 0o100644));
      await m.sync();
      if (n === 20) cluster.mergeSoon = true;
      ended ||= isMerging();
    }
  });
  await Promise.all(work);
  assert.ok(isMerging(), `no merge after ${done} transactions`);
  const { logTrees, problems } = checkOwnership(cluster.meta);
  assert.deepEqual(problems, []);
  assert.ok(logTrees.length <= 6, `${logTrees.length} log trees`);
  const before = content(cluster);
  await cluster.timers.advance(20_000);
  assert.ok(isMerged(cluster.meta));
  assert.deepEqual(content(cluster), before);
  for (const m of mounts) await m.unmount();
});

// The deletions of the smaller number fit into one leaf.
for (const files of [150, 3000]) {
  Deno.test(`merging: a mount at rest gets back what ${files} deleted files took`, async () => {
    const cluster = await LocalCluster.make({ metaBytes: 4 * 2 ** 30 });
    const m = await LocalFs.mount(cluster);
    for (let n = 0; n < files; n++) {
      m.fs.refs.forget(await m.run((op, fs) => create(op, fs, 1, utf8(`f${n}`), 0o100644)), 1);
    }
    await cluster.timers.advance(40_000);
    assert.equal(cluster.superBlock().fsRoot.height, 2);
    for (let n = 0; n < files; n++) await m.run((op, fs) => unlink(op, fs, 1, utf8(`f${n}`)));
    await cluster.timers.advance(60_000);
    const { logTrees, superBlock } = checkOwnership(cluster.meta);
    assert.deepEqual(logTrees.map((lt) => lt.itemRoot.height), [0]);
    assert.equal(superBlock.fsRoot.height, 1);
    await m.unmount();
  });
}
