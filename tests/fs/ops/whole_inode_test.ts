/** A file that is made with its data has both or neither: after a power cut, and where space is short. */

import assert from "node:assert/strict";
import { HOME_NAME, STATE_NAME } from "../../../format/archive_names.ts";
import { FORECAST_XATTR } from "../../../format/archive_space.ts";
import { E2BIG, ENOSPC } from "../../../format/errno.ts";
import { bytesOfText as b } from "../../../format/text.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { write } from "../../../fs/ops/data.ts";
import { create, unlink } from "../../../fs/ops/names.ts";
import { changeXattrQuietly } from "../../../fs/ops/xattr.ts";
import { forCrashPoints } from "../../crash/points.ts";
import { checkVolume } from "../../helpers/check_volume.ts";
import { LocalCluster, settle } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";
import { Timeline } from "../../helpers/timeline.ts";
import { contentsOf, makeFile } from "../../helpers/whole_files.ts";

const MIB = 1 << 20;
const pattern = (size: number) => new Uint8Array(size).map((_, at) => 1 + (size + at) % 251);

/** Lets virtual time pass until `work` has ended. */
async function inTime<T>({ cluster }: LocalFs, work: Promise<T>): Promise<T> {
  let isOver = false;
  void Promise.allSettled([work]).then(() => isOver = true);
  for (await settle(); !isOver; await settle()) await cluster.timers.advance(100);
  return await work;
}

Deno.test("a power cut after any write of a run leaves no name without its data", async () => {
  const blank = await LocalCluster.make({ dataBytes: 64 * MIB });
  blank.stop();
  const volume = Timeline.from(blank.meta, blank.data);
  const paranoid = { random: new SeededRandom(1), suspendPerMille: 30 };
  const m = await LocalFs.mount(await LocalCluster.open(volume.meta, volume.data), { paranoid });
  const from = volume.length, files = [1, 4096, 70_000, 9000].map(pattern), syncedAt: number[] = [];
  for (const [i, data] of files.entries()) {
    await makeFile(m, `${i}`, data);
    if (i % 2 === 1) await m.sync().then(() => syncedAt.push(volume.length, volume.length));
  }
  await forCrashPoints(volume, { few: Infinity, from }, async ({ meta, data, point }) => {
    assert.deepEqual(checkVolume(meta, data).problems, []);
    const after = await LocalFs.mount(await LocalCluster.open(meta, data));
    for (const [i, wanted] of files.entries()) {
      const found = await contentsOf(after, `${i}`);
      if (found !== null || point >= syncedAt[i]) assert.deepEqual(found, wanted);
    }
  });
});

Deno.test("a run needs no commit, a full device leaves no name, and scattered blocks serve", async () => {
  const cluster = await LocalCluster.make({ dataBytes: 16 * MIB }),
    m = await LocalFs.mount(cluster);
  const small = pattern(100), large = pattern(MIB - 1), { seq } = m.fs.trans;
  for (let i = 0; i < 512; i++) await makeFile(m, `${i}`, small);
  assert.equal(m.fs.trans.seq, seq);
  let count = 0;
  await assert.rejects(async () => {
    for (; count < 16; count++) await inTime(m, makeFile(m, `large${count}`, large));
  }, { errno: ENOSPC });
  assert.deepEqual([count, await contentsOf(m, `large${count}`)], [13, null]);
  for (let i = 0; i < 512; i += 2) await m.run((op, fs) => unlink(op, fs, 1, b(`${i}`)));
  await m.fs.orphans.drain();
  await m.sync();
  // The largest free extent has 192 blocks, and all others have one.
  const scattered = pattern(196 * 4096 - 1), rest = pattern(200 * 4096);
  await inTime(m, makeFile(m, "scattered", scattered));
  // One operation cannot take so many extents. A write, which an import then turns to, takes several.
  await assert.rejects(inTime(m, makeFile(m, "rest", rest)), { errno: E2BIG });
  const ino = await m.run((op, fs) => create(op, fs, 1, b("rest"), 0o100644));
  const how = { append: false, direct: false, sync: true, killSuidgid: false, pageWrite: false };
  await write(m.fs, { ino, offset: 0, data: rest, caller: ROOT_CALLER, id: 1, ...how });
  for (const [name, data] of Object.entries({ scattered, rest, 1: small })) {
    assert.deepEqual(await contentsOf(m, name), data);
  }
  await m.unmount();
  assert.deepEqual(checkVolume(cluster.meta, cluster.data, { clean: true }).problems, []);
});

Deno.test("a file waits for its turn without a name, and leaves the reserve of staging alone", async () => {
  const cluster = await LocalCluster.make({ dataBytes: 16 * MIB }),
    m = await LocalFs.mount(cluster);
  const home = await m.run((op, fs) => create(op, fs, 1, b(HOME_NAME), 0o40700));
  const state = await m.run((op, fs) => create(op, fs, home, b(STATE_NAME), 0o100600));
  const forecast = (reserve: number, beat: number) => {
    const usual = { slowBelow: MIB, leaseMs: 60_000, isComing: true, refusals: 0, stalledMs: 0 };
    const value = b(JSON.stringify({ ...usual, reserve, beat }));
    return m.run((op, fs) => changeXattrQuietly(op, fs, state, b(FORECAST_XATTR), value));
  };
  await forecast(16 * MIB, 1);
  await m.fs.throttle.look();
  const data = pattern(5000), made = makeFile(m, "f", data);
  await cluster.timers.advance(1000);
  assert.deepEqual([m.fs.throttle.waiting, await contentsOf(m, "f")], [1, null]);
  await forecast(MIB, 2);
  await inTime(m, made);
  assert.deepEqual(await contentsOf(m, "f"), data);
});
