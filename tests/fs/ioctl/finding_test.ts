/** SEARCH_XATTRS, READ_XATTR_TOTALS, READ_XATTR_INDEX and INJECT_TOTL_DELTA on mounts in memory. */

import assert from "node:assert/strict";
import { EBADF, EFAULT, EINVAL, EPERM } from "../../../format/errno.ts";
import {
  IOC_INJECT_TOTL_DELTA,
  IOC_READ_XATTR_INDEX,
  IOC_READ_XATTR_TOTALS,
  IOC_SEARCH_XATTRS,
  IocInjectTotlDelta,
  IocReadXattrIndex,
  IocReadXattrTotals,
  IocSearchXattrs,
  IocXattrIndexEntry,
  IocXattrTotal,
} from "../../../format/ioctl.ts";
import { checkVolume, isSound } from "../../../fs/check/check.ts";
import type { IoctlRequest } from "../../../fs/ioctl/table.ts";
import { removeXattr, setXattr } from "../../../fs/ops/xattr.ts";
import {
  anotherBench,
  type Bench,
  bench,
  fails,
  FakeMemory,
  make,
  text,
  user,
} from "../../helpers/ioctl_bench.ts";

const S_IFREG = 0o100000;
const O_WRONLY = 1;
const U64_MAX = 0xffff_ffff_ffff_ffffn;
const NAME_AT = 50000;
const FLAGS_AT = 60000 + 32;

const set = (b: Bench, ino: number, name: string, value = "") =>
  b.m.run((op, fs) => setXattr(op, fs, ino, text(name), text(value), 0));
const unset = (b: Bench, ino: number, name: string) =>
  b.m.run((op, fs) => removeXattr(op, fs, ino, text(name)));

function searchArgument(b: Bench, name: string, next = 0n, last = U64_MAX, nr = 100n) {
  const arg = IocSearchXattrs.alloc();
  const bytes = text(name);
  b.memory.bytes.set(bytes, NAME_AT);
  arg.nextIno = next;
  arg.lastIno = last;
  arg.nrInodes = nr;
  arg.nameBytes = bytes.length;
  arg.namePtr = FakeMemory.BASE + BigInt(NAME_AT);
  arg.inodesPtr = FakeMemory.BASE;
  return arg;
}

async function search(b: Bench, name: string, next = 0n, last = U64_MAX, nr = 100n) {
  b.memory.bytes[FLAGS_AT] = 0xee;
  const { result } = await b.call(
    IOC_SEARCH_XATTRS,
    searchArgument(b, name, next, last, nr).bytes,
  );
  const inos = [...new BigUint64Array(b.memory.bytes.slice(0, result * 8).buffer)].map(Number);
  return { inos, flags: b.memory.bytes[FLAGS_AT] };
}

Deno.test("search: what was just set is found, what was removed is not", async () => {
  const b = await bench();
  const inos: number[] = [];
  for (let i = 0; i < 5; i++) inos.push(await make(b.m, 1, `f${i}`, S_IFREG));
  const name = "scoutfs.hide.srch.tag";
  for (const ino of inos) await set(b, ino, name, "v");
  assert.deepEqual(await search(b, name), { inos, flags: 1 });
  await unset(b, inos[1]!, name);
  await set(b, inos[2]!, name, "other");
  const left = inos.filter((ino) => ino !== inos[1]);
  assert.deepEqual(await search(b, name), { inos: left, flags: 1 });
  // In pieces, and between two inodes.
  assert.deepEqual(await search(b, name, 0n, U64_MAX, 2n), { inos: left.slice(0, 2), flags: 0 });
  const [from, to] = [BigInt(left[1]!), BigInt(left[2]!)];
  assert.deepEqual(await search(b, name, from, to), { inos: left.slice(1, 3), flags: 1 });
  assert.deepEqual(await search(b, "scoutfs.srch.other"), { inos: [], flags: 1 });
  // Nothing asked for: the flags stay as they are.
  assert.deepEqual(await search(b, name, 5n, 4n), { inos: [], flags: 0xee });
  assert.deepEqual(await search(b, name, 0n, U64_MAX, 0n), { inos: [], flags: 0xee });
});

