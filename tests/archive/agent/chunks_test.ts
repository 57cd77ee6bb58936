/** Staging what is read: chunks, reading ahead, spoilt chunks, `keep_online`, files that do not fit. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { tableRange } from "../../../archive/stored/pack/chunks.ts";
import type { Policy, Rule } from "../../../archive/base/policy/policy.ts";
import { type FileFinding, verifyOnline } from "../../../archive/upkeep/verify/verify_online.ts";
import { restore } from "../../../archive/transfer/restore/restore.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { FOREVER, PINS } from "../../../archive/stored/state/queues.ts";
import { EIO, ENOSPC } from "../../../format/errno.ts";
import { BLOCK, offlineBlocks, onlineBlocks } from "../model/disk.ts";
import { rule } from "../model/site.ts";
import { readAll, readAt } from "./readers.ts";
import { Rig } from "./rig.ts";

const CHUNK = 2 * BLOCK;

/** A released file of 100 chunks and a few bytes, in pieces of 40. */
async function released(names = ["a"], more: Partial<Rule> = {}, policy: Partial<Policy> = {}) {
  const rules = [rule("scratch", []), { ...rule("", names), ...more }];
  const rig = await Rig.make(names, { chunkBytes: CHUNK, packBytes: 40 * CHUNK, rules, ...policy });
  const file = rig.file("f", 100 * CHUNK + 5);
  await rig.release({ wait: true });
  const online = () => onlineBlocks(rig.disk.get(file.ino)) * BLOCK;
  /** Spoils the copy on `name` of the byte at `offset` of the file, or of its piece's table. */
  const spoil = (name: string, offset: number, what: "data" | "table" = "data") => {
    const piece = file.stamp()!.pieces.findLast((piece) => piece.offset <= offset)!;
    const place = rig.places[name], key = place.packs().find((key) => key.includes(piece.pack))!;
    place.spoil(key, what === "data" ? piece.at + offset - piece.offset : tableRange(piece).offset);
  };
  return { rig, file, online, spoil };
}

Deno.test("a reader gets its own chunk, and one who goes on gets more and more", async () => {
  const { rig, file, online } = await released();
  let reads = 0;
  rig.step = (what) => void (/^a: read packs/.test(what) && reads++);
  await rig.whileServing(async ({ done }) => {
    for (const offset of [0, 50 * CHUNK + BLOCK, 100 * CHUNK + 4]) await readAt(rig, file, offset);
    await rig.sleep(60_000);
    assert.deepEqual([done.staged.bytes, online()], [2 * CHUNK + 5, 2 * CHUNK + BLOCK]);
    for (let chunk = 1; chunk <= 10; chunk++) await readAt(rig, file, chunk * CHUNK);
    await rig.sleep(60_000);
    assert.ok(online() > 14 * CHUNK && online() < 24 * CHUNK, "at most twice what it has read");
    reads = 0;
    assert.equal(await readAll(rig, file), 0);
    assert.deepEqual([done.staged.bytes, done.staged.files], [file.data.length, 1]);
    assert.ok(reads < 20, `${reads} requests for 80 chunks`);
  });
});

Deno.test("a reader does not wait for the part that another reader of its file gets", async () => {
  const { rig, file } = await released();
  await rig.whileServing(async () => {
    rig.before(/^a: read packs/, () => rig.sleep(60_000));
    const slow = readAt(rig, file, 0);
    await rig.sleep(1000);
    await readAt(rig, file, 20 * CHUNK);
    assert.equal(rig.disk.reading.size, 1);
    await slow;
  });
});

Deno.test("in format 1 a reader gets whole pieces, also of a file twice the device", async () => {
  const rig = await Rig.make(["a"], { chunkBytes: CHUNK, packBytes: 8 * CHUNK });
  await (await rig.archive()).home.set("format", 1);
  const file = rig.file("f", 100 * CHUNK + 5);
  await rig.release({ wait: true });
  assert.ok(file.stamp()!.pieces.every(({ table }) => table === undefined));
  rig.disk.capacity = 50 * CHUNK;
  await rig.whileServing(async ({ done }) => {
    await readAt(rig, file, 11 * CHUNK);
    await rig.sleep(60_000);
    assert.equal(done.staged.bytes, 8 * CHUNK);
    assert.equal(await readAll(rig, file), 0);
    assert.ok(done.staged.bytes <= file.data.length + 8 * CHUNK, `${done.staged.bytes} bytes`);
  });
});

