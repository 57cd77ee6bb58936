/**
 * Volumes whose space runs out: ENOSPC, nothing damaged, removing still works; and how mounts share
 * what there is.
 */

import assert from "node:assert/strict";
import { LG_SIZE, SM_SIZE } from "../../../format/constants.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { write } from "../../../fs/ops/data.ts";
import { FALLOC_FL_KEEP_SIZE, fallocate } from "../../../fs/ops/fallocate.ts";
import { create, unlink } from "../../../fs/ops/names.ts";
import { fiemap } from "../../../fs/ops/seek.ts";
import { statfs } from "../../../fs/ops/statfs.ts";
import { setXattr } from "../../../fs/ops/xattr.ts";
import { CMD_RESIZE_DEVICES, NetResizeDevices } from "../../../format/wire.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { setAttrX } from "../../../fs/ops/attr_x.ts";
import { stage } from "../../../fs/ops/stage.ts";
import { takeCensus } from "../../../net/census.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";
import { assertSound, LocalFs } from "../../helpers/local_fs.ts";

const b = (s: string): Uint8Array => new TextEncoder().encode(s);
const BIG = new Uint8Array(65535);
/** More files than fit. */
const LIMIT = 4000;
const REMOVED = 50;

/** A file with as much metadata as one can have in one attribute. */
async function addFile(m: LocalFs, name: string): Promise<void> {
  const ino = await m.run((op, fs) => create(op, fs, 1, b(name), 0o100644));
  m.fs.refs.forget(ino, 1);
  await m.run((op, fs) => setXattr(op, fs, ino, b("user.big"), BIG, 0));
}

async function resize(m: LocalFs, metaBlocks: number, dataBlocks: number): Promise<void> {
  const wanted = NetResizeDevices.alloc();
  wanted.newTotalMetaBlocks = metaBlocks;
  wanted.newTotalDataBlocks = dataBlocks;
  await m.link.request(CMD_RESIZE_DEVICES, wanted.bytes);
}

Deno.test("space: a volume full of metadata lets files be removed, grows and goes on", async () => {
  const roomBytes = 128 << 20;
  const cluster = await LocalCluster.make({ roomBytes });
  const m = await LocalFs.mount(cluster);
  let files = 0;
  await assert.rejects(
    async () => {
      for (; files < LIMIT; files++) await addFile(m, `f${files}`);
    },
    { errno: ENOSPC },
  );
  assert.ok(files > 500, `only ${files} files fit`);
  await m.sync();
  assertSound(cluster);
  for (let i = 0; i < REMOVED; i++) await m.run((op, fs) => unlink(op, fs, 1, b(`f${i}`)));
  await m.fs.orphans.drain();
  await m.sync();
  assertSound(cluster);
  await resize(m, cluster.superBlock().totalMetaBlocks + roomBytes / LG_SIZE, 0);
  for (let i = 0; i < 800; i++) await addFile(m, `g${i}`);
  assert.deepEqual(m.log, []);
  await m.unmount();
  assertSound(cluster);
});

Deno.test("space: full metadata shows in the census, and root can still stage", async () => {
  const cluster = await LocalCluster.make({ metaBytes: 160 << 20, dataBytes: 64 << 20 });
  const m = await LocalFs.mount(cluster), blocks = 200, dataVersion = 1n;
  const ino = await m.run((op, fs) => create(op, fs, 1, b("offline"), 0o100666));
  const offline = { dataVersion, size: BigInt(blocks * 4096), sizeOffline: true };
  await m.run((op, fs) => setAttrX(op, fs, ino, offline));
  const space = () =>
    takeCensus(cluster.meta, cluster.superBlock().hdr.fsid, new SeededRandom(1)).meta;
  assert.ok(space().free > 0.5 * space().total, JSON.stringify(space()));
  await assert.rejects(async () => {
    for (let files = 0; files < LIMIT; files++) await addFile(m, `f${files}`);
  }, { errno: ENOSPC });
  assert.equal(space().free, 0);
  const request = { ino, dataVersion, data: new Uint8Array(4096), direct: false };
  const user = { uid: 7, gid: 7, pid: 0, umask: 0 };
  await assert.rejects(async () => await stage(m.fs, { ...request, offset: 0, caller: user }), {
    errno: ENOSPC,
  });
  // Every other block, which splits the extent as often as can be.
  for (let block = 0; block < blocks; block += 2) {
    await stage(m.fs, { ...request, offset: block * 4096, caller: ROOT_CALLER });
  }
  await m.run((op, fs) => unlink(op, fs, 1, b("f0")));
  await m.unmount();
  assertSound(cluster);
});

