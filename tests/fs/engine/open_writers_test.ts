/** Files that are open for writing on some mount: who finds them, and which releases spare them. */

import assert from "node:assert/strict";
import { EBUSY } from "../../../format/errno.ts";
import { CMD_OPEN_INO_MAP } from "../../../format/wire.ts";
import { mapOfGroup } from "../../../format/writer_maps.ts";
import { findOpenForWriting } from "../../../fs/live/open_for_writing.ts";
import { getattr } from "../../../fs/ops/attr.ts";
import { MAX_BLOCK } from "../../../fs/ops/extents.ts";
import { FALLOC_FL_KEEP_SIZE, fallocate } from "../../../fs/ops/fallocate.ts";
import { freeBehindEnd, release } from "../../../fs/ops/release.ts";
import { ArchiveBench, BLOCK } from "../../helpers/archive_bench.ts";
import { root } from "../../helpers/ioctl_bench.ts";
import { LocalFs } from "../../helpers/local_fs.ts";

const SPARING = { caller: root, sparesWriters: true };

async function twoMounts(count: number) {
  const a = await ArchiveBench.make(), { cluster, fs } = a.m, inos: number[] = [];
  const other = await LocalFs.mount(cluster.runClock());
  for (let i = 0; i < count; i++) {
    await a.write(inos[i] = await a.file(`f${i}`), ArchiveBench.pattern(1));
  }
  return {
    ...{ a, other, inos },
    async spare(ino: number) {
      const dataVersion = await a.version(ino);
      await release(fs, { ino, first: 0, last: MAX_BLOCK, dataVersion, ...SPARING });
    },
    questions: () => cluster.requests.filter((cmd) => cmd === CMD_OPEN_INO_MAP).length,
    [Symbol.dispose]: () => cluster.stop(),
  };
}

const open = (mount: LocalFs, ino: number) =>
  mount.run((op, fs) => {
    getattr(op, fs, ino);
    op.apply();
    fs.writers.opened(ino);
  });

Deno.test("a file keeps its blocks and its reservation until the last close on any mount", async () => {
  using t = await twoMounts(2);
  for (const [i, mount] of [t.a.m, t.other].entries()) {
    const ino = t.inos[i], { fs } = t.a.m, range = { offset: 0, length: 9 * BLOCK };
    await fallocate(fs, { ino, ...range, mode: FALLOC_FL_KEEP_SIZE, caller: root });
    const before = await t.a.extents(ino);
    await open(mount, ino);
    await open(mount, ino);
    mount.fs.writers.closed(ino);
    await assert.rejects(t.spare(ino), { errno: EBUSY });
    await assert.rejects(freeBehindEnd(fs, { ino, ...SPARING }), { errno: EBUSY });
    assert.equal(await t.a.extents(ino), before);
    mount.fs.writers.closed(ino);
    await t.spare(ino);
    assert.equal(await t.a.extents(ino), "0o");
  }
});

Deno.test("many releases cost one question, and an open after its answer is seen", async () => {
  using t = await twoMounts(50);
  const [late, ...others] = t.inos;
  for (const ino of others) await t.spare(ino);
  await open(t.other, late);
  assert.equal(t.questions(), 1);
  await assert.rejects(t.spare(late), { errno: EBUSY });
});

Deno.test("RELEASE spares no writer, and a reclaimed mount has none", async () => {
  using t = await twoMounts(2);
  const [plain, orphaned] = t.inos;
  for (const ino of t.inos) await open(t.other, ino);
  await t.a.release(plain, 0, BLOCK, await t.a.version(plain));
  await assert.rejects(t.spare(orphaned), { errno: EBUSY });
  await t.other.crash();
  await t.spare(orphaned);
  for (const ino of t.inos) assert.equal(await t.a.extents(ino), "0o");
});

Deno.test("the search finds any inode number, and reads no map of a range without writers", async () => {
  using t = await twoMounts(0);
  const inos = [2, 1023, 1024, 2 ** 20, 2 ** 40 + 5, 2 ** 53 - 1], { writers } = t.a.m.fs;
  inos.forEach((ino, i) => (i % 2 ? writers : t.other.fs.writers).opened(ino));
  const bitsOf = async (group: number) => (await writers.ofAllMounts(mapOfGroup(group)!)).bits;
  const find = (among?: number[]) =>
    findOpenForWriting((groups) => Promise.all(groups.map(bitsOf)), among);
  const scattered = Array.from({ length: 1000 }, (_, i) => (i + 2) * 2 ** 20);
  assert.deepEqual([await find(scattered), await find([])], [new Set(), new Set()]);
  assert.equal(t.questions(), 1);
  assert.deepEqual(await find(), new Set(inos));
  assert.deepEqual(await find([3, 1024, 2 ** 40 + 5]), new Set([1024, 2 ** 40 + 5]));
});
