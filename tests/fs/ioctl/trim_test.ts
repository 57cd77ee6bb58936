/**
 * fstrim beside other work. A discard of these devices takes effect when it ends, and leaves noise:
 * so it destroys a block that was handed out or written while it was in flight.
 */

import assert from "node:assert/strict";
import { LG_SIZE } from "../../../format/constants.ts";
import { EINVAL, EIO, EOPNOTSUPP } from "../../../format/errno.ts";
import { CMD_COMMIT_LOG_TREES, CMD_TRIM, NetTrim } from "../../../format/wire.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { Cancel } from "../../../fs/engine/op.ts";
import { trim } from "../../../fs/ioctl/trim.ts";
import { write } from "../../../fs/ops/data.ts";
import { create, unlink } from "../../../fs/ops/names.ts";
import { readPools } from "../../../fs/trees/pools.ts";
import { checkVolume } from "../../helpers/check_volume.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { readBytes } from "../../helpers/read_bytes.ts";
import type { ShuffledQueue } from "../../helpers/shuffled_queue.ts";

const MIB = 1 << 20, DATA_BYTES = 32 * MIB;
const caller = { ...ROOT_CALLER, umask: 0 };
const ALL = { start: 0, length: Infinity, minLength: 0 };
const DATA = { ...ALL, length: DATA_BYTES }, META = { ...ALL, start: DATA_BYTES };
const FLAGS = { append: false, direct: false, sync: false, killSuidgid: false, pageWrite: false };

const utf8 = (text: string) => new TextEncoder().encode(text);
const idle = () => new Promise((resolve) => setTimeout(resolve, 0));
const waits = (work: Promise<unknown>) =>
  Promise.race([work.then(() => false), idle().then(() => true)]);

async function newFile(m: LocalFs, name: string, bytes: number): Promise<number> {
  const ino = await m.run((op, fs) => create(op, fs, 1, utf8(name), 0o100644), caller);
  for (let offset = 0; offset < bytes; offset += MIB) {
    const data = new Uint8Array(Math.min(MIB, bytes - offset)).fill(7);
    await write(m.fs, { ino, offset, data, caller, id: 1, ...FLAGS });
  }
  m.fs.refs.forget(ino, 1);
  return ino;
}

const remove = (m: LocalFs, name: string) => m.run((op, fs) => unlink(op, fs, 1, utf8(name)));

/** What a new mount finds after all have crashed. */
async function assertKept(cluster: LocalCluster, ino: number, bytes: number): Promise<void> {
  const [meta, data] = [cluster.meta.snapshot(), cluster.data.snapshot()];
  assert.deepEqual(checkVolume(meta, data).problems, []);
  const { fs } = await LocalFs.mount(await LocalCluster.open(meta, data));
  for (let offset = 0; offset < bytes; offset += MIB) {
    const found = await readBytes(fs, { ino, offset, length: MIB, caller, id: 1 });
    assert.ok(found.length > 0 && found.every((byte) => byte === 7), `at ${offset}`);
  }
}

async function mounted(options = { trimMetadata: true }) {
  const cluster = await LocalCluster.make({ queued: true, dataBytes: DATA_BYTES });
  return { cluster, m: await LocalFs.mount(cluster, { options }) };
}

/** Begins fstrim, and returns when its first discard on `queue` is in flight and stays so. */
async function stalledTrim(m: LocalFs, queue: ShuffledQueue, asked = ALL) {
  const resume = queue.stall(["discard"]), trimmed = trim(m.fs, asked);
  assert.ok(await waits(trimmed));
  assert.equal(queue.discarding.size, 1);
  return () => (resume(), trimmed);
}

