/** When access times are stored, and what that costs other nodes; in simulated time. */

import assert from "node:assert/strict";
import { Inode } from "../../format/items.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { AccessTimes } from "../../fs/fuse/access_times.ts";
import {
  MAX_UNSTORED,
  STORE_AFTER_MS,
  StoredAccessTimes,
} from "../../fs/fuse/stored_access_times.ts";
import { sleep } from "../../fs/io/env.ts";
import { getattr } from "../../fs/ops/attr.ts";
import { SimCluster } from "../helpers/sim_cluster.ts";
import { SimHost } from "./host.ts";

function twoHosts(name: string, body: (a: SimHost, b: SimHost) => Promise<void>): void {
  Deno.test(name, async () => {
    const cluster = new SimCluster(1, { slots: 1, dataBytes: 2 ** 34 }), { world } = cluster;
    const [a, b] = [cluster.node(0), cluster.node(null, { addr: 0x0a000101 })]
      .map((node) => new SimHost(cluster, node, () => {}, 20));
    let done = false;
    Promise.all([a.start(), b.start()]).then(() => body(a, b))
      .then(() => done = true, (e) => world.failure ??= e);
    await world.until(300_000, () => done, name);
  });
}

const atimeOf = ({ fs }: SimHost, ino: number) =>
  fs.runner.run((op) => getattr(op, fs, ino).atime.sec);

async function read({ fs, kernel }: SimHost, ino: number): Promise<void> {
  const times = new AccessTimes(fs, { readOnly: false, options: () => [] }, kernel);
  await fs.runner.run((op) => times.visited(ino, getattr(op, fs, ino), false));
}

twoHosts(
  "of two readers one stores its time, unasked; the other takes no WRITE lock",
  async (a, b) => {
    const { ino } = await a.kernel.create(1, "file"), { clock } = a.fs;
    const made = await atimeOf(b, ino);
    for (const host of [a, b]) {
      await sleep(clock, 5_000);
      await read(host, ino);
    }
    const first = await atimeOf(a, ino), holds = b.fs.trans.holds;
    const modes = () => [a, b].map(({ fs }) => fs.locks.inode(ino).mode);
    assert.ok(made < first && first < await atimeOf(b, ino));
    assert.deepEqual(modes(), [LOCK_READ, LOCK_READ]);
    await sleep(clock, 2 * STORE_AFTER_MS);
    assert.deepEqual(modes(), [LOCK_READ, LOCK_READ]);
    assert.equal(b.fs.trans.holds, holds);
    assert.equal(await atimeOf(b, ino), first);
  },
);

twoHosts("unstored times are bounded, and many begin a round early", async ({ fs }) => {
  const rules = { isReadOnly: () => true, isDue: () => true, onMoved: () => Promise.resolve() };
  const times = new StoredAccessTimes(fs, rules), { holds } = fs.trans;
  const inode = Object.assign(Inode.alloc(), { nlink: 1 });
  for (let ino = 1; ino <= MAX_UNSTORED + 1; ino++) times.note(ino, inode, { sec: 5, nsec: 0 });
  assert.equal(times.timeFor(MAX_UNSTORED, inode)?.sec, 5);
  assert.equal(times.timeFor(MAX_UNSTORED + 1, inode), null);
  await sleep(fs.clock, STORE_AFTER_MS / 2);
  assert.equal(times.timeFor(MAX_UNSTORED, inode), null);
  assert.equal(fs.trans.holds, holds);
});
