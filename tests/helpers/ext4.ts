/** ext4, as the model that mounts are compared with. */

import assert from "node:assert/strict";
import { loopDevice } from "./loop.ts";
import { run, type TestVolume } from "./volume.ts";

/** Runs `body` with a mounted ext4. */
export async function withExt4(
  v: Pick<TestVolume, "dir">,
  body: (dir: string) => Promise<void>,
): Promise<void> {
  const loop = await loopDevice(1 << 30, v.dir);
  assert.ok(loop !== null);
  try {
    // With large attributes, as we have them.
    const made = await run("mkfs.ext4", ["-q", "-O", "ea_inode", loop.path]);
    assert.equal(made.code, 0, made.err);
    const dir = `${v.dir}/ext4`;
    await Deno.mkdir(dir);
    const mounted = await run("mount", ["-t", "ext4", loop.path, dir]);
    assert.equal(mounted.code, 0, mounted.err);
    try {
      await body(dir);
    } finally {
      await run("umount", ["-l", dir]);
    }
  } finally {
    await loop.detach();
  }
}
