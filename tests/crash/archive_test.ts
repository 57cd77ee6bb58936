/**
 * An archive agent at work, and a crash after any write or flush, keeping any part of what was not
 * flushed: the volume is sound as it is, and every block of every file has its data, or is offline,
 * or is a hole that the agent punched. Never zeros in place of data; and nothing is offline that was
 * acknowledged to be back, nor the other way.
 *
 * SCOUTFS_CRASH_SEEDS is the number of runs, SCOUTFS_CRASH_POINTS how many points of each, or "all".
 */

import assert from "node:assert/strict";
import { readBytes } from "../helpers/read_bytes.ts";
import { checkVolume as fsck, isSound } from "../../fs/check/check.ts";
import { ROOT_CALLER } from "../../fs/engine/caller.ts";
import { write } from "../../fs/ops/data.ts";
import { create } from "../../fs/ops/names.ts";
import { moveBlocks } from "../../fs/ops/move.ts";
import { punchOffline, release } from "../../fs/ops/release.ts";
import { fiemap } from "../../fs/ops/seek.ts";
import { stage } from "../../fs/ops/stage.ts";
import { truncate } from "../../fs/ops/truncate.ts";
import { getattr } from "../../fs/ops/attr.ts";
import { makeFilesystem } from "../../fs/volume/mkfs.ts";
import { checkVolume } from "../helpers/check_volume.ts";
import { LocalCluster } from "../helpers/local_cluster.ts";
import { LocalFs } from "../helpers/local_fs.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { Timeline } from "../helpers/timeline.ts";

const BLOCK = 4096;
const BLOCKS = 24;
const FILES = 4;
const META_BYTES = 256 << 20, DATA_BYTES = 64 << 20;
const caller = { ...ROOT_CALLER, umask: 0 };
const OFFLINE = 2;

/** Every byte of a file's block: never 0. */
const mark = (file: number, block: number): number => 1 + file * 60 + block;

function contents(file: number, first: number, count: number): Uint8Array {
  const bytes = new Uint8Array(count * BLOCK);
  for (let i = 0; i < count; i++) bytes.fill(mark(file, first + i), i * BLOCK, (i + 1) * BLOCK);
  return bytes;
}

/** What a block of a file may be after a crash, as the steps since the last sync have it. */
type Kind = "here" | "offline" | "hole";

interface Recording {
  readonly volume: Timeline;
  readonly inos: readonly number[];
  /** From a point on: what each block of each file may be. */
  readonly allowed: { point: number; kinds: Set<Kind>[][] }[];
}

class Agent {
  readonly now: Kind[][] = Array.from({ length: FILES }, () => Array(BLOCKS).fill("here"));
  readonly inos: number[] = [];
  readonly versions: bigint[] = [];
  constructor(readonly m: LocalFs, readonly random: SeededRandom) {}

  async file(name: string, data: Uint8Array): Promise<number> {
    const { fs } = this.m;
    const ino = await this.m.run((op, fs) =>
      create(op, fs, 1, new TextEncoder().encode(name), 0o100644)
    );
    const how = { append: false, direct: false, sync: false, killSuidgid: false, pageWrite: false };
    await write(fs, { ino, offset: 0, data, ...how, caller, id: 1 });
    // Preallocation behind the end would be in the way of moves.
    await truncate(fs, ino, data.length, caller, 1);
    return ino;
  }

  async begin(): Promise<void> {
    for (let f = 0; f < FILES; f++) {
      const ino = await this.file(`f${f}`, contents(f, 0, BLOCKS));
      this.inos.push(ino);
      this.versions.push(await this.m.run((op, fs) => getattr(op, fs, ino).dataVersionBig));
    }
    await this.m.sync();
  }

  /** One thing that an agent does, to a random range of a random file. */
  async step(): Promise<void> {
    const { random, now } = this, { fs } = this.m;
    const f = random.below(FILES), first = random.below(BLOCKS);
    const last = first + random.below(Math.min(8, BLOCKS - first));
    const kinds = now[f]!, ino = this.inos[f]!, dataVersion = this.versions[f]!;
    const range = kinds.slice(first, last + 1);
    const become = (kind: Kind): void => void kinds.fill(kind, first, last + 1);
    switch (random.below(4)) {
      case 0:
        await release(fs, { ino, first, last, dataVersion, caller });
        for (let b = first; b <= last; b++) if (kinds[b] === "here") kinds[b] = "offline";
        break;
      case 1: {
        const data = contents(f, first, last - first + 1);
        await stage(fs, { ino, offset: first * BLOCK, data, dataVersion, direct: false, caller });
        become("here");
        break;
      }
      case 2:
        if (range.includes("here") || !random.oneIn(3)) break;
        // Staging reserves space ahead, and blocks with space cannot be punched.
        await release(fs, { ino, first, last, dataVersion, caller });
        await punchOffline(fs, { ino, first, last, dataVersion, caller });
        become("hole");
        break;
      default: {
        if (range.some((kind) => kind !== "offline")) break;
        // The blocks of one extent can be staged by moving: make them one.
        const length = (last - first + 1) * BLOCK;
        await release(fs, { ino, first, last, dataVersion, caller });
        const from = await this.file(`part${random.u32()}`, contents(f, first, last - first + 1));
        const toOffset = first * BLOCK, to = ino;
        await moveBlocks(fs, {
          from,
          to,
          fromOffset: 0,
          length,
          toOffset,
          dataVersion,
          stage: true,
          caller,
        });
        become("here");
      }
    }
  }
}

