/**
 * Raw ioctls of other processes about tagged xattrs, quotas and sizes, as programs written for the
 * reference make them: numbers and offsets of interfaces §8 and §9 written out here once more.
 */

import assert from "node:assert/strict";
import type { IoctlCall } from "../helpers/ioctl_caller.ts";
import { Fields, one, struct } from "../helpers/ioctl_structs.ts";
import { mountTest, type TestVolume } from "../helpers/volume.ts";

const SEARCH_XATTRS = 0x4038e809;
const RESIZE_DEVICES = 0x4010e80e;
const READ_XATTR_TOTALS = 0x4028e80f;
const GET_QUOTA_RULES = 0x8020e814;
const ADD_QUOTA_RULE = 0x4030e815;
const DEL_QUOTA_RULE = 0x4030e816;
const READ_XATTR_INDEX = 0x8048e817;
const INJECT_TOTL_DELTA = 0x4028e819;
const PRIVATE_FIEMAP = 0x4020e880;

const EPERM = 1, ENOENT = 2, EBADF = 9, EEXIST = 17, EINVAL = 22;
const NOBODY = 65534;
const O_WRONLY = 1;

async function search(v: TestVolume, inos: number[]): Promise<void> {
  const call = (name: string, nr = 10): IoctlCall => ({
    path: v.mnt,
    command: SEARCH_XATTRS,
    argument: struct(56, [8, 8, -1n], [32, 8, 0xee], [40, 8, nr], [48, 2, name.length]),
    buffers: [{ at: 16, bytes: 64, text: name }, { at: 24, bytes: 8 * nr }],
  });
  const r = await one(call("scoutfs.hide.srch.tag"));
  assert.equal(r.result, inos.length);
  const found = new Fields(r.buffers[1]!);
  assert.deepEqual(inos.map((_, i) => found.u64(8 * i)), inos);
  assert.equal(new Fields(r.argument).u64(32), 1, "OFLAG_END, in an argument that only goes in");
  const first = await one(call("scoutfs.hide.srch.tag", 1));
  assert.deepEqual([first.result, new Fields(first.argument).u64(32)], [1, 0]);
  assert.equal((await one(call("user.tag"))).errno, EINVAL);
  assert.equal((await one(call("scoutfs.srch.tag"), { uid: NOBODY })).errno, EPERM);
  const unreadable = { ...call("scoutfs.srch.tag"), path: `${v.mnt}/a`, flags: O_WRONLY };
  assert.equal((await one(unreadable)).errno, EBADF);
}

async function totals(v: TestVolume): Promise<void> {
  const read = async () => {
    const r = await one({
      path: v.mnt,
      command: READ_XATTR_TOTALS,
      argument: struct(40, [32, 8, 400]),
      buffers: [{ at: 24, bytes: 400 }],
    });
    const b = new Fields(r.buffers[0]!);
    return Array.from(
      { length: r.result },
      (_, i) => [0, 8, 16, 24, 32].map((at) => b.u64(40 * i + at)),
    );
  };
  assert.deepEqual(await read(), [[1, 2, 3, 12, 2]]);
  const inject = {
    path: v.mnt,
    command: INJECT_TOTL_DELTA,
    argument: struct(40, [0, 8, 9], [24, 8, 7], [32, 8, 1]),
  };
  assert.equal((await one(inject)).result, 0);
  assert.equal((await one(inject, { uid: NOBODY })).errno, EPERM);
  assert.deepEqual(await read(), [[1, 2, 3, 12, 2], [9, 0, 0, 7, 1]]);
}

async function index(v: TestVolume, ino: number): Promise<void> {
  const call = (firstMinor: number): IoctlCall => ({
    path: v.mnt,
    command: READ_XATTR_INDEX,
    argument: struct(
      72,
      [8, 8, firstMinor],
      [24, 1, 7],
      [32, 8, 100],
      [40, 8, -1n],
      [48, 1, 7],
      [64, 8, 9],
    ),
    buffers: [{ at: 56, bytes: 24 * 9 }],
  });
  const r = await one(call(0));
  const b = new Fields(r.buffers[0]!);
  assert.deepEqual([r.result, b.u64(0), b.u64(8), b.u8(16)], [1, 100, ino, 7]);
  assert.equal((await one(call(101))).errno, EINVAL, "the first is behind the last");
}

