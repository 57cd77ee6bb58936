/**
 * A mount on devices that answer late, in any order, or not at all for a while: who waits, who does
 * not, and what must have ended before a commit, a lock or a server does.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { EIO } from "../../../format/errno.ts";
import { CMD_ALLOC_INODES, CMD_COMMIT_LOG_TREES, LOCK_WRITE } from "../../../format/wire.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { getattr } from "../../../fs/ops/attr.ts";
import { write, type WriteRequest } from "../../../fs/ops/data.ts";
import { readEnd, zeroBeyond } from "../../../fs/ops/file.ts";
import { lockInode } from "../../../fs/ops/inode.ts";
import { moveBlocks } from "../../../fs/ops/move.ts";
import { create, unlink } from "../../../fs/ops/names.ts";
import { readdir } from "../../../fs/ops/readdir.ts";
import { truncate } from "../../../fs/ops/truncate.ts";
import { stableSeq, WALK_META_SEQ, walkInodes } from "../../../fs/ops/walk.ts";
import { checkVolume } from "../../helpers/check_volume.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs, type LocalMountOptions } from "../../helpers/local_fs.ts";
import { isMerged } from "../../helpers/merged.ts";
import { readBytes } from "../../helpers/read_bytes.ts";
import { setXattr } from "../../../fs/ops/xattr.ts";

const caller = { ...ROOT_CALLER, umask: 0 };
const MIB = 1 << 20;
const filled = (length: number, byte: number) => new Uint8Array(length).fill(byte);
const same = (a: Uint8Array, b: Uint8Array) => assert.ok(Buffer.compare(a, b) === 0, "other bytes");

const newFile = (m: LocalFs, name: string) =>
  m.run((op, fs) => create(op, fs, 1, new TextEncoder().encode(name), 0o100644), caller);

async function put(
  m: LocalFs,
  ino: number,
  offset: number,
  data: Uint8Array,
  more: Partial<WriteRequest> = {},
) {
  const flags = { append: false, direct: false, sync: false, killSuidgid: false, pageWrite: false };
  assert.equal(
    await write(m.fs, { ino, offset, data, caller, id: 1, ...flags, ...more }),
    data.length,
  );
}

const get = (m: LocalFs, ino: number, offset: number, length: number) =>
  readBytes(m.fs, { ino, offset, length, caller, id: 2 });

const stat = (m: LocalFs, ino: number) =>
  m.run((op, fs) => {
    const { size, onlineBlocks, mtime, dataVersion } = getattr(op, fs, ino);
    return { size, onlineBlocks, nsec: mtime.nsec, dataVersion };
  });

/** Until nothing can go on without the clock or a stalled device. */
const idle = () => new Promise((resolve) => setTimeout(resolve, 0));
const waits = (work: Promise<unknown>) =>
  Promise.race([work.then(() => false), idle().then(() => true)]);

async function mounted(how: LocalMountOptions = {}) {
  const cluster = await LocalCluster.make({ queued: true, metaBytes: 2 ** 30, dataBytes: 2 ** 33 });
  const m = await LocalFs.mount(cluster, how), ino = await newFile(m, "f");
  await m.fs.trans.commit();
  const server = cluster.serverQueue!, { dataQueue, metaQueue } = m.queues;
  return { cluster, m, ino, server, data: dataQueue!, meta: metaQueue! };
}

/** Begins a commit and stops it at the server; returns what lets it go on. */
async function freeze(m: LocalFs): Promise<() => void> {
  const resume = m.cluster.serverQueue!.stall();
  assert.ok(await waits(m.fs.trans.commit()));
  assert.equal(m.fs.trans.state, "writing");
  return resume;
}

/** What a power cut leaves of a file now; both devices have been recording. */
async function afterPowerCut({ meta, data }: LocalCluster, ino: number) {
  const left = [meta, data].map((dev) => dev.replayKeeping(dev.log.length, () => false));
  return await get(await LocalFs.mount(await LocalCluster.open(left[0], left[1])), ino, 0, MIB);
}

