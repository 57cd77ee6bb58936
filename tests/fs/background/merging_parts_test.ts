/**
 * A volume whose fs_root has several last-level parents is merged part by part, by several mounts at
 * once, and crashes meanwhile.
 */

import assert from "node:assert/strict";
import { create, unlink } from "../../../fs/ops/names.ts";
import { setXattr } from "../../../fs/ops/xattr.ts";
import { CMD_GET_LOG_MERGE } from "../../../format/wire.ts";
import { crc32c } from "../../../format/crc32c.ts";
import { forCrashPoints } from "../../crash/points.ts";
import { checkVolume } from "../../helpers/check_volume.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { committedItems, LocalFs } from "../../helpers/local_fs.ts";
import { isMerged } from "../../helpers/merged.ts";
import { Timeline } from "../../helpers/timeline.ts";
import { sampleOr } from "../../helpers/long.ts";

const utf8 = (s: string): Uint8Array => new TextEncoder().encode(s);
/** Nearly a leaf of items. */
const VALUE_BYTES = 60_000;

async function makeFile(m: LocalFs, n: number): Promise<void> {
  const ino = await m.run((op, fs) => create(op, fs, 1, utf8(`f${n}`), 0o100644));
  const value = new Uint8Array(VALUE_BYTES).fill(n);
  await m.run((op, fs) => setXattr(op, fs, ino, utf8("user.large"), value, 0));
  m.fs.refs.forget(ino, 1);
}

/** Items with a digest of their values. */
function content(cluster: LocalCluster): string[] {
  return committedItems(cluster).map(({ key, val }) => `${key} ${val.length} ${crc32c(val)}`);
}

Deno.test("merging: parts of a tall fs_root, by two mounts, with crashes at any point", async () => {
  const cluster = await LocalCluster.make({ metaBytes: 512 << 20, dataBytes: 64 << 20 });
  const first = await LocalFs.mount(cluster);
  for (let n = 0; n < 1000; n++) await makeFile(first, n);
  await first.unmount();
  const second = await LocalFs.mount(cluster);
  await cluster.timers.advance(60_000);
  await second.unmount();
  assert.equal(cluster.superBlock().fsRoot.height, 3);
  cluster.stop();

  const volume = Timeline.from(cluster.meta, cluster.data);
  const next = await LocalCluster.open(volume.meta, volume.data);
  const options = { orphanScanDelayMs: 1e9 };
  const mounts = [await LocalFs.mount(next, { options }), await LocalFs.mount(next, { options })];
  for (let n = 0; n < 100; n++) {
    await mounts[0]!.run((op, fs) => unlink(op, fs, 1, utf8(`f${10 * n}`)));
  }
  for (let n = 0; n < 30; n++) await makeFile(mounts[1]!, 1000 + n);
  const deleted = mounts[0]!.fs.orphans.drain();
  await next.timers.advance(60_000);
  await deleted;
  for (const m of mounts) await m.sync();
  const before = content(next), begun = volume.length;
  next.mergeSoon = true;
  next.requests.length = 0;
  await next.timers.advance(90_000);
  assert.ok(isMerged(volume.meta));
  assert.ok(next.requests.filter((cmd) => cmd === CMD_GET_LOG_MERGE).length > 4);
  assert.deepEqual(content(next), before);
  assert.deepEqual(checkVolume(volume.meta, volume.data).problems, []);
  next.stop();

  await forCrashPoints(volume, { few: sampleOr(1, 2), from: begun }, async ({ meta, data }) => {
    assert.deepEqual(checkVolume(meta, data).problems, []);
    const recovered = await LocalCluster.open(meta, data);
    const m = await LocalFs.mount(recovered);
    await recovered.timers.advance(90_000);
    assert.ok(isMerged(meta));
    assert.deepEqual(content(recovered), before);
    await m.unmount();
    recovered.stop();
  });
});
