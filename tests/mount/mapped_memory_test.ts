/**
 * Ioctls whose arguments and buffers lie in mappings of files of the same mount, none of whose pages is
 * in memory: the mount has to serve these pages while it carries out the ioctl. Also, stores to mappings
 * that meet an unmount or a failing write.
 */

import assert from "node:assert/strict";
import { callIoctls, type IoctlCall, type IoctlResult } from "../helpers/ioctl_caller.ts";
import { struct } from "../helpers/ioctl_structs.ts";
import { mountTest, signal, until } from "../helpers/volume.ts";
import { patience } from "../helpers/patience.ts";

const ALLOC_DETAIL = 0x4010e80c;
const O_RDWR = 2;
const TAG = "scoutfs.hide.srch.tag";

/** Every ioctl that reads or writes the caller's memory, on file `f`, with something to tell. */
function calls(mnt: string, ino: number, waited: number): IoctlCall[] {
  const f = `${mnt}/f`;
  const buffer = (at: number, bytes: number, text = "") => [{ at, bytes, text }];
  const on = (
    command: number,
    argument: string,
    buffers: IoctlCall["buffers"] = [],
  ): IoctlCall => ({ path: f, flags: O_RDWR, command, argument, buffers });
  const all: [number, 8, bigint][] = [[24, 8, -1n], [32, 8, -1n]];
  return [
    // WALK_INODES, INO_PATH, DATA_WAITING, LISTXATTR_HIDDEN
    on(0x4048e801, struct(72, ...all, [56, 4, 1], [60, 1, 1]), buffer(48, 24)),
    on(0x4028e802, struct(40, [0, 8, ino], [32, 2, 4096]), buffer(24, 4096)),
    on(0x4028e806, struct(40, [8, 8, waited - 1], [32, 2, 4]), buffer(24, 96)),
    on(0xc018e808, struct(24, [16, 4, 256]), buffer(8, 256)),
    // SEARCH_XATTRS: its name is read, inodes and flags are written.
    on(0x4038e809, struct(56, [8, 8, -1n], [40, 8, 4], [48, 2, TAG.length]), [
      ...buffer(16, 64, TAG),
      ...buffer(24, 32),
    ]),
    on(ALLOC_DETAIL, struct(16, [8, 8, 64]), buffer(0, 24 * 64)),
    // READ_XATTR_TOTALS, GET_ALLOCATED_INOS, GET_REFERRING_ENTRIES, GET_ATTR_X
    on(0x4028e80f, struct(40, [32, 8, 400]), buffer(24, 400)),
    on(0x4018e810, struct(24, [0, 8, ino], [16, 8, 8]), buffer(8, 8)),
    on(0x4028e811, struct(40, [0, 8, ino], [32, 8, 1024]), buffer(24, 1024)),
    on(0x4068e812, struct(104, [0, 8, 0x3ff])),
    // GET_QUOTA_RULES, READ_XATTR_INDEX: the argument itself is read.
    on(0x8020e814, struct(32, [24, 8, 4]), buffer(16, 4 * 48)),
    on(
      0x8048e817,
      struct(72, [24, 1, 7], [32, 8, 100], [40, 8, -1n], [48, 1, 7], [64, 8, 4]),
      buffer(56, 96),
    ),
    // PRIVATE_FIEMAP
    on(0x4020e880, struct(32, [8, 8, -1n], [24, 8, 4]), buffer(16, 128)),
  ];
}

/** Gives the kernel more write-outs than it sends at once. Nothing waits for them, not even a close. */
const SCATTERED_STORES = `python3 -c '
import ctypes as c, os
libc = c.CDLL(None); libc.mmap.restype = c.c_long
fd = os.open("f", os.O_RDWR | os.O_CREAT); os.posix_fallocate(fd, 0, 32 << 20)
start = libc.mmap(None, c.c_long(32 << 20), 3, 1, fd, c.c_long(0)); os.close(fd)
for at in range(0, 32 << 20, 8192): c.memset(start + at, 1, 1)'`;