Deno.test("a writer, a rule and cold storage each get the whole file", async () => {
  for (const why of ["writer", "rule", "cold"]) {
    const rig = new Rig(), { a } = rig.places;
    a.isCold = why === "cold";
    const rules = [{ ...rule("", ["a"]), stage: why === "rule" ? "whole" as const : undefined }];
    rig.set({ chunkBytes: CHUNK, packBytes: 8 * CHUNK, rules });
    await initArchive(rig.env());
    const file = rig.file("f", 20 * CHUNK);
    await rig.release({ wait: true });
    for (const key of a.packs()) a.thawed.set(key, true);
    await rig.whileServing(async ({ done }) => {
      if (why === "writer") rig.disk.waiting.add(file.ino);
      else await readAt(rig, file, 11 * CHUNK);
      await rig.sleep(5000);
      assert.equal(done.staged.bytes, file.data.length, why);
    });
    file.reads();
  }
});

Deno.test("a spoilt chunk or table comes from another copy, however they are spread", async () => {
  const { rig, file, spoil } = await released(["a", "b"]);
  for (const chunk of [1, 3]) spoil("a", chunk * CHUNK);
  for (const chunk of [2, 4, 50]) spoil("b", chunk * CHUNK);
  // The second piece has its table only in the copy that lacks a chunk, and the third has none.
  spoil("a", 50 * CHUNK, "table");
  for (const name of ["a", "b"]) spoil(name, 90 * CHUNK, "table");
  assert.equal(await rig.stage(), "f done");
  file.reads();
  // Of the first pack, only the two chunks that `a` lacks were read from `b`.
  assert.equal(rig.log.filter((line) => /bad copy/.test(line)).length, 5);
});

Deno.test("a chunk without a good copy fails its own readers only, and stays offline", async () => {
  const { rig, file, spoil } = await released();
  spoil("a", 6 * CHUNK + 7);
  await rig.whileServing(async () => {
    const chunks = Array.from({ length: 10 }, (_, i) => i), errnos = [];
    for (const chunk of chunks) errnos.push(await readAt(rig, file, chunk * CHUNK));
    assert.deepEqual(errnos, chunks.map((chunk) => chunk === 6 ? EIO : 0));
    const both = await Promise.all([6, 30].map((chunk) => readAt(rig, file, chunk * CHUNK)));
    assert.deepEqual(both, [EIO, 0]);
  });
  assert.throws(() => rig.disk.read(file.ino, 6 * CHUNK, 1));
});

Deno.test("chunks of sparse, changed, grown, executable and restored files read right", async () => {
  const { rig, file: { ino } } = await released(), { disk } = rig;
  await rig.stage();
  for (let i = 0; i < 30; i++) {
    disk.write(ino, 110 * CHUNK + i * 5 * BLOCK, rig.bytes(3 * BLOCK - 9));
  }
  await rig.copy();
  disk.write(ino, 17 * CHUNK + 1, rig.bytes(10));
  disk.write(ino, 130 * CHUNK, rig.bytes(10));
  disk.edit(ino).mode |= 0o111;
  const data = disk.read(ino), blocks = onlineBlocks(disk.get(ino));
  await rig.once();
  await rig.release();
  await restore(rig.env(), { paths: ["f"], to: "back" }, () => {});
  disk.growSilently(ino, 3 * BLOCK);
  const restored = { ino: disk.lookup(disk.at("back/f"))!, data };
  const grown = { ino, data: Buffer.concat([data, new Uint8Array(3 * BLOCK)]) };
  await rig.whileServing(async ({ done }) => {
    for (const file of [restored, grown]) {
      for (let i = 0; i < 40; i++) {
        const before = done.staged.bytes;
        await readAt(rig, file, rig.random.below(file.data.length));
        if (i === 0) assert.ok(done.staged.bytes - before <= CHUNK);
      }
      assert.equal(await readAll(rig, file), 0);
      const node = disk.get(file.ino);
      assert.deepEqual([onlineBlocks(node), offlineBlocks(node)], [blocks, 0]);
    }
  });
});