const caller = { ...ROOT_CALLER, umask: 0 };

async function newFile(m: LocalFs, name: string): Promise<number> {
  const ino = await m.run((op, fs) => create(op, fs, 1, b(name), 0o100644));
  m.fs.refs.forget(ino, 1);
  return ino;
}

async function preallocate(m: LocalFs, ino: number, blocks: number): Promise<void> {
  const length = blocks * SM_SIZE;
  await fallocate(m.fs, { ino, mode: FALLOC_FL_KEEP_SIZE, offset: 0, length, caller });
}

/** `work`'s result, while the clock goes on. */
async function inTime<T>(cluster: LocalCluster, work: Promise<T>): Promise<T> {
  let over = false;
  const end = () => void (over = true);
  work.then(end, end);
  while (!over) await cluster.timers.advance(10);
  return await work;
}

Deno.test("space: what df offers can be had by every mount, to the last block", async () => {
  const cluster = await LocalCluster.make({ dataBytes: 512 << 20 });
  const mounts = [await LocalFs.mount(cluster), await LocalFs.mount(cluster)];
  const [one, two] = mounts as [LocalFs, LocalFs];
  // The first one takes more than the other would be left with, were it not asked to give back.
  const large = await newFile(one, "large");
  await inTime(cluster, preallocate(one, large, 70_000));
  const offered = async () => {
    const seen = [];
    for (const m of mounts) seen.push((await inTime(cluster, statfs(m.fs))).bavail);
    assert.equal(seen[0], seen[1]);
    return seen[0]!;
  };
  await one.sync();
  for (const m of [two, one, two]) {
    const blocks = await offered();
    assert.ok(blocks > 30_000);
    const ino = await newFile(m, "all");
    await inTime(cluster, preallocate(m, ino, blocks));
    await m.sync();
    assert.equal(await offered(), 0);
    const full = await newFile(m, "one byte");
    const request = { ino: full, offset: 0, data: b("x"), append: false, caller, id: 1 };
    const flags = { direct: false, sync: false, killSuidgid: false, pageWrite: false };
    await assert.rejects(
      inTime(cluster, Promise.resolve(write(m.fs, { ...request, ...flags }))),
      { errno: ENOSPC },
    );
    // What was removed is offered at once, without a sync.
    for (const name of ["all", "one byte"]) await m.run((op, fs) => unlink(op, fs, 1, b(name)));
    assert.equal((await inTime(cluster, statfs(m.fs))).bavail, blocks);
    assert.equal(await offered(), blocks);
    assertSound(cluster);
  }
  for (const m of mounts) await m.unmount();
});

Deno.test("space: one mount can have what lies in the pools of many idle ones", async () => {
  const cluster = await LocalCluster.make({ dataBytes: 512 << 20 }), mounts: LocalFs[] = [];
  for (let i = 0; i < 8; i++) mounts.push(await LocalFs.mount(cluster));
  const [writer] = mounts, { bavail } = await inTime(cluster, statfs(writer.fs));
  await inTime(cluster, preallocate(writer, await newFile(writer, "all"), bavail - 1024));
  for (const m of mounts) await m.unmount();
});

