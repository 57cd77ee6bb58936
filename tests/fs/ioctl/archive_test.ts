// Release, stage, move, punch and restore (interfaces §9, items-and-operations §17, behaviours §9):
// what they do to a file's extents and counters, what its readers see, and the errno of each wrong
// use, after which nothing has changed.

import assert from "node:assert/strict";
import {
  EACCES,
  EBADF,
  EFBIG,
  EINTR,
  EINVAL,
  EIO,
  EISDIR,
  ENODATA,
  ENOENT,
  EOPNOTSUPP,
  EOVERFLOW,
  EPERM,
  EROFS,
  ESTALE,
} from "../../../format/errno.ts";
import {
  IOC_DATA_WAIT_ERR,
  IOC_IAX_CRTIME,
  IOC_IAX_CTIME,
  IOC_IAX_DATA_VERSION,
  IOC_IAX_META_SEQ,
  IOC_IAX_PROJECT_ID,
  IOC_IAX_RETENTION,
  IOC_IAX_SIZE,
  IOC_SETATTR_MORE,
  IOC_WAIT_OF_USER,
  IocDataWaitErr,
  IocSetattrMore,
} from "../../../format/ioctl.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import { fallocate } from "../../../fs/ops/fallocate.ts";
import { gatherUpdate, getInode, writeInode } from "../../../fs/ops/inode.ts";
import { truncate } from "../../../fs/ops/truncate.ts";
import { LOCK_WRITE } from "../../../format/wire.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { ArchiveBench, BLOCK } from "../../helpers/archive_bench.ts";
import { fails, make, root, user } from "../../helpers/ioctl_bench.ts";
import { assertSound } from "../../helpers/local_fs.ts";

const U64_MAX = 2n ** 64n - 1n;
const S_IFDIR = 0o040000;

const begin = (fmtVers?: number) => ArchiveBench.make(fmtVers);

/** Commits, checks the whole volume, unmounts. */
async function end(a: ArchiveBench): Promise<void> {
  await a.m.sync();
  await a.m.unmount();
  assertSound(a.m.cluster);
}

Deno.test("RELEASE: blocks go in any order, only which ones counts", async () => {
  const a = await begin();
  const expected = (released: Set<number>): string => {
    const runs: string[] = [];
    for (let i = 0; i < 5;) {
      let j = i;
      while (j < 5 && released.has(j) === released.has(i)) j++;
      runs.push(`${i === j - 1 ? i : `${i}-${j - 1}`}${released.has(i) ? "o" : ""}`);
      i = j;
    }
    return runs.join(" ");
  };
  for (let n = 0; n < 125; n += 3) {
    const order = [n % 5, Math.floor(n / 5) % 5, Math.floor(n / 25)];
    const ino = await a.file(`f${n}`);
    await a.write(ino, ArchiveBench.pattern(5));
    await a.trim(ino);
    const v = await a.version(ino);
    for (const block of order) await a.release(ino, block * BLOCK, BLOCK, v);
    const offline = new Set(order);
    assert.equal(await a.extents(ino), expected(offline), order.join());
    const inode = await a.inode(ino);
    assert.deepEqual([inode.onlineBlocks, inode.offlineBlocks], [5 - offline.size, offline.size]);
  }
  await end(a);
});

Deno.test("RELEASE gives the space back and changes nothing that stat(2) shows", async () => {
  const a = await begin();
  const ino = await a.file("f");
  await a.m.sync();
  const free = () => a.freeDataBlocks();
  const before = await free();
  await a.write(ino, ArchiveBench.pattern(100));
  await a.write(ino, ArchiveBench.pattern(1), 99 * BLOCK);
  await a.m.sync();
  assert.ok(await free() <= before - 100);
  const was = await a.inode(ino);
  await a.release(ino, 0, 1n << 40n, was.dataVersionBig);
  const is = await a.inode(ino);
  assert.equal(await a.extents(ino), "0-99o", "what was preallocated behind the end is gone");
  for (const field of ["size", "dataSeq", "dataVersion", "version"] as const) {
    assert.equal(is[field], was[field], field);
  }
  for (const time of ["mtime", "ctime", "atime"] as const) {
    assert.deepEqual([is[time].sec, is[time].nsec], [was[time].sec, was[time].nsec], time);
  }
  await a.m.sync();
  await a.m.sync();
  assert.equal(await free(), before);
  await end(a);
});