for (const kind of ["write", "flush"] as const) {
  Deno.test(`no commit refers to data whose ${kind} has not ended`, async () => {
    const { cluster, m, ino, data } = await mounted();
    for (const dev of [cluster.meta, cluster.data]) dev.startRecording();
    const resume = data.stall([kind]);
    await put(m, ino, 0, filled(MIB, 1));
    cluster.requests.length = 0;
    const synced = m.sync();
    assert.ok(await waits(synced));
    assert.ok(!cluster.requests.includes(CMD_COMMIT_LOG_TREES));
    // It changes blocks that are in flight, or comes too late for this commit.
    await put(m, ino, 0, filled(MIB, 2));
    const again = m.sync();
    resume();
    await again;
    same(await afterPowerCut(cluster, ino), filled(MIB, 2));
  });
}

Deno.test("a write that fails in the background is repeated, and fsync waits for that", async () => {
  const { cluster, m, ino } = await mounted();
  for (const dev of [cluster.meta, cluster.data]) dev.startRecording();
  cluster.data.inject({ op: "write", kind: "fail", nth: 0, sticky: true });
  for (let i = 0; i < 8; i++) await put(m, ino, i * MIB, filled(MIB, 3));
  await idle();
  assert.ok(cluster.data.writes > 0);
  const synced = m.sync();
  assert.ok(await waits(synced));
  assert.match(m.log.join(), /writing file data: data: write of .*; trying again/);
  cluster.data.clearFaults();
  await cluster.timers.advance(2000);
  await synced;
  same(await afterPowerCut(cluster, ino), filled(MIB, 3));
});

Deno.test("freed blocks are not given back while a write to them is in flight", async () => {
  const { m, ino, data } = await mounted();
  const resume = data.stall(["write"]);
  for (let i = 0; i < 5; i++) await put(m, ino, i * MIB, filled(MIB, 4));
  await truncate(m.fs, ino, 0, caller, 3);
  assert.equal(m.fs.dirtyData.pages, 0);
  assert.ok(data.writing.size > 0);
  const committed = m.fs.trans.commit();
  assert.ok(await waits(committed));
  resume();
  await committed;
});

const CHANGES: Record<string, (m: LocalFs, ino: number) => Promise<void>> = {
  "an overwrite": (m, ino) => put(m, ino, 0, filled(100, 5)),
  "zeroing behind the end, which changes no item": (m, ino) =>
    m.run((op, fs) => {
      const h = lockInode(op, fs, ino), blkno = readEnd(op, fs, h, 100);
      op.hold({ allocating: false });
      op.apply();
      zeroBeyond(fs, h, blkno, 100);
    }),
};
for (const [name, change] of Object.entries(CHANGES)) {
  Deno.test(`a lock is not given back before the device has ${name}`, async () => {
    const { cluster, m, ino, data } = await mounted();
    const other = await LocalFs.mount(cluster);
    await put(m, ino, 0, filled(100, 5));
    await m.fs.trans.commit();
    const resume = data.stall(["write"]);
    await change(m, ino);
    const locked = other.run((op, fs) => op.lock(fs.locks.inode(ino), LOCK_WRITE));
    await cluster.timers.advance(1000);
    assert.ok(await waits(locked));
    resume();
    await locked;
    assert.ok(!m.fs.dirtyData.isDirty);
  });
}

Deno.test("a mount has stopped only when its writes have ended", async () => {
  const { m, ino, data } = await mounted();
  const resume = data.stall(["write"]);
  await put(m, ino, 0, filled(MIB, 6));
  const stopped = m.fs.stop();
  assert.ok(await waits(stopped));
  resume();
  await stopped;
});

