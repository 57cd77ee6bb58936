/** Steps of ordinary operation: releasing, staging, verifying and reclaiming. */

import assert from "node:assert/strict";
import { bounded, sleep, system } from "../../helpers/installation.ts";
import { sha256Of } from "../../helpers/tree_listing.ts";
import { restoreAndCompare } from "./restores.ts";
import { changeFiles, changePart, createFile, remove, someFile } from "./users.ts";
import { GRACE_MS, PACK_BYTES, TARGETS, type World } from "./world.ts";

/** Many times what the points that are owed can need. */
const MAX_TARGET_MIB = 1024;

/** Asks the filesystem, not the archive. */
export async function blocksOf(world: World, path: string, kind: "online" | "offline") {
  return Number((await world.site.scoutfs("stat", "-s", `${kind}_blocks`, world.pathOf(path))).out);
}

export async function compareFile(world: World, path: string): Promise<void> {
  world.note(`read ${path}`);
  const bytes = await bounded(`reading ${path}`, Deno.readFile(world.pathOf(path)));
  assert.equal(
    sha256Of(bytes),
    sha256Of(world.oracle.at(path).bytes),
    `${path} has wrong contents`,
  );
}

export async function release(world: World, path: string): Promise<void> {
  await world.archive("release", "--wait", "-r", world.pathOf(path));
}

export async function verify(world: World): Promise<void> {
  await world.archive("verify");
}

export async function releaseAndRead(world: World): Promise<void> {
  const path = await someFile(world);
  await release(world, "");
  assert.equal(await blocksOf(world, path, "online"), 0, `${path} was not released`);
  if (world.dice.oneIn(3)) await world.archive("stage", "--wait", "-r", world.site.mnt);
  await world.compare();
}

/** A file can be left partly offline, with a version that no copy has. */
export async function changeOfflineFiles(world: World): Promise<void> {
  const large = await createFile(world, PACK_BYTES + world.dice.below(PACK_BYTES));
  await release(world, "");
  for (const path of [large, await someFile(world), await someFile(world)]) {
    await bounded(`changing ${path}`, changePart(world, path));
  }
  await changeFiles(world, 4);
}

/** Expires some of the points. Those that are left need packs that no file needs. */
export async function reclaim(world: World): Promise<void> {
  await someFile(world);
  const sizeOf = (path: string) => world.oracle.at(path).bytes.length;
  const [largest] = world.oracle.paths("file").sort((a, b) => sizeOf(b) - sizeOf(a));
  await world.withoutAgent(async () => {
    await world.writePoint();
    for (const name of world.oracle.namesOf(largest)) await remove(world, name);
    await world.writePoint();
    const oldest = world.dice.pick(world.owedPoints.slice(0, -1).slice(-4));
    // The first run marks packs, and the second deletes them. Both must leave `oldest` if they are quick.
    for (const _ of [1, 2]) {
      const keepMs = Date.now() - oldest.time + 10_000;
      world.configure(keepMs);
      await world.archive("reclaim");
      world.expire(keepMs);
      await sleep(GRACE_MS);
    }
  });
  for (const point of new Set([world.owedPoints.at(0), world.owedPoints.at(-2)])) {
    if (point !== undefined) await restoreAndCompare(world, point);
  }
  for (const name of TARGETS) {
    const sizes = await system(
      "find",
      `${world.site.dir}/${name}`,
      "-ignore_readdir_race",
      "-printf",
      "%k\n",
    );
    const mib = sizes.split("\n").reduce((sum, kib) => sum + Number(kib), 0) >> 10;
    world.note(`target ${name} has ${mib} MiB`);
    assert.ok(mib < MAX_TARGET_MIB, `reclaiming leaves ${mib} MiB on ${name}`);
  }
}
