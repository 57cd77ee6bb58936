/**
 * The archive's ioctls on a real mount, raw from other processes, with the numbers and offsets of
 * interfaces §8 and §9 written out once more; and its commands: what they print, and the lines and
 * statuses of wrong use (interfaces §12.4, behaviours §9, §15, §16).
 */

import assert from "node:assert/strict";
import { runCommands } from "../helpers/commands.ts";
import { callIoctls, type IoctlCall } from "../helpers/ioctl_caller.ts";
import { mountTest, run, type TestVolume } from "../helpers/volume.ts";

const RELEASE = 0x4018e803;
const STAGE = 0x4020e804;
const DATA_WAITING = 0x4028e806;
const SETATTR_MORE = 0x4030e807;
const DATA_WAIT_ERR = 0x4030e80b;
const MOVE_BLOCKS = 0x4030e80d;
const SET_ATTR_X = 0x4068e813;
const PUNCH_OFFLINE = 0x4020e818;

const EPERM = 1,
  EBADF = 9,
  EACCES = 13,
  EFAULT = 14,
  EXDEV = 18,
  EINVAL = 22,
  ENOTTY = 25,
  EOVERFLOW = 75,
  ESTALE = 116;
const O_WRONLY = 1, O_RDWR = 2;
const NOBODY = 65534;

/** 64-bit fields in hex. */
const u64s = (...values: (number | bigint)[]): string =>
  Array.from(
    new Uint8Array(BigUint64Array.from(values, (v) => BigInt.asUintN(64, BigInt(v))).buffer),
    (b) => b.toString(16).padStart(2, "0"),
  ).join("");

const version = async (v: TestVolume, name: string): Promise<number> =>
  Number((await v.scoutfs("stat", "-s", "data_version", `${v.mnt}/${name}`)).out);

/** Stages all of one file from a mapping of another one of the mount, none of which is in memory. */
const STAGE_MAPPED = `
import ctypes, fcntl, mmap, os, struct
source, target = os.open("source", os.O_RDWR), os.open("target", os.O_RDWR)
size = os.fstat(source).st_size
mapping = mmap.mmap(source, size)
address = ctypes.addressof(ctypes.c_char.from_buffer(mapping))
more = bytearray(56)
fcntl.ioctl(target, 0x8038e805, more)
version = struct.unpack_from("<Q", more, 16)[0]
fcntl.ioctl(target, ${RELEASE}, struct.pack("<QQQ", 0, size, version))
fcntl.ioctl(target, ${STAGE}, struct.pack("<QQQiI", version, address, 0, size, 0))
`;

/** Makes the calls, expects 0 (or what is said) or the errno of each. */
async function expectCalls(
  calls: readonly [IoctlCall, number, string?][],
  how: { uid?: number } = {},
): Promise<void> {
  const results = await callIoctls(calls.map(([call]) => call), how);
  results.forEach((r, i) => {
    const [call, expected, why] = calls[i]!;
    const got = r.result < 0 ? r.errno : r.result;
    assert.equal(got, expected, `${why ?? ""} ${call.command.toString(16)} ${call.path}`);
  });
}

