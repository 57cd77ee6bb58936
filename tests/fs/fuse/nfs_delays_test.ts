/** Requests of NFS servers on a mount in memory. tests/kernels/nfs.ts has the real servers. */

import assert from "node:assert/strict";
import { EAGAIN, EIO, ENOSPC } from "../../../format/errno.ts";
import { WAIT_READ, WAIT_WRITE } from "../../../fs/engine/data_waiters.ts";
import type { SpaceSource } from "../../../fs/engine/space_watch.ts";
import { WriteThrottle } from "../../../fs/engine/write_throttle.ts";
import { NfsDelays } from "../../../fs/fuse/nfs_delays.ts";
import type { FuseRequest } from "../../../fs/fuse/request.ts";
import type { NfsServer } from "../../../fs/io/caller_threads.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import { write } from "../../../fs/ops/data.ts";
import { ArchiveBench, BLOCK } from "../../helpers/archive_bench.ts";
import { root } from "../../helpers/ioctl_bench.ts";
import { settle } from "../../helpers/local_cluster.ts";
import { Threads } from "../../sim/threads.ts";

const DATA = ArchiveBench.pattern(4), UID = 1000, MIB = 1 << 20;
const FLAGS = { append: false, direct: false, sync: false, killSuidgid: false, pageWrite: false };

/** A call's errno, 0 for success, or null while it waits. */
interface Call {
  errno: number | null;
}

async function serving(server: NfsServer | null) {
  const a = await ArchiveBench.make(), { fs, cluster: { timers } } = a.m;
  const nfs = new NfsDelays(
    fs,
    Object.assign(new Threads(), { nfsServerOf: () => Promise.resolve(server) }),
  );
  // As fs/fuse/front.ts, which knows no request by the number of a proxy.
  fs.waiters.onChange = (id, waits) => {
    const req = { unique: id, uid: UID, pid: 7, length: MIB } as FuseRequest;
    if (Number(id) > 0) queueMicrotask(() => waits ? void nfs.waits(req) : nfs.ended(Number(id)));
  };
  let lastId = 0;
  const pass = async (ms: number) => {
    await timers.advance(ms);
    await settle();
  };
  const call = async (begin: (id: number) => unknown): Promise<Call> => {
    const made: Call = { errno: null };
    Promise.try(begin, ++lastId).then(() => made.errno = 0, (e) => made.errno = errnoOf(e));
    await settle();
    return made;
  };
  const released = async (name: string) => {
    const ino = await a.file(name);
    await a.write(ino, DATA);
    await a.release(ino, 0, DATA.length, await a.version(ino));
    return ino;
  };
  return {
    a,
    fs,
    pass,
    call,
    released,
    read: (ino: number) => call((id) => a.read(ino, BLOCK, BLOCK, id)),
    write: (ino: number) =>
      call((id) => write(fs, { ino, offset: 0, data: DATA, caller: root, id, ...FLAGS })),
    stage: async (ino: number) => {
      await a.stage(ino, 0, DATA, await a.version(ino));
      await pass(0);
    },
    listed: () => fs.waiters.list(0, 0, Infinity),
  };
}

const errnos = (calls: readonly Call[]) => calls.map(({ errno }) => errno);

Deno.test("two of the kernel's threads wait for a second; all recalls go on without them", async () => {
  const s = await serving("kernel"), inos: number[] = [], calls: Call[] = [];
  for (let i = 0; i < 12; i++) inos.push(await s.released(`${i}`));
  for (const ino of inos) calls.push(await s.read(ino));
  assert.deepEqual(errnos(calls), [null, null, ...Array(10).fill(EAGAIN)]);
  await s.stage(inos[0]);
  await s.pass(1000);
  assert.deepEqual(errnos(calls), [0, ...Array(11).fill(EAGAIN)]);
  assert.deepEqual(s.listed(), inos.slice(1).map((ino) => ({ ino, iblock: 1, op: WAIT_READ })));
  assert.equal(s.fs.waiters.detailsOf(inos[1]).get(1)?.uid, UID);
  assert.equal((await s.read(inos[1])).errno, EAGAIN, "a retry does not wait");
  assert.equal(s.fs.waiters.size, 11);
  await s.stage(inos[1]);
  assert.deepEqual([(await s.read(inos[1])).errno, s.listed().length], [0, 10]);
});