Deno.test("a partly staged file does not fail `verify --online`, and can be copied again", async () => {
  const { rig, file } = await released(["a", "b"], { copies: ["a"] }), found: FileFinding[] = [];
  await rig.whileServing(async () => void await readAt(rig, file, 3 * CHUNK));
  const options = { repair: false, dryRun: false };
  await verifyOnline(await rig.archive(), [1], options, (finding) => found.push(finding));
  assert.deepEqual(found.map(({ result, isFailure }) => [result, isFailure]), [
    ["unchecked", undefined],
  ]);
  rig.set({ rules: [rule("", ["b"])] });
  assert.equal(await rig.copy(), "f done");
  rig.places.a.fault = "away";
  assert.equal(await rig.stage(), "f done");
  file.reads();
});

Deno.test("keep_online leaves a file's beginning, and a smaller file, online", async () => {
  const { rig, file, online } = await released(
    ["a"],
    { keepOnline: BLOCK + 1 },
    { chunkBytes: 4 * BLOCK },
  );
  const small = rig.file("small", 2 * BLOCK);
  assert.equal(online(), 2 * BLOCK);
  assert.equal(await rig.release({ wait: true }), "f already\nsmall already");
  assert.equal(await rig.stage(), "f done\nsmall already");
  file.reads();
  // The watermarks keep it too, and do not come back to the file.
  rig.now += 3_600_000;
  rig.disk.capacity = 4 * BLOCK;
  await rig.once();
  rig.step = (what) => assert.notEqual(what, "release");
  await rig.once();
  assert.deepEqual([online(), small.isOffline()], [2 * BLOCK, false]);
  assert.equal(await readAt(rig, file, 0, { length: 2 * BLOCK }), 0);
});

Deno.test("keep_online releases nothing of a file that changes meanwhile", async () => {
  for (const step of [/^openForWriting/, /^release/]) {
    const { rig, file } = await released(["a"], { keepOnline: BLOCK });
    await rig.stage();
    rig.before(step, () => rig.disk.write(file.ino, 9 * BLOCK, rig.bytes(1)));
    assert.equal(await rig.release(), "f later: it is being changed", `${step}`);
    assert.ok(!file.isOffline());
  }
});

for (const stage of [undefined, "whole"] as const) {
  const name = `stage = ${stage ?? "chunks"}: a file twice the device is read while others write`;
  Deno.test(name, async () => {
    const { rig, file } = await released(["a"], { stage }, { packBytes: 8 * CHUNK });
    const { disk } = rig, other = rig.file("other", 10 * CHUNK);
    await rig.copy();
    disk.capacity = 50 * CHUNK;
    await rig.whileRunning(async ({ done, alerts }) => {
      let isRead = false;
      const reading = readAll(rig, file).finally(() => isRead = true);
      // A write that found no room would throw.
      for (; !isRead; await rig.sleep(500)) rig.file("scratch", 3 * CHUNK);
      assert.equal(await reading, 0);
      assert.ok(done.staged.bytes < 1.1 * file.data.length, `${done.staged.bytes} bytes`);
      assert.deepEqual([other.isOffline(), [...alerts]], [false, []]);
    });
  });
}

Deno.test("a file makes room for its own reader, but only while its copies are there", async () => {
  const { rig, file, online } = await released(["a", "b"]), { disk } = rig;
  rig.file("scratch", 180 * CHUNK);
  disk.capacity = 200 * CHUNK;
  rig.places.b.fault = "away";
  await rig.whileServing(async ({ alerts, done }) => {
    const reading = readAll(rig, file);
    await rig.sleep(60_000);
    assert.match(alerts.get("staging")!, /^f waits/);
    assert.ok(online() > 0 && online() === done.staged.bytes, "nothing was released");
    rig.places.b.fault = null;
    assert.equal(await reading, 0);
  });
});

Deno.test("a removed file makes room for its reader and for others, while its copies are there", async () => {
  const { rig, file, online } = await released(["a", "b"]), { disk } = rig;
  const other = rig.file("other", 12 * CHUNK);
  await rig.release({ wait: true });
  rig.file("scratch", 180 * CHUNK);
  disk.capacity = 200 * CHUNK;
  disk.edit(file.ino).xattrs.set(...PINS.entry(FOREVER));
  disk.opened.add(file.ino);
  disk.remove(disk.at("f"));
  rig.places.b.fault = "away";
  await rig.whileServing(async ({ alerts, done }) => {
    const half = readAll(
      rig,
      { ...file, data: file.data.subarray(0, 50 * CHUNK) },
      { length: BLOCK },
    );
    await rig.sleep(60_000);
    assert.match(alerts.get("staging")!, /^inode \d+ waits/);
    assert.ok(online() > 0 && online() === done.staged.bytes, "nothing was released");
    rig.places.b.fault = null;
    assert.equal(await half, 0);
    assert.equal(await readAt(rig, other, 0, { length: other.data.length }), 0);
    assert.equal(await readAll(rig, file), 0);
  });
});

