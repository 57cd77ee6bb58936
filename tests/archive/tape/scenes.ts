/** Work on the model library that a test does in small and the benchmark in full. */

import assert from "node:assert/strict";
import { HOUR, TapeSite } from "./site.ts";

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

/** Of the cartridges that were loaded. */
export const loadsOf = ({ library }: TapeSite): number[] =>
  library.all.map(({ loads }) => loads).filter((loads) => loads > 0);