Deno.test("RELEASE: ranges that are allowed, and those that are not", async () => {
  const a = await begin();
  const ino = await a.file("f");
  await a.write(ino, ArchiveBench.pattern(2).subarray(0, 6144));
  const v = await a.version(ino);
  await a.release(ino, 0, 0, 77n);
  await a.release(ino, 1 << 20, BLOCK, v);
  for (const [offset, length] of [[1, BLOCK], [0, 4095], [-BLOCK, 2 * BLOCK]] as const) {
    await fails(a.release(ino, BigInt.asUintN(64, BigInt(offset)), length, v), EINVAL);
  }
  await fails(a.release(ino, 0, BLOCK, v + 1n), ESTALE);
  await fails(a.release(ino, 0, BLOCK, v, { openFlags: 0 }), EINVAL);
  await fails(a.release(ino, 0, BLOCK, v, { readOnly: true }), EROFS);
  await fails(a.release(1, 0, BLOCK, 0n), EINVAL);
  assert.equal(await a.extents(ino), "0-1");
  await a.release(ino, BLOCK, BLOCK, v);
  await a.release(ino, BLOCK, BLOCK, v);
  assert.equal(await a.extents(ino), "0 1o");
  await a.release(ino, 0, U64_MAX - 4095n, v);
  assert.equal(await a.extents(ino), "0-1o");
  await end(a);
});

Deno.test("RELEASE frees what is preallocated behind the end: nobody could stage it", async () => {
  const a = await begin();
  const ino = await a.file("f"), data = ArchiveBench.pattern(2);
  await a.write(ino, data);
  const keepingSize = { ino, offset: 0, length: 8 * BLOCK, mode: 1, caller: ROOT_CALLER, id: 1 };
  await fallocate(a.m.fs, keepingSize);
  const v = await a.version(ino);
  await a.release(ino, BLOCK, 5 * BLOCK, v);
  assert.equal(await a.extents(ino), "0 1o 6-7u");
  await a.stage(ino, BLOCK, data.subarray(BLOCK), v);
  assert.deepEqual(await a.read(ino, 0, 8 * BLOCK), data);
  await a.write(ino, data, 2 * BLOCK);
  await end(a);
});

Deno.test("offline extents that a volume has behind a file's end hold nobody up", async () => {
  const a = await begin(), { fs } = a.m, data = ArchiveBench.pattern(1), size = 40 * BLOCK;
  const changes: Record<string, (ino: number) => unknown> = {
    append: (ino) => a.write(ino, new Uint8Array(BLOCK), BLOCK),
    "write behind them": (ino) => a.write(ino, new Uint8Array(1), size - 1),
    truncate: (ino) => truncate(fs, ino, size, root, 1),
    fallocate: (ino) => fallocate(fs, { ino, offset: 0, length: size, mode: 0, caller: root }),
    stage: async (ino) => a.stage(ino, 0, data, await a.version(ino)),
  };
  for (const [name, change] of Object.entries(changes)) {
    const ino = await a.file(name);
    await a.write(ino, data);
    // More extents than one step removes.
    for (let block = 1; block < 30; block += 2) await a.write(ino, data, block * BLOCK);
    await a.release(ino, BLOCK, size, await a.version(ino));
    await a.m.run((op) => {
      const h = getInode(op, fs, ino, LOCK_WRITE);
      const seq = gatherUpdate(op, fs, [{ h, dataSeq: false }], { allocating: false, items: 4 });
      op.apply();
      h.edit().size = BLOCK;
      writeInode(op, fs, h, seq);
    });
    assert.deepEqual(await a.read(ino, 0, size), data);
    await change(ino);
    const inode = await a.inode(ino), expected = new Uint8Array(inode.size);
    expected.set(data);
    assert.equal(inode.offlineBlocks, 0, name);
    assert.deepEqual(await a.read(ino, 0, size), expected, name);
  }
  await end(a);
});

