/**
 * A crash after a file's data has reached the device, and before the commit: a version that the archive
 * has a copy of never comes back with other bytes.
 */

import assert from "node:assert/strict";
import { ORIGIN_XATTR, stampXattr } from "../../../format/archive_names.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { bytesOfText } from "../../../format/text.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { getattr } from "../../../fs/ops/attr.ts";
import { write } from "../../../fs/ops/data.ts";
import { create } from "../../../fs/ops/names.ts";
import { punchHole } from "../../../fs/ops/punch.ts";
import { release } from "../../../fs/ops/release.ts";
import { truncate } from "../../../fs/ops/truncate.ts";
import { setXattr } from "../../../fs/ops/xattr.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { readBytes } from "../../helpers/read_bytes.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";

const caller = { ...ROOT_CALLER, umask: 0 };
const SIZE = 10_000, OLD = new Uint8Array(SIZE).fill(1);

const versionOf = (m: LocalFs, ino: number) =>
  m.run((op, fs) => getattr(op, fs, ino).dataVersionBig);

/** A committed file with the contents `OLD` and data_version 1. */
class File {
  constructor(readonly m: LocalFs, readonly ino: number) {}

  static async make(
    attribute: string | null,
    isParanoid = false,
    dataBytes = 2 ** 33,
  ): Promise<File> {
    const sizes = { metaBytes: 2 ** 30, dataBytes };
    const cluster = await LocalCluster.make({ queued: true, ...sizes });
    const paranoid = isParanoid ? { random: new SeededRandom(1), suspendPerMille: 100 } : null;
    const m = await LocalFs.mount(cluster, { paranoid });
    const ino = await m.run((op, fs) => create(op, fs, 1, bytesOfText("f"), 0o100644), caller);
    const file = new File(m, ino);
    await file.put(0, OLD);
    assert.equal(await versionOf(m, ino), 1n);
    if (attribute !== null) await file.set(attribute);
    await m.fs.trans.commit();
    for (const device of [cluster.meta, cluster.data]) device.startRecording();
    return file;
  }

  async set(name: string): Promise<void> {
    const { m, ino } = this;
    await m.run((op, fs) => setXattr(op, fs, ino, bytesOfText(name), bytesOfText("x"), 0), caller);
  }

  async put(offset: number, data = new Uint8Array(100).fill(2), pageWrite = false): Promise<void> {
    const how = { append: false, direct: false, sync: false, killSuidgid: false, pageWrite };
    const written = await write(this.m.fs, { ino: this.ino, offset, data, caller, id: 1, ...how });
    assert.equal(written, data.length);
  }

  async cut(size: number): Promise<void> {
    await truncate(this.m.fs, this.ino, size, caller, 1);
  }

  punch(offset: number, length: number): Promise<void> {
    return punchHole(this.m.fs, { ino: this.ino, offset, length, caller });
  }

  /** Runs `work` while a commit is stopped at the server. */
  async duringCommit(work: () => Promise<void>): Promise<void> {
    const { fs: { trans, deferred }, cluster } = this.m, resume = cluster.serverQueue!.stall();
    const idle = () => new Promise((resolve) => setTimeout(resolve, 0)), commit = trans.commit();
    await idle();
    assert.ok(trans.isFrozen);
    const working = work();
    await idle();
    resume();
    await Promise.all([commit, working]);
    await deferred.applied;
  }

  /** Mounts what a crash leaves once the data has been written. */
  async crashed(): Promise<LocalFs> {
    const { fs, cluster } = this.m;
    await fs.dirtyData.write(() => Promise.resolve());
    const [meta, data] = [cluster.meta, cluster.data]
      .map((device) => device.replayKeeping(device.log.length, () => true));
    return await LocalFs.mount(await LocalCluster.open(meta, data));
  }

  /** Returns the version and whether the bytes are the old ones. */
  async afterCrash(): Promise<[bigint, boolean]> {
    const m = await this.crashed(), { ino } = this;
    const bytes = await readBytes(m.fs, { ino, offset: 0, length: SIZE, caller, id: 2 });
    return [await versionOf(m, ino), bytes.every((byte) => byte === 1)];
  }
}

