/**
 * kill -9 of a mount while an agent releases, punches, stages and moves: fsck finds nothing, and
 * every file is whole, its data there or offline (crash points one by one:
 * tests/crash/archive_test.ts).
 */

import assert from "node:assert/strict";
import { runCommands } from "../helpers/commands.ts";
import { mountTest, type TestVolume } from "../helpers/volume.ts";

const FILES = 6;

/** Compares all that is not offline with the copy, and only then stages it; the offline extents. */
async function checkFile(v: TestVolume, name: string): Promise<number> {
  const copy = `${v.dir}/copies/${name}`, how = { env: v.env, cwd: v.mnt };
  const [map, version] = await runCommands([
    ["get-fiemap", "--json", "-b", name],
    ["get-attr-x", "-v", name],
  ], how);
  const offline = map!.out.trim().split("\n")
    .map((line) => JSON.parse(line) as { logical: number; length: number; offline: boolean })
    .filter((extent) => extent.offline);
  let from = 0;
  for (
    const { logical, length } of [...offline, { logical: Deno.statSync(copy).size, length: 0 }]
  ) {
    if (logical > from) {
      await v.sh(
        `timeout 60 cmp -i ${from} -n ${logical - from} ${name} ${copy}`,
      );
    }
    from = logical + length;
  }
  const [staged] = await runCommands([["stage", copy, name, "-V", version!.out.trim()]], how);
  assert.equal(staged!.code, 0, staged!.err);
  await v.sh(`timeout 60 cmp ${name} ${copy}`);
  return offline.length;
}

mountTest("kill -9 while an agent works leaves data there or offline", {}, async (v) => {
  await v.mount();
  await v.sh(`
    for i in $(seq ${FILES}); do
      { head -c 4096 /dev/zero; head -c $((i * 300000)) /dev/urandom; } > f$i
    done; sync -f .
    mkdir ${v.dir}/copies && cp f* ${v.dir}/copies
  `);
  const agent = new URL("../helpers/archive_agent.ts", import.meta.url).pathname;
  for (const delay of [300, 700]) {
    const working = new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", "--no-check", agent, v.mnt, `${v.dir}/copies`],
      stdout: "piped",
      stderr: "null",
    }).spawn();
    // Its first line: the agent is at work.
    const reader = working.stdout.getReader();
    assert.equal((await reader.read()).done, false);
    await new Promise((resolve) => setTimeout(resolve, delay));
    await v.crash();
    await reader.cancel();
    await working.status;
    const checked = await v.scoutfs("fsck", "-n", v.meta, v.data);
    assert.equal(checked.code, 0, checked.out + checked.err);
    await v.mount();
    let offline = 0;
    for (let i = 1; i <= FILES; i++) offline += await checkFile(v, `f${i}`);
    assert.ok(offline > 0, "nothing of the agent's work was committed");
  }
  await v.umountAndWait();
});