Deno.test("after removing and trimming, the devices hold what is in use", async () => {
  const { cluster, m } = await mounted(), kept = await newFile(m, "kept", MIB);
  cluster.runClock();
  await newFile(m, "gone", 24 * MIB);
  // Each commit moves its blocks, through the lists of the mount and of the server.
  for (let i = 0; i < 30; i++) {
    await newFile(m, `${i}`, 0);
    await m.sync();
  }
  await remove(m, "gone");
  assert.ok(cluster.data.mappedBytes > 24 * MIB && cluster.meta.mappedBytes > 100 * LG_SIZE);
  assert.ok(await trim(m.fs, ALL) > 24 * MIB);
  assert.equal(cluster.data.mappedBytes, MIB + 4096);
  const sb = cluster.superBlock(), pools = readPools(m.fs.cache, sb).filter((pool) => pool.meta);
  const inUse = pools.reduce((blocks, pool) => blocks - pool.blocks, sb.totalMetaBlocks);
  // The commits of fstrim itself leave a few.
  assert.ok(
    cluster.meta.mappedBytes <= (inUse + 4) * LG_SIZE,
    `${cluster.meta.mappedBytes / LG_SIZE} for ${inUse}`,
  );
  await assertKept(cluster, kept, MIB);
  cluster.stop();
});

/** Leaves older copies in free metadata blocks. */
async function churn(m: LocalFs): Promise<void> {
  for (let i = 0; i < 30; i++) {
    await newFile(m, `${i}`, 0);
    await m.sync();
  }
}

Deno.test("metadata is discarded only when the option or the range asks for it", async () => {
  const { cluster, m } = await mounted({ trimMetadata: false });
  cluster.runClock();
  await churn(m);
  const before = cluster.meta.mappedBytes;
  assert.ok(await trim(m.fs, ALL) > 0);
  assert.ok(cluster.meta.mappedBytes >= before);
  assert.ok(await trim(m.fs, META) > 0);
  assert.ok(cluster.meta.mappedBytes < before / 2);
  cluster.stop();
});

Deno.test("no metadata is discarded while any mount knows of damage, whoever asks", async () => {
  const { cluster, m } = await mounted(), other = await LocalFs.mount(cluster);
  cluster.runClock();
  await churn(m);
  other.fs.reportCorruption("a source", "its details");
  await other.fs.damage.settled();
  const before = cluster.meta.mappedBytes;
  assert.ok(await trim(m.fs, ALL) > 0);
  assert.equal(await trim(m.fs, META), 0);
  assert.match(m.log.join("\n"), /fstrim leaves the metadata device alone/);
  // As a mount of an older version would.
  const asked = Object.assign(NetTrim.alloc(), { start: 0, end: 2 ** 40, isMeta: true });
  const answer = NetTrim.at(await m.link.request(CMD_TRIM, asked.bytes));
  assert.deepEqual([answer.start, answer.discardedBlocks], [2 ** 40, 0]);
  assert.ok(cluster.meta.mappedBytes >= before);
  cluster.stop();
});

Deno.test("fstrim keeps to its range and to its least length", async () => {
  const { cluster, m } = await mounted();
  cluster.runClock();
  await newFile(m, "f", 30 * MIB);
  await m.sync();
  await remove(m, "f");
  const [data, meta] = [cluster.data.mappedBytes, cluster.meta.mappedBytes];
  assert.equal(await trim(m.fs, { ...ALL, minLength: 2 ** 40 }), 0);
  assert.equal(await trim(m.fs, { ...ALL, start: MIB + 1, length: 2 * MIB }), 2 * MIB - 4096);
  assert.equal(cluster.data.mappedBytes, data - 2 * MIB + 4096);
  assert.ok(cluster.meta.mappedBytes >= meta);
  await assert.rejects(trim(m.fs, { ...ALL, start: 2 ** 40 }), { errno: EINVAL });
  await assert.rejects(trim(m.fs, { ...ALL, length: 4095 }), { errno: EINVAL });
  cluster.stop();
});

Deno.test("the server discards no super block, whatever it is asked", async () => {
  const { cluster, m } = await mounted(), ino = await newFile(m, "f", MIB);
  await m.sync();
  for (const isMeta of [false, true]) {
    for (const [start, end] of [[0, 2 ** 50], [2 ** 50, 2 ** 51], [9, 1]]) {
      await m.link.request(CMD_TRIM, Object.assign(NetTrim.alloc(), { start, end, isMeta }).bytes);
    }
  }
  await assertKept(cluster, ino, MIB);
});

