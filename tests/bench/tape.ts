/**
 * The agent against a model library with LTO-9's times, on a virtual clock. `ratedSpeed`
 * measures how the drives are used, on a host that takes no time; `hostSpeed` what the host can do.
 */

import assert from "node:assert/strict";
import { inThreads } from "../../archive/stored/targets/hashing/hashers.ts";
import { libc } from "../../fs/sys/libc.ts";
import {
  backlogSpeed,
  fiveCartridges,
  loadsOf,
  recall,
} from "../archive/stored/targets/tape/scenes.ts";
import { MIB, TapeSite } from "../archive/stored/targets/tape/site.ts";

type PrintRow = (work: string, seconds: number, result: string) => void;

const CLOCK_THREAD_CPUTIME_ID = 3;

/** Unlike elapsed time, it leaves out what other programs take. */
function processorMs(): number {
  const time = new BigInt64Array(2);
  libc.clock_gettime(CLOCK_THREAD_CPUTIME_ID, time);
  return Number(time[0]) * 1000 + Number(time[1]) / 1e6;
}

const RECALLS = 10_000;

async function recalls(print: PrintRow, drives: number): Promise<void> {
  const scene = await fiveCartridges(RECALLS, drives);
  await using site = scene.site;
  const seconds = await recall(scene) / 1000;
  const result = `loads ${loadsOf(site).join("+")}, ${site.library.sum("backwards")} seeks back`;
  print(`${RECALLS} random recalls from 5 cartridges, drives: ${drives}`, seconds, result);
}

async function ratedSpeed(print: PrintRow, drives: number, packMib: number, records: number) {
  const { ms, writing, verified } = await backlogSpeed(
    { drives, batches: 3, records, packBytes: packMib * MIB },
  );
  print(
    `a backlog to tape in packs of ${packMib} MiB, drives: ${drives}`,
    ms / 1000,
    `${writing.toFixed(2)} of a drive's rated speed while writing, ` +
      `${verified.toFixed(2)} with verifying`,
  );
}

/** Virtual time stands still while a thread is waited for, or the agent's timers would spin. */
function hashInThreads(site: TapeSite): void {
  const sleep = site.sleep.bind(site), awaited = new Set<Promise<unknown>>();
  const noted = <T>(result: T): T => {
    if (result instanceof Promise) {
      awaited.add(result);
      result.then(() => awaited.delete(result));
    }
    return result;
  };
  site.sleep = async (ms) => {
    await Promise.all(awaited);
    await sleep(ms);
  };
  site.hashers = {
    ...inThreads,
    begin(job) {
      const hasher = inThreads.begin(job);
      if (job.length < MIB) return hasher;
      return {
        update: (data) => noted(hasher.update(data)),
        finish: () => noted(hasher.finish()),
        [Symbol.dispose]: () => hasher[Symbol.dispose](),
      };
    },
  };
}

/** By the processor time of this thread, which all drives share. */
async function hostSpeed(print: PrintRow, work: string, count: number, size: number) {
  await using site = await TapeSite.begin({ capacity: 2 ** 40 });
  const { library, disk } = site, read = disk.read.bind(disk);
  // On a real host the mount and the kernel do this, in other threads.
  disk.read = (...args) => library.uncharged(() => read(...args));
  hashInThreads(site);
  site.set({ packBytes: 256 * MIB });
  site.files(count, size);
  library.realTime = processorMs;
  const used = () => library.hostTime() - site.now, began = used();
  let flushed = began;
  site.before(/tape: flush/, () => flushed = used());
  assert.doesNotMatch(await site.copy(), /later|failed/);
  const rate = (ms: number) => `${(count * size / ms / 1000).toFixed(0)} MB/s`;
  print(
    `${work} to tape`,
    (used() - began) / 1000,
    `its thread can pack and write ${rate(flushed - began)}, and verify ${rate(used() - flushed)}`,
  );
}

export async function benchTape(printRow: (...cells: string[]) => void): Promise<void> {
  const print: PrintRow = (work, seconds, result) =>
    printRow(work, "scoutfs", `${seconds.toFixed(0)}: ${result}`, "", "");
  for (const drives of [1, 2]) await recalls(print, drives);
  await ratedSpeed(print, 1, 248, 1);
  for (const drives of [1, 4]) await ratedSpeed(print, drives, 4096, 2);
  await hostSpeed(print, "30000 files of 4 KiB", 30_000, 4096);
  await hostSpeed(print, "24 files of 31 MiB", 24, 31 * MIB);
}
