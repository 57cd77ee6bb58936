/** Steps in which something breaks: processes are killed, targets go away, a copy rots. */

import assert from "node:assert/strict";
import { sleep, system } from "../../helpers/installation.ts";
import { blocksOf, compareFile, release, verify } from "./upkeep.ts";
import { changeFiles, createFile } from "./users.ts";
import { PACK_BYTES, TARGETS, type World } from "./world.ts";

/** No user's file has this name. */
const UNSYNCED = "unsynced";

/** While it copies new files, and a reader waits for it. */
export async function killAgent(world: World): Promise<void> {
  const path = await createFile(world, 2 * PACK_BYTES);
  await release(world, path);
  await createFile(world, 2 * PACK_BYTES);
  await sleep(world.dice.below(1500));
  const restart = async () => {
    await sleep(world.dice.below(300));
    await world.stopAgent("SIGKILL");
    await world.startAgent();
  };
  await Promise.all([compareFile(world, path), restart()]);
}

/** While a command is at work. The agent either dies too, or has to find the new mount. */
export async function killMount(world: World): Promise<void> {
  const { site, dice } = world, killsAgent = dice.oneIn(2);
  await changeFiles(world, 3);
  await system("sync", site.mnt);
  // The archive may learn of this file, and the volume may forget it.
  await Deno.writeFile(world.pathOf(UNSYNCED), dice.bytes(dice.below(PACK_BYTES)));
  const all = ["-r", site.mnt];
  const commands = [["copy", ...all], ["release", "--wait", ...all], ["stage", ...all], ["verify"]];
  const interrupted = world.tryArchive(...dice.pick(commands));
  await sleep(dice.below(2000));
  world.note("kill the mount");
  await site.killMount();
  if (killsAgent) await world.stopAgent("SIGKILL");
  await interrupted;
  await site.mountVolume();
  await system("rm", "-f", world.pathOf(UNSYNCED));
  if (killsAgent) await world.startAgent();
  await world.compare();
}

async function without(world: World, targets: readonly string[], work: () => Promise<void>) {
  const { dir } = world.site;
  world.note(`take away ${targets.join(" and ")}`);
  for (const name of targets) await Deno.rename(`${dir}/${name}`, `${dir}/${name}.away`);
  await work();
  world.note(`bring back ${targets.join(" and ")}`);
  for (const name of targets) await Deno.rename(`${dir}/${name}.away`, `${dir}/${name}`);
}

/** Readers are served by the other target, and a file that has only one copy stays online. */
export const loseTarget = (away: string) => async (world: World): Promise<void> => {
  const old = await createFile(world, 1 + world.dice.below(2 * PACK_BYTES));
  await release(world, old);
  await without(world, [away], async () => {
    await compareFile(world, old);
    const path = await createFile(world, 1 + world.dice.below(PACK_BYTES));
    await world.tryArchive("copy", world.pathOf(path));
    const { code } = await world.tryArchive("release", world.pathOf(path));
    assert.equal(await blocksOf(world, path, "offline"), 0, `${path} was released with one copy`);
    assert.notEqual(code, 0, "release claims success while a target is away");
  });
};

/** A reader waits, and gets neither an error nor other bytes. */
export async function loseAllTargets(world: World): Promise<void> {
  const path = await createFile(world, 1 + world.dice.below(PACK_BYTES));
  await release(world, path);
  const isAway = Promise.withResolvers<void>();
  await Promise.all([
    isAway.promise.then(() => compareFile(world, path)),
    without(world, TARGETS, async () => {
      isAway.resolve();
      assert.notEqual((await world.tryArchive("status")).code, 0, "status is ok without targets");
      await sleep(world.dice.below(2000));
    }),
  ]);
}

/** A bit flips in the copy that is read first. The reader gets the other, and `verify` repairs it. */
export async function rotCopy(world: World): Promise<void> {
  const path = await createFile(world, 1 + world.dice.below(PACK_BYTES / 2));
  await world.withoutAgent(async () => {
    await release(world, path);
    const status = await world.archive("status", world.pathOf(path));
    const [{ pieces }] = status.objects<
      { pieces: { pack: string; at: number; length: number }[] }
    >();
    const { pack, at, length } = world.dice.pick(pieces), offset = at + world.dice.below(length);
    const found = await system(
      "find",
      `${world.site.dir}/${TARGETS[0]}/packs`,
      "-name",
      `${pack}*.tar`,
    );
    for (const copy of found.trimEnd().split("\n")) {
      world.note(`flip a bit at ${offset} of ${copy}`);
      const bytes = await Deno.readFile(copy);
      bytes[offset] ^= 1;
      await Deno.writeFile(copy, bytes);
    }
  });
  await compareFile(world, path);
  await verify(world);
}