const OVERWRITES: Record<string, (file: File) => Promise<unknown>> = {
  "a write": (file) => file.put(5),
  "a write after an append": (file) => file.put(SIZE).then(() => file.put(5)),
  "a write after the file has grown": (file) => file.cut(2 * SIZE).then(() => file.put(5)),
  "a hole that begins within a block": (file) => file.punch(5000, 3192),
  "a hole that ends within a block": (file) => file.punch(0, 5000),
  "two write-outs of mapped pages at once": (file) =>
    Promise.all([0, 4096].map((at) => file.put(at, new Uint8Array(4096), true))),
  "a write during a commit": (file) => file.duringCommit(() => file.put(5)),
  "an append and a write during a commit": (file) =>
    file.duringCommit(() => file.put(SIZE).then(() => file.put(5))),
};

for (const [name, overwrite] of Object.entries(OVERWRITES)) {
  Deno.test(`after ${name} and a crash, the copied version is gone`, async () => {
    for (const attribute of [stampXattr(1n), ORIGIN_XATTR]) {
      const file = await File.make(attribute, attribute === ORIGIN_XATTR);
      await overwrite(file);
      const [version, isOld] = await file.afterCrash();
      assert.ok(!isOld, "the new bytes have not reached the device");
      assert.ok(version > 1n, attribute);
    }
  });
}

Deno.test("so is a version that is stamped in the commit under way", async () => {
  const file = await File.make(null);
  await file.put(0, OLD);
  await file.set(stampXattr(2n));
  await file.duringCommit(() => file.put(5));
  assert.deepEqual(await file.afterCrash(), [3n, false]);
});

Deno.test("so is a version whose last block is cut short and then appended to", async () => {
  const file = await File.make(stampXattr(1n));
  await file.cut(5000);
  await file.put(5000);
  assert.equal(await versionOf(await file.crashed(), file.ino), 2n);
});

Deno.test("a truncate that a crash undoes leaves an offline tail its copied version", async () => {
  const file = await File.make(stampXattr(1n)), { m, ino } = file;
  await release(m.fs, { ino, first: 2, last: 2, dataVersion: 1n, caller });
  await m.fs.trans.commit();
  await file.cut(5000);
  assert.equal(await versionOf(await file.crashed(), ino), 1n);
});

Deno.test("an overwrite that finds no space leaves the file its copied version", async () => {
  const file = await File.make(null, false, 2 ** 25), { m, ino } = file;
  await file.cut(100 * SIZE);
  await file.set(stampXattr(2n));
  const other = await m.run((op, fs) => create(op, fs, 1, bytesOfText("g"), 0o100644), caller);
  const fill = async () => {
    for (let at = 0;; at += 4096) await new File(m, other).put(at);
  };
  await assert.rejects(fill, { errno: ENOSPC });
  await assert.rejects(file.put(50 * SIZE), { errno: ENOSPC });
  assert.equal(await versionOf(m, ino), 2n);
});

Deno.test("only the first overwrite of a copied file costs a commit", async () => {
  const commitsOf = async (attribute: string | null, work: (file: File) => Promise<void>) => {
    const file = await File.make(attribute), before = file.m.fs.trans.commits;
    await work(file);
    await file.m.sync();
    return file.m.fs.trans.commits - before - 1;
  };
  const overwrite = async (file: File) => {
    for (const offset of [0, SIZE, 500, 9000]) await file.put(offset);
  };
  assert.equal(await commitsOf(stampXattr(1n), overwrite), 1);
  assert.equal(await commitsOf(null, overwrite), 0);
  assert.equal(await commitsOf(stampXattr(0n), overwrite), 0);
  assert.equal(await commitsOf(stampXattr(1n), (file) => file.put(SIZE)), 0);
  assert.equal(await commitsOf(stampXattr(1n), (file) => file.cut(0).then(() => file.put(0))), 0);
});