Deno.test("space: a write that does not fit wholly fills what is left", async () => {
  const cluster = await LocalCluster.make({ dataBytes: 64 << 20 });
  const m = await LocalFs.mount(cluster);
  const { bavail } = await statfs(m.fs);
  await inTime(cluster, preallocate(m, await newFile(m, "most"), bavail - 10));
  const ino = await newFile(m, "rest");
  const request = { ino, offset: 0, data: new Uint8Array(20 * SM_SIZE), append: false, caller };
  const flags = { direct: false, sync: false, killSuidgid: false, pageWrite: false, id: 1 };
  const written = await inTime(cluster, Promise.resolve(write(m.fs, { ...request, ...flags })));
  assert.equal(written, 10 * SM_SIZE);
  await m.unmount();
  assertSound(cluster);
});

Deno.test("space: mounts of a small volume commit because of time, not because they have no blocks", async () => {
  const cluster = await LocalCluster.make({ metaBytes: 256 << 20 });
  const mounts = [await LocalFs.mount(cluster), await LocalFs.mount(cluster)];
  const dirs: number[] = [];
  for (const m of mounts) {
    const name = b(`d${dirs.length}`);
    dirs.push(await m.run((op, fs) => create(op, fs, 1, name, 0o040755)));
    await m.sync();
  }
  // So large that what follows changes items in many places.
  const add = async (from: number, to: number) => {
    for (let i = from; i < to; i++) {
      for (const [k, m] of mounts.entries()) {
        const ino = await m.run((op, fs) => create(op, fs, dirs[k]!, b(`f${i}`), 0o100644));
        m.fs.refs.forget(ino, 1);
      }
    }
  };
  await add(0, 3000);
  const before = mounts.map((m) => m.fs.trans.commits);
  await add(3000, 6000);
  const commits = mounts.map((m, i) => m.fs.trans.commits - before[i]!);
  assert.ok(Math.max(...commits) <= 30, `${commits} commits for 3000 files`);
  for (const m of mounts) await m.unmount();
});

Deno.test("space: a mounted volume that grows uses what it got, on every mount", async () => {
  const room = 256 << 20;
  const cluster = await LocalCluster.make({ dataBytes: 64 << 20, roomBytes: room });
  const mounts = [await LocalFs.mount(cluster), await LocalFs.mount(cluster)];
  const [one, two] = mounts as [LocalFs, LocalFs];
  const before = await statfs(one.fs);
  const sb = cluster.superBlock();
  await resize(one, 0, sb.totalDataBlocks + room / SM_SIZE);
  const { bavail, blocks } = await statfs(one.fs);
  assert.equal(blocks, before.blocks + room / SM_SIZE);
  assert.equal(bavail, before.bavail + room / SM_SIZE);
  const ino = await newFile(one, "large");
  await inTime(cluster, preallocate(one, ino, bavail));
  await two.run((op, fs) => unlink(op, fs, 1, b("large")));
  await inTime(cluster, two.fs.orphans.drain());
  assert.equal((await inTime(cluster, statfs(two.fs))).bavail, bavail);
  assertSound(cluster);
  for (const m of mounts) await m.unmount();
  assert.deepEqual(mounts.flatMap((m) => m.log), []);
});

Deno.test("space: files that grow at the same time stay in one piece each, over commits too", async () => {
  const cluster = await LocalCluster.make({ dataBytes: 1 << 30 });
  const m = await LocalFs.mount(cluster);
  const inos = [await newFile(m, "a"), await newFile(m, "b"), await newFile(m, "c")];
  const length = 1 << 20;
  for (let i = 0; i < 7; i++) {
    for (const ino of inos) {
      await fallocate(m.fs, { ino, mode: 0, offset: i * length, length, caller });
    }
    if (i % 3 === 2) await m.sync();
  }
  for (const ino of inos) {
    const extents = await m.run((op, fs) => fiemap(op, fs, ino, 0, 7 * length, 100));
    assert.equal(extents.length, 1);
  }
  await m.unmount();
  assertSound(cluster);
});