async function quotas(v: TestVolume): Promise<void> {
  const get = () =>
    one({
      path: v.mnt,
      command: GET_QUOTA_RULES,
      argument: struct(32, [24, 8, 4]),
      buffers: [{ at: 16, bytes: 4 * 48 }],
    });
  assert.equal((await get()).result, 0);
  // The total 1.2.3 may not reach 12: no more files.
  const argument = struct(48, [0, 8, 1], [8, 8, 2], [16, 8, 3], [24, 8, 12], [32, 1, 5]);
  const change = (command: number) => one({ path: v.mnt, command, argument });
  assert.equal((await change(ADD_QUOTA_RULE)).result, 0);
  assert.equal((await change(ADD_QUOTA_RULE)).errno, EEXIST);
  const listed = await get();
  assert.deepEqual([listed.result, listed.buffers[0]!.slice(0, 96)], [1, argument]);
  assert.notEqual(new Fields(listed.argument).u64(0) + new Fields(listed.argument).u64(8), 0);
  assert.match((await v.trySh("touch refused")).err, /Disk quota exceeded/);
  assert.equal((await change(DEL_QUOTA_RULE)).result, 0);
  assert.equal((await change(DEL_QUOTA_RULE)).errno, ENOENT);
  await v.sh("touch allowed");
}

/** Ours: what FIEMAP would say. */
async function extents(v: TestVolume): Promise<void> {
  await v.sh("head -c 8K /dev/zero > e && truncate -s 1M e && sync e");
  const r = await one({
    path: `${v.mnt}/e`,
    command: PRIVATE_FIEMAP,
    argument: struct(32, [8, 8, -1n], [24, 8, 4]),
    buffers: [{ at: 16, bytes: 128 }],
  });
  const b = new Fields(r.buffers[0]!);
  assert.ok(r.result >= 1 && b.u64(8) > 0, "where it lies");
  assert.deepEqual([b.u64(0), b.u64(16)], [0, 8192]);
}

async function resize(v: TestVolume): Promise<void> {
  const call = (meta: number, data: number, who = {}) =>
    one(
      { path: v.mnt, command: RESIZE_DEVICES, argument: struct(16, [0, 8, meta], [8, 8, data]) },
      who,
    );
  assert.equal((await call(0, 0)).result, 0);
  assert.equal((await call(4096, 65536)).result, 0, "as it is");
  assert.equal((await call(4095, 0)).errno, EINVAL);
  assert.equal((await call(0, 65537)).errno, EINVAL);
  assert.equal((await call(0, 0, { uid: NOBODY })).errno, EPERM);
  await Deno.truncate(v.data, 70000 * 4096);
  assert.equal((await call(0, 70000)).result, 0);
  assert.equal((await v.scoutfs("statfs", "-s", "total_data_blocks", v.mnt)).out, "70000\n");
}

mountTest("raw ioctls about tagged xattrs, quotas and sizes", {}, async (v) => {
  await v.mount();
  await Deno.chmod(v.dir, 0o755);
  await v.sh(`
    set -e; touch a b
    for f in a b; do setfattr -n scoutfs.hide.srch.tag -v x $f; done
    setfattr -n scoutfs.totl.1.2.3 -v 5 a; setfattr -n scoutfs.totl.1.2.3 -v 7 b
    setfattr -n scoutfs.indx.7.100 a
  `);
  const inos = (await v.sh("stat -c %i a b")).trim().split("\n").map(Number);
  await search(v, inos);
  await totals(v);
  await index(v, inos[0]!);
  await quotas(v);
  await extents(v);
  await resize(v);
});
