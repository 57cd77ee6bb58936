/** fallocate of a file whose data is offline. */

import assert from "node:assert/strict";
import { WAIT_CHANGE_SIZE } from "../../../fs/engine/data_waiters.ts";
import { FALLOC_FL_KEEP_SIZE, fallocate } from "../../../fs/ops/fallocate.ts";
import { ArchiveBench, BLOCK } from "../../helpers/archive_bench.ts";
import { root } from "../../helpers/ioctl_bench.ts";
import { assertSound } from "../../helpers/local_fs.ts";
import { until } from "../../helpers/volume.ts";

Deno.test("only a fallocate that grows a file waits for its data, and is a change of it", async () => {
  const a = await ArchiveBench.make(), { fs } = a.m;
  const ino = await a.file("f"), data = ArchiveBench.pattern(3);
  const allocate = (mode: number, block: number) =>
    fallocate(fs, { ino, mode, offset: block * BLOCK, length: 1, caller: root, id: 7 });
  await a.write(ino, data);
  const { dataVersionBig: version, dataSeq } = await a.inode(ino);
  await a.release(ino, BLOCK, BLOCK, version);
  await a.m.sync();
  await allocate(0, 1);
  await allocate(FALLOC_FL_KEEP_SIZE, 9);
  const growing = allocate(0, 20);
  await until(() => fs.waiters.list(0, 0, 9).length > 0, "the waiter");
  assert.deepEqual(fs.waiters.list(0, 0, 9).map((w) => [w.iblock, w.op]), [[1, WAIT_CHANGE_SIZE]]);
  assert.equal((await a.inode(ino)).dataSeq, dataSeq);
  await a.stage(ino, BLOCK, data.subarray(BLOCK, 2 * BLOCK), version);
  await growing;
  const grown = await a.inode(ino);
  assert.deepEqual([grown.size, grown.dataVersionBig], [20 * BLOCK + 1, version + 1n]);
  assert.ok(grown.dataSeq > dataSeq);
  assert.deepEqual(await a.read(ino, 0, data.length), data);
  await a.m.sync();
  assertSound(a.m.cluster);
});