Deno.test("STAGE: readers of a block go on when it is there; version and times stay", async () => {
  const a = await begin();
  const ino = await a.file("f");
  const data = ArchiveBench.pattern(12).subarray(0, 11 * BLOCK + 100);
  await a.write(ino, data);
  await a.m.sync();
  const was = await a.inode(ino);
  const v = was.dataVersionBig;
  await a.release(ino, 0, 12 * BLOCK, v);
  const reads = [0, 5, 11].map((b) => a.read(ino, b * BLOCK, BLOCK));
  await a.m.sync();
  assert.deepEqual(a.m.fs.waiters.list(0, 0, 9).map((w) => w.iblock), [0, 5, 11]);
  await a.stage(ino, 0, data.subarray(0, 6 * BLOCK), v);
  assert.deepEqual(await Promise.all(reads.slice(0, 2)), [
    data.slice(0, BLOCK),
    data.slice(5 * BLOCK, 6 * BLOCK),
  ]);
  assert.equal(
    await a.extents(ino),
    "0-5 6-11o",
    "space for the rest is reserved, it stays offline",
  );
  assert.deepEqual(a.m.fs.waiters.list(0, 0, 9).map((w) => w.iblock), [11]);
  const { result } = await a.stage(ino, 6 * BLOCK, data.subarray(6 * BLOCK), v);
  assert.equal(result, 5 * BLOCK + 100);
  assert.deepEqual(await reads[2], data.slice(11 * BLOCK));
  assert.equal(await a.extents(ino), "0-11");
  const is = await a.inode(ino);
  assert.deepEqual([is.dataVersionBig, is.dataSeq, is.size], [v, was.dataSeq, was.size]);
  assert.deepEqual([is.mtime.sec, is.mtime.nsec], [was.mtime.sec, was.mtime.nsec]);
  assert.deepEqual(await a.read(ino, 0, 12 * BLOCK), data);
  await end(a);
});

Deno.test("STAGE: wrong ranges, versions and descriptors change nothing", async () => {
  const a = await begin();
  const ino = await a.file("f");
  await a.write(ino, ArchiveBench.pattern(3).subarray(0, 2 * BLOCK + 5));
  const v = await a.version(ino);
  await a.release(ino, 0, 3 * BLOCK, v);
  const data = ArchiveBench.pattern(1);
  assert.equal((await a.stage(ino, 0, new Uint8Array(0), 9n)).result, 0);
  await fails(a.stage(ino, 0, data, v + 1n), ESTALE);
  await fails(a.stage(ino, 1, data, v), EINVAL);
  await fails(a.stage(ino, 0, data.subarray(1), v), EINVAL);
  await fails(a.stage(ino, 2 * BLOCK, data, v), EINVAL);
  await fails(a.stage(ino, 4 * BLOCK, data, v), EINVAL);
  await fails(a.stage(1, 0, data, 0n), EINVAL);
  await fails(a.stage(ino, 0, data, v, { readOnly: true }), EROFS);
  const [append, dsync, direct] = [
    0o2000,
    0o10000,
    Deno.build.arch === "aarch64" ? 0o200000 : 0o40000,
  ];
  for (const openFlags of [0, 2 | append, 2 | dsync, 2 | direct]) {
    await fails(a.stage(ino, 0, data, v, { openFlags }), EINVAL);
  }
  assert.equal(await a.extents(ino), "0-2o");
  await a.stage(ino, 2 * BLOCK, data.subarray(0, 5), v);
  assert.equal(await a.extents(ino), "0-1o 2");
  await end(a);
});

Deno.test("STAGE overwrites online blocks, fills holes and reserved space", async () => {
  const a = await begin();
  const ino = await a.file("f");
  await a.write(ino, ArchiveBench.pattern(1), 9 * BLOCK);
  await a.write(ino, ArchiveBench.pattern(2));
  const v = await a.version(ino);
  await a.release(ino, BLOCK, BLOCK, v);
  await fallocate(a.m.fs, { ino, mode: 1, offset: BLOCK, length: BLOCK, caller: root });
  assert.equal(await a.extents(ino), "0 1o 9");
  const data = ArchiveBench.pattern(10, 50);
  await a.stage(ino, 0, data, v);
  assert.deepEqual(await a.read(ino, 0, 10 * BLOCK), data);
  assert.equal(await a.version(ino), v);
  const { onlineBlocks, offlineBlocks } = await a.inode(ino);
  assert.deepEqual([onlineBlocks, offlineBlocks], [10, 0]);
  await end(a);
});

