/**
 * What finding costs in a large population: searches for one tag among as many tagged files, totals, and
 * walking the inode index, by ioctl and by the command that prints it. `deno task bench archive` runs
 * it with archive.ts; alone: `deno run -A tests/bench/finding.ts [--tagged N]`.
 *
 * The volume is on loop devices over a tmpfs, server and load share processor 0.
 */

import {
  IOC_READ_XATTR_TOTALS,
  IOC_SEARCH_XATTRS,
  IOC_WALK_INODES,
  IocReadXattrTotals,
  IocSearchXattrs,
  IocWalkInodes,
  IocWalkInodesEntry,
  IocXattrTotal,
} from "../../format/ioctl.ts";
import { OpenPath, pointerTo } from "../helpers/raw_ioctl.ts";
import { type Bed, beds, must, ROOT, tmpfs } from "./beds.ts";

/** Room for a million tagged files, and for merging them. */
export const META_BYTES = 4 * 2 ** 30;
/** Files that have one tag, once all are there. */
const HITS = 10;
const TOTALS = 1000;
const PER_DIRECTORY = 1000;
const U64_MAX = 0xffff_ffff_ffff_ffffn;
const REPEATS = 7;
/** Tags that are looked for, each once. */
const SEARCHES = 101;
/** For the mount to merge and compact what was just made. */
const REST_SECONDS = 20;

export interface Finding {
  readonly row: string;
  /** Files in the volume. */
  readonly files: number;
  readonly ms: number;
  /** Entries found. */
  readonly found: number;
}

const median = (xs: number[]): number => xs.toSorted((a, b) => a - b)[xs.length >> 1]!;

function repeated(
  row: string,
  files: number,
  body: () => number,
  repeats = REPEATS,
): Finding {
  let found = 0;
  const times = Array.from({ length: repeats }, () => {
    const start = performance.now();
    found = body();
    return performance.now() - start;
  });
  return { row, files, ms: median(times), found };
}

function search(volume: OpenPath, name: string): number {
  const bytes = new TextEncoder().encode(name), inos = new Uint8Array(8 * 1024);
  const arg = IocSearchXattrs.alloc();
  arg.lastIno = U64_MAX;
  arg.namePtr = pointerTo(bytes);
  arg.nameBytes = bytes.length;
  arg.inodesPtr = pointerTo(inos);
  arg.nrInodes = 1024n;
  return volume.ioctl(IOC_SEARCH_XATTRS, arg.bytes);
}

function totals(volume: OpenPath): number {
  const buffer = new Uint8Array(2 * TOTALS * IocXattrTotal.SIZE);
  const arg = IocReadXattrTotals.alloc();
  arg.totalsPtr = pointerTo(buffer);
  arg.totalsBytes = BigInt(buffer.length);
  return volume.ioctl(IOC_READ_XATTR_TOTALS, arg.bytes);
}

/** All inodes, `room` a call. */
function walk(volume: OpenPath, room: number): number {
  const buffer = new Uint8Array(room * IocWalkInodesEntry.SIZE);
  const arg = IocWalkInodes.alloc();
  arg.last.major = U64_MAX;
  arg.last.ino = U64_MAX;
  arg.entriesPtr = pointerTo(buffer);
  arg.nrEntries = room;
  for (let all = 0;;) {
    const count = volume.ioctl(IOC_WALK_INODES, arg.bytes);
    all += count;
    if (count === 0) return all;
    const last = IocWalkInodesEntry.at(buffer, (count - 1) * IocWalkInodesEntry.SIZE);
    arg.first.major = last.major;
    arg.first.ino = last.ino + 1n;
  }
}

function measure(bed: Bed, files: number): Finding[] {
  must("sync", ["-f", bed.dir]);
  using volume = new OpenPath(bed.dir);
  let tag = 0;
  const searchTag = () => search(volume, `scoutfs.srch.tag.${tag++}`);
  const command = () => {
    const args = ["run", "-A", "--no-check", `${ROOT}/scoutfs.ts`, "walk-inodes", "meta_seq"];
    const walked = must("sh", [
      "-c",
      '"$0" "$@" | wc -l',
      Deno.execPath(),
      ...args,
      "0",
      "-1",
      bed.dir,
    ]);
    // Every 26th line is a heading.
    return Number(walked) - Math.ceil(Number(walked) / 26);
  };
  const atOnce = [
    repeated("first search after tagging", files, searchTag, 1),
    repeated("search, while logs are merged", files, searchTag, SEARCHES),
  ];
  must("sleep", [`${REST_SECONDS}`]);
  return [
    ...atOnce,
    repeated("search, at rest", files, searchTag, SEARCHES),
    repeated("totals", files, () => totals(volume)),
    repeated("walk, ioctl, 1024 a call", files, () => walk(volume, 1024)),
    repeated("walk, ioctl, 65536 a call", files, () => walk(volume, 65536)),
    repeated("walk-inodes, printed", files, command),
  ];
}

/** This thread and the programs that it starts run where the mount does (beds.ts). */
export const shareProcessor = (): void => void must("taskset", ["-p", "-c", "0", `${Deno.pid}`]);

/** Measures with a tenth of the files, and with all. */
export function finding(bed: Bed, tagged: number): Finding[] {
  const results: Finding[] = [];
  const load = `${bed.dir}/../tag`;
  must("cc", ["-O2", "-o", load, `${ROOT}/tests/bench/tag.c`]);
  for (const [from, to] of [[0, tagged / 10], [tagged / 10, tagged]] as const) {
    const numbers = [from, to, PER_DIRECTORY, tagged / HITS, TOTALS].map(String);
    must(load, [bed.dir, ...numbers]);
    results.push(...measure(bed, to));
  }
  return results;
}

export function printFindings(results: readonly Finding[]): void {
  console.log("| finding | files | entries | ms | entries/s |\n|---|---|---|---|---|");
  for (const { row, files, found, ms } of results) {
    const rate = (found / ms * 1000).toFixed(0);
    console.log(`| ${row} | ${files} | ${found} | ${ms.toFixed(2)} | ${rate} |`);
  }
}

if (import.meta.main) {
  const tagged = Deno.args[0] === "--tagged" ? Number(Deno.args[1]) : 1_000_000;
  shareProcessor();
  const store = tmpfs();
  const [bed] = await beds(store.path, ["scoutfs"], META_BYTES);
  try {
    printFindings(finding(bed!, tagged));
  } finally {
    await bed!.close();
    await store.close();
  }
}
