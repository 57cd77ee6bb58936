/**
 * Archives that earlier versions wrote, which every later one must restore. Never write these files
 * anew; a new format gets a file of its own.
 *
 * `format1.json.gz` has two eras, points with and without a census, and a pack after the last point.
 *
 * `format2.json.gz` began in format 1 with the sample tree of scene.ts, and has a merged point. Its
 * chunks have 8 KiB. These files came later:
 * - `across the upgrade` was being copied while the archive was upgraded.
 * - `large/big` has a hard link, and versions that share whole pieces and slices. Its last version is
 *   in no point.
 * - `large/sparse` shares slices with holes.
 * - `large/repacked` shares slices of a pack that was repacked. The older points name the old edition,
 *   which is gone.
 * - `large/log` has only a copy that was taken during changes.
 * - `large/unfinished` and `large/never finished` have the first pieces of an interrupted copy. The
 *   former also has an earlier version.
 *
 * `format3.json.gz` began in format 2, with chunks of 8 KiB. `mixed` shares slices of both formats,
 * `sparse` shares slices with holes, `even` ends with a full chunk, and `hole` has no data.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { gunzipSync } from "node:zlib";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { verify } from "../../../../archive/upkeep/verify/verify.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { upgrade } from "../../../../archive/stored/state/upgrade.ts";
import { offlineBlocks } from "../../model/disk.ts";
import { GRACE, KEEP, Yard } from "../../upkeep/reclaim/yard.ts";

interface Stored {
  /** One character for each byte. */
  readonly objects: [key: string, bytes: string][];
  /** What the volume held at those times, and the last contents that were copied. */
  readonly states: { at: number; listing: string[] }[];
  readonly texts: Record<string, string>;
  /** A time after all that is stored. */
  readonly now?: number;
}

/** An empty volume, and the stored archive on its target. */
async function load(name: string): Promise<Stored & { s: Yard }> {
  const file = await Deno.readFile(new URL(name, import.meta.url));
  const stored: Stored = JSON.parse(gunzipSync(file).toString()), s = new Yard(["a"], 2);
  for (const [key, bytes] of stored.objects) {
    s.places.a.objects.set(key, new Uint8Array(Buffer.from(bytes, "latin1")));
  }
  s.now = stored.now ?? s.now;
  return { ...stored, s };
}

/** Each kind of problem once for a path, however many messages tell of it. */
const restoreAll = async (s: Yard): Promise<string[]> => [...new Set(await s.restore())];

async function assertRestores(name: string, problems: string[]): Promise<void> {
  const { s, states, texts } = await load(name);
  assert.deepEqual([await restoreAll(s), await s.texts()], [problems, texts]);
  for (const { at, listing } of states) {
    s.lose();
    assert.deepEqual([await s.restore({ all: true, at }), await s.listing()], [[], listing]);
  }
}

const UNFINISHED_OR_MARKED = [
  "no-copy large/never finished",
  "outdated large/log",
  "outdated large/unfinished",
];

Deno.test("an archive of format 1 is restored", () => assertRestores("format1.json.gz", []));

Deno.test("an archive of format 2 is restored", () =>
  assertRestores("format2.json.gz", UNFINISHED_OR_MARKED));

Deno.test("an archive of format 3 is restored", () => assertRestores("format3.json.gz", []));

Deno.test("the packs of an archive of format 3 give its files without the catalog", async () => {
  const { s, texts } = await load("format3.json.gz");
  s.drop("catalog/");
  assert.deepEqual([await restoreAll(s), await s.texts()], [["damage"], texts]);
});

Deno.test("the packs of an archive of format 2 give its files without the catalog", async () => {
  const { s, texts } = await load("format2.json.gz");
  s.drop("catalog/");
  assert.deepEqual(
    [await restoreAll(s), await s.texts()],
    [["damage", ...UNFINISHED_OR_MARKED], texts],
  );
});

for (const how of ["adopted", "upgraded"]) {
  Deno.test(`an archive of format 2 is ${how}, verified and reclaimed, and loses no file`, async () => {
    const { s, texts } = await load("format2.json.gz"), { catalog, reclaim } = s.policy;
    s.set({
      catalog: { ...catalog, keepMs: KEEP * DAY_MS },
      reclaim: { ...reclaim, graceMs: GRACE * DAY_MS },
    });
    await adopt(s.env());
    assert.deepEqual(await restoreAll(s), UNFINISHED_OR_MARKED);
    if (how === "upgraded") assert.equal((await upgrade(await s.open())).from, 2);
    const packs = s.keys("packs/"), results = new Set<string>();
    await verify(await s.open(), { dryRun: false }, ({ result }) => void results.add(result));
    assert.deepEqual([...results], ["good"]);
    await s.days(KEEP + GRACE + 3);
    assert.ok(packs.some((key) => !s.places.a.objects.has(key)), "no pack was removed");
    assert.ok(offlineBlocks(s.disk.tree().get("large/big")!) > 0);
    assert.deepEqual(await s.texts(), texts);
  });
}