mountTest("raw ioctls of an archive agent", {}, async (v) => {
  await v.mount();
  await Deno.chmod(v.dir, 0o755);
  await v.sh(`
    head -c 12288 /dev/zero | tr '\\0' a > f; truncate -s 12288 f; head -c 4096 /dev/zero | tr '\\0' b > part
    : > new; : > new2; mkdir d; mknod null c 1 3; chmod 666 null; sync -f .
  `);
  const [f, part] = [`${v.mnt}/f`, `${v.mnt}/part`];
  const n = await version(v, "f");
  const on = (command: number, argument: string, more: Partial<IoctlCall> = {}): IoctlCall => ({
    path: f,
    flags: O_RDWR,
    command,
    argument,
    ...more,
  });
  const release = (...args: number[]) => on(RELEASE, u64s(...args));
  const stage = (offset: number, length: number, of = n, more = {}) =>
    on(STAGE, u64s(of, 0, offset, length), { buffers: [{ at: 8, bytes: 4096 }], ...more });
  await expectCalls([
    [release(1, 4096, n), EINVAL],
    [release(0, 4096, n + 1), ESTALE],
    [{ ...release(0, 4096, n), flags: 0 }, EINVAL],
    [{ ...release(0, 4096, 0), path: `${v.mnt}/d`, flags: 0 }, EINVAL],
    [{ ...release(0, 4096, 0), path: `${v.mnt}/null` }, ENOTTY],
    [release(0, 0, n + 5), 0],
    [release(0, 8192, n), 0],
    [stage(0, 4096, n + 1), ESTALE],
    [stage(0, 4095), EINVAL],
    [stage(4096, 4096, n, { wild: [8], buffers: [] }), EFAULT],
    [stage(4096, 4096), 4096],
    [on(PUNCH_OFFLINE, u64s(0, 4095, n, 0)), EOVERFLOW],
    [on(PUNCH_OFFLINE, u64s(4096, 4096, n, 0)), EINVAL, "an online block"],
    [on(PUNCH_OFFLINE, u64s(0, 4096, n, 0)), 0],
  ]);
  assert.deepEqual(
    await Deno.readFile(f),
    Uint8Array.from({ length: 12288 }, (_, i) => i < 4096 ? 0 : i < 8192 ? 0xee : 97),
  );

  const move = (from: string, ...args: number[]) =>
    on(MOVE_BLOCKS, u64s(0, ...args), { files: [{ at: 0, path: from }] });
  await v.sh("chmod 644 f part");
  await expectCalls([
    [on(MOVE_BLOCKS, u64s(999, 0, 4096, 0, 0, 0)), EBADF],
    [move("/dev/null", 0, 4096, 0, 0, 0), EXDEV],
    [move(f, 0, 4096, 8192, 0, 0), EINVAL, "the same inode"],
    [move(part, 0, 4096, 8192, 0, 0), EINVAL, "blocks are there"],
    [move(part, 0, 4096, 12288, 0, 0), 0],
  ]);
  assert.equal(await v.sh("tail -c 4096 f | tr -d b | wc -c; wc -c < f"), "0\n16384\n");
  await v.sh("chmod 666 part");
  await expectCalls([[{ ...move(part, 0, 4096, 20480, 0, 0), flags: 0 }, EACCES]], { uid: NOBODY });

  const path = `${v.mnt}/new`;
  await expectCalls([
    [on(SETATTR_MORE, u64s(5, 10000, 1, 7, 0, 8), { path, flags: 0 }), EBADF],
    [on(SETATTR_MORE, u64s(0, 10000, 1, 7, 0, 8), { path, flags: O_WRONLY }), EINVAL],
    [on(SETATTR_MORE, u64s(5, 10000, 1, 7, 0, 8), { path, flags: O_WRONLY }), 0],
    [on(SETATTR_MORE, u64s(5, 10000, 1, 7, 0, 8), { path, flags: O_WRONLY }), EINVAL, "again"],
    [on(SET_ATTR_X, u64s(0x300, 0, ...Array(9).fill(0), 1, 77), { path, flags: 0 }), 0],
    [on(SET_ATTR_X, u64s(0x200, 0, ...Array(9).fill(0), 0, 77), { path, flags: 0 }), EPERM],
    [on(SET_ATTR_X, u64s(0x100, 0, ...Array(9).fill(0), 0, 0), { path, flags: 0 }), 0],
  ]);
  assert.equal(await v.sh("stat -c '%s %b %Z' new"), "10000 24 7\n");

  // The mount brings the pages itself that it is to read from the caller.
  await v.sh("head -c 1048576 /dev/urandom > source && cp source target && sync -f .");
  const python = ["60", "python3", "-c", STAGE_MAPPED];
  const mapped = await run("timeout", python, { cwd: v.mnt });
  assert.deepEqual([mapped.code, mapped.err], [0, ""]);
  await v.sh("cmp source target");

  // Waiters get the archive's error; nobody else may give one.
  const { ino } = await Deno.stat(path);
  const reader = v.trySh("timeout 120 cat new > /dev/null");
  const waitErr = on(DATA_WAIT_ERR, u64s(ino!, 5, 0, 4096, 1, -5), { path: v.mnt, flags: 0 });
  await expectCalls([[waitErr, EPERM]], { uid: NOBODY });
  const list = on(DATA_WAITING, u64s(0, 0, 0, 0, 1), { buffers: [{ at: 24, bytes: 24 }] });
  for (let tries = 0; (await callIoctls([list]))[0]!.buffers[0] !== u64s(ino!, 0, 1); tries++) {
    assert.ok(tries < 300, "the reader is not listed");
  }
  assert.equal((await callIoctls([waitErr]))[0]!.result, 1);
  assert.match((await reader).err, /Input\/output error/);
  await v.umountAndWait();
});