Deno.test("a server has stopped only when its writes have ended, and begins no other", async () => {
  const { cluster, m, server } = await mounted();
  const resume = await freeze(m), before = cluster.superBytes();
  const stopped = cluster.store.stop();
  assert.ok(await waits(stopped));
  resume();
  await stopped;
  assert.equal(server.writing.size, 0);
  same(cluster.superBytes(), before);
});

Deno.test("a server that commits grants locks, and calls nothing committed too early", async () => {
  const { cluster, m } = await mounted();
  const other = await LocalFs.mount(cluster), { seq } = m.fs.trans;
  const resume = await freeze(m);
  await other.run((op, fs) => op.lock(fs.locks.inode(1 << 30), LOCK_WRITE));
  assert.ok(await stableSeq(other.fs) < seq);
  resume();
  await idle();
  assert.ok(await stableSeq(other.fs) >= seq);
});

Deno.test("a silent data device holds up only who needs it; memory stays bounded", async () => {
  const { cluster, m, ino, data } = await mounted({ limits: { writeBehindBytes: 16 * MIB } });
  await put(m, ino, 0, filled(MIB, 7));
  await m.fs.trans.commit();
  await get(m, ino, 8192, 4096);
  const resume = data.stall(), growing = await newFile(m, "g");
  const reader = get(m, ino, 500_000, 10);
  const writer = (async () => {
    for (let i = 0; i < 40; i++) await put(m, growing, i * MIB, filled(MIB, 8));
  })();
  await cluster.timers.advance(60_000);
  assert.ok(await waits(reader) && await waits(writer));
  assert.equal(m.fs.trans.state, "draining");
  assert.equal((await stat(m, growing)).size, 8 * MIB);
  same(await get(m, ino, 8192, 4096), filled(4096, 7));
  await newFile(m, "made meanwhile");
  resume();
  same(await reader, filled(10, 7));
  await writer;
  await m.unmount();
});

for (const kind of ["write", "flush"] as const) {
  Deno.test(`changes go on when a commit's last ${kind} of data gets no answer`, async () => {
    const { cluster, m, ino, data } = await mounted();
    for (const dev of [cluster.meta, cluster.data]) dev.startRecording();
    await put(m, ino, 0, filled(4096, 1));
    const first = data.stall(["write"]), synced = m.sync();
    await idle();
    await put(m, ino, 4096, filled(4096, 1));
    first();
    const resume = data.stall([kind]);
    await idle();
    await put(m, ino, 8192, filled(4096, 1));
    const made = newFile(m, "made meanwhile");
    assert.ok(await waits(made));
    await cluster.timers.advance(1000);
    assert.ok(!await waits(made) && await waits(synced));
    resume();
    await synced;
    same(await afterPowerCut(cluster, ino), filled(12_288, 1));
  });
}

/** The only mount, beside its server, before the second fsync of a loop. */
async function syncLoop() {
  const cluster = await LocalCluster.make({ queued: true, metaBytes: 2 ** 30, dataBytes: 2 ** 33 });
  const m = await LocalFs.mount(cluster);
  const ino = await newFile(m, "f");
  await put(m, ino, 0, filled(4096, 1));
  await m.fs.trans.commit();
  for (const dev of [cluster.meta, cluster.data]) dev.startRecording();
  await put(m, ino, 4096, filled(4096, 1));
  cluster.requests.length = 0;
  return { cluster, m, ino, data: m.queues.dataQueue! };
}

for (const kind of ["write", "flush"] as const) {
  Deno.test(`changes go on when a loop's ${kind} of data gets no answer`, async () => {
    const { cluster, m, ino, data } = await syncLoop();
    const resume = data.stall([kind]), synced = m.sync();
    await idle();
    await cluster.timers.advance(1000);
    assert.ok(!await waits(newFile(m, "made meanwhile")) && await waits(synced));
    assert.ok(!cluster.requests.includes(CMD_COMMIT_LOG_TREES));
    same(await afterPowerCut(cluster, ino), filled(4096, 1));
    resume();
    await synced;
    same(await afterPowerCut(cluster, ino), filled(8192, 1));
  });
}