Deno.test("DATA_WAIT_ERR gives waiters of a range an error of the archive's", async () => {
  const a = await begin();
  const ino = await a.file("f");
  await a.write(ino, ArchiveBench.pattern(4));
  await a.release(ino, 0, 4 * BLOCK, await a.version(ino));
  a.m.fs.refs.addLookup(ino);
  const outcome = (p: Promise<unknown>) => p.then(() => 0, errnoOf);
  const reads = [0, 1, 2].map((b) => outcome(a.read(ino, b * BLOCK, BLOCK, 10 + b)));
  await a.m.sync();
  const call = (fill: (arg: IocDataWaitErr) => void, caller = root) => {
    const arg = IocDataWaitErr.alloc();
    arg.ino = BigInt(ino);
    arg.offset = BigInt(BLOCK);
    arg.count = 1n;
    arg.op = 1n;
    arg.err = BigInt(-EIO);
    fill(arg);
    return a.b.call(IOC_DATA_WAIT_ERR, arg.bytes, { caller });
  };
  await fails(call(() => {}, user), EPERM);
  await fails(call((x) => x.op = 8n), EINVAL);
  await fails(call((x) => x.err = 5n), EINVAL);
  await fails(call((x) => x.err = -4096n), EINVAL);
  await fails(call((x) => x.count = U64_MAX), EINVAL);
  await fails(call((x) => x.ino = 999_999n), ESTALE);
  a.m.fs.refs.addLookup(1);
  await fails(call((x) => x.ino = 1n), EINVAL);
  assert.equal((await call((x) => x.count = 0n)).result, 0);
  assert.equal((await call((x) => x.op = 6n)).result, 0, "no writers");
  const ofUser = (uid: bigint) => 1n | IOC_WAIT_OF_USER | uid << 32n;
  const others = [20, 21].map((id) => a.m.fs.waiters.add(ino, 1, 1, id, a.m.fs.waiters.changes));
  others.forEach(({ details }, i) => details.uid = 2 ** 32 - 2 - i);
  assert.equal((await call((x) => x.op = ofUser(2n ** 32n - 2n))).result, 1, "one user's calls");
  assert.deepEqual([20, 21].map((id) => a.m.fs.waiters.interrupt(id)), [false, true]);
  assert.equal((await call(() => {})).result, 1);
  assert.ok(a.m.fs.waiters.interrupt(12));
  assert.equal((await call((x) => [x.offset, x.count] = [0n, 1n << 62n])).result, 1);
  assert.deepEqual(await Promise.all(reads), [EIO, EIO, EINTR]);
  a.m.fs.refs.forget(ino, 1);
  a.m.fs.refs.forget(1, 1);
  await end(a);
});

Deno.test("PUNCH_OFFLINE: offline blocks become holes, everything else stays", async () => {
  const a = await begin();
  const ino = await a.file("f");
  await fallocate(a.m.fs, { ino, mode: 0, offset: 0, length: 1024 * BLOCK, caller: root });
  await fails(a.punch(ino, 0, BLOCK, 1n), EINVAL);
  await a.release(ino, 0, 1024 * BLOCK, 1n);
  const punch = async (first: number, blocks = 1) => {
    await a.punch(ino, first * BLOCK, blocks * BLOCK, 1n);
  };
  const count = async () => (await a.extents(ino)).split(" ").filter((x) => x !== "").length;
  for (let i = 1; i < 1024; i += 2) await punch(i);
  assert.equal(await count(), 512);
  await punch(32, 13);
  assert.equal(await count(), 505);
  for (let i = 6; i < 1024; i += 8) await punch(i);
  assert.equal(await count(), 378);
  for (let i = 4; i < 1024; i += 8) await punch(i);
  assert.equal(await count(), 252);
  await punch(127, 48);
  assert.equal(await count(), 240);
  await punch(0, 1024);
  assert.equal(await a.extents(ino), "");
  const inode = await a.inode(ino);
  assert.deepEqual([inode.offlineBlocks, inode.size, inode.dataVersionBig], [0, 1024 * BLOCK, 1n]);
  assert.deepEqual(await a.read(ino, 0, BLOCK), new Uint8Array(BLOCK));
  await end(a);
});

