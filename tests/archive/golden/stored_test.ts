/**
 * Today's program on the volumes and archives that an earlier version left (tests/golden/README.md).
 * They date from 2024, so `catalog.keep` says what expires, and the clock does not.
 */

import assert from "node:assert/strict";
import { goldenTest } from "../../helpers/golden.ts";
import { sleep, system } from "../../helpers/installation.ts";
import { whyNoMounts } from "../../helpers/volume.ts";
import {
  assertContents,
  assertVerifies,
  DIRECTORIES,
  keptOf,
  load,
  MEDIA,
  restorePoints,
} from "./checks.ts";
import { type Facts, GoldenSite } from "./site.ts";

interface Version {
  readonly at: string;
  readonly mtime: number;
  readonly restorable: boolean;
}

async function assertVersions(site: GoldenSite, facts: Facts, path: string): Promise<void> {
  const versions = (await site.archive("versions", `${site.mnt}/${path}`)).objects<Version>();
  const mtimes = new Set(keptOf(facts).map(({ tree }) => tree[path].mtime));
  assert.equal(mtimes.size, 2);
  assert.deepEqual(versions.filter((v) => v.restorable).map((v) => v.mtime), [...mtimes]);
}

/** Marks what is unused, and deletes it after the grace. Returns how many packs went. */
async function reclaim(site: GoldenSite): Promise<number> {
  await site.archive("reclaim", "--trust-clock");
  await sleep(1100);
  const lines = (await site.archive("reclaim")).objects<{ kind: string; remove: unknown[] }>();
  return lines.find(({ kind }) => kind === "done")!.remove.length;
}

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

for (const [name, sparse] of [[DIRECTORIES, "data/sparse"], [MEDIA, "tape/data/sparse"]]) {
  goldenTest(`${name}: its volume verifies, reclaims and has every kept point`, async () => {
    await using site = new GoldenSite();
    const facts = await load(site, name), path = `${site.mnt}/${sparse}`;
    await site.changeAddress();
    await site.mountVolume();
    assert.equal(
      (await site.archive("status", path)).objects<{ data: string }>()[0].data,
      "offline",
    );
    await assertVerifies(site);
    await assertVersions(site, facts, sparse);
    // First, since restored files would keep the packs of old points.
    await reclaim(site);
    await restorePoints(site, keptOf(facts));
    await assertContents(site, facts, keptOf(facts));

    await Deno.remove(`${site.mnt}/then`, { recursive: true });
    await site.archive("release", "-r", site.mnt);
    site.configure(facts.config, "1s", "1s");
    await site.archive("run", "--once");
    await sleep(1100);
    assert.ok(await reclaim(site) > 0, "packs of the expired points are deleted");
    await assertContents(site, facts, []);
  }, whyNoMounts());

  goldenTest(`${name}: its targets alone fill a new volume`, async () => {
    await using site = new GoldenSite();
    const facts = await load(site, name), oldest = keptOf(facts).slice(0, 1);
    await site.makeVolume("256M");
    await site.mountVolume();
    if (name === MEDIA) {
      await Deno.remove(`${site.dir}/targets/lto.db`);
      await site.archive("tape", "rebuild");
    }
    await site.archive("restore", "--all");
    await site.archive("adopt");
    await restorePoints(site, oldest);
    const lost = facts.points.find(({ fate }) => fate === "given up");
    if (lost !== undefined) {
      const { code, err } = await site.tryArchive(
        "restore",
        "--all",
        "--dry-run",
        "--at",
        lost.at,
        "--to",
        `${site.mnt}/lost`,
      );
      assert.match(`${code} ${err}`, /^1 .*were given up/s);
    }
    await assertContents(site, facts, oldest);
  }, whyNoMounts());
}