Deno.test("no super is written until a loop of fsync has repeated its failed flush", async () => {
  const { cluster, m, ino } = await syncLoop();
  cluster.data.inject({ op: "flush", kind: "fail", nth: 0 });
  const synced = m.sync();
  await idle();
  await cluster.timers.advance(100);
  assert.ok(!cluster.requests.includes(CMD_COMMIT_LOG_TREES) && await waits(synced));
  same(await afterPowerCut(cluster, ino), filled(4096, 1));
  while (await waits(synced)) await cluster.timers.advance(1000);
  same(await afterPowerCut(cluster, ino), filled(8192, 1));
});

Deno.test("no super is written until a lone mount has repeated its failed write", async () => {
  const { cluster, m, ino } = await syncLoop();
  const resume = m.queues.metaQueue!.stall(["write"]), synced = m.sync();
  await idle();
  await cluster.timers.advance(100);
  cluster.meta.inject({ op: "write", kind: "fail", nth: 0 });
  resume();
  assert.ok(await waits(synced));
  same(await afterPowerCut(cluster, ino), filled(4096, 1));
  while (await waits(synced)) await cluster.timers.advance(1000);
  same(await afterPowerCut(cluster, ino), filled(8192, 1));
  await m.unmount();
  assert.deepEqual(checkVolume(cluster.meta, cluster.data, { clean: true }).problems, []);
});

for (const [on, op] of [["meta", "write"], ["data", "flush"]] as const) {
  Deno.test(`a lone mount's failed ${op} of ${on} fails no other request to its server`, async () => {
    const { cluster, m } = await syncLoop();
    const resume = m.queues[`${on}Queue`]!.stall([op]), synced = m.sync();
    await idle();
    await cluster.timers.advance(100);
    cluster[on].inject({ op, kind: "fail", nth: 0 });
    resume();
    assert.ok(await waits(synced));
    const asked = m.link.request(CMD_ALLOC_INODES, Uint8Array.of(1, 0, 0, 0, 0, 0, 0, 0));
    assert.ok(!await waits(asked) && await waits(synced));
    while (await waits(synced)) await cluster.timers.advance(1000);
  });
}

Deno.test("the server is told only of blocks that are written", async () => {
  const { cluster, m } = await syncLoop(), other = await LocalFs.mount(cluster);
  const resume = m.queues.metaQueue!.stall(["write"]), synced = m.sync();
  await idle();
  assert.ok(!cluster.requests.includes(CMD_COMMIT_LOG_TREES));
  assert.ok(!await waits(other.fs.trans.commit()));
  resume();
  await synced;
});

for (const joins of ["before its fsync", "during its write"]) {
  Deno.test(`a loop's silent data device stops no mount that joined ${joins}`, async () => {
    const { cluster, m, ino, data } = await syncLoop();
    const early = joins === "before its fsync" ? await LocalFs.mount(cluster) : null;
    const endWrite = data.stall(["write"]), synced = m.sync();
    await idle();
    const joined = Promise.resolve(early ?? LocalFs.mount(cluster));
    await idle();
    await cluster.timers.advance(100);
    assert.ok(!await waits(joined));
    const other = await joined;
    endWrite();
    const resume = data.stall(["flush"]);
    await idle();
    const committed = other.fs.trans.commit();
    await cluster.timers.advance(100);
    assert.ok(!await waits(committed) && await waits(synced));
    same(await afterPowerCut(cluster, ino), filled(4096, 1));
    resume();
    await cluster.timers.advance(100);
    await synced;
    same(await afterPowerCut(cluster, ino), filled(8192, 1));
  });
}

