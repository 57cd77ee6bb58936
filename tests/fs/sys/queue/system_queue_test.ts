/** Linux's device queue, by each of its methods: contents, failures, the gate. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { execFileSync } from "node:child_process";
import { EIO, ENOLINK, ENOSPC } from "../../../../format/errno.ts";
import { IO_METHODS, type IoMethod } from "../../../../fs/io/device_queue.ts";
import { Gate } from "../../../../fs/io/gate.ts";
import { MemDevice } from "../../../../fs/io/memory_device.ts";
import { openDevice } from "../../../../fs/sys/device.ts";
import { answersInMicroseconds, DirectCalls } from "../../../../fs/sys/queue/direct_calls.ts";
import { SystemQueue } from "../../../../fs/sys/queue/system_queue.ts";
import { SystemReactor } from "../../../../fs/sys/reactor.ts";
import { loopDevice } from "../../../helpers/loop.ts";
import { testUnless, whyNoFlushCounts, whyNoTmpfs } from "../../../helpers/needs.ts";

const SIZE = 16 << 20;

type Use = (queue: SystemQueue, gate: Gate) => Promise<void>;

function withQueue(method: IoMethod, use: Use) {
  const path = Deno.makeTempFileSync();
  Deno.truncateSync(path, SIZE);
  return withQueueOf(path, method, use).finally(() => Deno.removeSync(path));
}

async function withQueueOf(path: string, method: IoMethod, use: Use) {
  const gate = new Gate(),
    dev = openDevice(path, { write: true, gate }),
    reactor = new SystemReactor({ maxSleepMs: 5 });
  try {
    await reactor.runUntil(use(new SystemQueue(dev, reactor, method, 1), gate));
  } finally {
    dev.close();
  }
}

/** Uses an image on a filesystem that has room for 100 KiB of it, until `grow` is called. */
async function withSmallHost(
  method: IoMethod,
  use: (queue: SystemQueue, gate: Gate, grow: () => void) => Promise<void>,
) {
  const host = Deno.makeTempDirSync(), path = `${host}/image`;
  execFileSync("mount", ["-t", "tmpfs", "-o", "size=100k", "none", host]);
  try {
    Deno.writeTextFileSync(path, "");
    Deno.truncateSync(path, SIZE);
    const grow = () => void execFileSync("mount", ["-o", `remount,size=${SIZE}`, host]);
    await withQueueOf(path, method, (queue, gate) => use(queue, gate, grow));
  } finally {
    execFileSync("umount", ["-l", host]);
    Deno.removeSync(host);
  }
}

/** Adjacent pieces, in which every block differs from the others. */
const adjacent = ({ dev }: SystemQueue) =>
  [0, 1, 2, 3].map((i) => {
    const buf = dev.allocBuffer(65536), off = i * buf.length;
    for (let at = 0; at < buf.length; at += 4096) buf.fill(1 + (off + at) / 4096, at);
    return { buf, off };
  });

/** More than are ever in flight, none beside another. */
const scattered = ({ dev }: SystemQueue) =>
  Array.from(
    { length: 500 },
    (_, i) => ({ buf: dev.allocBuffer(4096).fill(i | 1), off: i * 8192 }),
  );

