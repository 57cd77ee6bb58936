/**
 * Making and deleting files for as long as it takes to write the metadata device many times leaves
 * the free space that there was: nothing that log trees, merges and search files took is lost.
 *
 * SCOUTFS_CHURN is how many times the device is written.
 */

import assert from "node:assert/strict";
import { LG_SIZE } from "../../../format/constants.ts";
import { create, unlink } from "../../../fs/ops/names.ts";
import { setXattr } from "../../../fs/ops/xattr.ts";
import { checkVolume } from "../../helpers/check_volume.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { isMerged } from "../../helpers/merged.ts";

const TIMES = Number(Deno.env.get("SCOUTFS_CHURN") ?? 1);
const META_BYTES = 256 << 20;
const FILES = 200;
/** What trees of the same items may differ in: how full their leaves are, and the lists. */
const SLACK_BLOCKS = 24;

const utf8 = (s: string): Uint8Array => new TextEncoder().encode(s);

/** Unmounts, mounts, merges everything; returns the free metadata and data blocks. */
async function settle(cluster: LocalCluster, m: LocalFs) {
  const deleted = m.fs.orphans.drain();
  await cluster.timers.advance(30_000);
  await deleted;
  await m.unmount();
  const next = await LocalFs.mount(cluster);
  await cluster.timers.advance(60_000);
  assert.ok(isMerged(cluster.meta));
  const { problems, freeMeta, freeData } = checkVolume(cluster.meta, cluster.data);
  assert.deepEqual(problems, []);
  return { next, freeMeta, freeData };
}

Deno.test("churn: free space comes back, however often the metadata device is written", async () => {
  const cluster = await LocalCluster.make({ metaBytes: META_BYTES, dataBytes: 64 << 20 });
  const { next: m, freeMeta, freeData } = await settle(cluster, await LocalFs.mount(cluster));
  let written = 0;
  const { writev } = cluster.meta;
  cluster.meta.writev = (bufs, off) => {
    for (const b of bufs) written += b.length;
    writev.call(cluster.meta, bufs, off);
  };
  const value = new Uint8Array(60_000).fill(7);
  for (let round = 0; written < TIMES * META_BYTES; round++) {
    for (let n = 0; n < FILES; n++) {
      const ino = await m.run((op, fs) => create(op, fs, 1, utf8(`f${n}`), 0o100644));
      const name = n % 2 === 0 ? "scoutfs.srch.x" : "user.x";
      await m.run((op, fs) => setXattr(op, fs, ino, utf8(name), value, 0));
      m.fs.refs.forget(ino, 1);
    }
    await m.sync();
    cluster.mergeSoon = round % 2 === 0;
    await cluster.timers.advance(12_000);
    for (let n = 0; n < FILES; n++) {
      await m.run((op, fs) => unlink(op, fs, 1, utf8(`f${n}`)));
    }
    const deleted = m.fs.orphans.drain();
    await cluster.timers.advance(12_000);
    await deleted;
  }
  const end = await settle(cluster, m);
  const what = `${freeMeta} metadata blocks were free, ${end.freeMeta} are`;
  assert.ok(end.freeMeta >= freeMeta - SLACK_BLOCKS, `${what}, ${written / LG_SIZE} written`);
  if (TIMES > 1) console.log(what);
  assert.equal(end.freeData, freeData);
  assert.deepEqual(end.next.log, []);
  await end.next.unmount();
});