Deno.test("PUNCH_OFFLINE: wrong uses; what lies before a block with space is punched", async () => {
  const a = await begin();
  const ino = await a.file("f");
  await a.punch(ino, 0, BLOCK, 0n);
  await a.write(ino, ArchiveBench.pattern(6));
  await a.trim(ino);
  const v = await a.version(ino);
  await a.punch(ino, 100 * BLOCK, BLOCK, v);
  await a.release(ino, 0, 3 * BLOCK, v);
  for (const [offset, len] of [[4095, BLOCK], [0, 1], [BLOCK, 4097]] as const) {
    await fails(a.punch(ino, offset, len, v), EOVERFLOW);
  }
  await fails(a.punch(ino, U64_MAX - 4095n, 2 * BLOCK, v), EOVERFLOW);
  await fails(a.punch(ino, 0, BLOCK, v + 1n), ESTALE);
  await fails(a.punch(ino, 0, BLOCK, v, { openFlags: 0 }), EINVAL);
  await fails(a.punch(ino, 0, BLOCK, v, { readOnly: true }), EROFS);
  await fails(a.punch(ino, 0, BLOCK, v, { caller: user }), EACCES);
  await fails(a.punch(1, 0, BLOCK, 0n), EINVAL);
  assert.equal((await a.punch(ino, 1, 0, 99n)).result, 0);
  assert.equal(await a.extents(ino), "0-2o 3-5");
  await fails(a.punch(ino, BLOCK, 4 * BLOCK, v), EINVAL);
  assert.equal(await a.extents(ino), "0o 3-5");
  await end(a);
});

Deno.test("MOVE_BLOCKS puts a file together from parts", async () => {
  const a = await begin();
  const [from, to] = [await a.file("from"), await a.file("to")];
  const data = ArchiveBench.pattern(40).subarray(0, 39 * BLOCK + 10);
  // Scattered, so that it takes several steps.
  for (let b = 38; b >= 0; b -= 2) {
    await a.write(from, data.subarray(b * BLOCK, (b + 1) * BLOCK), b * BLOCK);
  }
  await a.write(from, data.subarray(39 * BLOCK), 39 * BLOCK);
  await a.write(to, ArchiveBench.pattern(1).subarray(0, 10));
  const [was, wasTo] = [await a.inode(from), await a.inode(to)];
  await a.move(from, 0, data.length, to, 2 * BLOCK);
  assert.equal(await a.extents(from), "");
  const [is, isTo] = [await a.inode(from), await a.inode(to)];
  assert.equal(is.size, was.size);
  assert.equal(isTo.size, 2 * BLOCK + data.length);
  for (const [now, then] of [[is, was], [isTo, wasTo]] as const) {
    assert.ok(now.dataVersion > then.dataVersion);
    assert.equal(now.dataSeq, a.m.fs.trans.seq);
  }
  const expected = new Uint8Array(2 * BLOCK + data.length);
  expected.set(ArchiveBench.pattern(1).subarray(0, 10));
  for (let b = 0; b < 40; b++) {
    if (b % 2 === 0 || b === 39) {
      expected.set(data.subarray(b * BLOCK, (b + 1) * BLOCK), (b + 2) * BLOCK);
    }
  }
  assert.deepEqual(await a.read(to, 0, 50 * BLOCK), expected);
  await end(a);
});

Deno.test("MOVE_BLOCKS stages into offline blocks, space that they had is freed", async () => {
  const a = await begin();
  const to = await a.file("to");
  const parts = [3, 5, 4].map((blocks, i) => ArchiveBench.pattern(blocks, 60 * (i + 1)));
  const total = 12 * BLOCK;
  await fallocate(a.m.fs, { ino: to, mode: 0, offset: 0, length: total, caller: root });
  const v = await a.version(to);
  await a.release(to, 0, total, v);
  await fallocate(a.m.fs, { ino: to, mode: 1, offset: 0, length: 3 * BLOCK, caller: root });
  await a.m.sync();
  const was = await a.inode(to);
  const reader = a.read(to, 0, total);
  let end_ = total;
  for (const [i, data] of [...parts.entries()].reverse()) {
    const from = await a.file(`part${i}`);
    await a.write(from, data);
    end_ -= data.length;
    await fails(a.move(from, 0, data.length, to, end_, v + 1n), ESTALE);
    await fails(a.move(from, 0, data.length, to, end_), ENODATA);
    await a.move(from, 0, data.length, to, end_, v);
  }
  assert.deepEqual(await reader, Uint8Array.from(parts.flatMap((p) => [...p])));
  const is = await a.inode(to);
  assert.deepEqual([is.dataVersionBig, is.dataSeq, is.size], [v, was.dataSeq, total]);
  assert.deepEqual([is.onlineBlocks, is.offlineBlocks], [12, 0]);
  await end(a);
});

