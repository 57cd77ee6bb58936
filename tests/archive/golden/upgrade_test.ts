/**
 * `archive upgrade` on the archives that af7330d left, killed after each of its steps.
 *
 * The suite kills it once. `SCOUTFS_LONG=1` tries every step on both archives, and also runs af7330d
 * itself, which it takes from the repository's history or from `$SCOUTFS_OLD`.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { checkoutOf } from "../../helpers/checkout.ts";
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

const IS_LONG = Deno.env.get("SCOUTFS_LONG") === "1";
/** A label on each of two targets, and the format in the volume. */
const STEPS = 3;

async function mounted(site: GoldenSite, name: string): Promise<Facts> {
  const facts = await load(site, name);
  await site.changeAddress();
  await site.mountVolume();
  return facts;
}

/** The mount is killed with it. Returns whether the command got so far. */
async function killUpgrade(site: GoldenSite, step: number): Promise<boolean> {
  const { preload } = site;
  site.preload = new URL("killed.ts", import.meta.url).pathname;
  site.env.SCOUTFS_KILL_AFTER = `${step}`;
  const outcome = await site.tryArchive("upgrade");
  site.preload = preload;
  assert.ok([0, 137].includes(outcome.code), `${outcome}`);
  await site.killMount();
  await site.mountVolume();
  return outcome.code !== 0;
}

async function assertStagesAndRestores(site: GoldenSite, facts: Facts): Promise<void> {
  const points = IS_LONG ? keptOf(facts) : keptOf(facts).slice(0, 1);
  await restorePoints(site, points);
  await assertContents(site, facts, points);
  await Deno.remove(`${site.mnt}/then`, { recursive: true });
  await site.archive("release", "-r", site.mnt);
}

/** A file of several pieces, which format 1 gives no tables. Returns its contents. */
async function copyLargeFile(site: GoldenSite, path: string): Promise<Uint8Array> {
  const contents = new Uint8Array(randomBytes(5 << 20));
  await Deno.writeFile(path, contents);
  await site.archive("release", "--wait", path);
  await site.archive("run", "--once");
  return contents;
}

for (const name of IS_LONG ? [DIRECTORIES, MEDIA] : [DIRECTORIES]) {
  for (let step = 1; step <= (IS_LONG ? STEPS + 1 : 1); step++) {
    const when = step > STEPS ? "that is not killed" : `killed after step ${step}`;
    goldenTest(`${name}: an upgrade ${when}`, async () => {
      await using site = new GoldenSite();
      const facts = await mounted(site, name);
      assert.equal(await killUpgrade(site, step), step <= STEPS);
      await assertStagesAndRestores(site, facts);

      const [again] = (await site.archive("upgrade")).objects<{ to: number; labelled: string[] }>();
      assert.deepEqual([again.to, again.labelled.length], [3, step === 1 ? 1 : 0]);
      if (IS_LONG) await assertStagesAndRestores(site, facts);
      await assertVerifies(site);

      // Old and new packs together, from the targets alone.
      const path = `${site.mnt}/${name === MEDIA ? "cold/" : ""}large`;
      const contents = await copyLargeFile(site, path);
      await site.unmount();
      await site.makeVolume("256M");
      await site.mountVolume();
      await site.archive("restore", "--all");
      await site.archive("adopt");
      const [{ from }] = (await site.archive("upgrade", "--dry-run")).objects<{ from: number }>();
      assert.equal(from, 3);
      await site.archive("stage", "--wait", path);
      assert.deepEqual(await Deno.readFile(path), contents);
      await Deno.remove(path);
      await assertContents(site, facts, []);
    }, whyNoMounts());
  }
}

if (IS_LONG) {
  goldenTest("af7330d refuses an upgraded archive, also an agent that was running", async () => {
    await using site = new GoldenSite();
    const facts = await mounted(site, DIRECTORIES), path = `${site.mnt}/large`;
    Deno.mkdirSync(`${site.dir}/old`);
    const checkout = await checkoutOf(Deno.env.get("SCOUTFS_OLD") ?? "af7330d", `${site.dir}/old`);
    await using old = new GoldenSite(checkout);
    Object.assign(old.env, site.env);
    // It would remove whatever it takes for unused, as soon as it can.
    const eager = `catalog.keep = "1s"\nreclaim = { grace = "1s", every = "1s" }\n${facts.config}`;
    Deno.writeTextFileSync(old.config, eager.replaceAll("$DIR", site.dir));
    await old.archive("reclaim", "--trust-clock");
    old.startAgent();
    await sleep(5000);

    await site.archive("upgrade");
    const contents = await copyLargeFile(site, path);
    const objects = () => system("sh", "-c", `cd ${site.dir}/targets; find a b -type f | sort`);
    const before = await objects();
    await sleep(10_000);
    await old.agent!.end("SIGTERM");
    for (
      const command of [
        ["run", "--once"],
        ["reclaim", "--trust-clock"],
        ["verify"],
        ["restore", "--all", "--to", `${site.mnt}/then`],
        ["adopt"],
        ["init"],
        ["status"],
        ["stage", path],
      ]
    ) {
      const outcome = await old.tryArchive(...command);
      assert.notEqual(outcome.code, 0, `${outcome}`);
      if (command[0] !== "stage") {
        assert.match(`${outcome}`, /has format 3: it needs a newer scoutfs/);
      }
    }
    assert.equal(await objects(), before);
    await site.archive("stage", path);
    assert.deepEqual(await Deno.readFile(path), contents);
  }, whyNoMounts());
}