for (const method of IO_METHODS) {
  Deno.test(`${method}: scattered, neighbouring and large pieces are written and read`, () =>
    withQueue(method, async (queue, gate) => {
      const { dev } = queue, wanted = new Uint8Array(SIZE);
      const neighbours = scattered(queue).map(({ buf, off }) => ({
        buf,
        off: (4 << 20) + off / 2,
      }));
      const large = { buf: dev.allocBuffer(5 << 20), off: 8 << 20 };
      for (let at = 0; at < large.buf.length; at += 4096) large.buf[at] = at % 251;
      const requests = [scattered(queue), neighbours, [large], []];
      for (const { buf, off } of requests.flat()) wanted.set(buf, off);
      await Promise.all(requests.map((pieces) => queue.write(pieces)));
      await queue.flush();
      assert.ok(!gate.hasWritesInFlight);
      assert.equal(Buffer.compare(Deno.readFileSync(dev.name), wanted), 0);
      for (const { buf } of requests.flat()) buf.fill(0xee);
      await Promise.all(requests.map((pieces) => queue.read(pieces)));
      for (const { buf, off } of requests.flat()) {
        assert.equal(Buffer.compare(buf, wanted.subarray(off, off + buf.length)), 0);
      }
    }));

  Deno.test(`${method}: a failure names device and place, when all pieces have ended`, () =>
    withQueue(method, async (queue, gate) => {
      const buf = queue.dev.allocBuffer(8192);
      await assert.rejects(
        queue.write([{ buf, off: SIZE }, ...scattered(queue)]),
        /beyond the end/,
      );
      assert.ok(!gate.hasWritesInFlight);
      Deno.truncateSync(queue.dev.name, 4096);
      const message = `${queue.dev.name}: read of 8192 bytes at offset 0: short read of 4096 bytes`;
      await assert.rejects(queue.read([{ buf, off: 0 }]), { message });
    }));

  Deno.test(`${method}: after a failure, nothing is written until the fence checks have passed`, () =>
    withQueue(method, async (queue, gate) => {
      const { dev } = queue, piece = { buf: dev.allocBuffer(4096), off: 4096 };
      let checks = 0, isReadable = false;
      gate.fenceChecks.push(() => {
        checks++;
        if (!isReadable) throw new Error("no path");
      });
      await queue.write([piece]);
      Deno.truncateSync(dev.name, 0);
      for (
        const read of [() => queue.read([piece]), () => Promise.try(() => dev.read(piece.buf, 0))]
      ) {
        [checks, isReadable] = [0, false];
        await assert.rejects(read, /short read/);
        await assert.rejects(queue.write([piece]), /no path/);
        assert.throws(() => dev.write(piece.buf, 0), /no path/);
        assert.deepEqual([Deno.statSync(dev.name).size, gate.hasWritesInFlight], [0, false]);
        isReadable = true;
        await queue.write([piece]);
        await queue.write([piece]);
        assert.equal(checks, 3);
        Deno.truncateSync(dev.name, 0);
      }
    }));

  testUnless(
    whyNoFlushCounts(),
    `${method}: a durable write empties the device's cache, no other does`,
    async () => {
      // A loop device has no FUA.
      const loop = (await loopDevice(SIZE))!, stat = `/sys/block/${loop.path.slice(5)}/stat`;
      const flushes = () => Number(Deno.readTextFileSync(stat).trim().split(/\s+/)[15]);
      await withQueueOf(loop.path, method, async (queue, gate) => {
        const piece = { buf: queue.dev.allocBuffer(4096).fill(7), off: 8192 }, before = flushes();
        await queue.writeDurably(piece);
        assert.equal(flushes(), before + 1);
        assert.equal(Deno.readFileSync(loop.image)[8192], 7);
        await queue.write([piece]);
        assert.equal(flushes(), before + 1);
        gate.close();
        await assert.rejects(queue.writeDurably(piece), { errno: ENOLINK });
      }).finally(() => loop.detach());
    },
  );

  testUnless(
    whyNoTmpfs(),
    `${method}: a write that fits only in part fails with the error of the rest`,
    () =>
      withSmallHost(method, async (queue, gate) => {
        // Another thread's errno cannot be read (threads.ts).
        const usesThreads = !queue.writesDirectly && `${queue}`.includes("written by threads");
        await assert.rejects(queue.write(adjacent(queue)), { errno: usesThreads ? EIO : ENOSPC });
        assert.ok(!gate.hasWritesInFlight);
      }),
  );

  if (method === "auto") continue;
  testUnless(
    whyNoTmpfs(),
    `${method}: the rest of a short write lands in its place`,
    () =>
      withSmallHost(method, async (queue, gate, grow) => {
        const pieces = adjacent(queue), wanted = Buffer.concat(pieces.map(({ buf }) => buf));
        const endWrite = gate.endWrite.bind(gate);
        gate.endWrite = () => (endWrite(), grow());
        await queue.write(pieces);
        const found = Deno.readFileSync(queue.dev.name).subarray(0, wanted.length);
        assert.equal(Buffer.compare(found, wanted), 0);
      }),
  );

  Deno.test(`${method}: a closed gate stops the writes that wait, and counts the others`, () =>
    withQueue(method, async (queue, gate) => {
      const pieces = scattered(queue), written = queue.write(pieces);
      gate.close();
      assert.ok(gate.hasWritesInFlight);
      await assert.rejects(written, { errno: ENOLINK });
      assert.ok(!gate.hasWritesInFlight);
      assert.ok(Deno.readFileSync(queue.dev.name).subarray(pieces[128].off).every((b) => b === 0));
    }));
}

Deno.test("a device is called directly only if it is fast, and only while it is", () => {
  let now = 1, latency = 0.1;
  const clock = { now: () => now }, dev = new MemDevice(1 << 20);
  dev.read = () => void (now += latency);
  assert.ok(!answersInMicroseconds(dev, clock));
  latency = 0.02;
  assert.ok(answersInMicroseconds(dev, clock));
  assert.ok(!new DirectCalls(clock, false).allowed);

  const calls = new DirectCalls(clock, true);
  const call = (ms: number) => (calls.returned((now += ms) - ms, 4096), calls.allowed);
  for (let i = 0; i < 1000; i++) {
    assert.ok(call(i % 100 === 0 ? 5 : 0.02), "a busy host is no slow device");
  }
  assert.deepEqual([5, 5, 5, 5, 5].map(call), [true, true, true, true, false]);
  now += 2000;
  assert.ok(calls.allowed);
  assert.ok(!call(5));
});

Deno.test("through the page cache, no flush succeeds after one has failed", () =>
  withQueue("threads", async (queue) => {
    const { fd } = queue.dev;
    Object.assign(queue.dev, { direct: false, fd: -1 });
    await assert.rejects(queue.flush(), /flush failed/);
    Object.assign(queue.dev, { fd });
    await assert.rejects(queue.flush(), /flush failed/);
  }));

Deno.test("a device counts as quick once a read has shown that, and not for a write", async () => {
  const path = Deno.makeTempFileSync();
  Deno.truncateSync(path, SIZE);
  const dev = openDevice(path, { write: true }), reactor = new SystemReactor({ maxSleepMs: 5 });
  let now = 0, step = 1;
  const timed = {
    now: () => now += step,
    watch: reactor.watch.bind(reactor),
    outside: reactor.outside.bind(reactor),
  } as SystemReactor;
  const queue = new SystemQueue(dev, timed, "auto", 1);
  const pieces = [{ buf: dev.allocBuffer(4096), off: 0 }];
  try {
    await reactor.runUntil(queue.read(pieces));
    step = 0.1;
    await reactor.runUntil(queue.write(pieces));
    assert.ok(!queue.isQuick);
    await reactor.runUntil(queue.read(pieces));
    assert.ok(queue.isQuick && !queue.readsDirectly);
  } finally {
    dev.close();
    Deno.removeSync(path);
  }
});