Deno.test("search: what the reference refuses", async () => {
  const b = await bench();
  const call = (name: string, how: Partial<IoctlRequest> = {}) =>
    b.call(IOC_SEARCH_XATTRS, searchArgument(b, name).bytes, how);
  for (const name of ["user.x", "scoutfs.hide.tag", "scoutfs.unknown", "scoutfs.srch.srch.x", ""]) {
    await fails(call(name), EINVAL);
  }
  await fails(call("scoutfs.srch." + "x".repeat(250)), EINVAL);
  await fails(call("scoutfs.srch.x", { caller: user }), EPERM);
  await fails(call("scoutfs.srch.x", { openFlags: O_WRONLY, caller: user }), EBADF);
  const arg = searchArgument(b, "scoutfs.srch.x");
  arg.namePtr = 1n;
  await fails(b.call(IOC_SEARCH_XATTRS, arg.bytes), EFAULT);
});

async function totals(b: Bench, from = [0n, 0n, 0n], room = 1000): Promise<string[]> {
  const arg = IocReadXattrTotals.alloc();
  from.forEach((n, i) => arg.setPosName(i, n));
  arg.totalsPtr = FakeMemory.BASE;
  arg.totalsBytes = BigInt(room * IocXattrTotal.SIZE);
  const { result } = await b.call(IOC_READ_XATTR_TOTALS, arg.bytes);
  return Array.from({ length: result }, (_, i) => {
    const t = IocXattrTotal.at(b.memory.bytes, i * IocXattrTotal.SIZE);
    const [total, count] = [t.total, t.count].map((n) => BigInt.asIntN(64, n));
    return `${t.name(0)}.${t.name(1)}.${t.name(2)} = ${total}, ${count}`;
  });
}

Deno.test("totals: what a mount changed of another's new attributes counts after it has left", async () => {
  const b = await bench(), { cluster } = b.m, other = await anotherBench(cluster);
  const ino = await make(b.m, 1, "a", S_IFREG);
  for (const name of ["t.1.0.0", "u.1.0.0", "t.2.0.0"]) {
    await set(b, ino, `scoutfs.totl.${name}`, "5");
  }
  await unset(other, ino, "scoutfs.totl.u.1.0.0");
  await set(other, ino, "scoutfs.totl.t.2.0.0", "7");
  await other.m.unmount();
  assert.deepEqual(await totals(b), ["1.0.0 = 5, 1", "2.0.0 = 7, 1"]);
  assert.ok(isSound(checkVolume(cluster.meta, cluster.data)));
});

Deno.test("totals: sums of all mounts, with what was injected, in order", async () => {
  const b = await bench();
  const other = await anotherBench(b.m.cluster);
  const inos = [await make(b.m, 1, "a", S_IFREG), await make(b.m, 1, "b", S_IFREG)];
  await set(b, inos[0]!, "scoutfs.totl.t.8888.0.0", "2");
  await set(other, inos[1]!, "scoutfs.totl.t.8888.0.0", "8");
  await other.m.sync();
  await set(b, inos[0]!, "scoutfs.totl.u.1.2.3", "0x10");
  assert.deepEqual(await totals(b), ["1.2.3 = 16, 1", "8888.0.0 = 10, 2"]);
  const inject = async (total: bigint, count: bigint) => {
    const arg = IocInjectTotlDelta.alloc();
    arg.setName(0, 8888n);
    arg.total = total;
    arg.count = count;
    await b.call(IOC_INJECT_TOTL_DELTA, arg.bytes);
    await fails(b.call(IOC_INJECT_TOTL_DELTA, arg.bytes, { caller: user }), EPERM);
  };
  await inject(128n, 2n);
  assert.deepEqual(await totals(b, [2n, 0n, 0n]), ["8888.0.0 = 138, 4"]);
  await inject(-140n, -5n);
  assert.deepEqual(await totals(b, [0n, 0n, 0n], 1), ["1.2.3 = 16, 1"]);
  assert.deepEqual(await totals(b, [1n, 2n, 4n], 1), ["8888.0.0 = -2, -1"]);
  await inject(2n, 1n);
  assert.deepEqual(await totals(b), ["1.2.3 = 16, 1"], "a total of nothing is no total");

  const arg = IocReadXattrTotals.alloc();
  arg.totalsPtr = FakeMemory.BASE;
  arg.totalsBytes = 39n;
  await fails(b.call(IOC_READ_XATTR_TOTALS, arg.bytes), EINVAL);
  arg.totalsBytes = 40n;
  await fails(b.call(IOC_READ_XATTR_TOTALS, arg.bytes, { caller: user }), EPERM);
  await fails(b.call(IOC_READ_XATTR_TOTALS, arg.bytes, { openFlags: O_WRONLY }), EBADF);
  arg.totalsPtr += 4n;
  await fails(b.call(IOC_READ_XATTR_TOTALS, arg.bytes), EINVAL);
});