async function record(seed: number, steps: number): Promise<Recording> {
  const blank = Timeline.blank(META_BYTES, DATA_BYTES);
  makeFilesystem(blank.meta, blank.data, {
    fsid: 0x5566778811223344n + BigInt(seed),
    uuid: new Uint8Array(16).fill(seed),
    time: { sec: 1_600_000_000, nsec: 0 },
    fmtVers: 2,
    metaBytes: META_BYTES,
    dataBytes: DATA_BYTES,
    slots: [{ nr: 0, addr: 0x7f000001, port: 7 }],
  });
  const volume = Timeline.from(blank.meta, blank.data);
  const random = new SeededRandom(seed);
  const cluster = await LocalCluster.open(volume.meta, volume.data, seed);
  const paranoid = seed % 2 === 0 ? { random, suspendPerMille: 30 } : null;
  const agent = new Agent(await LocalFs.mount(cluster, { paranoid }), random);
  await agent.begin();
  const fresh = (): Set<Kind>[][] => agent.now.map((file) => file.map((kind) => new Set([kind])));
  let kinds = fresh();
  const allowed = [{ point: volume.length, kinds }];
  for (let i = 0; i < steps; i++) {
    await agent.step();
    // It may be in the next commit, which may be written at any time; the old state may stay.
    agent.now.forEach((file, f) => file.forEach((kind, b) => kinds[f]![b]!.add(kind)));
    if (!random.oneIn(4)) continue;
    await agent.m.sync();
    kinds = fresh();
    allowed.push({ point: volume.length, kinds });
  }
  await agent.m.unmount();
  cluster.stop();
  return { volume, inos: agent.inos, allowed };
}

async function crashAt(run: Recording, point: number, random: SeededRandom): Promise<Set<Kind>> {
  const lossy = random.below(3);
  const left = run.volume.crash(point, () => lossy === 0 || (lossy === 1 && random.oneIn(2)));
  assert.deepEqual(checkVolume(left.meta, left.data).problems, [], "as the crash left it");
  const judged = fsck(left.meta, left.data);
  assert.ok(isSound(judged), judged.problems.map((p) => p.message).join("; "));
  const cluster = await LocalCluster.open(left.meta, left.data, random.u32());
  const m = await LocalFs.mount(cluster);
  const { kinds } = run.allowed.findLast((a) => a.point <= point)!;
  const seen = new Set<Kind>();
  for (const [f, ino] of run.inos.entries()) {
    const extents = await m.run((op, fs) => fiemap(op, fs, ino, 0, BLOCKS * BLOCK, 1000));
    for (let b = 0; b < BLOCKS; b++) {
      const at = b * BLOCK;
      const e = extents.find((e) => e.logical <= at && at < e.logical + e.length);
      let kind: Kind = "offline";
      if (e === undefined || (e.flags & OFFLINE) === 0) {
        const page = await readBytes(m.fs, { ino, offset: at, length: BLOCK, caller, id: 1 });
        kind = page[0] === 0 ? "hole" : "here";
        const expected = kind === "hole" ? 0 : mark(f, b);
        assert.ok(page.every((byte) => byte === expected), `file ${f}, block ${b}: other data`);
      }
      seen.add(kind);
      const may = kinds[f]![b]!;
      assert.ok(may.has(kind), `file ${f}, block ${b}: ${kind}, not ${[...may].join(" or ")}`);
    }
  }
  await m.unmount();
  assert.deepEqual(checkVolume(left.meta, left.data, { clean: true }).problems, []);
  cluster.stop();
  return seen;
}

Deno.test("archive: after a crash anywhere data is there or offline, never zeros", async () => {
  const seeds = Number(Deno.env.get("SCOUTFS_CRASH_SEEDS") ?? 2);
  const few = Deno.env.get("SCOUTFS_CRASH_POINTS") ?? "25";
  const seen = new Set<Kind>();
  for (let seed = 1; seed <= seeds; seed++) {
    const run = await record(seed, 60);
    const begin = run.allowed[0]!.point, points = run.volume.length - begin + 1;
    const random = new SeededRandom(seed);
    const step = few === "all" ? 1 : Math.max(1, Math.floor(points / Number(few)));
    for (let p = begin + random.below(step); p <= run.volume.length; p += step) {
      try {
        for (const kind of await crashAt(run, p, random)) seen.add(kind);
      } catch (e) {
        throw new Error(`seed ${seed}, crash at ${p} of ${run.volume.length}`, { cause: e });
      }
    }
  }
  assert.equal(seen.size, 3, "every kind of block was met");
});
