/** Stage requests on the model library. `SCOUTFS_REQUESTED_FILES=10000` is the long form. */

import assert from "node:assert/strict";
import { fiveCartridges, loadsOf } from "../../stored/targets/tape/scenes.ts";
import { HOUR, userOf } from "./asking.ts";

/** More of each cartridge than the plan has under way at once would take too long here. */
const COUNT = Number(Deno.env.get("SCOUTFS_REQUESTED_FILES") ?? 1000);

async function scene(count: number, drives = 1) {
  const { site, files } = await fiveCartridges(count, drives);
  const names = new Map([...site.disk.tree()].map(([path, { ino }]) => [ino, path]));
  const online = () => files.filter((file) => !file.isOffline()).length;
  const paths = files.map(({ ino }) => names.get(ino)!);
  return { site, files, paths, online, [Symbol.asyncDispose]: () => site.endAll() };
}

Deno.test("tape: a user's shuffled files load each cartridge once", async () => {
  await using all = await scene(COUNT, 2);
  const { site, files, paths } = all, user = await userOf(site), id = await user.ask(paths);
  const { online } = await site.withAgent(() => user.wait(id, 10 * HOUR));
  for (const file of files) file.reads();
  assert.equal(online.files, COUNT);
  assert.deepEqual([loadsOf(site), site.library.sum("backwards")], [[1, 1, 1, 1, 1], 0]);
});

Deno.test("tape: with the agent killed half way, all files arrive", async () => {
  await using all = await scene(COUNT);
  const { site, files, paths, online } = all, id = await (await userOf(site)).ask(paths);
  await site.withAgent(() => site.until(() => online() >= COUNT / 2, 10 * HOUR));
  assert.ok(online() < COUNT);
  site.disk.crash();
  const user = await userOf(site);
  const status = await site.withAgent(() => user.wait(id, 10 * HOUR));
  for (const file of files) file.reads();
  assert.deepEqual([status.state, status.online.files], ["done", COUNT]);
});

Deno.test("tape: one request for each file loads each cartridge once too", async () => {
  await using all = await scene(100);
  const { site, paths, online } = all, user = await userOf(site);
  for (const path of paths) await user.ask([path]);
  await site.withAgent(() => site.until(() => online() === paths.length));
  assert.deepEqual(loadsOf(site), [1, 1, 1, 1, 1]);
});

Deno.test("tape: a later user's request gets the next cartridge", async () => {
  await using all = await scene(100);
  const { site, paths, online } = all,
    [first, second] = [await userOf(site), await userOf(site, 7)];
  const [hers] = paths.filter((path) => path.startsWith("A05"));
  await first.ask(paths.filter((path) => !path.startsWith("A05")));
  await site.withAgent(async () => {
    await site.until(() => online() > 0);
    await second.wait(await second.ask([hers]));
    assert.ok(online() <= 41, `she has waited for ${online()} files`);
  });
});