Deno.test("MOVE_BLOCKS: wrong uses", async () => {
  const a = await begin();
  const [from, to, dir] = [
    await a.file("from"),
    await a.file("to"),
    await make(a.m, 1, "d", S_IFDIR | 0o777),
  ];
  await a.write(from, ArchiveBench.pattern(3));
  await a.write(to, ArchiveBench.pattern(1));
  const before = [await a.extents(from), await a.extents(to)];
  assert.equal((await a.move(from, 1, 0, from, 1)).result, 0);
  await fails(a.move(from, U64_MAX, 2 * BLOCK, to, 0), EOVERFLOW);
  await fails(a.move(from, 0, BLOCK, from, BLOCK), EINVAL);
  await fails(a.move(from, 1, BLOCK, to, BLOCK), EINVAL);
  await fails(a.move(from, 0, BLOCK, to, BLOCK + 1), EINVAL);
  await fails(a.move(from, 0, BLOCK - 1, to, BLOCK), EINVAL);
  await fails(a.move(from, 0, BLOCK, to, 0), EINVAL);
  await fails(a.move(from, 0, BLOCK, to, BLOCK, null, { readOnly: true }), EROFS);
  await fails(a.move(from, 0, BLOCK, to, BLOCK, null, { caller: user }), EACCES);
  await fails(a.move(from, 0, BLOCK, dir, 0), EISDIR);
  assert.equal((await a.move(from, 5 * BLOCK, BLOCK, to, BLOCK)).result, 0, "behind the source");
  await fails(a.move(from, 0, BLOCK, to, BLOCK, await a.version(to)), ENOENT);
  await fails(a.move(from, 0, BLOCK, to, 0, await a.version(to)), EINVAL);
  await fails(a.move(-1, 0, BLOCK, to, BLOCK), EBADF);
  assert.deepEqual([await a.extents(from), await a.extents(to)], before);
  await end(a);
});

Deno.test("SET_ATTR_X restores a file offline, once", async () => {
  const a = await begin();
  const ino = await a.file("f");
  const { dataSeq, mtime } = await a.inode(ino);
  const all = IOC_IAX_SIZE | IOC_IAX_DATA_VERSION | IOC_IAX_CTIME | IOC_IAX_CRTIME |
    IOC_IAX_PROJECT_ID | IOC_IAX_RETENTION | IOC_IAX_META_SEQ;
  await a.setAttrX(ino, all, (x) => {
    x.xFlags = 1n;
    x.size = 40988672n;
    x.dataVersion = 578437695752307201n;
    x.ctimeSec = 67305985n;
    x.ctimeNsec = 999999999;
    x.crtimeSec = -5n;
    x.crtimeNsec = 7;
    x.projectId = U64_MAX;
    x.bits = 1n;
    x.metaSeq = 12345;
  });
  assert.equal(await a.extents(ino), "0-10006o");
  const x = await a.getAttrX(ino, 0x3ff);
  assert.deepEqual(
    [
      x.size,
      x.dataVersion,
      x.ctimeSec,
      x.ctimeNsec,
      x.crtimeSec,
      x.crtimeNsec,
      x.projectId,
      x.bits,
    ],
    [40988672n, 578437695752307201n, 67305985n, 999999999, -5n, 7, U64_MAX, 1n],
  );
  assert.deepEqual([x.onlineBlocks, x.offlineBlocks, x.dataSeq], [0, 10007, dataSeq]);
  assert.equal((await a.inode(ino)).mtime.sec, mtime.sec);
  await fails(a.setAttrX(ino, IOC_IAX_PROJECT_ID, () => {}), EPERM);
  await a.setAttrX(ino, IOC_IAX_PROJECT_ID | IOC_IAX_RETENTION, (x) => x.projectId = 5n);
  assert.equal((await a.inode(ino)).proj, 5n);
  await fails(a.setAttrX(ino, IOC_IAX_SIZE, () => {}), EINVAL);
  await end(a);
});

