/**
 * Any call of a device may fail, once or for a while: reads, writes that are cut short, flushes, of
 * the mount and of the server. Whatever was asked for then ends, in an error or in success; when the
 * device works again so does the mount; and what it leaves is a valid volume.
 *
 * A sample of the calls of a few runs is tried; SCOUTFS_IO_ERRORS is how many are drawn.
 */

import assert from "node:assert/strict";
import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Fault, MemDevice } from "../../fs/io/memory_device.ts";
import { trim } from "../../fs/ioctl/trim.ts";
import { checkVolume } from "../helpers/check_volume.ts";
import { LocalCluster } from "../helpers/local_cluster.ts";
import { LocalFs } from "../helpers/local_fs.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { sampleOr } from "../helpers/long.ts";
import { Workload } from "./workload.ts";

const TRIALS = Number(Deno.env.get("SCOUTFS_IO_ERRORS") ?? sampleOr(15, 60));
const STEPS = 60;
/** Virtual time within which everything ends, far beyond every wait of the mount and the server. */
const PATIENCE_MS = 300_000;
const BROKEN_MS = 7_000;

/** `work`'s result, or the FsError that it ended in, while the clock goes on. */
async function ended<T>(cluster: LocalCluster, work: Promise<T>): Promise<T | FsError> {
  let over = false;
  const end = () => void (over = true);
  work.then(end, end);
  for (let i = 0; i < 200 && !over; i++) await null;
  for (let ms = 0; !over; ms += 100) {
    assert.ok(ms < PATIENCE_MS, "an operation never ends");
    await cluster.timers.advance(100);
  }
  return await work.catch((e: unknown) => {
    if (!(e instanceof FsError)) throw e;
    return e;
  });
}

const calls = (dev: MemDevice, op: Fault["op"]): number =>
  op === "read" ? dev.reads : op === "write" ? dev.writes : dev.flushes;

/**
 * Runs a workload, with `merging` also log merges and compactions of search files; `breakDevices` is
 * called when the mount is there. Returns what failed.
 */
async function run(
  seed: number,
  merging: boolean,
  breakDevices: (cluster: LocalCluster) => void,
): Promise<{ cluster: LocalCluster; errors: FsError[] }> {
  const cluster = await LocalCluster.make({ dataBytes: 2 ** 31, seed, queued: seed > 1 });
  // So that much has to be read again.
  const limits = { blockCacheBytes: 1 << 20 };
  const m = await LocalFs.mount(cluster, { limits });
  const syncEvery = seed === 5 ? 1 : 8;
  const work = new Workload(m, new SeededRandom(seed));
  breakDevices(cluster);
  const errors: FsError[] = [];
  for (let i = 0; i < STEPS; i++) {
    const failed = await ended(cluster, work.step());
    if (failed instanceof FsError) errors.push(failed);
    if (merging && i % 4 === 0) {
      cluster.mergeSoon = true;
      await cluster.timers.advance(3000);
    }
    if (i === STEPS >> 2) {
      m.fs.options.trimMetadata = true;
      const failed = await ended(cluster, trim(m.fs, { start: 0, length: Infinity, minLength: 0 }));
      if (failed instanceof FsError) errors.push(failed);
    }
    if (i % syncEvery === 0) {
      assert.ok(!(await ended(cluster, m.sync()) instanceof FsError), "a sync");
    }
  }
  cluster.meta.clearFaults();
  cluster.data.clearFaults();
  work.release(m);
  assert.ok(!(await ended(cluster, m.unmount()) instanceof FsError), "the unmount");
  return { cluster, errors };
}

Deno.test("a failing call of a device ends in an error or success, and in a valid volume", async () => {
  const random = new SeededRandom(5);
  const tried = new Set<string>();
  let struck = 0;
  for (let trial = 0; trial < TRIALS; trial++) {
    const seed = 1 + trial % 5;
    const on = random.oneIn(3) ? "data" as const : "meta" as const;
    const op = (["read", "write", "flush"] as const)[random.below(3)]!;
    const kind = op !== "flush" && random.oneIn(3) ? "short" as const : "fail" as const;
    const nth = random.below(op === "flush" ? 20 : 60), sticky = random.oneIn(3);
    const what = `trial ${trial}: ${op} ${nth} of ${on}, ${kind}${sticky ? ", for a while" : ""}`;
    const all = [trial % 10, on, op, kind, nth, sticky].join();
    if (tried.has(all)) continue;
    tried.add(all);
    try {
      let before = 0;
      const { cluster, errors } = await run(seed, trial % 2 === 1, (c) => {
        before = calls(c[on], op);
        c[on].inject({ op, kind, nth, sticky });
        if (sticky) c.timers.setTimer(BROKEN_MS, () => c[on].clearFaults());
      });
      if (calls(cluster[on], op) > before + nth) struck++;
      for (const e of errors) assert.equal(e.errno, EIO, e.message);
      assert.deepEqual(checkVolume(cluster.meta, cluster.data, { clean: true }).problems, []);
    } catch (e) {
      throw new Error(what, { cause: e });
    }
  }
  assert.ok(struck > tried.size / 2, `only ${struck} of ${tried.size} faults were met`);
});

Deno.test("a commit is repeated after its log tree was merged away", async () => {
  const fault = { op: "flush", kind: "fail", nth: 11, sticky: false } as const;
  const { cluster } = await run(4, true, (c) => c.meta.inject(fault));
  assert.deepEqual(checkVolume(cluster.meta, cluster.data, { clean: true }).problems, []);
});
