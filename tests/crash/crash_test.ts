/**
 * The whole stack crashes everywhere: a mount (or two) with the real server's storage, locks and
 * open maps over devices that record; a crash after any of their writes and flushes keeps any part
 * of what was not flushed, page by page, so that blocks are torn. Then: the volume is sound as it
 * is (transactions-and-logs §24: nothing is ever repaired), the next server takes over, also when
 * it crashes while it does; nothing that was acknowledged is missing; the volume mounts, works, and
 * unmounts clean.
 *
 * Now and then fstrim runs beside the workload; what it discards becomes noise.
 *
 * In four runs of five, requests go through queues that end them in any order.
 *
 * A sample of the points of a few runs is tried. SCOUTFS_CRASH_SEEDS is the number of runs,
 * SCOUTFS_CRASH_POINTS how many points of each, or "all".
 */

import assert from "node:assert/strict";
import { DATA_DEV_START_BLKNO, SM_SIZE } from "../../format/constants.ts";
import { MemDevice } from "../../fs/io/memory_device.ts";
import { makeFilesystem } from "../../fs/volume/mkfs.ts";
import { trim } from "../../fs/ioctl/trim.ts";
import { write } from "../../fs/ops/data.ts";
import { create, rmdir, unlink } from "../../fs/ops/names.ts";
import { statfs } from "../../fs/ops/statfs.ts";
import { checkVolume as fsck, isSound } from "../../fs/check/check.ts";
import { checkVolume } from "../helpers/check_volume.ts";
import { LocalCluster } from "../helpers/local_cluster.ts";
import { LocalFs } from "../helpers/local_fs.ts";
import { isMerged } from "../helpers/merged.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { Timeline } from "../helpers/timeline.ts";
import { sampleOr } from "../helpers/long.ts";
import { type Crashed, forCrashPoints } from "./points.ts";
import { readAll, readFile } from "./read_state.ts";
import { describe, type Node, type State, utf8, Workload } from "./workload.ts";

const META_BYTES = 256 << 20;
/** So much that writes are deferred during commits. */
const DATA_BYTES = 2 ** 31;
/** Data space that runs out, and by how much both devices can grow then. */
const SCARCE_BYTES = 512 << 10, ROOM_BYTES = 4 << 20;

const TRIM_EVERY = 60;

/** What is mounted, and how much there is to write to. */
interface Scenario {
  readonly name: string;
  readonly mounts: number;
  readonly scarce: boolean;
  /**
   * Time passes between the operations: log trees are merged and search files combined all along.
   */
  readonly merging?: boolean;
}
const SCENARIOS: readonly Scenario[] = [
  { name: "one mount", mounts: 1, scarce: false },
  { name: "two mounts", mounts: 2, scarce: false },
  { name: "one mount, little space", mounts: 1, scarce: true },
  { name: "two mounts, little space", mounts: 2, scarce: true },
  { name: "one mount, merging", mounts: 1, scarce: false, merging: true },
  { name: "two mounts, merging", mounts: 2, scarce: false, merging: true },
];

function newVolume(seed: number, scarce: boolean): Timeline {
  const dataBytes = scarce ? SCARCE_BYTES : DATA_BYTES;
  const room = scarce ? ROOM_BYTES : 0;
  const blank = Timeline.blank(META_BYTES + room, dataBytes + room);
  makeFilesystem(blank.meta, blank.data, {
    fsid: 0x5566778811223344n + BigInt(seed),
    uuid: new Uint8Array(16).fill(seed),
    time: { sec: 1_600_000_000, nsec: 0 },
    fmtVers: 2,
    metaBytes: META_BYTES,
    dataBytes,
    slots: [{ nr: 0, addr: 0x7f000001, port: 7 }],
  });
  return Timeline.from(blank.meta, blank.data);
}

/** What a whole run left to be crashed. */
interface Recording {
  readonly volume: Timeline;
  readonly scarce: boolean;
  readonly states: readonly State[];
  /** `started[i]`: the point at which operation i began. */
  readonly started: readonly number[];
  /** At this point, everything up to this state had been acknowledged as durable. */
  readonly acks: readonly { readonly point: number; readonly state: number }[];
}