Deno.test("a commit ends although every flush is slow and a writer never pauses", async () => {
  const { cluster, m, ino, data } = await mounted();
  await put(m, ino, 0, filled(4096, 1));
  let resume = data.stall(["flush"]), isSynced = false;
  void m.sync().then(() => isSynced = true);
  for (let flushes = 1; !isSynced; flushes++) {
    assert.ok(flushes < 8, "it is thawed again and again");
    await idle();
    await put(m, ino, flushes * 4096, filled(4096, 1));
    await cluster.timers.advance(3000);
    resume();
    resume = data.stall(["flush"]);
  }
  resume();
  await m.unmount();
});

Deno.test("writers go on during a commit; attributes are at once what they will be", async () => {
  const { cluster, m, ino } = await mounted();
  await put(m, ino, 0, filled(5000, 1));
  const resume = await freeze(m);
  await put(m, ino, 0, filled(5000, 2), { append: true });
  await put(m, ino, 0, filled(100, 3), { append: true });
  await put(m, ino, 50_000, filled(9000, 4));
  await put(m, ino, 10, filled(10, 5));
  const foreseen = await stat(m, ino), read = get(m, ino, 0, MIB);
  assert.deepEqual([foreseen.size, foreseen.onlineBlocks], [59_000, 6]);
  assert.ok(await waits(read));
  resume();
  const all = filled(59_000, 0).fill(1, 0, 5000).fill(2, 5000, 10_000).fill(3, 10_000, 10_100);
  same(await read, all.fill(4, 50_000).fill(5, 10, 20));
  assert.deepEqual(await stat(m, ino), foreseen);
  await m.unmount();
  assert.deepEqual(checkVolume(cluster.meta, cluster.data, { clean: true }).problems, []);
});

const FOLLOWERS: Record<string, (m: LocalFs, other: LocalFs, ino: number) => Promise<unknown>> = {
  "an fsync": (m) => m.sync(),
  "an unmount": (m) => m.unmount(),
  "another node": (_, other, ino) => stat(other, ino),
  "the commit of a later change": (m) => newFile(m, "done").then(() => m.fs.trans.commit()),
};
for (const [name, follow] of Object.entries(FOLLOWERS)) {
  Deno.test(`${name} makes deferred writes durable`, async () => {
    const { cluster, m, ino } = await mounted();
    const other = await LocalFs.mount(cluster);
    await newFile(m, "takes the locks back");
    for (const dev of [cluster.meta, cluster.data]) dev.startRecording();
    const resume = await freeze(m);
    for (let i = 0; i < 200; i++) await put(m, ino, i * 4096, filled(4096, 9));
    const followed = follow(m, other, ino);
    await cluster.timers.advance(1000);
    resume();
    await followed;
    same(await afterPowerCut(cluster, ino), filled(200 * 4096, 9));
  });
}

Deno.test("a deferred write that fails is logged, and reported once by fsync and syncfs", async () => {
  const { cluster, m, ino } = await mounted();
  await put(m, ino, 0, filled(4096, 1));
  const resume = await freeze(m);
  await put(m, ino, 10, filled(10, 2));
  // The block that it changes has to be read again, and cannot be.
  m.fs.dataCache.forget(0, 2 ** 40);
  cluster.data.inject({ op: "read", kind: "fail", nth: 0, sticky: true });
  resume();
  await m.fs.sync(1);
  for (const whose of [ino, null]) {
    await assert.rejects(m.fs.sync(whose), { errno: EIO });
    await m.fs.sync(whose);
  }
  assert.match(m.log.join(), /failed after it was answered/);
  cluster.data.clearFaults();
  assert.deepEqual((await m.fs.damage.read()).lostWrites?.files.map((file) => file.ino), [ino]);
});

Deno.test("a stream of unaligned writes leaves only its last block in the cache", async () => {
  const { m, ino } = await mounted();
  m.fs.refs.open(ino);
  for (let i = 0; i < 8; i++) await put(m, ino, i * 100_000, filled(100_000, 1));
  await m.sync();
  assert.equal(m.fs.dataCache.blocks, 1);
});

