/** A power cut after every write and flush of a loop of fsync, one of whose requests is late. */

import assert from "node:assert/strict";
import { CMD_ALLOC_INODES } from "../../format/wire.ts";
import { ROOT_CALLER } from "../../fs/engine/caller.ts";
import { write } from "../../fs/ops/data.ts";
import { create } from "../../fs/ops/names.ts";
import { LocalCluster } from "../helpers/local_cluster.ts";
import { LocalFs } from "../helpers/local_fs.ts";
import { readBytes } from "../helpers/read_bytes.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { Timeline } from "../helpers/timeline.ts";

const RECORD = 3000, RECORDS = 10;
const caller = { ...ROOT_CALLER, umask: 0 };
const FLAGS = { append: true, direct: false, sync: true, killSuidgid: false, pageWrite: false };

/** Stalls the request of a commit that is to end last of all. */
const LATE = {
  "the write of data": (m: LocalFs) => m.queues.dataQueue!.stall(["write"]),
  "the flush of data": (m: LocalFs) => m.queues.dataQueue!.stall(["flush"]),
  "the mount's metadata": (m: LocalFs) => m.queues.metaQueue!.stall(["write"]),
};

for (const [late, stall] of Object.entries(LATE)) {
  Deno.test(`a loop of fsync leaves whole records, and all acknowledged: ${late} is late`, () =>
    crashEverywhere(stall));
}

async function crashEverywhere(stall: (m: LocalFs) => () => void): Promise<void> {
  const blank = await LocalCluster.make({ dataBytes: 64 << 20 });
  blank.stop();
  const volume = Timeline.from(blank.meta, blank.data);
  const cluster = await LocalCluster.open(volume.meta, volume.data, 1, true);
  const m = await LocalFs.mount(cluster);
  const ino = await m.run((op, fs) => create(op, fs, 1, Uint8Array.of(102), 0o100644), caller);
  await m.fs.trans.commit();
  const first = volume.length, acknowledged: number[] = [];
  for (let i = 1; i <= RECORDS; i++) {
    const resume = stall(m), data = new Uint8Array(RECORD).fill(i);
    const written = write(m.fs, { ino, offset: 0, data, caller, id: 1, ...FLAGS });
    await new Promise((resolve) => setTimeout(resolve, 0));
    // Every third is so late that changes go on, and the server makes another commit.
    await cluster.timers.advance(i % 3 === 0 ? 1000 : 1);
    if (i % 3 === 0) await m.link.request(CMD_ALLOC_INODES, Uint8Array.of(1, 0, 0, 0, 0, 0, 0, 0));
    resume();
    await written;
    acknowledged.push(volume.length);
  }
  const random = new SeededRandom(1);
  for (let point = first; point <= volume.length; point++) {
    const { meta, data } = volume.crash(point, () => random.oneIn(3));
    const after = await LocalFs.mount(await LocalCluster.open(meta, data));
    const found = await readBytes(after.fs, { ino, offset: 0, length: 1 << 20, caller, id: 1 });
    const least = acknowledged.filter((at) => at <= point).length * RECORD;
    assert.ok(found.length === least || found.length === least + RECORD, `size at ${point}`);
    assert.ok(found.every((byte, at) => byte === Math.floor(at / RECORD) + 1), `data at ${point}`);
  }
}