Deno.test("what another mount has in its pool, or freed without a commit, stays", async () => {
  const { cluster, m } = await mounted(), other = await LocalFs.mount(cluster);
  const old = await newFile(other, "old", MIB);
  await other.sync();
  const fresh = await newFile(other, "new", 2 * MIB);
  other.fs.dirtyData.hurry();
  await remove(other, "old");
  cluster.runClock();
  await other.fs.orphans.drain();
  assert.ok(other.fs.trans.dataFreed > 0);
  await trim(m.fs, ALL);
  await assertKept(cluster, old, MIB);
  await other.sync();
  await assertKept(cluster, fresh, 2 * MIB);
  cluster.stop();
});

Deno.test("mounts commit and get other space while the server's discard of data hangs", async () => {
  const { cluster, m } = await mounted();
  const finish = await stalledTrim(m, cluster.serverDataQueue!);
  const other = await LocalFs.mount(cluster), ino = await newFile(other, "f", 6 * MIB);
  await other.sync();
  await finish();
  await assertKept(cluster, ino, 6 * MIB);
});

Deno.test("the server writes nothing while it discards metadata", async () => {
  const { cluster, m } = await mounted(), other = await LocalFs.mount(cluster);
  const ino = await newFile(other, "f", MIB);
  const finish = await stalledTrim(m, cluster.serverQueue!, META), synced = other.sync();
  assert.ok(await waits(synced));
  await finish();
  await synced;
  await assertKept(cluster, ino, MIB);
});

Deno.test("nothing is discarded after a commit that failed", async () => {
  const { cluster, m } = await mounted(), before = cluster.meta.mappedBytes;
  cluster.meta.inject({ op: "flush", kind: "fail", nth: 0 });
  const asked = Object.assign(NetTrim.alloc(), { end: 2 ** 40, isMeta: true });
  await assert.rejects(m.link.request(CMD_TRIM, asked.bytes), { errno: EIO });
  assert.ok(cluster.meta.mappedBytes >= before);
});

for (const on of ["data", "meta"] as const) {
  Deno.test(`a mount neither writes nor commits into its own discard of ${on}`, async () => {
    const { cluster, m } = await mounted();
    const finish = await stalledTrim(m, m.queues[`${on}Queue`]!, on === "data" ? DATA : META);
    cluster.requests.length = 0;
    const made = newFile(m, "f", MIB), committed = m.fs.trans.commit();
    await idle();
    await cluster.timers.advance(5_000);
    m.fs.dirtyData.hurry();
    assert.ok(!await waits(newFile(m, "without data", 0)) && await waits(committed));
    assert.ok(!cluster.requests.includes(CMD_COMMIT_LOG_TREES));
    await finish();
    const ino = await made;
    await m.sync();
    await assertKept(cluster, ino, MIB);
  });
}

Deno.test("a server has not stopped while a discard of its own is in flight", async () => {
  const { cluster, m } = await mounted(), finish = await stalledTrim(m, cluster.serverDataQueue!);
  const stopped = cluster.store.stop();
  assert.ok(await waits(stopped));
  await assert.rejects(finish());
  await stopped;
});

Deno.test("fstrim ends after the batch under way when its caller is killed", async () => {
  const { cluster, m } = await mounted(), cancel = new Cancel();
  const resume = cluster.serverDataQueue!.stall(), trimmed = trim(m.fs, ALL, cancel);
  await idle();
  cancel.cancel();
  resume();
  await assert.rejects(trimmed);
  assert.equal(cluster.requests.filter((cmd) => cmd === CMD_TRIM).length, 1);
});

Deno.test("a device that cannot discard is left out; with two such, fstrim fails", async () => {
  const { cluster, m } = await mounted();
  Object.assign(cluster.data, { discard: undefined });
  assert.ok(await trim(m.fs, ALL) > 0);
  assert.equal(await trim(m.fs, DATA), 0);
  Object.assign(cluster.meta, { discard: undefined });
  await assert.rejects(trim(m.fs, ALL), { errno: EOPNOTSUPP });
});
