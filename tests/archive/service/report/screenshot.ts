/**
 * Makes docs/archive/report.png: the report of a model site after two years. One byte of the model stands for a
 * million, and one file for a thousand. An argument names a file that gets the page.
 */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import type { Usage } from "../../../../archive/service/query/question.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { rehearse } from "../../../../archive/upkeep/verify/rehearse/rehearse.ts";
import { figuresOf } from "../../../../archive/service/query/report/figures.ts";
import { type Contents, pageOf } from "../../../../cli/archive/page/page.ts";
import { ensurePackages } from "../../../setup.ts";
import { rule } from "../../model/site.ts";
import { MIB, TapeSite } from "../../stored/targets/tape/site.ts";
import { openReport } from "./browser.ts";

const PICTURE = new URL("../../../../docs/archive/report.png", import.meta.url).pathname;
const BYTES = 1e6, FILES = 1013, MONTHS = 24;
const USERS = ["amara", "bjorn", "chen", "dalia", "emeka", "farid", "greta", "hana"];
/** A folder, its owner, the months in which it grows, and by how many KiB in each. */
const FOLDERS: [string, number, [number, number], number][] = [
  ["instruments/cryo-em/krios-1", 0, [0, 24], 900],
  ["instruments/cryo-em/krios-2", 0, [11, 24], 1000],
  ["instruments/sequencing/novaseq", 2, [0, 24], 450],
  ["instruments/sequencing/nanopore", 2, [15, 24], 420],
  ["instruments/lightsheet", 5, [5, 16], 500],
  ["projects/climate/cmip7", 1, [2, 14], 1100],
  ["projects/climate/reanalysis", 1, [18, 24], 900],
  ["projects/connectome/raw", 3, [7, 20], 700],
  ["projects/connectome/aligned", 3, [20, 24], 1100],
  ["projects/survey-2019", 4, [0, 3], 1700],
  ["media/lectures", 6, [0, 24], 150],
  ["media/field-recordings", 6, [3, 10], 350],
  ...USERS.map((name, i): typeof FOLDERS[0] => [`home/${name}`, i, [0, 24], 20 + 9 * i]),
  ["scratch", 7, [21, 24], 900],
];

async function liveThrough(site: TapeSite): Promise<void> {
  const { disk, random } = site;
  for (let month = 0; month < MONTHS; month++) {
    site.now += 30 * DAY_MS;
    for (const [folder, uid, [from, to], kib] of FOLDERS) {
      for (const nr of month >= from && month < to ? [1, 2, 3] : []) {
        const size = 4096 * Math.ceil(kib * (50 + random.below(100)) / 1200);
        const node = disk.edit(site.file(`${folder}/${month}.${nr}`, size).ino);
        const days = folder.includes("2019") ? 1500 : random.below(30);
        Object.assign(node, { uid, mtime: { sec: node.mtime.sec - days * 86_400, nsec: 0 } });
      }
    }
    await reclaim(await site.archive(), { trustsClock: true });
    await site.once();
    if (month === MONTHS - 3) await site.endAll().then(() => site.verify());
    await figuresOf(await site.archive());
    await site.endAll();
  }
}

function scaled(contents: Contents): Contents {
  const { growth: { tree, storage }, status } = contents;
  const usage = (small: Usage) =>
    Object.fromEntries(
      Object.entries(small).map(([key, n]) => [key, n * (/files/i.test(key) ? FILES : BYTES)]),
    ) as Record<keyof Usage, number>;
  return {
    ...contents,
    total: usage(contents.total),
    owners: contents.owners.map(([uid, small]) => [uid, usage(small)]),
    ages: contents.ages.map(([age, small]) => [age, usage(small)]),
    tiles: contents.tiles.map((tile) => ({ ...tile, usage: usage(tile.usage) })),
    growth: {
      tree: tree.map(([day, files, all, offline]) => [day, files, all * BYTES, offline * BYTES]),
      storage: storage.map((
        [day, device, { nas, lto }],
      ) => [day, device * BYTES, { nas: nas * BYTES, lto: lto * BYTES }]),
    },
    status: {
      ...status,
      space: { total: status.space.total * BYTES, free: status.space.free * BYTES },
      rehearsals: status.rehearsals.map((one) => ({ ...one, bytes: one.bytes * BYTES / FILES })),
      media: status.media.map((m) => ({ ...m, packs: m.packs * FILES, bytes: m.bytes * BYTES })),
    },
  };
}

await using site = await TapeSite.begin({
  targets: ["nas", "lto"],
  cartridges: 7,
  capacity: 33 * MIB,
});
site.disk.capacity = 44 * MIB;
site.set({
  rules: [
    rule("scratch/", []),
    rule("home/", ["nas", "lto"], false),
    rule("instruments/", ["lto"]),
    rule("", ["nas", "lto"]),
  ],
});
await liveThrough(site);
const request = { files: 100, bytes: 2 ** 30, loads: 2, thaw: false };
for (const name of ["nas", "lto"]) await rehearse(await site.archive(), name, request);
await site.endAll();
const contents = await site.withAgent(async () => {
  await site.sleep(5000);
  const archive = await site.archive(), status = await archiveStatus(archive);
  const names = { mount: "/mnt/vol", host: "archive1", userName: (uid: number) => USERS[uid] };
  return { ...await figuresOf(archive), status, ...names };
});
const file = Deno.args[0] ?? Deno.makeTempFileSync({ suffix: ".html" });
Deno.writeTextFileSync(file, pageOf(scaled(contents)));
await using opened = await openReport(file);
await opened.page.screenshot({ path: PICTURE, fullPage: true });
ensurePackages(["pngquant"]);
const args = ["--nofs", "--force", "--output", PICTURE, "128", PICTURE];
assert.ok(new Deno.Command("pngquant", { args }).outputSync().success);
if (Deno.args.length === 0) Deno.removeSync(file);