Deno.test("a file that is kept online and does not fit leaves room for other readers", async () => {
  for (const kept of [rule("f", []), { ...rule("f", ["a"]), release: false }, null]) {
    const { rig, file } = await released(), { disk } = rig, other = rig.file("other", 4 * CHUNK);
    await rig.release({ wait: true });
    rig.file("scratch", 180 * CHUNK);
    disk.capacity = 200 * CHUNK;
    if (kept === null) disk.edit(file.ino).xattrs.set(...PINS.entry(FOREVER));
    else rig.set({ rules: [kept, ...rig.policy.rules] });
    await rig.whileServing(async ({ alerts }) => {
      const reading = readAll(rig, file);
      await rig.sleep(60_000);
      assert.match(alerts.get("staging")!, /^f waits/);
      assert.equal(await readAt(rig, other, 0, { length: other.data.length }), 0);
      disk.remove(disk.at("scratch"));
      assert.equal(await reading, 0);
    });
  }
});

Deno.test("chunks whose checksums arrive late and in any order are staged only if they are right", async () => {
  const { rig, file, spoil } = await released(["a", "b"]), { hashers } = rig;
  let underWay = 0, mostUnderWay = 0;
  rig.hashers = {
    ...hashers,
    async sha256Of(data, link) {
      mostUnderWay = Math.max(mostUnderWay, ++underWay);
      await rig.sleep(rig.random.u32() % 100);
      underWay--;
      return hashers.sha256Of(data, link);
    },
  };
  for (const chunk of [0, 6, 7, 39]) spoil("a", chunk * CHUNK);
  // These are needed from `a`, although they were under way beside spoilt ones.
  for (const chunk of [1, 5, 8, 38]) spoil("b", chunk * CHUNK);
  assert.equal(await rig.stage(), "f done");
  file.reads();
  assert.ok(mostUnderWay > 1 && mostUnderWay <= 4, `${mostUnderWay} chunks at once`);
});

Deno.test("no part of a file goes under its writer, unless it is partly offline", async () => {
  const { rig, file } = await released(["a"], { keepOnline: BLOCK }), { disk } = rig;
  await rig.stage();
  rig.before(/^release$/, () => disk.writers.add(new Set([file.ino])));
  for (const dryRun of [false, true]) {
    assert.equal(await rig.release({ dryRun }), "f excluded: it is open for writing (see --force)");
  }
  file.reads();
  assert.equal(await rig.release({ force: true }), "f done");
  disk.capacity = 50 * CHUNK;
  await rig.whileServing(async () => assert.equal(await readAll(rig, file), 0));
});

Deno.test("a program that only reads the files which it has open for writing never waits for itself", async () => {
  for (const [room, errno] of [[20 * CHUNK, 0], [0, ENOSPC]]) {
    const { rig, file } = await released(["a"]), other = rig.file("other", file.data.length);
    await rig.copy();
    rig.disk.writers.add(new Set([file.ino, other.ino]));
    rig.disk.capacity = rig.disk.usedBytes + room;
    rig.set({ writeWaitMs: 1000 });
    await rig.whileServing(async () => assert.equal(await readAll(rig, file), errno));
    other.reads();
  }
});

Deno.test("a reader waits for no other node while the device has room", async () => {
  const { rig, file } = await released();
  rig.step = (what) => assert.notEqual(what, "openForWriting");
  await rig.whileServing(async () => assert.equal(await readAll(rig, file), 0));
});

Deno.test("a partly offline file that is open for writing leaves room for others, and keeps its reservation", async () => {
  const { rig, file } = await released(["a"]), { disk } = rig;
  disk.writers.add(new Set([file.ino]));
  disk.edit(file.ino).behindEnd = BLOCK;
  disk.capacity = 40 * CHUNK;
  rig.set({ writeWaitMs: 1000 });
  await rig.whileServing(async () => assert.equal(await readAll(rig, file), ENOSPC));
  assert.equal(disk.get(file.ino).behindEnd, BLOCK);
  assert.ok(disk.usedBytes <= disk.capacity / 2, `${disk.usedBytes} bytes are used`);
});
