/**
 * Long lives of volumes against the plain model of workload.ts: random operations on names, attributes
 * and data by two mounts, between which log trees are merged, search files combined, mounts unmounted
 * or killed, and the server replaced. Every so often all is compared and the volume checked.
 *
 * SCOUTFS_OPERATIONS is how many operations, in lives of 20,000.
 */

import assert from "node:assert/strict";
import { CMD_COMMIT_LOG_MERGE, CMD_SRCH_COMMIT_COMPACT } from "../../format/wire.ts";
import { checkVolume as fsck, isSound } from "../../fs/check/check.ts";
import { checkVolume } from "../helpers/check_volume.ts";
import { LocalCluster } from "../helpers/local_cluster.ts";
import { LocalFs } from "../helpers/local_fs.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { sampleOr } from "../helpers/long.ts";
import { readAll } from "./read_state.ts";
import { Workload } from "./workload.ts";

const OPERATIONS = Number(Deno.env.get("SCOUTFS_OPERATIONS") ?? sampleOr(2000, 4000));
const LIFE = 20_000;
/** Operations under one server. */
const TERM = 1000;

/** With few cached items, most are read from the trees. */
const mount = (cluster: LocalCluster) =>
  LocalFs.mount(cluster, {
    limits: { itemCacheBytes: 256 << 10 },
    options: { dataPreallocBlocks: 64 },
  });

/** Ends a mount, in order or by its death after a sync. */
async function leave(work: Workload, m: LocalFs): Promise<void> {
  work.release(m);
  if (work.random.oneIn(2)) return await m.unmount();
  await m.sync();
  assert.deepEqual(m.log, []);
  await m.crash();
}

async function compare(work: Workload, m: LocalFs): Promise<void> {
  const { tick, found } = await readAll(m);
  assert.equal(tick, work.states.length - 1);
  for (const [ino, node] of work.states[tick]!) {
    if (node.nlink > 0) assert.deepEqual(found.get(ino), node);
  }
  // Earlier states are of no use here, and keep the contents of files.
  work.states.fill(new Map(), 0, tick);
}

/** One server's time, from `work.mount` and another one to the end of both. Returns the remounts. */
async function term(work: Workload): Promise<number> {
  const { random, mount: { cluster } } = work;
  const mounts = [work.mount, await mount(cluster)];
  let remounts = 0;
  for (let i = 0, at = 0; i < TERM; i++) {
    if (random.oneIn(20)) at = random.below(mounts.length);
    work.mount = mounts[at]!;
    await work.step();
    if (random.oneIn(30)) await work.mount.sync();
    if (random.oneIn(50)) {
      cluster.mergeSoon = true;
      await cluster.timers.advance(random.below(8000));
    }
    if (random.oneIn(200)) {
      await leave(work, work.mount);
      mounts[at] = await mount(cluster);
      remounts++;
    }
  }
  await compare(work, mounts[0]!);
  for (const m of mounts) await leave(work, m);
  return remounts;
}

async function live(seed: number, operations: number): Promise<void> {
  const { meta, data } = await LocalCluster.make({ dataBytes: 256 << 20 });
  const random = new SeededRandom(seed);
  const seen = { operations: 0, merges: 0, compactions: 0, remounts: 0 };
  let work: Workload | null = null;
  for (; seen.operations < operations; seen.operations += TERM) {
    const cluster = (await LocalCluster.open(meta, data, random.u32())).runClock();
    try {
      const m = await mount(cluster);
      work ??= new Workload(m, random);
      work.mount = m;
      work.maxNodes = 50 + random.below(400);
      seen.remounts += await term(work);
    } finally {
      cluster.stop();
    }
    assert.deepEqual(checkVolume(meta, data).problems, []);
    assert.ok(isSound(fsck(meta, data)));
    seen.merges += cluster.requests.filter((c) => c === CMD_COMMIT_LOG_MERGE).length;
    seen.compactions += cluster.requests.filter((c) => c === CMD_SRCH_COMMIT_COMPACT).length;
  }
  assert.ok(Object.values(seen).every((n) => n > 0), JSON.stringify(seen));
  if (OPERATIONS > LIFE) console.log(JSON.stringify(seen));
}

for (let seed = 1, left = OPERATIONS; left > 0; seed++, left -= LIFE) {
  Deno.test(
    `random operations with merges and remounts agree with the model, seed ${seed}`,
    () => live(seed, Math.min(left, LIFE)),
  );
}
