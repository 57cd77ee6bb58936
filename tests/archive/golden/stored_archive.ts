/**
 * Today's program on the volumes and archives that an earlier version left (tests/golden/README.md).
 * They date from 2024, so `catalog.keep` says what expires, and the clock does not.
 */

import assert from "node:assert/strict";
import { goldenTest } from "../../helpers/golden.ts";
import { sleep } from "../../helpers/installation.ts";
import { whyNoMounts } from "../../helpers/volume.ts";
import { assertContents, assertVerifies, keptOf, load, MEDIA, restorePoints } from "./checks.ts";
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
  await site.archive("reclaim", "--trust-clock", "--shorten-keep");
  await sleep(1100);
  const lines = (await site.archive("reclaim")).objects<{ kind: string; remove: unknown[] }>();
  return lines.find(({ kind }) => kind === "done")!.remove.length;
}

/** `sparse` is the path of its sparse file. These tests take minutes, so each archive has a test file. */
export function storedArchiveTests(name: string, sparse: string): void {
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
