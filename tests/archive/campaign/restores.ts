/** Steps that restore: earlier states, deleted files, and the whole volume. */

import assert from "node:assert/strict";
import { bounded } from "../../helpers/installation.ts";
import { isWithin, partOf } from "./oracle.ts";
import { changePart, link, remove, someFile } from "./users.ts";
import { DATA_SIZE, type RestorePoint, type World } from "./world.ts";

/** No user's file has this name. */
const THEN = "then";

/** Restores the point, or only its path `top`, beside the present tree. */
export async function restoreAndCompare(world: World, point: RestorePoint, top?: string) {
  const at = new Date(point.time).toISOString(), to = world.pathOf(THEN);
  const what = top === undefined ? "--all" : world.pathOf(top);
  const outcome = await world.tryArchive("restore", "--at", at, "--to", to, what);
  if (world.owedPoints.includes(point)) {
    assert.equal(outcome.code, 0, `${outcome}`);
    await world.compare(THEN, top === undefined ? point.tree : partOf(point.tree, top));
  } else world.note("the agent may have expired that point meanwhile");
  await Deno.mkdir(to, { recursive: true });
  await bounded(`removing ${THEN}`, Deno.remove(to, { recursive: true }));
}

/** The point has a hard link, and a later one has other contents for that file. */
export async function restoreEarlier(world: World): Promise<void> {
  const path = await someFile(world), { dice } = world;
  await link(world, path);
  await world.withoutAgent(() => world.writePoint());
  await bounded(`changing ${path}`, changePart(world, path));
  await world.withoutAgent(() => world.writePoint());
  const recent = world.owedPoints.at(-2);
  if (recent === undefined) return;
  await restoreAndCompare(world, recent);
  const any = dice.pick([recent, ...world.owedPoints]), paths = Object.keys(any.tree);
  if (paths.length > 0) await restoreAndCompare(world, any, dice.pick(paths));
}

async function compareVersions(world: World, path: string): Promise<void> {
  const { bytes, mtime } = world.oracle.at(path);
  const listed = await world.archive("versions", world.pathOf(path));
  const last = listed.objects<{ size: number; mtime: number; restorable: boolean }>().at(-1);
  assert.deepEqual(
    [last?.size, last?.mtime, last?.restorable],
    [bytes.length, mtime, true],
    `${listed}`,
  );
}

/** Removes a file or a tree and restores it in its place, before or after a point has missed it. */
export async function undelete(world: World): Promise<void> {
  const { oracle, dice } = world, file = await someFile(world);
  const top = dice.pick([file, file, ...oracle.paths("directory")]);
  // A restore makes new inodes, which cannot be links to files that are still there.
  for (const path of oracle.paths("file").filter((path) => isWithin(path, top))) {
    for (const name of oracle.namesOf(path)) if (!isWithin(name, top)) await remove(world, name);
  }
  await world.withoutAgent(async () => {
    await world.writePoint();
    if (top === file) await compareVersions(world, file);
    const before = [...oracle.inodes];
    await remove(world, top);
    if (dice.oneIn(2)) await world.writePoint();
    await world.archive("restore", world.pathOf(top));
    for (const [path, inode] of before) oracle.inodes.set(path, inode);
  });
  await world.compare();
}

/** The points of the old volume stay owed. */
export async function loseVolume(world: World): Promise<void> {
  const { site } = world;
  await world.withoutAgent(async () => {
    await world.writePoint();
    world.note("replace the volume with a new one");
    await site.killMount();
    await site.makeVolume(DATA_SIZE);
    await site.mountVolume();
    await world.archive("restore", "--all");
    await world.archive("adopt");
  });
  await world.compare();
}
