/**
 * Names that the kernel keeps (fs/fuse/name_leases.ts), over the model of the kernel: one node
 * looks at names all the time while another creates, replaces and removes them.
 */

import assert from "node:assert/strict";
import { sleep } from "../../fs/io/env.ts";
import { SimCluster } from "../helpers/sim_cluster.ts";
import { ANY, History } from "./history.ts";
import { SimHost } from "./host.ts";

const SEEDS = [1, 2, 3, 4, 5, 6];
const ROUNDS = 12;

async function change({ kernel, node }: SimHost, history: History, dir: number): Promise<void> {
  const step = async (act: () => Promise<number>): Promise<void> => {
    const write = history.write(0, "name", ANY);
    write.value = await act();
    history.done(write);
    await sleep(node.reactor, node.random.below(200));
  };
  const replace = async (): Promise<number> => {
    const made = await kernel.create(1, "new");
    await sleep(node.reactor, node.random.below(200));
    await kernel.rename(1, "new", dir, "name");
    kernel.put(made);
    return made.ino;
  };
  for (let round = 0; round < ROUNDS; round++) {
    await step(replace);
    await step(replace);
    await step(() => kernel.unlink(dir, "name").then(() => 0));
  }
}

/** Gives what no order explains. `spoil` takes a guard from the node that looks. */
async function race(seed: number, spoil: (host: SimHost) => void = () => {}): Promise<string[]> {
  const cluster = new SimCluster(seed, { slots: 1, dataBytes: 2 ** 34 }), { world } = cluster;
  const history = new History(() => world.now);
  const [changer, looker] = [cluster.node(0), cluster.node(null, { addr: 0x0a000101 })]
    .map((node) => new SimHost(cluster, node, () => {}, seed % 2 * 20));
  let done = false;
  const look = async (dir: number): Promise<void> => {
    const { kernel, node } = looker;
    while (!done) {
      if (node.random.oneIn(20)) await kernel.list(dir);
      const start = world.now;
      // It stays in use, as a working directory does: the kernel cannot be told to forget it.
      history.read(1, "name", (await kernel.lookup(dir, "name"))?.ino ?? 0, start);
      await sleep(node.reactor, 1 + node.random.below(10));
    }
  };
  Promise.all([changer.start(), looker.start()]).then(async () => {
    spoil(looker);
    const { ino } = await changer.kernel.create(1, "dir", true);
    await looker.kernel.lookup(1, "dir");
    await Promise.race([look(ino), look(ino), change(changer, history, ino)]);
    done = true;
  }).catch((e) => world.failure ??= e);
  await world.until(120_000, () => done, "all changes");
  return history.check();
}

async function isNoticed(spoil: (host: SimHost) => void): Promise<boolean> {
  for (const seed of SEEDS) if ((await race(seed, spoil)).length > 0) return true;
  return false;
}

Deno.test("no kept name outlives another node's change", async () => {
  for (const seed of SEEDS) assert.deepEqual(await race(seed), [], `seed ${seed}`);
});

Deno.test("the model shows stale names where leases are not waited out", async () => {
  assert.ok(await isNoticed(({ fs }) => fs.recallNames = () => null));
});

Deno.test("the model shows stale names where leases are counted from the reply", async () => {
  assert.ok(await isNoticed(({ kernel }) => kernel.names.watch = () => ({ hasTaken: () => true })));
});