for (const loop of [true, false]) {
  const how = loop ? "umount" : "without a block device, a sync of the root";
  mountTest(`${how} keeps the stores of a program that has just ended`, { loop }, async (v) => {
    await v.mount("", loop ? {} : { SCOUTFS_LOOP: "0" });
    await v.sh(
      `${SCATTERED_STORES}; cd /; ${loop ? "" : "sync -d " + v.mnt + ";"} umount ${v.mnt}`,
    );
    await until(() => v.servers().length === 0, "the mount to end");
    await v.mount();
    assert.equal(await v.sh("tr -d '\\0' <f | wc -c"), "4096\n");
    await v.umountAndWait();
  });
}

mountTest(
  "without a block device, SIGTERM keeps the stores of a program that has just ended",
  {},
  async (v) => {
    await v.mount("", { SCOUTFS_LOOP: "0" });
    await v.sh(`cd /; (cd ${v.mnt}; ${SCATTERED_STORES}); kill ${v.servers()[0]}`);
    await until(() => v.servers().length === 0, "the mount to end");
    await v.mount();
    assert.equal(await v.sh("tr -d '\\0' <f | wc -c"), "4096\n");
    await v.umountAndWait();
  },
);

mountTest(
  "a write that fails keeps the stores to its page",
  { dataBytes: 256 << 20 },
  async (v) => {
    await v.mount("", { SCOUTFS_AS_KERNEL: "6.1" });
    await v.sh(`python3 -c '
import errno, mmap, os
fd = os.open("f", os.O_RDWR | os.O_CREAT); os.posix_fallocate(fd, 0, 6000); mapping = mmap.mmap(fd, 0)
filler, size = os.open("filler", os.O_WRONLY | os.O_CREAT), 0
for step in 16 << 20, 1 << 20, 4096:
    try:
        while True: os.posix_fallocate(filler, size, step); size += step
    except OSError as e: assert e.errno == errno.ENOSPC
mapping[4096:4101] = b"store"
try: assert os.pwrite(fd, bytes(1 << 19), 6000) < 1 << 19
except OSError as e: assert e.errno in (errno.ENOSPC, errno.EIO)
assert os.pread(fd, 5, 4096) == b"store"'`);
    await v.umountAndWait();
  },
);

mountTest("ioctls work on memory that is a mapping of the same mount", {}, async (v) => {
  await v.mount();
  await v.sh(`
    head -c 8192 /dev/urandom > f; head -c 8192 /dev/urandom > away; mkdir buffers
    setfattr -n ${TAG} -v x f; setfattr -n scoutfs.totl.1.2.3 -v 5 f
    setfattr -n scoutfs.indx.7.100 f; sync -f .
  `);
  const rule = struct(48, [0, 8, 1], [24, 8, 1 << 30], [32, 1, 5]);
  const [added] = await callIoctls([{ path: v.mnt, command: 0x4030e815, argument: rule }]);
  assert.equal(added!.result, 0);
  const released = await v.scoutfs("release", "-V", "1", `${v.mnt}/away`);
  assert.equal(released.code, 0, released.err);
  const waited = (await Deno.stat(`${v.mnt}/away`)).ino!;
  const reader = new Deno.Command("cat", { args: ["away"], cwd: v.mnt, stdout: "null" }).spawn();
  // A mount that waits for itself would never answer.
  const deadline = setTimeout(() => void v.kill(), patience(60_000));
  let plain: IoctlCall[], expected: IoctlResult[], mapped: IoctlResult[];
  try {
    while ((await v.scoutfs("data-waiting", "-I", "0", "-B", "0", "-p", v.mnt)).out === "");
    plain = calls(v.mnt, (await Deno.stat(`${v.mnt}/f`)).ino!, waited);
    expected = await callIoctls(plain);
    mapped = await callIoctls(plain.map((call) => ({ ...call, mappedIn: `${v.mnt}/buffers` })));
  } finally {
    clearTimeout(deadline);
    signal(reader, "SIGKILL");
    await reader.status;
  }
  plain.forEach((call, i) => {
    const [got, want] = [mapped[i]!, expected[i]!];
    const name = call.command.toString(16);
    assert.ok(want.result > 0 || [0x4028e802, 0x4068e812].includes(call.command), `${name}: none`);
    assert.deepEqual([got.result, got.errno], [want.result, want.errno], name);
    // The new files take space.
    if (call.command !== ALLOC_DETAIL) assert.deepEqual(got.buffers, want.buffers, name);
  });
  assert.equal(mapped[9]!.argument, expected[9]!.argument, "what GET_ATTR_X writes");
  await v.umountAndWait();
});