Deno.test("files that were written in pieces and closed leave nothing in the cache", async () => {
  const { m } = await mounted();
  for (let i = 0; i < 20; i++) {
    const ino = await newFile(m, `extracted ${i}`);
    m.fs.refs.open(ino);
    for (const offset of [0, 10_240]) await put(m, ino, offset, filled(10_000, i));
    m.fs.refs.release(ino);
  }
  await m.sync();
  assert.equal(m.fs.dataCache.blocks, 0);
});

Deno.test("a log that is appended to and synced is not read back", async () => {
  const { cluster, m, ino } = await mounted();
  await put(m, ino, 0, filled(1, 1));
  const before = cluster.data.reads;
  for (let i = 0; i < 20; i++) await put(m, ino, 0, filled(700, 1), { append: true, sync: true });
  assert.equal(cluster.data.reads, before);
  same(await get(m, ino, 0, MIB), filled(14_001, 1));
  m.fs.refs.open(ino);
  for (let i = 0; i < 5; i++) await put(m, ino, 3584, filled(512, i), { sync: true });
  const read = cluster.data.reads;
  await put(m, ino, 3584, filled(512, 1), { sync: true });
  assert.equal(cluster.data.reads, read, "nor is a record that is overwritten");
});

Deno.test("readers wait together; streams are read ahead across extents, others not", async () => {
  const { m, ino, data } = await mounted({ options: { dataPreallocBlocks: 64 } });
  const between = await newFile(m, "g");
  for (let i = 63; i >= 0; i--) {
    for (const f of [ino, between]) await put(m, f, i * MIB, filled(MIB, i));
  }
  await m.sync();
  await Promise.all(Array.from({ length: 16 }, (_, i) => get(m, between, i * 3 * MIB + 8192, 10)));
  const { counts } = m.fs.dataCache;
  assert.deepEqual([data.deepestReading, counts], [16, { reads: 16, ahead: 0 }]);
  // Two readers in one file.
  for (let at = 0; at < 32 * MIB; at += MIB / 8) {
    for (const pos of [at, at + 32 * MIB]) {
      same(await get(m, ino, pos, MIB / 8), filled(MIB / 8, pos >> 20));
    }
  }
  assert.equal(counts.reads, 16 + 3);
});

Deno.test("listings, walks, merges and deletions read ahead, and never stop the thread", async () => {
  const { cluster, m: maker, ino } = await mounted();
  for (let i = 0; i < 40; i++) {
    await maker.run((op, fs) =>
      setXattr(op, fs, ino, Buffer.from(`user.${i}`), filled(60_000, 1), 0)
    );
  }
  const FILES = 12_000;
  for (let i = 1; i < FILES; i++) await newFile(maker, `a file with a name of some length ${i}`);
  await maker.unmount();
  const m = await LocalFs.mount(cluster), meta = m.queues.metaQueue!;
  const walk = () => walkInodes(m.fs, WALK_META_SEQ, { seq: 0, ino: 0 }, { seq: 1e9, ino: 0 }, 1e6);
  const list = () =>
    m.run((op, fs) => {
      let count = 0;
      readdir(op, fs, 1, 2, () => ++count > 0);
      return count;
    });
  const merge = async () => {
    cluster.mergeSoon = true;
    for (let i = 0; i < 100 && !isMerged(cluster.meta); i++) {
      await cluster.timers.advance(2000).then(idle);
    }
    return isMerged(cluster.meta);
  };
  const remove = async () => {
    await m.run((op, fs) => unlink(op, fs, 1, Buffer.from("f")));
    await m.fs.orphans.drain();
    return m.fs.orphans.pending;
  };
  let blocking = 0;
  meta.readNow = () => (blocking++, false);
  const index = async () => (await walk()).count;
  const works = [[list, FILES], [index, FILES + 1], [merge, true], [remove, 0]] as const;
  for (const [work, result] of works) {
    meta.deepestReading = 0;
    assert.equal(await work(), result);
    assert.ok(meta.deepestReading >= 4, `${work.name}: ${meta.deepestReading} reads at once`);
  }
  assert.equal(blocking, 0);
  await m.unmount();
});

