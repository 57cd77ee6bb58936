/**
 * Preloaded into the program of any checkout, it puts that checkout's model library behind `st` and
 * `mtx`. The cartridges are read from `$SCOUTFS_TAPES/BARCODE/NUMBER`, a file for each tape file,
 * and written back when the process ends. So only one process may use them at a time.
 */

import { Buffer } from "node:buffer";

const RECORD_BYTES = 256 << 10, CAPACITY = 24 * RECORD_BYTES;

const ofCheckout = (path: string) => import(new URL(path, Deno.mainModule).href);
const { MtxChanger }: typeof import("../../../archive/stored/targets/tape/mtx.ts") =
  await ofCheckout(
    "archive/stored/targets/tape/mtx.ts",
  );
const { StDrive }: typeof import("../../../archive/stored/targets/tape/st.ts") = await ofCheckout(
  "archive/stored/targets/tape/st.ts",
);
const { ModelLibrary }: typeof import("../stored/targets/tape/library.ts") = await ofCheckout(
  "tests/archive/stored/targets/tape/library.ts",
);

const folder = Deno.env.get("SCOUTFS_TAPES")!;
const namesIn = (path: string) => [...Deno.readDirSync(path)].map(({ name }) => name).sort();
const library = new ModelLibrary(
  { now: Date.now, sleep: () => Promise.resolve() },
  { barcodes: namesIn(folder), capacity: CAPACITY, drives: 1 },
);

for (const { barcode, items } of library.all) {
  for (const name of namesIn(`${folder}/${barcode}`)) {
    const bytes = Deno.readFileSync(`${folder}/${barcode}/${name}`);
    for (let at = 0; at < bytes.length; at += RECORD_BYTES) {
      items.push(bytes.subarray(at, at + RECORD_BYTES));
    }
    items.push("mark");
  }
}

globalThis.addEventListener("unload", () => {
  for (const cartridge of library.all.filter(({ loads }) => loads > 0)) {
    const path = `${folder}/${cartridge.barcode}`;
    for (const name of namesIn(path)) Deno.removeSync(`${path}/${name}`);
    for (const [nr, records] of cartridge.files().entries()) {
      Deno.writeFileSync(`${path}/${`${nr}`.padStart(3, "0")}`, Buffer.concat(records));
    }
  }
});

const { drives: [drive], changer } = library.host("", () => {}, new AbortController().signal);
Object.assign(StDrive.prototype, { ...drive, lockName: () => "drive" });
Object.assign(MtxChanger.prototype, changer);