Deno.test("a recall lasts as long as the retries, and its failure is their answer for a while", async () => {
  const s = await serving("kernel"), ino = await s.released("f");
  for (let i = 0; i < 10; i++) {
    await s.read(ino);
    await s.pass(15_000);
    assert.equal(s.listed().length, 1);
  }
  await s.pass(60_000);
  assert.deepEqual(s.listed(), []);
  await s.read(ino);
  await s.pass(1000);
  assert.equal(s.fs.waiters.fail(ino, 0, Infinity, WAIT_READ, EIO), 1);
  await s.pass(15_000);
  assert.deepEqual([errnos([await s.read(ino), await s.read(ino)]), s.listed()], [[EIO, EIO], []]);
  await s.pass(15_000);
  assert.equal((await s.read(ino)).errno, null, "a later read is tried anew");
});

Deno.test("a write's proxy asks for the whole file", async () => {
  const s = await serving("ganesha"), ino = await s.released("f"), first = await s.write(ino);
  await s.pass(1000);
  assert.equal(first.errno, EAGAIN);
  await s.a.stage(ino, 0, DATA.subarray(0, BLOCK), await s.a.version(ino));
  await s.pass(0);
  assert.deepEqual(s.listed(), [{ ino, iblock: 1, op: WAIT_WRITE }]);
  assert.equal(s.fs.waiters.detailsOf(ino).get(1)?.needsAll, true);
  assert.deepEqual([(await s.write(ino)).errno, s.fs.waiters.size], [EAGAIN, 1]);
});

Deno.test("16 reads of Ganesha wait to the end, and all of other programs", async () => {
  for (const [server, waiting] of [["ganesha", 16], [null, 20]] as const) {
    const s = await serving(server), calls: Call[] = [];
    for (let i = 0; i < 20; i++) calls.push(await s.read(await s.released(`${i}`)));
    await s.pass(30_000);
    assert.deepEqual(errnos(calls), calls.map((_, i) => i < waiting ? null : EAGAIN));
  }
});

Deno.test("the keeper knows of a writer between its retries, which end with room or ENOSPC", async () => {
  const s = await serving("kernel"), keeper = { free: 0, beat: 0, isAlive: true, waiting: 0 };
  const source: SpaceSource = {
    clock: s.fs.clock,
    deviceBytes: () => 1000 * MIB,
    taken: () => 0,
    measure: () => Promise.resolve({ free: keeper.free, taken: 0 }),
    commit: () => Promise.resolve(),
    hasFreed: () => false,
    finishDeletions: () => Promise.resolve(),
    readForecast: () => {
      const beat = keeper.isAlive ? ++keeper.beat : keeper.beat;
      const fixed = {
        reserve: 50 * MIB,
        slowBelow: 100 * MIB,
        leaseMs: 10_000,
        refusals: 0,
        stalledMs: 0,
      };
      return Promise.resolve({ ...fixed, beat, isComing: true });
    },
    report: (report) => Promise.resolve(void (keeper.waiting = report?.waiting ?? 0)),
    isOpen: () => true,
  };
  const throttle = new WriteThrottle(source, s.fs.waiters), ino = await s.a.file("f");
  Object.assign(s.fs, { throttle });
  await throttle.look();
  const retry = async (ms = 0) => {
    const made = await s.write(ino);
    await s.pass(ms);
    return made.errno;
  };
  assert.equal(await retry(1100), EAGAIN);
  await s.pass(5000);
  assert.deepEqual([keeper.waiting, await retry(), throttle.waiting], [1, EAGAIN, 1]);
  keeper.free = 500 * MIB;
  await s.pass(1000);
  assert.deepEqual([throttle.waiting, await retry(100)], [0, 0]);

  Object.assign(keeper, { free: 0, isAlive: false });
  await throttle.look();
  const other = await s.a.file("g"), first = await s.write(other);
  await s.pass(15_000);
  const last = await s.write(other);
  await s.pass(100);
  assert.deepEqual(errnos([first, last]), [EAGAIN, ENOSPC]);
});
