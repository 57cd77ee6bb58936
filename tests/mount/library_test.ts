/** The library of a running mount as its users get it: the example of docs/developers/library.md. */

import assert from "node:assert/strict";
import { ENOTTY } from "../../format/errno.ts";
import { kernelFiemap } from "../../fs/live/extents.ts";
import { openFile } from "../../mod.ts";
import { testUnless, whyNoExt4 } from "../helpers/needs.ts";
import { mountTest, run } from "../helpers/volume.ts";

// With the runner's setting, loading a module takes a permission that users need not give.
Deno.env.delete("DENO_UNSTABLE_LAZY_DYNAMIC_IMPORTS");

mountTest("the library's example runs with the permissions that it names", {}, async (v) => {
  const root = new URL("../../", import.meta.url).pathname;
  const example = /## A mount\n[^]*?```ts\n([^]*?)```/.exec(
    Deno.readTextFileSync(`${root}docs/developers/library.md`),
  )![1];
  await Deno.writeTextFile(`${v.dir}/example.ts`, example.replace("./mod.ts", `${root}mod.ts`));
  await v.mount();
  await v.sh("seq 2000 > a; echo b > b");
  const args = ["run", "-q", "-c", `${root}deno.json`, "--allow-ffi", `${v.dir}/example.ts`, v.mnt];
  assert.deepEqual(await run(Deno.execPath(), args, { env: { NO_COLOR: "1" } }), {
    code: 0,
    out: "offline blocks: 3\noffline blocks: 1\ntagged: 2\n",
    err: "",
  });
  await v.sh("seq 2000 | timeout 60 cmp - a");
});

testUnless(
  whyNoExt4(),
  "FIEMAP, which the kernel module's mounts need, is read right",
  async () => {
    const dir = await Deno.makeTempDir();
    try {
      const script = `mkdir m; mkfs.ext4 -q -b 4096 image 8M; mount -o loop image m
      fallocate -o 8192 -l 4096 m/f; echo | dd of=m/f conv=notrunc,fsync`;
      assert.equal((await run("sh", ["-ec", script], { cwd: dir })).code, 0);
      await using file = await openFile(`${dir}/m/f`);
      const found = await kernelFiemap(file, 0n, 1n << 20n);
      assert.deepEqual(found.map((e) => [e.logical, e.length, e.unwritten]), [
        [0n, 4096n, false],
        [8192n, 4096n, true],
      ]);
      await assert.rejects(file.extents().next(), { errno: ENOTTY });
    } finally {
      await run("umount", [`${dir}/m`]);
      await Deno.remove(dir, { recursive: true });
    }
  },
);
