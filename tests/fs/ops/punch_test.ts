/** Punching holes. Random punches, with crashes: data_test.ts and tests/crash/workload.ts. */

import assert from "node:assert/strict";
import { EINTR } from "../../../format/errno.ts";
import { WAIT_WRITE } from "../../../fs/engine/data_waiters.ts";
import { FALLOC_FL_KEEP_SIZE, fallocate } from "../../../fs/ops/fallocate.ts";
import { punchHole } from "../../../fs/ops/punch.ts";
import { ArchiveBench, BLOCK } from "../../helpers/archive_bench.ts";
import { root } from "../../helpers/ioctl_bench.ts";
import { assertSound } from "../../helpers/local_fs.ts";
import { until } from "../../helpers/volume.ts";

const punch = (a: ArchiveBench, ino: number, offset: number, length: number) =>
  punchHole(a.m.fs, { ino, offset, length, caller: root, id: 7 });

async function fileOf(a: ArchiveBench, name: string, data: Uint8Array): Promise<number> {
  const ino = await a.file(name);
  await a.write(ino, data);
  await a.trim(ino);
  await a.m.sync();
  return ino;
}

Deno.test("a punch frees whole blocks, zeroes the rest, and is a change of contents", async () => {
  const a = await ArchiveBench.make(), size = 8 * BLOCK - 100;
  const cases: [offset: number, length: number, extents: string][] = [
    [BLOCK, 2 * BLOCK, "0 3-7"],
    [BLOCK + 1, 3 * BLOCK, "0-1 4-7"],
    [BLOCK - 1, 2, "0-7"],
    [10, 20, "0-7"],
    [BLOCK, 20, "0-7"],
    [7 * BLOCK, BLOCK - 101, "0-7"],
    [7 * BLOCK, BLOCK - 100, "0-6"],
    [7 * BLOCK + 1, 9 * BLOCK, "0-7"],
    [1, Number.MAX_SAFE_INTEGER, "0"],
  ];
  for (const [offset, length, extents] of cases) {
    const data = ArchiveBench.pattern(8).subarray(0, size), what = `${offset}+${length}`;
    const ino = await fileOf(a, what, data), before = await a.inode(ino);
    await punch(a, ino, offset, length);
    const after = await a.inode(ino);
    assert.deepEqual(await a.read(ino, 0, 9 * BLOCK), data.fill(0, offset, offset + length), what);
    assert.equal(await a.extents(ino), extents, what);
    assert.deepEqual([after.size, after.dataVersionBig], [size, before.dataVersionBig + 1n]);
    assert.ok(after.dataSeq > before.dataSeq);
  }
  await a.m.sync();
  assertSound(a.m.cluster);
});

Deno.test("a punch of many extents gives all their blocks back", async () => {
  const a = await ArchiveBench.make(), data = ArchiveBench.pattern(200);
  const ino = await fileOf(a, "f", data), free = await a.freeDataBlocks();
  for (let block = 1; block < 199; block += 2) await punch(a, ino, block * BLOCK, BLOCK);
  await punch(a, ino, 5, 199 * BLOCK);
  assert.equal(await a.extents(ino), "0 199");
  assert.deepEqual(await a.read(ino, 0, data.length), data.fill(0, 5, 199 * BLOCK + 5));
  await a.m.sync();
  assert.equal(await a.freeDataBlocks(), free + 198);
  assertSound(a.m.cluster);
});

Deno.test("a punch waits until the whole file is online, unless it is behind the end", async () => {
  const a = await ArchiveBench.make(), { fs } = a.m, data = ArchiveBench.pattern(4);
  const ino = await fileOf(a, "f", data), version = await a.version(ino);
  const mode = FALLOC_FL_KEEP_SIZE;
  await fallocate(fs, { ino, mode, offset: 6 * BLOCK, length: 2 * BLOCK, caller: root });
  await a.release(ino, 3 * BLOCK, BLOCK, version);
  await punch(a, ino, 4 * BLOCK, 3 * BLOCK);
  assert.deepEqual([await a.extents(ino), await a.version(ino)], ["0-2 3o 7u", version]);

  const waits = () => until(() => fs.waiters.size > 0, "the waiter");
  const interrupted = punch(a, ino, 3 * BLOCK, BLOCK);
  await waits();
  fs.waiters.interrupt(7);
  await assert.rejects(interrupted, { errno: EINTR });
  const punched = punch(a, ino, 0, BLOCK);
  await waits();
  assert.deepEqual(fs.waiters.list(0, 0, 9).map((w) => [w.iblock, w.op]), [[3, WAIT_WRITE]]);
  assert.deepEqual([await a.extents(ino), await a.version(ino)], ["0-2 3o 7u", version]);
  await a.stage(ino, 3 * BLOCK, data.subarray(3 * BLOCK), version);
  await punched;
  assert.deepEqual(await a.read(ino, 0, data.length), data.fill(0, 0, BLOCK));
  assert.equal(await a.version(ino), version + 1n);
  await a.m.sync();
  assertSound(a.m.cluster);
});
