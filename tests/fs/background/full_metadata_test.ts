/**
 * Merging goes on where metadata space is short: files that were deleted give back what they took,
 * however late the log trees are merged.
 */

import assert from "node:assert/strict";
import { ENOENT, ENOSPC } from "../../../format/errno.ts";
import { create, unlink } from "../../../fs/ops/names.ts";
import { setXattr } from "../../../fs/ops/xattr.ts";
import { forCrashPoints } from "../../crash/points.ts";
import { checkVolume } from "../../helpers/check_volume.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { committedItems, LocalFs } from "../../helpers/local_fs.ts";
import { isMerged } from "../../helpers/merged.ts";
import { Timeline } from "../../helpers/timeline.ts";
import { sampleOr } from "../../helpers/long.ts";

const META_BYTES = 160 << 20;
/** More files than fit. */
const LIMIT = 100_000;
/** What the mount's pools and log tree may take more than at first. */
const SLACK_BLOCKS = 24;

const name = (n: number): Uint8Array => new TextEncoder().encode(`${n}`.padStart(200, "0"));

/** Creates files until there is no space, while the clock goes on every so many files. */
async function fill(cluster: LocalCluster, m: LocalFs, every: number): Promise<number> {
  let files = 0;
  await assert.rejects(async () => {
    for (; files < LIMIT; files++) {
      const ino = await m.run((op, fs) => create(op, fs, 1, name(files), 0o100644));
      m.fs.refs.forget(ino, 1);
      if (files % every === 0) await cluster.timers.advance(100);
    }
  }, { errno: ENOSPC });
  return files;
}

function freeMeta(cluster: LocalCluster): number {
  const { problems, freeMeta } = checkVolume(cluster.meta, cluster.data);
  assert.deepEqual(problems, []);
  return freeMeta;
}

Deno.test("full metadata: what deleted files took comes back by a merge that begins late", async () => {
  const cluster = await LocalCluster.make({ metaBytes: META_BYTES, dataBytes: 64 << 20 });
  const m = await LocalFs.mount(cluster);
  const before = freeMeta(cluster);
  const files = await fill(cluster, m, 200);
  // No merge meanwhile: the clock stands still.
  for (let n = 0; n < files; n++) await m.run((op, fs) => unlink(op, fs, 1, name(n)));
  const deleted = m.fs.orphans.drain();
  await cluster.timers.advance(120_000);
  await deleted;
  await cluster.timers.advance(60_000);
  assert.ok(isMerged(cluster.meta), cluster.refused.at(-1));
  const after = freeMeta(cluster);
  assert.ok(after >= before - SLACK_BLOCKS, `${after} of ${before} blocks are free`);
  assert.deepEqual(m.log, []);
  await m.unmount();
});

Deno.test("full metadata: more is merged than there is room for a second time", async () => {
  const cluster = await LocalCluster.make({ metaBytes: META_BYTES, dataBytes: 64 << 20 });
  const m = await LocalFs.mount(cluster);
  await fill(cluster, m, LIMIT);
  await m.sync();
  const items = committedItems(cluster).map(({ key }) => `${key}`);
  await cluster.timers.advance(10_000);
  // Between two parts everything is there.
  assert.deepEqual(committedItems(cluster).map(({ key }) => `${key}`), items);
  freeMeta(cluster);
  await cluster.timers.advance(110_000);
  cluster.mergeSoon = true;
  await m.run((op, fs) => unlink(op, fs, 1, name(0)));
  await m.sync();
  await cluster.timers.advance(60_000);
  assert.ok(isMerged(cluster.meta), cluster.refused.at(-1));
  freeMeta(cluster);
  assert.deepEqual(m.log, []);
  await m.unmount();
});

Deno.test("full metadata: after a crash while it fills or is merged, deletion gives all back", async () => {
  const made = await LocalCluster.make({ metaBytes: META_BYTES, dataBytes: 64 << 20 });
  const before = freeMeta(made);
  const volume = Timeline.from(made.meta, made.data);
  const synced = await fillWithAttributes(volume);
  await forCrashPoints(volume, { few: sampleOr(1, 2) }, async ({ meta, data, point }) => {
    assert.deepEqual(checkVolume(meta, data).problems, []);
    const cluster = await LocalCluster.open(meta, data);
    const m = await LocalFs.mount(cluster);
    const acknowledged = synced.filter((at) => at <= point).length;
    let files = 0;
    await assert.rejects(async () => {
      for (;; files++) await m.run((op, fs) => unlink(op, fs, 1, name(files)));
    }, { errno: ENOENT });
    assert.ok(files >= acknowledged, `${files} of ${acknowledged} files`);
    await cluster.timers.advance(240_000);
    const after = freeMeta(cluster);
    assert.ok(after >= before - SLACK_BLOCKS, `${after} of ${before} blocks are free: ${m.log}`);
    await m.unmount();
  });
});

/** Fills the volume, then lets it be merged. Returns for each file the point at which it was synced. */
async function fillWithAttributes(volume: Timeline): Promise<number[]> {
  const cluster = await LocalCluster.open(volume.meta, volume.data);
  const m = await LocalFs.mount(cluster);
  const attribute = new TextEncoder().encode("user.x"), value = new Uint8Array(60_000);
  const synced: number[] = [];
  await assert.rejects(async () => {
    for (let n = 0; n < LIMIT; n++) {
      const ino = await m.run((op, fs) => create(op, fs, 1, name(n), 0o100644));
      await m.run((op, fs) => setXattr(op, fs, ino, attribute, value, 0));
      if (n % 50 !== 0) continue;
      await m.sync();
      while (synced.length <= n) synced.push(volume.length);
    }
  }, { errno: ENOSPC });
  await cluster.timers.advance(60_000);
  assert.ok(isMerged(cluster.meta), cluster.refused.at(-1));
  cluster.stop();
  return synced;
}

Deno.test("full metadata: the server, which answers nobody during a step, reads little in each", async () => {
  const cluster = await LocalCluster.make({ metaBytes: META_BYTES, queued: true });
  const m = await LocalFs.mount(cluster), queue = cluster.serverQueue!;
  const attribute = new TextEncoder().encode("user.x"), value = new Uint8Array(60_000);
  await assert.rejects(async () => {
    for (let n = 0; n < LIMIT; n++) {
      const ino = await m.run((op, fs) => create(op, fs, 1, name(n), 0o100644));
      await m.run((op, fs) => setXattr(op, fs, ino, attribute, value, 0));
    }
  }, { errno: ENOSPC });
  const reads = new Map<number, number>(), { meta } = cluster;
  queue.readNow = () => (reads.set(meta.flushes, (reads.get(meta.flushes) ?? 0) + 1), false);
  for (let i = 0; i < 100 && !isMerged(meta); i++) {
    await cluster.timers.advance(2000);
    await new Promise((resolve) => setTimeout(resolve, 0));
  }
  assert.ok(isMerged(meta));
  const most = Math.max(...reads.values());
  assert.ok(most >= 16 && most <= 48, `${most} blocks between two commits`);
});
