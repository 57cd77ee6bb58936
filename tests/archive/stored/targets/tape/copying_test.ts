/** The agent's copying in batches, on a model library. */

import assert from "node:assert/strict";
import { RECORD_BYTES } from "../../../../../archive/stored/targets/tape/layout.ts";
import { copyFiles } from "../../../../../archive/agent/commands.ts";
import { copyCursor } from "../../../../../archive/stored/state/copy_cursor.ts";
import { openArchive } from "../../../../../archive/stored/state/home.ts";
import { isBefore } from "../../../../../archive/stored/state/queues.ts";
import { keysOf } from "../suite.ts";
import { backlogSpeed } from "./scenes.ts";
import { type Layout, TapeSite } from "./site.ts";

const PACK_BYTES = 64 << 10;

/** Each pack is one record on tape, and takes a drive ten seconds. */
async function begin(layout: Layout = {}): Promise<TapeSite> {
  const site = await TapeSite.begin({ capacity: Infinity, ...layout });
  site.set({ packBytes: PACK_BYTES });
  site.library.scale = 15_000;
  return site;
}

const packsOn = async (site: TapeSite) =>
  (await keysOf(site.target())).filter((key) => key.startsWith("packs/")).length;

Deno.test("tape: no file is stamped before the batch was read back, in one pass", async () => {
  await using site = await begin({ targets: ["lto", "nas"] });
  const files = site.files(8, PACK_BYTES), [drive] = site.library.drives;
  let reads = 0;
  drive.flushes = 0;
  site.step = (what) => {
    if (what !== "tape: read" || drive.flushes === 0) return;
    reads++;
    assert.ok(files.every((file) => file.stamp() === null));
  };
  assert.doesNotMatch(await site.copy(), /later|failed/);
  assert.ok(reads >= 8 && files.every((file) => file.stamp() !== null));
  assert.equal(drive.flushes, 1);
});

Deno.test("tape: a file is not stamped if one of its packs does not read back", async () => {
  await using site = await begin();
  const first = site.file("a", PACK_BYTES), large = site.file("b", 4 * PACK_BYTES);
  const { items } = site.library.get("A01"), thirdPieceOfLarge = items.length + 2 * 3;
  site.before(/tape: flush/, () => (items[thirdPieceOfLarge] as Uint8Array)[30_000] ^= 1);
  assert.match(await site.copy(), /^a done\nb later: .* does not read back as it was written/);
  assert.deepEqual([first.stamp() !== null, large.stamp()], [true, null]);
  await site.endAll();
  assert.equal(await site.once(), "");
  assert.equal(await packsOn(site), 5 + 2, "the two pieces before the bad one are kept");
  await site.release();
  await site.stage();
  assert.ok(!large.isOffline());
  large.reads();
});

Deno.test("tape: when the last cartridge is full, the packs that fitted count", async () => {
  await using site = await begin({ cartridges: 1 });
  const files = site.files(10, PACK_BYTES), cartridge = site.library.get("A01");
  cartridge.capacity = (cartridge.items.length + 2 * 4) * RECORD_BYTES;
  assert.match(await site.once(), /no cartridge has room/);
  assert.equal(files.map((file) => Number(file.stamp() !== null)).join(""), "1111000000");
});

Deno.test("tape: a killed batch is copied again, and no file is passed over", async () => {
  await using site = await begin();
  const files = site.files(6, PACK_BYTES);
  site.batch = 2;
  let marks = 0;
  site.step = (what) => void (marks += Number(what === "tape: write a mark"));
  await site.withAgent(() => site.until(() => marks === 5));
  await site.endAll();
  assert.ok(files.every((file) => file.stamp() === null));
  const { ino, dataSeq: seq } = site.disk.get(files[0].ino);
  assert.ok(!isBefore({ seq, ino }, await copyCursor(await site.archive())));
  assert.equal(await site.once(), "");
  assert.ok(files.every((file) => file.stamp() !== null));
});

Deno.test("tape: a batch takes no more of the spool than there is", async () => {
  for (const [spoolBytes, mostPacks] of [[2 ** 30, 4], [4 << 20, 2]]) {
    await using site = await begin({ drives: 2 });
    site.set({ packBytes: 900 << 10 });
    site.spoolBytes = spoolBytes;
    site.files(8, 900 << 10);
    const env = site.env(), counts = [0];
    const create = () => {
      counts.push(counts.at(-1)! + 1);
      return { ...env.spool.create(), [Symbol.dispose]: () => counts.push(counts.at(-1)! - 1) };
    };
    const archive = await openArchive({ ...env, spool: { ...env.spool, create } });
    await copyFiles(archive, [1], { wait: false, dryRun: false }, () => {});
    assert.deepEqual([Math.max(...counts), counts.at(-1)], [mostPacks, 0]);
  }
});

Deno.test("tape: two drives write at 0.9 of their rated speed, and verify at 0.45", async () => {
  const { writing, verified } = await backlogSpeed({ drives: 2, batches: 2, records: 1 });
  assert.ok(writing >= 2 * 0.9 && verified >= 2 * 0.45, `${writing}, ${verified}`);
});
