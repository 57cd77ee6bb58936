/**
 * The agent against a model library with LTO-9's times, on a virtual clock. While a pack is written,
 * the processor time that this thread takes from one record to the next counts too.
 */

import assert from "node:assert/strict";
import { RECORD_BYTES } from "../../archive/targets/tape/layout.ts";
import { libc } from "../../fs/sys/libc.ts";
import { LTO9 } from "../archive/tape/library.ts";
import { fiveCartridges, loadsOf, recall } from "../archive/tape/scenes.ts";
import { MIB, TapeSite } from "../archive/tape/site.ts";

type PrintRow = (work: string, virtualSeconds: number, result: string) => void;

const CLOCK_THREAD_CPUTIME_ID = 3;

/** Unlike elapsed time, it leaves out what other programs take. */
function processorMs(): number {
  const time = new BigInt64Array(2);
  libc.clock_gettime(CLOCK_THREAD_CPUTIME_ID, time);
  return Number(time[0]) * 1000 + Number(time[1]) / 1e6;
}

const RECALLS = 10_000;
const percent = (share: number) => `${(100 * share).toFixed(0)} %`;

async function recalls(print: PrintRow, drives: number): Promise<void> {
  const scene = await fiveCartridges(RECALLS, drives);
  await using site = scene.site;
  const seconds = await recall(scene) / 1000;
  const result = `loads ${loadsOf(site).join("+")}, ${site.library.sum("backwards")} seeks back`;
  print(`${RECALLS} random recalls from 5 cartridges, drives: ${drives}`, seconds, result);
}

async function backlog(print: PrintRow, work: string, count: number, size: number) {
  await using site = await TapeSite.begin({ capacity: 2 ** 40 });
  const { library, disk } = site, [drive] = library.drives, read = disk.read.bind(disk);
  // On a real host the mount and the kernel do this, in other threads.
  disk.read = (...args) => library.uncharged(() => read(...args));
  site.set({ packBytes: 256 * MIB });
  site.files(count, size);
  library.realTime = processorMs;
  let began = 0;
  site.before(/tape: write$/, () => began = site.now);
  drive.writings.length = 0;
  assert.doesNotMatch(await site.copy(), /later|failed/);
  const sum = (of: (writing: typeof drive.writings[0]) => number) =>
    drive.writings.reduce((all, writing) => all + of(writing), 0);
  const streamMs = sum((w) => w.streamMs), tookMs = site.now - began;
  const mib = sum((w) => w.records) * RECORD_BYTES / MIB / drive.writings.length;
  print(
    `${work} to tape, in packs of ${mib.toFixed(0)} MiB`,
    tookMs / 1000,
    `streams ${percent(streamMs / sum((w) => w.tookMs))} of writing; with marks and reading back ` +
      `${(streamMs * LTO9.rate / tookMs / 1000).toFixed(0)} MB/s`,
  );
}

export async function benchTape(printRow: (...cells: string[]) => void): Promise<void> {
  const print: PrintRow = (work, seconds, result) =>
    printRow(work, "scoutfs", `${seconds.toFixed(0)}: ${result}`, "", "");
  for (const drives of [1, 2]) await recalls(print, drives);
  await backlog(print, "30000 files of 4 KiB", 30_000, 4096);
  await backlog(print, "24 files of 31 MiB", 24, 31 * MIB);
}