async function record(seed: number, scenario: Scenario, steps: number): Promise<Recording> {
  const { mounts, scarce } = scenario;
  const random = new SeededRandom(seed);
  const volume = newVolume(seed, scarce), queued = (seed + SCENARIOS.indexOf(scenario)) % 5 !== 0;
  const cluster = (await LocalCluster.open(volume.meta, volume.data, seed, queued)).runClock();
  cluster.ownServer = seed % 2 !== 0;
  const paranoid = seed % 2 === 0 ? { random, suspendPerMille: 30 } : null;
  const options = { dataPreallocBlocks: seed % 3 === 0 ? 64 : 2048 };
  const mount = () => LocalFs.mount(cluster, { paranoid, options });
  const mounted: LocalFs[] = [];
  for (let i = 0; i < mounts; i++) mounted.push(await mount());
  const work = new Workload(mounted[0]!, random, scarce);
  const started = [0];
  const acks: { point: number; state: number }[] = [];
  const acknowledge = (state: number) => void acks.push({ point: volume.length, state });
  const syncs: Promise<void>[] = [], trims: Promise<number>[] = [];
  let trimming = 0;
  // Where space is to run out it does, sooner or later.
  const wanted = (i: number) => i <= steps || (scarce && work.refused === 0 && i <= 5 * steps);
  for (let i = 1; wanted(i); i++) {
    started.push(volume.length);
    const next = random.oneIn(4) ? mounted[random.below(mounts)]! : work.mount;
    // fstrim commits at any moment, and could make the next operation durable before those that
    // another mount has made: a sound state, but none that the model can name.
    if (next !== work.mount && trimming > 0) await work.mount.sync();
    work.mount = next;
    await work.step();
    if (scenario.merging === true && random.oneIn(4)) {
      cluster.mergeSoon = true;
      await cluster.timers.advance(1000 + random.below(8000));
    }
    // Some syncs are waited for, others go on beside the next operations.
    if (random.oneIn(8)) {
      const done = work.mount.sync().then(() => acknowledge(i));
      if (random.oneIn(2)) await done;
      else syncs.push(done);
    }
    if (i % TRIM_EVERY === 0) {
      const { fs } = mounted[random.below(mounts)]!,
        all = { start: 0, length: Infinity, minLength: 0 };
      fs.options.trimMetadata = true;
      trimming++;
      trims.push(trim(fs, all).finally(() => trimming--));
    }
    if (random.oneIn(40)) {
      await Promise.all(trims);
      const at = mounted.indexOf(work.mount);
      work.release(work.mount);
      await work.mount.unmount();
      acknowledge(i);
      work.mount = mounted[at] = await mount();
    }
  }
  await Promise.all(syncs);
  assert.ok((await Promise.all(trims)).some((bytes) => bytes > 0), "nothing was discarded");
  for (const m of mounted) {
    work.release(m);
    await m.unmount();
  }
  acknowledge(work.states.length - 1);
  cluster.stop();
  assert.equal(work.refused > 0, scarce, `${work.refused} operations found no space`);
  return { volume, scarce, states: work.states, started, acks };
}

/** The next server: takes over what it finds. Crashes itself first, sometimes, and is repeated. */
async function recover(
  meta: MemDevice,
  data: MemDevice,
  random: SeededRandom,
): Promise<LocalCluster> {
  for (let again = random.below(3); again > 0; again--) {
    const volume = Timeline.from(meta, data);
    const cluster = (await LocalCluster.open(volume.meta, volume.data, random.u32())).runClock();
    const m = await LocalFs.mount(cluster);
    await m.fs.orphans.scan();
    await m.sync();
    m.fs.abort();
    cluster.stop();
    ({ meta, data } = volume.crash(random.below(volume.length + 1), () => random.oneIn(2)));
    assert.deepEqual(checkVolume(meta, data).problems, [], "after a crash of the recovery");
  }
  return (await LocalCluster.open(meta, data, random.u32())).runClock();
}

/** Compares what was found with the states it may be: `tick` or already some of the next one. */
function judge(found: State, tick: number, states: readonly State[], upper: number): void {
  const candidates = [tick, tick + 1].filter((i) =>
    i < states.length && i <= Math.max(upper, tick)
  );
  const seen = describe(found);
  const matching = candidates.some((i) => describe(states[i]!).join("\n") === seen.join("\n"));
  if (!matching) assert.deepEqual(seen, describe(states[tick]!));
  for (const node of found.values()) {
    if (node.kind === "file") judgeFile(node, tick, states, upper);
  }
}

function judgeFile(
  node: Node,
  tick: number,
  states: readonly State[],
  upper: number,
): void {
  const versions: Uint8Array[] = [];
  for (let i = tick; i <= Math.min(Math.max(upper, tick + 1), states.length - 1); i++) {
    const bytes = states[i]!.get(node.ino)?.bytes;
    if (bytes !== undefined && versions.at(-1) !== bytes) versions.push(bytes);
  }
  const what = `inode ${node.ino} of state ${tick}`;
  const sizes = [tick, tick + 1].flatMap((i) => states[i]?.get(node.ino)?.bytes.length ?? []);
  const size = node.bytes.length;
  assert.ok(
    size >= Math.min(...sizes) && size <= Math.max(...sizes),
    `${what}: size ${size}, not in ${sizes}`,
  );
  for (let at = 0; at < size; at += SM_SIZE) {
    const page = node.bytes.subarray(at, at + SM_SIZE);
    assert.ok(
      versions.some((v) => beginsLike(v, at, page)),
      `${what}: block ${at / SM_SIZE} holds what it never held (of ${versions.length} versions)`,
    );
  }
}