Deno.test("index: positions in order, an inode once at each", async () => {
  const b = await bench();
  const [x, y] = [await make(b.m, 1, "x", S_IFREG), await make(b.m, 1, "y", S_IFREG)];
  const read = async (
    first: [number, bigint, bigint] = [0, 0n, 0n],
    last: [number, bigint, bigint] = [255, U64_MAX, U64_MAX],
    nr = 100n,
  ) => {
    const arg = IocReadXattrIndex.alloc();
    for (const [to, [major, minor, ino]] of [[arg.first, first], [arg.last, last]] as const) {
      to.major = major;
      to.minor = minor;
      to.ino = ino;
    }
    arg.entriesPtr = FakeMemory.BASE;
    arg.entriesNr = nr;
    b.memory.bytes.set(arg.bytes, 60000);
    const { result } = await b.call(IOC_READ_XATTR_INDEX, new Uint8Array(0));
    return Array.from({ length: result }, (_, i) => {
      const e = IocXattrIndexEntry.at(b.memory.bytes, i * IocXattrIndexEntry.SIZE);
      return `${e.major}.${e.minor} = ${e.ino}`;
    });
  };
  await set(b, x!, "scoutfs.hide.indx.a.5.100");
  await set(b, x!, "scoutfs.hide.indx.b.5.100");
  await set(b, y!, "scoutfs.indx.5.100");
  await set(b, y!, "scoutfs.indx.255.18446744073709551615");
  await set(b, y!, "scoutfs.indx.0.0");
  const end = `255.${U64_MAX} = ${y}`;
  assert.deepEqual(await read(), [`0.0 = ${y}`, `5.100 = ${x}`, `5.100 = ${y}`, end]);
  assert.deepEqual(await read([5, 100n, BigInt(x!) + 1n]), [`5.100 = ${y}`, end]);
  assert.deepEqual(await read([5, 0n, 0n], [5, 100n, BigInt(x!)]), [`5.100 = ${x}`]);
  assert.deepEqual(await read([0, 0n, 0n], [255, 0n, 0n], 2n), [`0.0 = ${y}`, `5.100 = ${x}`]);
  assert.deepEqual(await read([0, 0n, 0n], [255, 0n, 0n], 0n), []);
  await fails(read([1, 2n, 3n], [0, 0n, 0n]), EINVAL);
  await unset(b, x!, "scoutfs.hide.indx.a.5.100");
  assert.deepEqual(await read([5, 0n, 0n], [5, U64_MAX, 0n]), [`5.100 = ${x}`, `5.100 = ${y}`]);
  await unset(b, x!, "scoutfs.hide.indx.b.5.100");
  assert.deepEqual(await read([5, 0n, 0n], [5, U64_MAX, 0n]), [`5.100 = ${y}`]);

  for (const major of [4, 6]) await set(b, x!, `scoutfs.indx.${major}.1`);
  const { commits } = b.m.fs.trans;
  assert.deepEqual(await read([5, 0n, 0n], [5, U64_MAX, 0n]), [`5.100 = ${y}`]);
  assert.deepEqual(await totals(b), []);
  assert.equal(b.m.fs.trans.commits, commits, "what has not changed is read without a commit");
  assert.deepEqual(await read([4, 1n, BigInt(x!)], [4, 1n, BigInt(x!)]), [`4.1 = ${x}`]);
});