Deno.test("SET_ATTR_X and SETATTR_MORE: wrong uses", async () => {
  const a = await begin();
  const ino = await a.file("f");
  const bad = (
    mask: number,
    fill: (x: { size: bigint; dataVersion: bigint; xFlags: bigint }) => void,
  ) => fails(a.setAttrX(ino, mask, fill), EINVAL);
  await bad(IOC_IAX_DATA_VERSION, () => {});
  await bad(IOC_IAX_SIZE, (x) => x.size = 1n);
  await bad(IOC_IAX_DATA_VERSION, (x) => [x.dataVersion, x.xFlags] = [1n, 1n]);
  await bad(IOC_IAX_DATA_VERSION | IOC_IAX_SIZE, (x) => [x.dataVersion, x.xFlags] = [1n, 1n]);
  await bad(1 << 10, () => {});
  await bad(IOC_IAX_CTIME, (x) => x.xFlags = 2n);
  const tooLarge = (x: { size: bigint; dataVersion: bigint }) =>
    [x.size, x.dataVersion] = [U64_MAX, 1n];
  await fails(a.setAttrX(ino, IOC_IAX_SIZE | IOC_IAX_DATA_VERSION, tooLarge), EFBIG);
  await fails(a.setAttrX(ino, IOC_IAX_CTIME, () => {}, { caller: user }), EPERM);
  await fails(a.setAttrX(ino, IOC_IAX_CTIME, () => {}, { readOnly: true }), EROFS);
  assert.equal((await a.setAttrX(ino, 0, (x) => x.xFlags = 9n)).result, 0);
  await fails(a.setAttrX(1, IOC_IAX_RETENTION, (x) => x.bits = 1n), EINVAL);
  await fails(a.setAttrX(1, IOC_IAX_SIZE, () => {}), EINVAL);
  await a.setAttrX(1, IOC_IAX_PROJECT_ID, (x) => x.projectId = 8675309n);
  assert.equal((await a.inode(await a.file("child"))).proj, 8675309n);

  const more = (fill: (x: IocSetattrMore) => void, how = {}) => {
    const arg = IocSetattrMore.alloc();
    fill(arg);
    return a.b.call(IOC_SETATTR_MORE, arg.bytes, { ino, openFlags: 1, ...how });
  };
  await fails(more(() => {}, { openFlags: 0 }), EBADF);
  await fails(more(() => {}, { caller: user }), EPERM);
  await fails(more((x) => x.flags = 2n), EINVAL);
  await fails(more((x) => x.flags = 1n), EINVAL);
  await fails(more((x) => x.iSize = 5n), EINVAL);
  await more((x) => [x.ctimeSec, x.crtimeSec] = [9n, 10n]);
  await more((x) => [x.iSize, x.dataVersion, x.flags] = [4000000000n, 3n, 1n]);
  const inode = await a.inode(ino);
  assert.deepEqual([inode.offlineBlocks, inode.size, inode.ctime.sec], [976563, 4000000000, 0]);
  await fails(more((x) => [x.iSize, x.dataVersion] = [5n, 3n]), EINVAL);
  await end(a);

  const old = await begin(1);
  const first = await old.file("f");
  await fails(old.setAttrX(first, IOC_IAX_PROJECT_ID, () => {}), EOPNOTSUPP);
  await old.setAttrX(first, IOC_IAX_CTIME, (x) => x.ctimeSec = 5n);
  await end(old);
});

Deno.test("retention refuses moves and punches, not release and stage", async () => {
  const a = await begin();
  const [kept, other] = [await a.file("kept"), await a.file("other")];
  const data = ArchiveBench.pattern(3);
  await a.write(kept, data);
  await a.write(other, data);
  const v = await a.version(kept);
  await a.setAttrX(kept, IOC_IAX_RETENTION, (x) => x.bits = 1n);
  await fails(a.move(kept, 0, BLOCK, other, 5 * BLOCK), EPERM);
  await fails(a.move(other, 0, BLOCK, kept, 5 * BLOCK), EPERM);
  await a.release(kept, 0, 3 * BLOCK, v);
  await fails(a.punch(kept, 0, BLOCK, v), EPERM);
  await a.move(other, 0, BLOCK, kept, 0, v);
  await a.stage(kept, BLOCK, data.subarray(BLOCK), v);
  assert.deepEqual(await a.read(kept, 0, 3 * BLOCK), data);
  await end(a);
});