mountTest("the archive's commands", {}, async (v) => {
  await v.mount();
  const at = (name: string) => `${v.mnt}/${name}`;
  await v.sh(`
    head -c 20480 /dev/urandom > f; truncate -s 20480 f; head -c 4096 /dev/urandom > online
    : > empty; echo x > grown; truncate -s 0 grown; : > a; : > b; : > c; mkdir d; mknod null c 1 3
    sync -f .
  `);
  await Deno.copyFile(at("f"), `${v.dir}/copy`);
  const [n, m] = [await version(v, "f"), await version(v, "online")].map(String);
  const failed = (name: string, line: string, text: string) =>
    `${line}: ${text}\nscoutfs: ${name} failed: ${text}\n`;
  const usage = (name: string, line: string) =>
    `${name}: ${line}\nTry \`${name} --help' or \`${name} --usage' for more information.\n`;
  const steps: [args: string[], out: string, err?: string, code?: number][] = [
    [["get-fiemap", "-L", at("f")], "0: offset: 0 length: 5 flags: ..L\nextents: 1\n"],
    [["release", at("f"), "-V", n!, "-o", "4K", "-l", "8192"], ""],
    [
      ["get-fiemap", at("f"), "-L", "-b"],
      "0: offset: 0 length: 4096 flags: ...\n1: offset: 4096 length: 8192 flags: O..\n" +
      "2: offset: 12288 length: 8192 flags: ..L\nextents: 3\n",
    ],
    [["release", at("f"), "-V", n!], ""],
    [["get-fiemap", at("f")], "0: offset: 0 0 length: 5 flags: O.L\nextents: 1\n"],
    [["get-attr-x", at("f"), "-n", "-f"], "online_blocks: 0\noffline_blocks: 5\n"],
    [["punch-offline", at("f"), "-o", "4096", "-l", "4K", "-V", n!], ""],
    [["get-attr-x", at("f"), "--offline_blocks"], "4\n"],
    [["stage", `${v.dir}/copy`, at("f"), "-V", n!], ""],
    [["get-attr-x", at("f"), "-n"], "5\n"],
    // Restored files.
    [["setattr", at("a"), "-V", "1", "-o", "-s", "40988672"], ""],
    [["get-fiemap", at("a")], "0: offset: 0 0 length: 10007 flags: O.L\nextents: 1\n"],
    [["setattr", at("b"), "-V", "578437695752307201", "-s", "578437695752307201"], ""],
    [
      ["get-attr-x", at("b"), "-v", "-s"],
      "data_version: 578437695752307201\nsize: 578437695752307201\n",
    ],
    [["setattr", at("c"), "-s", "0", "-t", "67305985.999999999", "-r", "5.1"], ""],
    [["get-attr-x", at("c"), "-c", "-r"], "ctime: 67305985.999999999\ncrtime: 5.1\n"],
    [["get-fiemap", at("c")], "extents: 0\n"],
    [["set-attr-x", at("d"), "-p", "0xFFFFFFFFFFFFFFFF"], ""],
    [["get-attr-x", at("d"), "--json", "-p"], '{"project_id":"18446744073709551615"}\n'],
    [["set-attr-x", at("online"), "--retention", "1"], ""],
    [["get-attr-x", at("online"), "-t"], "1\n"],
    [["data-waiting", "-I", "0", "-B", "0", "-p", v.mnt], ""],
    // Wrong uses.
    [
      ["release", at("f"), "-V", n!, "-o", "8192", "-l", "18446744073709551615"],
      "",
      failed("release", "release ioctl failed", "Invalid argument (22)"),
      1,
    ],
    [
      ["release", at("f"), "-V", "0"],
      "",
      usage("release", "must provide file version --data-version"),
      64,
    ],
    [
      ["release", at("d"), "-V", "1"],
      "",
      failed("release", `failed to open '${at("d")}'`, "Is a directory (21)"),
      1,
    ],
    [
      ["stage", `${v.dir}/copy`, at("f")],
      "",
      usage("stage", "must provide file version with --data-version"),
      64,
    ],
    [
      ["stage", `${v.dir}/copy`, at("f"), "-V", "9999"],
      "",
      "stage returned -1, not 20480: error Stale file handle (116)\n" +
      "scoutfs: stage failed: Input/output error (5)\n",
      1,
    ],
    [
      ["stage", `${v.dir}/copy`, at("f"), "-V", n!, "-l", "40960"],
      "",
      "archive read returned 0: end of file\nscoutfs: stage failed: Input/output error (5)\n",
      1,
    ],
    [
      ["punch-offline", at("f"), "-l", "1", "-V", "1"],
      "",
      usage("punch-offline", "must provide offset"),
      64,
    ],
    [
      ["punch-offline", at("f"), "-o", "1", "-V", "1"],
      "",
      usage("punch-offline", "must provide length"),
      64,
    ],
    [
      ["punch-offline", at("f"), "-o", "1", "-l", "1"],
      "",
      usage("punch-offline", "must provide data_version"),
      64,
    ],
    [
      ["punch-offline", at("f"), "-o", "0", "-l", "4095", "-V", n!],
      "",
      failed(
        "punch-offline",
        "punch_offline ioctl failed",
        "Value too large for defined data type (75)",
      ),
      1,
    ],
    [
      ["setattr", at("empty"), "-V", "0", "-s", "1"],
      "",
      usage("setattr", "data version must not be 0"),
      64,
    ],
    [
      ["setattr", at("empty"), "-s", "1"],
      "",
      usage("setattr", "must provide data-version if using --size option"),
      64,
    ],
    [
      ["setattr", at("empty"), "-V", "1", "-o", "-s", "0"],
      "",
      usage("setattr", "must provide size if using --offline option"),
      64,
    ],
    [
      ["setattr", at("grown"), "-V", "1"],
      "",
      failed("setattr", `setattr_more ioctl failed on '${at("grown")}'`, "Invalid argument (22)"),
      1,
    ],
    [
      ["setattr", at("null"), "-V", "1"],
      "",
      failed(
        "setattr",
        `setattr_more ioctl failed on '${at("null")}'`,
        "Inappropriate ioctl for device (25)",
      ),
      1,
    ],
    [
      ["set-attr-x", at("d"), "-t", "1"],
      "",
      failed("set-attr-x", `attr_x ioctl failed on '${at("d")}'`, "Invalid argument (22)"),
      1,
    ],
    [
      ["set-attr-x", at("empty"), "-v", "0"],
      "",
      usage("set-attr-x", "data version must not be 0"),
      64,
    ],
    [["set-attr-x", at("empty")], ""],
    [
      ["move-blocks", at("online"), at("f"), "-f", "0", "-l", "4096", "-t", "40960"],
      "",
      failed("move-blocks", `ioctl failed on '${at("f")}'`, "Operation not permitted (1)"),
      1,
    ],
    [
      ["move-blocks", at("online"), at("f"), "-f", "0", "-l", "4096"],
      "",
      usage("move-blocks", "must provide to offset"),
      64,
    ],
    [
      ["data-wait-err", "-I", "1", "-V", "1", "-F", "0", "-C", "1", "-O", "foo", "-E", "-5", v.mnt],
      "",
      "invalid data wait op: 'foo'\nscoutfs: data-wait-err failed: Invalid argument (22)\n",
      1,
    ],
    [
      ["data-wait-err", "-I", "1", "-V", "1", "-F", "0", "-C", "1", "-O", "read", "-E", "5", v.mnt],
      "",
      "errno out of range\nscoutfs: data-wait-err failed: Invalid argument (22)\n",
      1,
    ],
    [
      [
        "data-wait-err",
        "-I",
        "987654",
        "-V",
        "1",
        "-F",
        "0",
        "-C",
        "1",
        "-O",
        "read",
        "-E",
        "-5",
        v.mnt,
      ],
      "",
      "data_wait_err returned -1: error Stale file handle (116)\n" +
      "scoutfs: data-wait-err failed: Input/output error (5)\n",
      1,
    ],
    [
      ["get-fiemap", at("f"), "-L", "-P"],
      "",
      usage("get-fiemap", "can't pass both -P and -L options"),
      64,
    ],
    [["set-attr-x", at("online"), "-t", "0"], ""],
    [["move-blocks", at("online"), at("f"), "-f", "0", "-l", "4096", "-t", "40960"], ""],
    [["get-attr-x", at("f"), "-s"], "45056\n"],
  ];
  const ran = await runCommands(steps.map(([args]) => args), { env: v.env });
  ran.forEach((r, i) => {
    const [args, out, err = "", code = 0] = steps[i]!;
    assert.deepEqual(r, { code, out, err }, args.join(" "));
  });
  assert.equal(m, "1");
  await v.sh(`head -c 20480 f | cmp - ${v.dir}/copy`);
  await v.umountAndWait();
});
