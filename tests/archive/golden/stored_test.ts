/** What the stored archives hold, and today's program on the one in directories (stored_archive.ts). */

import assert from "node:assert/strict";
import { goldenTest } from "../../helpers/golden.ts";
import { system } from "../../helpers/installation.ts";
import { DIRECTORIES, load, MEDIA } from "./checks.ts";
import { GoldenSite } from "./site.ts";
import { storedArchiveTests } from "./stored_archive.ts";

/** The first lines of the manifests among `objects`. */
const packHeadsIn = (objects: Uint8Array[]): { pack: string; repacked?: { origin: string } }[] =>
  objects.flatMap((bytes) => {
    const head = /\{"format":1,.*"pack":.*\}/.exec(
      new TextDecoder().decode(bytes.subarray(0, 4096)),
    );
    return head === null ? [] : JSON.parse(head[0]);
  });

goldenTest(
  "the stored directories have every kind of point, and a pack's later edition",
  async () => {
    await using site = new GoldenSite();
    const { points } = await load(site, DIRECTORIES), keys = await site.keysOn("a");
    const read = (key: string) => Deno.readFileSync(`${site.dir}/targets/a/${key}`);
    const kinds = {
      "merged point": /^catalog\/bases\//,
      "moved point": /^catalog\/moved\//,
      "void point": /^catalog\/points\/\d+\.void$/,
      "gap": /^catalog\/points\/gap\.\d+\.\d+$/,
      "spare": /^catalog\/segments\/\w+\/\w+\.\d+\.\d+\.zst$/,
    };
    for (const [kind, form] of Object.entries(kinds)) {
      assert.ok(
        keys.some((key) => form.test(key)),
        kind,
      );
    }
    assert.ok((await site.keysOn("b")).some((key) => kinds["moved point"].test(key)), "by a drain");
    assert.equal(new Set(points.map(({ fate }) => fate)).size, 3);

    const packs = packHeadsIn(keys.filter((key) => key.startsWith("packs/")).map(read));
    const origin = packs.find(({ repacked }) => repacked)?.repacked?.origin;
    assert.ok(origin !== undefined && !packs.some(({ pack }) => pack === origin));
    // Kept points must still name the first edition, or no restore has to look for the later one.
    const segments = keys.filter((key) => key.startsWith("catalog/segments/"));
    const records = await system(
      "sh",
      "-c",
      `cd ${site.dir}/targets/a; zstd -dc ${segments.join(" ")} | cat`,
    );
    assert.match(records, new RegExp(`"1 \\d+ \\d+ \\d+ ${origin} `));
  },
);

goldenTest(
  "the stored media have cold packs with a later edition, and several cartridges",
  async () => {
    await using site = new GoldenSite();
    await load(site, MEDIA);
    const cold = [...site.bucket.objects].filter(([key]) => key.startsWith("packs/"));
    for (const [key, { headers }] of cold) {
      assert.equal(
        headers["x-amz-storage-class"],
        "GLACIER",
        key,
      );
    }
    assert.ok(packHeadsIn(cold.map(([, { bytes }]) => bytes)).some(({ repacked }) => repacked));
    for (const prefix of ["manifests/", "catalog/bases/"]) {
      assert.ok(site.bucket.objects.keys().some((key) => key.startsWith(prefix)), prefix);
    }
    const files = await site.keysOn("tapes");
    const [first, second] = ["A01/", "A02/"].map((barcode) =>
      packHeadsIn(
        files.filter((file) => file.startsWith(barcode))
          .map((file) => Deno.readFileSync(`${site.dir}/targets/tapes/${file}`)),
      )
    );
    assert.ok(first.length > 0 && second.length > 0);
  },
);

storedArchiveTests(DIRECTORIES, "data/sparse");
