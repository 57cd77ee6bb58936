/** `scoutfs mkfs` on devices that held something else, and on images that cannot be. */

import assert from "node:assert/strict";
import { run } from "../helpers/volume.ts";
import { testUnless } from "../helpers/needs.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;
const mkfs = (...args: string[]) =>
  run(Deno.execPath(), [
    "run",
    "-A",
    "--no-check",
    PROGRAM,
    "mkfs",
    "-Q",
    "0,127.0.0.1,26999",
    ...args,
  ]);

Deno.test("mkfs leaves nothing by which an earlier owner is recognized", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const [meta, data] = [`${dir}/meta`, `${dir}/data`] as const;
    const owners: [name: string, make: string][] = [
      ["xfs", "mkfs.xfs -q -f $F"],
      ["swap", "mkswap -q $F"],
      // An array's superblock of version 0.90 lies only there.
      [
        "linux_raid_member",
        "printf '\\xfc\\x4e\\x2b\\xa9\\0\\0\\0\\0\\x5a\\0\\0\\0' | " +
        "dd of=$F bs=64K seek=$((320*16-1)) conv=notrunc status=none",
      ],
    ];
    for (const [name, make] of owners) {
      for (const path of [meta, data]) {
        await Deno.writeFile(path, new Uint8Array());
        await Deno.truncate(path, 320 << 20);
        const made = await run("bash", ["-c", make.replaceAll("$F", path)]);
        assert.equal(made.code, 0, made.err);
        assert.match((await run("wipefs", [path])).out, new RegExp(name));
      }
      const refused = await mkfs("-A", meta, data);
      assert.equal(refused.code, 1);
      assert.match(refused.err, /appears to contain/);
      const r = await mkfs("-A", "-f", meta, data);
      assert.equal(r.code, 0, r.err);
      for (const path of [meta, data]) assert.equal((await run("wipefs", [path])).out, "", name);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

const trial = await run("sh", ["-c", 'f=$(mktemp); truncate -s 900T "$f"; s=$?; rm "$f"; exit $s']);
const whyNoLimit = trial.code === 0 ? "this filesystem takes such files" : null;

testUnless(
  whyNoLimit,
  "an image that the filesystem below cannot hold is named before any is made",
  async () => {
    const dir = await Deno.makeTempDir();
    try {
      await Deno.writeTextFile(`${dir}/meta`, "precious");
      for (
        const [meta, data, named] of [
          ["300 MiB", "4P", "data: an image file of 4.00PB"],
          ["1.5p", "1g", "meta: an image file of 1.50PB"],
          ["1G", "900 TiB", "data: an image file of 900.00TB"],
        ] as const
      ) {
        const r = await mkfs(
          "-f",
          "--meta-size",
          meta,
          "--data-size",
          data,
          `${dir}/meta`,
          `${dir}/data`,
        );
        assert.equal(r.code, 1);
        assert.ok(r.err.includes(`${named} cannot be made here: File too large`), r.err);
        assert.deepEqual([...Deno.readDirSync(dir)].map((e) => e.name), ["meta"]);
        assert.equal(await Deno.readTextFile(`${dir}/meta`), "precious");
      }
    } finally {
      await Deno.remove(dir, { recursive: true });
    }
  },
);

Deno.test("a refused mkfs -f leaves existing images as they were", async () => {
  const dir = await Deno.makeTempDir(), images = [`${dir}/meta`, `${dir}/data`];
  try {
    for (const image of images) await Deno.writeTextFile(image, "kept");
    const r = await mkfs("-f", "--size", "1G", "-z", "5", ...images);
    assert.match(r.err, /data-alloc-zone-blocks 5 must be between/);
    assert.deepEqual(images.map((image) => Deno.statSync(image).size), [4, 4]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("images get the size that was typed, also behind a symbolic link", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await Deno.writeTextFile(`${dir}/data`, "");
    await Deno.symlink("data", `${dir}/link`);
    for (const [size, mib] of [["10g", 10240], ["1.25 GiB", 1280], ["270MB", 270]] as const) {
      const r = await mkfs("-f", "--size", size, `${dir}/meta`, `${dir}/link`);
      assert.equal(r.code, 0, r.err);
      assert.equal((await Deno.stat(`${dir}/data`)).size, mib * 2 ** 20);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