Deno.test("small files that are read in order are read ahead, and show later writes", async () => {
  const { cluster, m: writer } = await mounted(), inos: number[] = [];
  for (let i = 0; i < 200; i++) {
    inos.push(await newFile(writer, `${i}`));
    await put(writer, inos[i], 0, filled(8192, i));
  }
  await writer.sync();
  const m = await LocalFs.mount(cluster), { counts } = m.fs.dataCache;
  for (let i = 0; i < 180; i++) same(await get(m, inos[i], 0, 8192), filled(8192, i));
  assert.ok(counts.reads <= 4 && counts.ahead < 40, JSON.stringify(counts));
  for (const [i, who] of [[180, m], [181, writer]] as const) {
    await put(who, inos[i], 0, filled(8192, 255));
    await who.sync();
    same(await get(m, inos[i], 0, 8192), filled(8192, 255));
  }
});

Deno.test("small files are read ahead for threads that overtake each other, not for skippers", async () => {
  const { cluster, m: writer } = await mounted(), inos: number[] = [];
  for (let i = 0; i < 200; i++) {
    inos.push(await newFile(writer, `${i}`));
    await put(writer, inos[i], 0, filled(8192, i));
  }
  await writer.sync();
  const read = async (order: number[]) => {
    const m = await LocalFs.mount(cluster);
    for (const i of order) same(await get(m, inos[i], 0, 8192), filled(8192, i));
    return m.fs.dataCache.counts;
  };
  const all = [...inos.keys()];
  assert.ok((await read(all.map((i) => i ^ 7))).reads <= 16);
  assert.equal((await read(all.filter((i) => i % 8 === 0))).ahead, 0);
  assert.equal((await read(all.toReversed())).ahead, 0);
  assert.ok((await read(all.map((i) => 100 + i % 2))).ahead <= 1);
});

Deno.test("scattered writes during a commit are bounded by the memory that they will take", async () => {
  const { m, ino } = await mounted({ limits: { writeBehindBytes: 8 * MIB } });
  const resume = await freeze(m);
  let answered = 0;
  while (!await waits(put(m, ino, answered * MIB, filled(4096, 1)))) answered++;
  assert.ok(answered > 16 && answered <= 32, `${answered}`);
  resume();
  await m.sync();
});

Deno.test("a block that is moved away, changed by another node and moved back is read anew", async () => {
  const { cluster, m, ino } = await mounted(), other = await LocalFs.mount(cluster);
  const far = await newFile(other, "far");
  const whole = { fromOffset: 0, toOffset: 0, length: 4096, dataVersion: 0n, stage: false, caller };
  await put(m, ino, 0, filled(4096, 1));
  await m.sync();
  await get(m, ino, 0, 4096);
  await put(m, ino, 1, filled(1, 1));
  await moveBlocks(m.fs, { ...whole, from: ino, to: far });
  await put(other, far, 0, filled(4096, 2));
  await moveBlocks(m.fs, { ...whole, from: far, to: ino });
  same(await get(m, ino, 0, 4096), filled(4096, 2));
});

Deno.test("a reader that waits for a silent device lets another node have its lock", async () => {
  const { cluster, m, ino, data } = await mounted(), other = await LocalFs.mount(cluster);
  await put(other, ino, 0, filled(4096, 1));
  const resume = data.stall(["read"]), reading = get(m, ino, 0, 4096);
  await cluster.timers.advance(100);
  assert.ok(await waits(reading));
  const writing = put(other, ino, 0, filled(4096, 2));
  await cluster.timers.advance(1000);
  assert.ok(!await waits(writing));
  resume();
  await idle();
  await cluster.timers.advance(1000);
  same(await reading, filled(4096, 2));
});
