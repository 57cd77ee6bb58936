/** Work on the model library that a test does in small and the benchmark in full. */

import assert from "node:assert/strict";
import { RECORD_BYTES } from "../../../../../archive/stored/targets/tape/layout.ts";
import { LTO9 } from "./drive.ts";
import { HOUR, MINUTE, TapeSite } from "./site.ts";

/** Released files of 4 KiB on five cartridges, four packs or so on each, in a random order. */
export async function fiveCartridges(count: number, drives: number) {
  const site = await TapeSite.begin({ cartridges: 5, capacity: Infinity, drives });
  const files: ReturnType<TapeSite["file"]>[] = [];
  site.set({ packBytes: count * 300 });
  for (const cartridge of site.library.all) {
    files.push(...site.files(count / 5, 4096, cartridge.barcode));
    assert.equal(await site.once(), "");
    cartridge.capacity = 0;
  }
  await site.release();
  await site.endAll();
  const order = new Map(files.map((file) => [file, site.random.u32()]));
  return { site, files: files.sort((a, b) => order.get(a)! - order.get(b)!) };
}

/** Programs begin to wait for all of the files within ten seconds. Returns the time until all are back. */
export function recall({ site, files }: Awaited<ReturnType<typeof fiveCartridges>>) {
  return site.withAgent(async () => {
    const began = site.now;
    for (const [i, { ino }] of files.entries()) {
      site.disk.waiting.add(ino);
      if (i % (files.length / 10) === 0) await site.sleep(1000);
    }
    await site.until(() => site.disk.waiting.size === 0, 10 * HOUR);
    for (const file of files) file.reads();
    return site.now - began;
  });
}

/** For how long at least one drive was writing or flushing. */
export function writingMs({ library }: TapeSite): number {
  const writings = library.drives.flatMap(({ writings }) => writings);
  let sum = 0, reached = 0;
  for (const { began, end } of writings.sort((a, b) => a.began - b.began)) {
    sum += Math.max(0, end - Math.max(began, reached));
    reached = Math.max(reached, end);
  }
  return sum;
}

/**
 * `archive copy` of a backlog that keeps each drive writing for `batches` times ten minutes, on a host
 * that takes no time. `records` records stand for a pack of `packBytes`. Returns the speeds as multiples
 * of a drive's rated one: while writing, and from the first load to the last stamp.
 */
export async function backlogSpeed({ drives = 1, batches = 1, records = 1, packBytes = 2 ** 32 }) {
  await using site = await TapeSite.begin({ cartridges: drives, capacity: Infinity, drives });
  const { library } = site, packMs = packBytes / LTO9.rate;
  // The rest of the last record takes the headers and the manifest.
  const size = (records - 1) * RECORD_BYTES + 8192;
  const { length } = site.files(Math.floor(drives * batches * 10 * MINUTE / packMs), size);
  site.set({ packBytes: size });
  library.scale = packBytes / (records * RECORD_BYTES);
  for (const drive of library.drives) drive.writings.length = 0;
  const began = site.now;
  assert.doesNotMatch(await site.copy(), /later|failed/);
  const ms = site.now - began, streamMs = length * packMs;
  return { ms, writing: streamMs / writingMs(site), verified: streamMs / ms };
}

/** Of the cartridges that were loaded. */
export const loadsOf = ({ library }: TapeSite): number[] =>
  library.all.map(({ loads }) => loads).filter((loads) => loads > 0);
