/**
 * What log merging costs. In each of ten rounds a tenth of the files is created, renamed, and half of
 * it deleted: with merging `on`, and on another volume with merging `off`. That one is then mounted
 * as usual, and single operations are timed while all that it has logged is merged.
 *
 * `deno task bench aging [FILES [on|off]]`
 */

import { itemBytes } from "../../format/btree_block.ts";
import { Dirent, Inode } from "../../format/items.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { isMerged } from "../helpers/merged.ts";
import { freePort, loopDevice, must, ROOT, serve, tmpfs } from "./beds.ts";
import { memory, processorTime, server } from "./usage.ts";

const PROGRAM = `${ROOT}/scoutfs.ts`;
const ENTRY = 3 * itemBytes(Dirent.SIZE + "f00000000".length);
const INODE = itemBytes(Inode.SIZE), EMPTY = itemBytes(0);
/** Items that are logged for a file, with index items and deletions: made, renamed, half deleted. */
const ITEM_BYTES = (INODE + ENTRY + 2 * EMPTY) + (INODE + ENTRY + 5 * EMPTY) + 6 * EMPTY / 2;
const PROBE_PAUSE_MS = 10;
/** Without merging 5,000,000 files need more than 8 GiB; all of it must fit into the tmpfs. */
const META_BYTES = 11 * 2 ** 30;

interface Volume {
  readonly store: string;
  readonly meta: string;
  readonly data: string;
  readonly dir: string;
}

export async function benchAging([count = "5000000", ...modes]: string[]): Promise<void> {
  const files = Number(count);
  if (!(files > 0 && files % 10_000 === 0) || modes.some((m) => m !== "on" && m !== "off")) {
    throw new Error("usage: aging [FILES [on|off]], where FILES is a multiple of 10000");
  }
  for (const mode of modes.length === 0 ? ["on", "off"] : modes) {
    console.log(`${files} files, merging ${mode}`);
    await withVolume(async (v) => {
      await mounted(v, mode === "on" ? [] : [withoutMerging(v)], (pid) => age(v, pid, files));
      if (mode === "off") await mounted(v, [], (pid) => probe(v, pid, files));
      must(Deno.execPath(), ["run", "-A", PROGRAM, "fsck", "-n", v.meta, v.data]);
      console.log("  fsck finds it clean");
    });
  }
}

async function withVolume(use: (v: Volume) => Promise<void>): Promise<void> {
  const { path: store, close } = tmpfs();
  const meta = loopDevice(store, "meta", META_BYTES), data = loopDevice(store, "data", 2 ** 30);
  try {
    must("cc", ["-O2", "-o", `${store}/workload`, `${ROOT}/tests/bench/workload.c`, "-lpthread"]);
    const slot = `0,127.0.0.1,${freePort()}`;
    must(Deno.execPath(), ["run", "-A", PROGRAM, "mkfs", "-A", "-Q", slot, meta, data]);
    Deno.mkdirSync(`${store}/mnt`);
    await use({ store, meta, data, dir: `${store}/mnt` });
  } finally {
    must("losetup", ["-d", meta, data]);
    await close();
  }
}

/** The runtime's flag that replaces log merging by nothing. */
function withoutMerging({ store }: Volume): string {
  const { imports } = JSON.parse(Deno.readTextFileSync(`${ROOT}/deno.json`));
  imports[`file://${ROOT}/fs/background/merging.ts`] = import.meta.resolve("./no_merging.ts");
  Deno.writeTextFileSync(`${store}/imports.json`, JSON.stringify({ imports }));
  return `--import-map=${store}/imports.json`;
}

async function mounted(v: Volume, flags: string[], use: (pid: number) => unknown): Promise<void> {
  const mount = ["mount", "-f", "-o", `metadev_path=${v.meta},quorum_slot_nr=0`, v.data, v.dir];
  const unmount = await serve(Deno.execPath(), ["run", "-A", ...flags, PROGRAM, ...mount], v.dir);
  try {
    await use(server(v.dir));
  } finally {
    await unmount();
  }
}

function bytesWritten(device: string): number {
  const stat = Deno.readTextFileSync(`${device.replace("/dev", "/sys/block")}/stat`);
  return Number(stat.trim().split(/\s+/)[6]) * 512;
}

function age(v: Volume, pid: number, files: number): void {
  const wall: number[] = [], processor: number[] = [], count = files / 10;
  const writtenBefore = bytesWritten(v.meta);
  for (let i = 0; i < 10; i++) {
    const before = processorTime(pid), dir = `${v.dir}/${i}`;
    Deno.mkdirSync(dir);
    const ns = must("taskset", ["-c", "0", `${v.store}/workload`, "age", ".", `${count}`], dir);
    wall.push(Number(ns) / 1000);
    processor.push((processorTime(pid) - before) / count);
    console.log(
      `  tenth ${i + 1}: ${wall[i].toFixed(0)} µs a file, ${processor[i].toFixed(0)} µs of the ` +
        `mount's processor time, ${memory(pid, "VmRSS").toFixed(0)} MiB resident`,
    );
  }
  const ratio = (times: number[]) => (times[1] / times[9]).toFixed(2);
  const written = (bytesWritten(v.meta) - writtenBefore) / (files * ITEM_BYTES);
  const merges = Number(Deno.readTextFileSync(`${v.dir}/.scoutfs/counters/log_merge_complete`));
  console.log(
    `  last tenth at ${ratio(wall)} of the second's rate, by processor time ${ratio(processor)}\n` +
      `  ${usage(pid)}, ${written.toFixed(2)} device bytes an item byte, ${merges} merges`,
  );
}

const usage = (pid: number): string =>
  `${(processorTime(pid) / 1e6).toFixed(1)} s of processor, ` +
  `${memory(pid, "VmHWM").toFixed(0)} MiB resident at most`;

/** Times operations, a few at a time, until everything is merged. */
async function probe(v: Volume, pid: number, files: number): Promise<void> {
  using log = Deno.createSync(`${v.dir}/log`);
  const digits = (n: number) => `${n}`.padStart(8, "0");
  const old = (n: number) => `${v.dir}/0/d${digits(Math.floor(n / 1000))}/r${digits(n)}`;
  const operations: [string, (i: number) => unknown, number[]][] = [
    ["stat", (i) => Deno.statSync(old((i * 7918 + 1) % (files / 10))), []],
    ["create", (i) => Deno.createSync(`${v.dir}/new${i}`).close(), []],
    ["fsync", () => log.syncSync(), []],
  ];
  const meta = openDevice(v.meta, { write: false });
  for (let i = 0; i % 50 !== 49 || !isMerged(meta); i++) {
    for (const [, run, times] of operations) {
      const start = performance.now();
      run(i);
      times.push(performance.now() - start);
    }
    await new Promise((resolve) => setTimeout(resolve, PROBE_PAUSE_MS));
  }
  meta.close();
  console.log(`  merged afterwards: ${usage(pid)}`);
  for (const [name, , times] of operations) {
    times.sort((a, b) => a - b);
    const at = (part: number) => times[Math.floor(part * (times.length - 1))].toFixed(1);
    console.log(
      `  ${times.length} × ${name}: median ${at(.5)}, 99 % ${at(.99)}, longest ${at(1)} ms`,
    );
  }
}