/** Is `page` what the file `v` has at `at`, zeros behind its end? */
function beginsLike(v: Uint8Array, at: number, page: Uint8Array): boolean {
  for (let i = 0; i < page.length; i++) if (page[i] !== (v[at + i] ?? 0)) return false;
  return true;
}

/** Everything is removed, and all data space is free again. */
async function removeAll(m: LocalFs, found: State): Promise<void> {
  const empty = async (dir: number): Promise<void> => {
    for (const [name, ino] of found.get(dir)!.entries) {
      const isDir = found.get(ino)!.kind === "dir";
      if (isDir) await empty(ino);
      await m.run((op, fs) => (isDir ? rmdir : unlink)(op, fs, dir, utf8(name)));
    }
  };
  await empty(1);
  await m.fs.orphans.scan();
  await m.fs.orphans.drain();
  const { bavail } = await statfs(m.fs);
  assert.equal(bavail, m.cluster.superBlock().totalDataBlocks - DATA_DEV_START_BLKNO);
}

/** The volume is used again and left clean. */
async function useAndLeave(m: LocalFs, meta: MemDevice, data: MemDevice): Promise<void> {
  await m.fs.orphans.scan();
  const name = utf8("after-the-crash");
  const ino = await m.run((op, fs) => create(op, fs, 1, name, 0o100644));
  const caller = { uid: 0, gid: 0, pid: 0, umask: 0 };
  const payload = utf8("it works".repeat(2000));
  await write(m.fs, {
    ino,
    offset: 0,
    data: payload,
    append: false,
    direct: false,
    sync: true,
    killSuidgid: false,
    pageWrite: false,
    caller,
    id: 1,
  });
  assert.deepEqual(await readFile(m, ino, payload.length), payload);
  m.fs.refs.forget(ino, 1);
  await m.run((op, fs) => unlink(op, fs, 1, name));
  await m.unmount();
  const left = checkVolume(meta, data, { clean: true });
  assert.deepEqual(left.problems, [], "after use and unmount");
  assert.deepEqual(left.orphans, [], "orphans are deleted");
}

/** What was being merged or combined is finished by whoever comes next. */
async function mergeToEnd(cluster: LocalCluster): Promise<void> {
  await cluster.timers.advance(40_000);
  assert.ok(isMerged(cluster.meta));
}

async function checkCrashed(run: Recording, crashed: Crashed): Promise<void> {
  const { point, random } = crashed;
  assert.deepEqual(checkVolume(crashed.meta, crashed.data).problems, [], "as the crash left it");
  const judged = fsck(crashed.meta, crashed.data);
  assert.ok(isSound(judged), judged.problems.map((p) => p.message).join("; "));
  const cluster = await recover(crashed.meta, crashed.data, random);
  const taken = checkVolume(cluster.meta, cluster.data, { clean: true });
  assert.deepEqual(taken.problems, [], "after recovery");
  const m = await LocalFs.mount(cluster);
  if (random.oneIn(2)) await mergeToEnd(cluster);
  const { tick, found } = await readAll(m);
  const lower = Math.max(0, ...run.acks.filter((a) => a.point <= point).map((a) => a.state));
  const upper = run.started.findLastIndex((at) => at <= point);
  assert.ok(tick >= lower, `state ${lower} was acknowledged, only ${tick} is there`);
  assert.ok(tick <= upper, `state ${tick} is there, but only ${upper} had begun`);
  judge(found, tick, run.states, upper);
  if (run.scarce) await removeAll(m, found);
  await useAndLeave(m, cluster.meta, cluster.data);
  cluster.stop();
}

const SEEDS = Number(Deno.env.get("SCOUTFS_CRASH_SEEDS") ?? sampleOr(1, 2));

for (const scenario of SCENARIOS) {
  for (let seed = 1; seed <= SEEDS; seed++) {
    Deno.test(`crashes anywhere lose nothing acknowledged: ${scenario.name}, seed ${seed}`, async () => {
      const run = await record(seed, scenario, 150);
      const sample = { few: sampleOr(16, 40), seed: seed * 1000 };
      await forCrashPoints(run.volume, sample, (crashed) => checkCrashed(run, crashed));
    });
  }
}
